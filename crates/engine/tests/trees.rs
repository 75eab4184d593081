//! Gradient-boosted trees learn, resume exactly, and check their weights.
#![allow(clippy::unwrap_used)]

use bonfire_engine::{
    AnyTrainer, Batch, BatchInput, BatchTarget, InputShape, Predictor, RoundTrainer, RowSample,
    Saved, TrainerConfig, build, feature_ranges,
};
use bonfire_spec::dataset::{Encoding, OutputShape};
use bonfire_spec::spec::{DeviceSpec, Spec, check};

use crate::threads::check_changing_threads;

const TOWNS: usize = 40;
const INPUT: InputShape = InputShape::Features(4);

fn spec(settings: &str) -> Spec {
    let text = format!(
        "kind: sweep\nversion: 1\nname: a\ndata: {{ dataset: a, label: y }}\ntask: classification\nmodel: {{ kind: trees, {settings} }}"
    );
    check(text.as_bytes(), &[]).unwrap()
}

fn encodings() -> Vec<Encoding> {
    let number = |column: &str| Encoding::Number {
        column: column.to_owned(),
        offset: 0.0,
        scale: 1.0,
        fill: None,
    };
    let town = Encoding::Category {
        column: "town".to_owned(),
        values: (0..TOWNS).map(|town| town.to_string()).collect(),
    };
    vec![number("size"), number("gap"), number("noise"), town]
}

/// 1 is a regression.
fn output(classes: usize) -> OutputShape {
    match classes {
        1 => OutputShape::Value {
            mean: 0.0,
            std: 1.0,
        },
        _ => OutputShape::Classes {
            names: (0..classes).map(|class| class.to_string()).collect(),
            counts: vec![1; classes],
        },
    }
}

/// The target counts how many of these are true: the size is large, `gap` is missing, the number of
/// the town is odd.
fn rows(mut seed: u64, rows: usize, classes: usize) -> Batch {
    let mut draw = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 40) as f32 / (1 << 24) as f32
    };
    let mut values = Vec::new();
    let mut counts = Vec::new();
    for _ in 0..rows {
        let size = draw();
        let is_missing = draw() < 0.3;
        let town = (draw() * TOWNS as f32) as usize;
        values.extend([size, if is_missing { f32::NAN } else { draw() }, draw()]);
        values.push(town as f32);
        counts.push(i32::from(size > 0.5) + i32::from(is_missing) + town as i32 % 2);
    }
    Batch {
        rows,
        input: BatchInput::Values(values),
        target: match classes {
            1 => BatchTarget::Values(counts.iter().map(|count| *count as f32).collect()),
            2 => BatchTarget::Classes(counts.iter().map(|count| i32::from(*count >= 2)).collect()),
            _ => BatchTarget::Classes(counts),
        },
        ..Batch::default()
    }
}

fn train(
    spec: &Spec,
    classes: usize,
    count: usize,
    from: Option<&Saved>,
    rounds: std::ops::Range<u64>,
) -> Box<dyn RoundTrainer> {
    let trainer = build(&TrainerConfig {
        spec,
        input: &INPUT,
        output: &output(classes),
        total_steps: 100,
        steps_per_epoch: 1,
        device: DeviceSpec::Cpu,
        pretrained: Default::default(),
    })
    .unwrap();
    let AnyTrainer::Rounds(mut trainer) = trainer else {
        panic!("trees are trained in rounds");
    };
    if let Some(saved) = from {
        trainer.load(saved).unwrap();
    }
    let mut batches = std::iter::once(rows(1, count, classes));
    let binned = trainer.bin_rows(&encodings(), &mut batches).unwrap();
    trainer.use_rows(binned, &mut std::iter::empty()).unwrap();
    for round in rounds {
        trainer.round(round).unwrap();
        // Later evaluations build on this one.
        trainer.evaluate(&mut once(rows(2, 500, classes))).unwrap();
    }
    trainer
}

fn once(batch: Batch) -> impl FnMut(&mut Batch) -> bool {
    let mut batch = Some(batch);
    move |into| batch.take().map(|batch| *into = batch).is_some()
}

#[test]
fn trees_learn_from_numbers_gaps_and_categories() {
    let spec = spec("learning_rate: 0.3");
    for (classes, metric) in [(1, "r2"), (2, "accuracy"), (4, "accuracy")] {
        let mut trainer = train(&spec, classes, 2_000, None, 0..30);
        let metrics = trainer.evaluate(&mut once(rows(2, 500, classes))).unwrap();
        let found = metrics.iter().find(|(name, _)| *name == metric).unwrap();
        assert!(found.1 > 0.97, "{classes} classes: {metrics:?}");
        let weights = trainer.save().unwrap().weights;
        let mut predictor = Predictor::open(&spec, &INPUT, &output(classes), &weights).unwrap();
        assert_eq!(
            predictor
                .evaluate(&mut once(rows(2, 500, classes)))
                .unwrap(),
            metrics
        );
    }
}

#[test]
fn resuming_on_other_threads_gives_the_same_trees() {
    for (classes, count, settings) in [
        (1, 40_000, ""),
        (2, 9_000, "row_share: 0.5, l2: 0"),
        (4, 900, "row_share: 0.7, column_share: 0.6"),
        (4, 300, "row_share: 0.7"),
    ] {
        let spec = spec(settings);
        let on_threads = |threads, from: Option<&Saved>, rounds| {
            let pool = rayon::ThreadPoolBuilder::new()
                .num_threads(threads)
                .build()
                .unwrap();
            pool.install(|| train(&spec, classes, count, from, rounds).save().unwrap())
        };
        let whole = on_threads(1, None, 0..8);
        let half = on_threads(2, None, 0..4);
        assert!(
            half != whole && on_threads(3, Some(&half), 4..8) == whole,
            "{settings}"
        );
    }
}

#[test]
fn threads_may_change_between_rounds() {
    for (classes, count) in [(1, 40_000), (4, 9_000)] {
        let spec = spec("row_share: 0.9");
        check_changing_threads(&format!("{classes} classes"), |change| {
            change();
            let mut trainer = train(&spec, classes, count, None, 0..0);
            let mut results = Vec::new();
            for round in 0..8 {
                change();
                let mut batches = (0..100).map(|seed| rows(seed % 90, 64, classes));
                let mut next =
                    |batch: &mut Batch| batches.next().map(|next| *batch = next).is_some();
                results.push((
                    trainer.round(round).unwrap(),
                    trainer.evaluate(&mut next).unwrap(),
                ));
            }
            (results, trainer.save().unwrap())
        });
    }
}

#[test]
fn damaged_trees_are_refused_or_still_reach_a_leaf() {
    let spec = spec("depth: 2");
    let weights = train(&spec, 2, 400, None, 0..2).save().unwrap().weights;
    let mut refused = 0;
    for (place, byte) in (0..weights.len()).flat_map(|place| [(place, 1), (place, 200)]) {
        let mut damaged = weights.clone();
        damaged[place] = byte;
        match Predictor::open(&spec, &INPUT, &output(2), &damaged) {
            Ok(mut predictor) => assert_eq!(predictor.predict(rows(2, 9, 2)).unwrap().len(), 18),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 0);
}

#[test]
fn shuffling_finds_the_columns_that_matter() {
    let spec = spec("learning_rate: 0.3");
    let weights = train(&spec, 1, 2_000, None, 0..20).save().unwrap().weights;
    let mut predictor = Predictor::open(&spec, &INPUT, &output(1), &weights).unwrap();
    let mut sample = RowSample::new(4, 600);
    (2..5).for_each(|seed| sample.add(&rows(seed, 500, 1)));
    assert_eq!((sample.rows(), sample.seen), (600, 1_500));
    let columns = feature_ranges(&encodings()).unwrap();
    let found = sample
        .importance(&mut predictor, &columns, &mut |_| {})
        .unwrap();
    // A shuffled column that is true in a share p of the rows is wrong in 2 p (1 - p) of them.
    for ((increase, _), rmse) in found.increases.iter().zip([0.71, 0.65, found.value, 0.71]) {
        assert!((found.value + increase - rmse).abs() < 0.05, "{found:?}");
    }
}
