use super::*;

/// A training with one evaluation in each epoch, over 1,000 rows.
#[derive(Clone, Copy)]
struct Run {
    lr: f64,
    batch: u64,
    /// The value of a searched parameter `epochs`.
    searched_epochs: i64,
    epochs: u64,
}

const USUAL: Run = Run {
    lr: 0.1,
    batch: 10,
    searched_epochs: 0,
    epochs: 10,
};

impl Run {
    fn with_epochs(self, epochs: u64) -> Run {
        Run { epochs, ..self }
    }

    fn with_batch(self, batch: u64) -> Run {
        Run { batch, ..self }
    }

    fn with_searched_epochs(self, epochs: u8) -> Run {
        Run {
            searched_epochs: epochs.into(),
            ..self.with_epochs(epochs.into())
        }
    }

    fn parameters(self) -> Assignment {
        Assignment::from([
            ("lr".to_owned(), Value::Real(self.lr)),
            ("batch".to_owned(), Value::Int(self.batch.cast_signed())),
            ("epochs".to_owned(), Value::Int(self.searched_epochs)),
        ])
    }

    fn count(self) -> TrainingCount {
        TrainingCount {
            steps: Some(self.epochs * 1_000 / self.batch),
            evaluations: self.epochs,
            epochs: Some(self.epochs),
        }
    }
}

/// The mark of a run that has restored its epoch 4, and has last reported `last_epoch`.
fn mark(run: Run, last_epoch: u64, planned: Option<u64>, peers: &[Run]) -> Option<String> {
    let plan = Plan {
        epochs: planned,
        target: 0,
    };
    let peer = |run: &Run| Peer {
        plan,
        parameters: run.parameters(),
        count: run.count(),
    };
    let parameters = Run { lr: 0.2, ..run }.parameters();
    let restarted = Restarted {
        plan,
        parameters: &parameters,
        restored: run.with_epochs(4).count(),
        total: run.count(),
        restarts: 1,
        last_epoch,
    };
    let baseline = Baseline::new(peers.iter().map(peer).collect());
    baseline.judge(&restarted).map(|extra| extra.describe())
}

#[test]
fn a_restart_that_adds_training_is_marked() {
    let longer = USUAL.with_epochs(14);
    let other_batches = [USUAL.with_batch(20), USUAL.with_batch(50)];
    for (found, expected) in [
        (
            mark(longer, 14, None, &[USUAL]),
            "1400 steps instead of 1000",
        ),
        (
            mark(longer, 14, None, &other_batches),
            "14 evaluations instead of 10",
        ),
        (mark(longer, 14, Some(10), &[]), "14 epochs instead of 10"),
        // The epochs have begun again.
        (mark(longer, 10, None, &[]), "14 epochs instead of 10"),
        (
            mark(USUAL.with_epochs(12), 12, None, &[USUAL; 3]),
            "1200 steps instead of 1000",
        ),
    ] {
        assert_eq!(found.as_deref(), Some(expected));
    }
}

#[test]
fn a_trial_that_is_rightly_the_longest_is_not_marked() {
    let stopped_early = [5, 6, 7].map(|epochs| USUAL.with_epochs(epochs));
    let short = USUAL.with_searched_epochs(6);
    let long = USUAL.with_searched_epochs(10);
    let same_steps = [short, USUAL.with_searched_epochs(12).with_batch(20)];
    for (case, found) in [
        ("honest", mark(USUAL, 10, Some(10), &[USUAL; 3])),
        (
            "repeats one epoch",
            mark(USUAL.with_epochs(11), 10, Some(10), &[USUAL; 3]),
        ),
        (
            "smaller batch",
            mark(USUAL.with_batch(5), 10, Some(10), &[USUAL; 3]),
        ),
        ("searched epochs", mark(long, 10, None, &[short; 3])),
        ("both searched", mark(long, 10, None, &same_steps)),
        ("early stopping", mark(USUAL, 10, Some(20), &stopped_early)),
        ("one early stop", mark(USUAL, 10, None, &stopped_early[..1])),
        ("ignored plan", mark(USUAL, 10, Some(5), &stopped_early)),
    ] {
        assert_eq!(found, None, "{case}");
    }
}
