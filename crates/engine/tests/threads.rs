//! Each kind of network gives the same bits if its threads change between steps. `trees.rs` has the
//! trees.
#![allow(clippy::unwrap_used)]

use bonfire_engine::step::train_step;
use bonfire_engine::{InputShape, set_threads, threads};
use bonfire_spec::spec::{DeviceSpec, ModelSpec, Precision};

use crate::autocast::cases::cases;
use crate::support::{Toy, classes, every_model, llama, lock_training, noise, saved, toy};

const THREADS_MAX: usize = 8;

/// Trains on one thread, and again with 1 to 8 threads at random. `train` calls its argument before
/// each step and evaluation.
#[track_caller]
pub fn check_changing_threads<T: PartialEq>(name: &str, train: impl Fn(&mut dyn FnMut()) -> T) {
    set_threads(1, THREADS_MAX);
    let expected = train(&mut || {});

    let seed = name.bytes().map(u64::from).sum();
    let mut counts = Vec::new();
    let found = train(&mut || {
        let count = 1 + ((noise(seed, counts.len() as u64) + 1.0) * 4.0) as usize;
        set_threads(count, THREADS_MAX);
        assert_eq!(threads(), count);
        counts.push(count);
    });
    assert!(counts.iter().any(|count| *count > 1), "{name}");
    assert!(found == expected, "{name} with {counts:?} threads");
}

/// Large enough for the loops to be divided.
fn enlarged(mut toy: Toy) -> Toy {
    toy.rows = 70;
    match &mut toy.input {
        InputShape::Features(count) => *count = 130,
        InputShape::Image(sides) => *sides = [3, 21, 18],
        InputShape::Bytes { context } => *context = 31,
    }
    match &mut toy.spec.model {
        ModelSpec::Mlp { hidden, .. } => *hidden = vec![300, 300],
        ModelSpec::Transformer { width, .. } => *width = 24,
        ModelSpec::Llama { width, .. } => *width = 108,
        _ => {}
    }
    toy
}

#[test]
fn built_in_networks_keep_their_bits() {
    let _lock = lock_training();
    let small = every_model().into_iter().map(|toy| (toy, 2));
    let large = every_model().into_iter().map(|toy| (enlarged(toy), 1));
    for (toy, shards) in small.chain(large).chain([(enlarged(llama()), 1)]) {
        check_changing_threads(&format!("{:?}", toy.spec.model), |change| {
            let mut trainer = toy.build();
            let mut reports = Vec::new();
            for step in 0..12 {
                change();
                reports.extend(toy.train(&mut *trainer, step..step + 1, shards));
            }
            change();
            (reports, toy.evaluate(&mut *trainer), saved(&mut *trainer))
        });
    }
}

#[test]
fn pretrained_networks_and_mixed_precision_keep_their_bits() {
    let _lock = lock_training();
    for case in cases() {
        check_changing_threads(case.name, |change| {
            [Precision::F32, Precision::Bf16].map(|precision| {
                let mut trainer = case.build(DeviceSpec::Cpu, precision);
                change();
                let shards = std::iter::once((0, case.batch.clone()));
                let report = train_step(&mut *trainer, 0, shards, 1, true).unwrap();
                change();
                (
                    report,
                    trainer.predict(&mut case.batch.clone()).unwrap(),
                    saved(&mut *trainer),
                )
            })
        });
    }
}

#[test]
fn a_smoothed_loss_over_millions_of_outputs_keeps_its_bits() {
    let _lock = lock_training();
    let toy = toy(
        ModelSpec::Linear,
        InputShape::Features(4),
        classes(2_100),
        2_100,
    );
    check_changing_threads("many classes", |change| {
        change();
        toy.train(&mut *toy.build(), 0..1, 1)
    });
}
