//! A simulated executor: trains a no-op trial in virtual time, epoch by epoch.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::checkpoint::Checkpoint;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::fault::AttemptEnd;
use bonfire_domain::order::{StartOrder, WorkerEvent};
use bonfire_domain::spec::{ModelSpec, Period, Spec};
use bonfire_domain::{AttemptId, Digest, TrialId, WallMs};

/// An attempt in progress.
#[derive(Clone, Debug)]
pub struct RunningAttempt {
    pub id: AttemptId,
    /// The parameter `model.x` of the no-op trial.
    x: f64,
    /// Milliseconds per epoch.
    pub epoch_ms: u64,
    epoch: u64,
    target_epoch: u64,
    checkpoint_every: Period,
    budget: u64,
    /// Metrics that requirements and further objectives use.
    reported_metrics: BTreeSet<String>,
    pub stop: Stop,
}

/// Whether an attempt was told to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    No,
    Now,
    AfterCheckpoint,
}

/// The value that a no-op trial reports at an epoch.
pub fn objective(x: f64, epoch: u64) -> f64 {
    (x - 0.3) * (x - 0.3) + 1.0 / epoch as f64
}

/// The blobs of a checkpoint: one of its own, and one shared with every third checkpoint of the sweep.
pub fn chunks(trial: TrialId, epoch: u64) -> Vec<BlobRef> {
    let unique = format!("{}/{}@{epoch}", trial.sweep.0, trial.number);
    let shared = format!("{} at {}", trial.sweep.0, epoch % 3);
    [unique, shared]
        .iter()
        .map(|text| BlobRef {
            digest: Digest::of(text.as_bytes()),
            bytes: text.len() as u64,
        })
        .collect()
}

impl RunningAttempt {
    /// Starts an attempt. Returns `None` if the spec is not that of a no-op trial.
    pub fn begin(order: &StartOrder) -> Option<RunningAttempt> {
        let spec = Spec::from_canonical(&order.spec).ok()?;
        if spec.program.is_some() {
            return None;
        }
        let budget = spec.budget();
        let checkpoint_every = spec.checkpoint.every;
        let metrics = spec.secondary_metrics().into_iter().map(str::to_owned);
        let reported_metrics = metrics.collect();
        let trial = spec.with_parameters(&order.parameters).ok()?;
        let ModelSpec::Noop { x, sleep_ms } = trial.model else {
            return None;
        };
        Some(RunningAttempt {
            id: order.id,
            x,
            epoch_ms: sleep_ms.0,
            epoch: order.from.as_ref().map_or(0, |c| c.epoch),
            target_epoch: order.target_epoch,
            checkpoint_every,
            budget,
            reported_metrics,
            stop: Stop::No,
        })
    }

    /// Completes the current epoch. Returns the executor's events, and whether the attempt has ended.
    pub fn finish_epoch(&mut self, wall: WallMs) -> (Vec<WorkerEvent>, bool) {
        let id = self.id;
        let end = |end| WorkerEvent::Ended { id, end };
        if self.stop == Stop::Now {
            return (vec![end(AttemptEnd::Stopped)], true);
        }
        if self.epoch >= self.target_epoch {
            return (vec![end(AttemptEnd::Reached)], true);
        }
        self.epoch += 1;
        if id.attempt.member() != 0 {
            return self.step_other_member();
        }
        let value = objective(self.x, self.epoch);
        let mut metrics: BTreeMap<String, f64> = [("valid.loss".to_owned(), value)].into();
        metrics.retain(|name, _| self.reported_metrics.contains(name));
        let step_and_epoch = (self.epoch, self.epoch);
        let mut events = vec![WorkerEvent::evaluation(
            id,
            step_and_epoch,
            value,
            metrics,
            None,
        )];
        let every = self.checkpoint_every;
        let is_due = matches!(every, Period::Epochs(n) if self.epoch.is_multiple_of(u64::from(n)));
        let is_rung = self.epoch == self.target_epoch && self.target_epoch < self.budget;
        if is_due || is_rung || self.stop == Stop::AfterCheckpoint {
            events.push(WorkerEvent::Checkpointed {
                id,
                checkpoint: Box::new(Checkpoint {
                    step: self.epoch,
                    epoch: self.epoch,
                    attempt: id.attempt,
                    manifest: None,
                    chunks: chunks(id.trial, self.epoch),
                    value: Some(value),
                    written: wall,
                }),
            });
        }
        if self.epoch >= self.target_epoch {
            events.push(end(AttemptEnd::Reached));
            return (events, true);
        }
        if self.stop == Stop::AfterCheckpoint {
            events.push(end(AttemptEnd::Yielded));
            return (events, true);
        }
        (events, false)
    }

    /// An epoch of a member other than the first. Such a member reports no metrics and no checkpoints, only the end of the attempt.
    fn step_other_member(&self) -> (Vec<WorkerEvent>, bool) {
        let end = if self.stop == Stop::AfterCheckpoint {
            AttemptEnd::Yielded
        } else if self.epoch >= self.target_epoch {
            AttemptEnd::Reached
        } else {
            return (vec![], false);
        };
        (vec![WorkerEvent::Ended { id: self.id, end }], true)
    }
}
