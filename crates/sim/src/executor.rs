//! A simulated executor: trains a no-op trial or a script in virtual time, epoch by epoch.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::order::{StartOrder, WorkerEvent};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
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
    /// `None` for a no-op trial.
    pub script: Option<Script>,
}

/// A program with the command `[train, HABIT, MILLISECONDS PER EPOCH]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// `saves`: a checkpoint after each epoch.
    Saves,
    /// `lags`: the value of each checkpoint comes two epochs after the save.
    Lags,
    /// `unsaved`: writes only files that the fleet does not know.
    Unsaved,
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

/// The blobs of a checkpoint: one shared with all sweeps, one shared with every third checkpoint of
/// the sweep, and one of its own.
fn chunks(trial: TrialId, epoch: u64) -> Vec<BlobRef> {
    let common = format!("epoch {epoch}");
    let shared = format!("{} at {}", trial.sweep.0, epoch % 3);
    let unique = format!("{}/{}@{epoch}", trial.sweep.0, trial.number);
    [common, shared, unique]
        .iter()
        .map(|text| BlobRef {
            digest: Digest::of(text.as_bytes()),
            bytes: text.len() as u64,
        })
        .collect()
}

impl RunningAttempt {
    /// Starts an attempt. Returns `None` for other programs, such as servers.
    pub fn begin(spec: &Spec, order: &StartOrder) -> Option<RunningAttempt> {
        let budget = spec.budget();
        let metrics = spec.secondary_metrics().into_iter().map(str::to_owned);
        let reported_metrics = metrics.collect();
        let (script, x, epoch_ms) = match &spec.program {
            Some(program) => {
                let script = match program.command.get(1)?.as_str() {
                    "saves" => Script::Saves,
                    "lags" => Script::Lags,
                    "unsaved" => Script::Unsaved,
                    _ => return None,
                };
                (Some(script), 0.5, program.command.get(2)?.parse().ok()?)
            }
            None => match spec.with_parameters(&order.parameters).ok()?.model {
                ModelSpec::Noop { x, sleep_ms } => (None, x, sleep_ms.0),
                _ => return None,
            },
        };

        let checkpoint_every = script.map_or(spec.checkpoint.every, |_| Period::Epochs(1));
        Some(RunningAttempt {
            id: order.id,
            x,
            epoch_ms,
            script,
            epoch: order.from.as_ref().map_or(0, |c| c.epoch),
            target_epoch: order.target_epoch,
            checkpoint_every,
            budget,
            reported_metrics,
            stop: Stop::No,
        })
    }

    /// The step and the value of the earlier checkpoint whose validation has just ended.
    pub fn late_value(&self) -> Option<(u64, f64)> {
        let step = self
            .epoch
            .checked_sub(2)
            .filter(|_| self.script == Some(Script::Lags))?;
        Some((step, objective(self.x, step)))
    }

    /// Completes the current epoch. Returns the executor's events, and whether the attempt has
    /// ended.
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
        let mut events = vec![WorkerEvent::evaluation(
            id, self.epoch, self.epoch, value, metrics, None,
        )];
        let every = self.checkpoint_every;
        let is_due = matches!(every, Period::Epochs(n) if self.epoch.is_multiple_of(u64::from(n)));
        let is_rung = self.epoch == self.target_epoch && self.target_epoch < self.budget;
        let can_save = self.script != Some(Script::Unsaved);
        if can_save && (is_due || is_rung || self.stop == Stop::AfterCheckpoint) {
            events.push(WorkerEvent::Checkpointed {
                id,
                checkpoint: Box::new(Checkpoint {
                    step: self.epoch,
                    epoch: self.epoch,
                    attempt: id.attempt,
                    manifest: None,
                    chunks: chunks(id.trial, self.epoch),
                    value: (self.script != Some(Script::Lags)).then_some(value),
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

    /// An epoch of a member other than the first. Such a member reports no metrics and no
    /// checkpoints, only the end of the attempt.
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
