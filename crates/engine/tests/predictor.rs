//! Predictions with trained models.
#![allow(clippy::unwrap_used)]

use bonfire_engine::{Generator, Predictor, Sampling};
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
    let mut trainer = toy.build();
    let mut generator =
        Generator::open(&toy.spec, &input, &output, &weights.clone().into()).unwrap();
    let prompts = [vec![65, 66], vec![65], vec![70, 71, 72, 73]];
    for count in 1..=prompts.len() {
        let mut texts = prompts[..count].to_vec();
        let mut take = |index: usize, byte: u32| {
            // The judge reads the last four bytes again, including those that the model produced.
            let text = &mut texts[index];
            let mut window: Vec<i32> = text[text.len().saturating_sub(4)..]
                .iter()
                .map(|byte: &u32| byte.cast_signed())
                .collect();
            let last = window.len() - 1;
            window.resize(4, PAD.into());
            let outputs = trainer.outputs(BatchInput::Tokens(window), 1).unwrap();
            let logits = &outputs[last * 257..][..256];
            assert!(
                logits
                    .iter()
                    .all(|logit| *logit <= logits[byte as usize] + 1e-6),
                "{text:?}"
            );
            text.push(byte);
            true
        };
        generator
            .generate(&prompts[..count], 6, Sampling::GREEDY, &mut take)
            .unwrap();
        assert_eq!(texts[0].len(), 8);
    }
    let mut predictor = Predictor::open(&toy.spec, &input, &output, &weights).unwrap();
    assert!(predictor.predict(batch(0..1, &output)).is_err());
}
