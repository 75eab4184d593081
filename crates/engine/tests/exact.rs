//! The same training gives the same bits: after a resume, and with any distribution of the virtual
//! shards.
#![allow(clippy::unwrap_used)]

use bonfire_collective::Tree;
use bonfire_engine::step::train_step;
use bonfire_engine::{GradientTrainer, Saved, SavedError, ShardGradient, StepReport, TrainError};
use bonfire_spec::spec::{ModelSpec, OptimizerKind};
use safetensors::SafeTensors;

use crate::support::{Toy, every_model, llama, lock_training, mlp, saved};

/// The result of twelve steps: weights and optimiser state, the reports, and the metrics of an
/// evaluation.
type Outcome = (Saved, Vec<StepReport>, Vec<(&'static str, u64)>);

fn outcome(toy: &Toy, trainer: &mut dyn GradientTrainer, reports: Vec<StepReport>) -> Outcome {
    let metrics = toy.evaluate(trainer);
    let bits = metrics
        .into_iter()
        .map(|(name, value)| (name, value.to_bits()));
    (saved(trainer), reports, bits.collect())
}

/// Twelve steps without an interruption.
fn train_uninterrupted(toy: &Toy, shards: u32) -> Outcome {
    let mut trainer = toy.build();
    let reports = toy.train(&mut *trainer, 0..12, shards);
    outcome(toy, &mut *trainer, reports)
}

/// Checks that a new trainer can load the state after six steps, and that six more steps then give
/// the same result as twelve without an interruption.
#[track_caller]
fn check_resume(toy: &Toy) {
    let expected = train_uninterrupted(toy, 1);
    let mut first = toy.build();
    let mut reports = toy.train(&mut *first, 0..6, 1);
    let middle = saved(&mut *first);
    // Evaluating does not change anything, and training continues in the same process.
    toy.evaluate(&mut *first);
    let mut continued = reports.clone();
    continued.extend(toy.train(&mut *first, 6..12, 1));
    assert_eq!(
        outcome(toy, &mut *first, continued),
        expected,
        "continued: {toy:?}"
    );

    let mut second = toy.build();
    toy.train(&mut *second, 100..102, 1); // must not change the result
    second.load(&middle).unwrap();
    assert_eq!(saved(&mut *second), middle, "saved again: {toy:?}");
    reports.extend(toy.train(&mut *second, 6..12, 1));
    assert_eq!(
        outcome(toy, &mut *second, reports),
        expected,
        "resumed: {toy:?}"
    );
}

#[test]
fn a_snapshot_does_not_change_when_training_continues() {
    let _lock = lock_training();
    // The last model has layers that are split among threads.
    let mut wide = mlp();
    if let ModelSpec::Mlp { hidden, .. } = &mut wide.spec.model {
        *hidden = vec![300, 300];
    }

    for toy in every_model().into_iter().chain([wide]) {
        for optimizer in [
            OptimizerKind::Adamw,
            OptimizerKind::Sgd,
            OptimizerKind::Muon,
        ] {
            let toy = toy.clone().with_optimizer(optimizer, 0.9);
            let mut trainer = toy.build();
            toy.train(&mut *trainer, 0..3, 1);
            let expected = saved(&mut *trainer);
            let snapshot = trainer.snapshot().unwrap();
            toy.train(&mut *trainer, 3..6, 1);
            // Takes a second snapshot before the first has been read.
            let expected_later = saved(&mut *trainer);
            let later = trainer.snapshot().unwrap();
            let read = std::thread::spawn(move || Saved::of(snapshot).unwrap());
            let reports = toy.train(&mut *trainer, 6..12, 1);
            assert!(read.join().unwrap() == expected, "{toy:?}");
            assert!(Saved::of(later).unwrap() == expected_later, "{toy:?}");
            assert_eq!(reports.len(), 6);
            let uninterrupted = train_uninterrupted(&toy, 1);
            assert!(saved(&mut *trainer) == uninterrupted.0, "{toy:?}");
            // A snapshot stays the same when the trainer loads another state.
            let last = trainer.snapshot().unwrap();
            trainer.load(&expected).unwrap();
            toy.train(&mut *trainer, 3..6, 1);
            assert!(saved(&mut *trainer) == expected_later, "{toy:?}");
            assert!(Saved::of(last).unwrap() == uninterrupted.0, "{toy:?}");
        }
    }
}

#[test]
fn every_model_and_optimizer_resumes_exactly() {
    let _lock = lock_training();
    for toy in every_model().into_iter().chain([llama()]) {
        check_resume(&toy.clone().with_optimizer(OptimizerKind::Muon, 0.9));
        check_resume(&toy.clone().with_optimizer(OptimizerKind::Adamw, 0.9));
        check_resume(&toy.clone().with_optimizer(OptimizerKind::Adam, 0.9));
        check_resume(&toy.clone().with_optimizer(OptimizerKind::Sgd, 0.9));
        check_resume(&toy.with_optimizer(OptimizerKind::Sgd, 0.0));
    }
}

#[test]
fn a_resume_needs_the_optimizer_state() {
    let _lock = lock_training();
    let toy = mlp();
    let mut trainer = toy.build();
    toy.train(&mut *trainer, 0..6, 1);
    let middle = saved(&mut *trainer);
    let without_optimizer = Saved {
        weights: middle.weights.clone(),
        optimizer: saved(&mut *toy.build()).optimizer,
    };
    let mut after = [&middle, &without_optimizer].map(|state| {
        let mut trainer = toy.build();
        trainer.load(state).unwrap();
        toy.train(&mut *trainer, 6..12, 1);
        saved(&mut *trainer).weights
    });
    after.sort();
    assert_ne!(after[0], after[1]);
}

#[test]
fn the_result_depends_only_on_the_seed() {
    let _lock = lock_training();
    for toy in every_model() {
        let outcome = train_uninterrupted(&toy, 1);
        assert_eq!(outcome, train_uninterrupted(&toy, 1), "{toy:?}");
        let mut other = toy.clone();
        other.spec.train.seed += 1;
        assert_ne!(
            train_uninterrupted(&toy, 1).0,
            train_uninterrupted(&other, 1).0,
            "{toy:?}"
        );
    }
}

/// A step gives the same bits for any order of its shards and for any distribution among members.
#[test]
fn members_and_order_of_shards_do_not_change_bits() {
    let _lock = lock_training();
    for toy in every_model() {
        let expected = train_uninterrupted(&toy, 4);
        let mut trainer = toy.build();
        let mut reports = Vec::new();
        for step in 0..12 {
            let mut root = Tree::new(4).unwrap();
            for member in [[3, 1], [2, 0]] {
                let mut local = Tree::new(4).unwrap();
                for shard in member {
                    let batch = toy.batch(step, shard as usize, 4);
                    trainer.accumulate(step, shard, batch, true).unwrap();
                    let mut part = ShardGradient::default();
                    trainer.take_shard(&mut part).unwrap();
                    local.add(shard, part).unwrap();
                }
                for (node, part) in local.into_nodes() {
                    root.add_node(node, part).unwrap();
                }
            }
            let reduced = root.finish().unwrap().unwrap();
            reports.push(trainer.apply(step, &reduced, true).unwrap());
        }

        assert_eq!(outcome(&toy, &mut *trainer, reports), expected, "{toy:?}");
        assert_ne!(
            train_uninterrupted(&toy, 1).0,
            expected.0,
            "the number of virtual shards changes the result"
        );
    }
}

#[test]
fn saved_tensors_are_named_by_path() {
    let _lock = lock_training();
    let toy = mlp();
    let mut trainer = toy.build();
    toy.train(&mut *trainer, 0..3, 1);
    let state = saved(&mut *trainer);

    let names = |bytes: &[u8]| -> Vec<(String, Vec<usize>)> {
        let file = SafeTensors::deserialize(bytes).unwrap();
        let mut names: Vec<_> = file
            .tensors()
            .into_iter()
            .map(|(name, tensor)| (name, tensor.shape().to_vec()))
            .collect();
        names.sort();
        names
    };
    let weights = names(&state.weights);
    assert_eq!(weights.len(), 2 * 6 + 2);

    for expected in [
        ("layers.0.dense.weight", vec![5, 16]),
        ("layers.0.norm.batch_norm.running_mean", vec![16]),
        ("layers.1.norm.batch_norm.gamma", vec![8]),
        ("output.bias", vec![3]),
    ] {
        let expected = (expected.0.to_owned(), expected.1);
        assert!(weights.contains(&expected), "{expected:?} in {weights:?}");
    }

    let optimizer = names(&state.optimizer);
    // Two moments for each parameter, and the number of steps. Running statistics have no moments.
    assert_eq!(optimizer.len(), 2 * (2 * 4 + 2) + 1);
    let moment = ("output.weight.moment_2".to_owned(), vec![8, 3]);
    assert!(optimizer.contains(&moment), "{optimizer:?}");
    let file = SafeTensors::deserialize(&state.optimizer).unwrap();
    assert_eq!(file.tensor("time").unwrap().data(), 3u64.to_le_bytes());
    let parameter_count: usize = SafeTensors::deserialize(&state.weights)
        .unwrap()
        .tensors()
        .iter()
        .filter(|(name, _)| !name.contains("running"))
        .map(|(_, tensor)| tensor.shape().iter().product::<usize>())
        .sum();
    assert_eq!(trainer.parameters(), parameter_count);
}

/// Checks that loading a state that `damage` has changed fails as expected and leaves the trainer
/// unchanged.
#[track_caller]
fn check_load(damage: impl FnOnce(&mut Saved), expected: impl FnOnce(&SavedError) -> bool) {
    let toy = mlp();
    let mut trainer = toy.build();
    toy.train(&mut *trainer, 0..2, 1);
    let before = saved(&mut *trainer);
    let mut state = before.clone();
    damage(&mut state);
    match trainer.load(&state) {
        Err(TrainError::Saved(error)) => assert!(expected(&error), "{error}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(saved(&mut *trainer), before);
}

/// Copies a file without some tensors.
fn rewrite(bytes: &[u8], rename: impl Fn(&str) -> Option<String>) -> Vec<u8> {
    let file = SafeTensors::deserialize(bytes).unwrap();
    let tensors = file
        .tensors()
        .into_iter()
        .filter_map(|(name, tensor)| Some((rename(&name)?, tensor)));
    safetensors::serialize(tensors, None).unwrap()
}

#[test]
fn invalid_states_are_refused_and_change_nothing() {
    let _lock = lock_training();
    let truncate = |bytes: &mut Vec<u8>| bytes.truncate(bytes.len() - 1);
    check_load(
        |s| truncate(&mut s.weights),
        |e| {
            matches!(
                e,
                SavedError::Format {
                    part: "weights",
                    ..
                }
            )
        },
    );

    check_load(
        |s| truncate(&mut s.optimizer),
        |e| {
            matches!(
                e,
                SavedError::Format {
                    part: "optimizer",
                    ..
                }
            )
        },
    );

    let without =
        |removed: &'static str| move |name: &str| (name != removed).then(|| name.to_owned());
    check_load(
        |s| s.weights = rewrite(&s.weights, without("output.bias")),
        |e| matches!(e, SavedError::Missing { name, .. } if name == "output.bias"),
    );
    check_load(
        |s| s.optimizer = rewrite(&s.optimizer, without("time")),
        |e| matches!(e, SavedError::Missing { name, .. } if name == "time"),
    );
    check_load(
        |s| s.optimizer = rewrite(&s.optimizer, without("output.bias.moment_2")),
        |e| matches!(e, SavedError::Missing { name, .. } if name == "output.bias.moment_2"),
    );

    let mut wider = mlp();
    if let bonfire_spec::spec::ModelSpec::Mlp { hidden, .. } = &mut wider.spec.model {
        *hidden = vec![16, 9];
    }

    let other = saved(&mut *wider.build());
    check_load(
        |s| s.weights = other.weights,
        |e| {
            matches!(
                e,
                SavedError::Shape {
                    part: "weights",
                    ..
                }
            )
        },
    );

    let sgd = mlp().with_optimizer(OptimizerKind::Sgd, 0.9);
    let other = saved(&mut *sgd.build());
    check_load(
        |s| s.optimizer = other.optimizer,
        |e| {
            matches!(
                e,
                SavedError::Missing {
                    part: "optimizer",
                    ..
                }
            )
        },
    );

    let plain = mlp().with_optimizer(OptimizerKind::Sgd, 0.0);
    let mut trainer = plain.build();
    let mut state = saved(&mut *trainer);
    state.optimizer = saved(&mut *sgd.build()).optimizer;
    assert!(matches!(
        trainer.load(&state),
        Err(TrainError::Saved(SavedError::Unexpected { .. }))
    ));
}

#[test]
fn a_step_without_samples_changes_nothing() {
    let _lock = lock_training();
    let toy = mlp();
    let mut trainer = toy.build();
    let before = saved(&mut *trainer);
    let nothing = train_step(&mut *trainer, 5, std::iter::empty(), 4, true);
    assert_eq!(nothing, Err(TrainError::EmptyStep { step: 5 }));
    assert_eq!(saved(&mut *trainer), before);
    // Empty shards are left out, so these two steps are the same.
    let shards = |include_empty: bool| {
        let toy = toy.clone();
        (0..4u32).filter_map(move |shard| {
            let is_empty = shard % 2 == 1;
            let batch = toy.batch(5, shard as usize, 4);
            let batch = if is_empty { Default::default() } else { batch };
            (!is_empty || include_empty).then_some((shard, batch))
        })
    };
    let with = train_step(&mut *trainer, 5, shards(true), 4, true).unwrap();
    let with = (with, saved(&mut *trainer));
    trainer.load(&before).unwrap();
    let without = train_step(&mut *trainer, 5, shards(false), 4, true).unwrap();
    assert_eq!(with, (without, saved(&mut *trainer)));
}
