//! Predictions with trained models.
#![allow(clippy::unwrap_used)]

use bonfire_engine::Predictor;
use bonfire_spec::dataset::{InputShape, OutputShape, PAD};
use bonfire_spec::spec::{Activation, ModelSpec, Norm};
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use crate::support::{classes, lock_training, saved, toy};

/// A row of four numbers, some of which are zero.
fn row(number: usize) -> Vec<f32> {
    (0..4)
        .map(|column| ((number * 4 + column) as f32 * 0.7).sin().max(0.0))
        .collect()
}

fn batch(rows: std::ops::Range<usize>, output: &OutputShape) -> Batch {
    let count = rows.len();
    Batch {
        rows: count,
        input: BatchInput::Values(rows.flat_map(row).collect()),
        target: match output {
            OutputShape::Value { .. } => BatchTarget::Values(vec![0.0; count]),
            _ => BatchTarget::Classes(vec![0; count]),
        },
        ..Batch::default()
    }
}

#[test]
fn single_rows_get_the_same_predictions_as_large_batches() {
    let _lock = lock_training();
    let value = OutputShape::Value {
        mean: 3.0,
        std: 2.0,
    };

    for activation in [
        Activation::Relu,
        Activation::Gelu,
        Activation::Tanh,
        Activation::Silu,
    ] {
        for output in [classes(3), value.clone()] {
            let model = ModelSpec::Mlp {
                hidden: vec![6, 5],
                activation,
                dropout: 0.3,
                norm: Norm::None,
            };
            let toy = toy(model, InputShape::Features(4), output.clone(), 16);
            let weights = saved(&mut *toy.build()).weights;
            let input = InputShape::Features(4);
            let mut predictor = Predictor::open(&toy.spec, &input, &output, &weights).unwrap();
            let all = predictor.predict(batch(0..12, &output)).unwrap();
            let width = all.len() / 12;
            for number in 0..12 {
                let single = predictor
                    .predict(batch(number..number + 1, &output))
                    .unwrap();
                for (single, batched) in single.iter().zip(&all[number * width..]) {
                    assert!(
                        (single - batched).abs() < 1e-5,
                        "{activation:?}: {single}, not {batched}"
                    );
                }
            }
            let mut too_short = batch(0..1, &output);
            too_short.input = BatchInput::Values(vec![0.0; 3]);
            assert!(predictor.predict(too_short).is_err());
        }
    }
}

/// The last text is in another part than the others.
#[test]
fn many_long_texts_are_predicted_in_parts() {
    let _lock = lock_training();
    let input = InputShape::Bytes { context: 1_024 };
    let output = classes(2);
    let model = ModelSpec::Transformer {
        layers: 1,
        heads: 1,
        width: 4,
        dropout: 0.0,
    };
    let toy = toy(model, input.clone(), output.clone(), 17);
    let weights = saved(&mut *toy.build()).weights;
    let mut predictor = Predictor::open(&toy.spec, &input, &output, &weights).unwrap();
    let all = toy.batch(0, 0, 1);
    let BatchInput::Tokens(tokens) = &all.input else {
        panic!()
    };
    let last = Batch {
        rows: 1,
        input: BatchInput::Tokens(tokens[16 * 1_024..].to_vec()),
        target: BatchTarget::Classes(vec![0]),
        ..Batch::default()
    };
    let all = predictor.predict(all).unwrap();
    let last = predictor.predict(last).unwrap();
    assert_eq!((all.len(), last.len()), (17 * 2, 2));
    for (batched, single) in all[16 * 2..].iter().zip(&last) {
        assert!((batched - single).abs() < 1e-5, "{batched}, not {single}");
    }
}

#[test]
fn texts_are_continued_byte_by_byte() {
    let _lock = lock_training();
    let input = InputShape::Bytes { context: 4 };
    let output = OutputShape::NextByte;
    let model = ModelSpec::Transformer {
        layers: 1,
        heads: 2,
        width: 8,
        dropout: 0.0,
    };
    let toy = toy(model, input.clone(), output.clone(), 16);
    let weights = saved(&mut *toy.build()).weights;
    let mut predictor = Predictor::open(&toy.spec, &input, &output, &weights).unwrap();
    let pad = i32::from(PAD);
    // The result for a text does not depend on others in the same batch.
    let both = predictor
        .next_bytes(&[65, 66, pad, pad, 70, 71, 72, 73], 6)
        .unwrap();
    let single = predictor.next_bytes(&[65, 66, pad, pad], 6).unwrap();
    assert_eq!(both[0], single[0]);
    assert_eq!((both.len(), both[1].len()), (2, 6));
    // The model sees the last four bytes, including those that it produced.
    let produced: Vec<i32> = single[0].iter().map(|byte| i32::from(*byte)).collect();
    let continued = predictor.next_bytes(&produced[..4], 2).unwrap();
    assert_eq!(continued[0], single[0][4..]);
    assert!(predictor.predict(batch(0..1, &output)).is_err());
}
