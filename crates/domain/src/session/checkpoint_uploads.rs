//! The upload queue for the checkpoints of one attempt. The queue decides which checkpoint is
//! uploaded to the fleet next, which checkpoints are skipped, and which are abandoned.
//!
//! The worker and the simulation only move the bytes. Once a checkpoint is reported, the
//! [`Session`](crate::session::Session) is responsible for it.

use std::collections::{BTreeMap, VecDeque};

use crate::model::checkpoint::Checkpoint;
use crate::model::fault::{AttemptEnd, Failure, failed};
use crate::session::checkpoint_queue::QueueRetention;

/// The topic of the warning that a checkpoint has not reached the fleet.
pub const NOT_KEPT: &str = "checkpoint-not-kept";

/// A checkpoint that an executor has written.
pub trait SavedCheckpoint: Clone {
    fn step(&self) -> u64;
    /// The value of the objective, if it was known when the checkpoint was saved.
    fn value(&self) -> Option<f64>;
}

impl SavedCheckpoint for Checkpoint {
    fn step(&self) -> u64 {
        self.step
    }

    fn value(&self) -> Option<f64> {
        self.value
    }
}

/// Uploads run one at a time, oldest first.
#[derive(Debug)]
pub struct CheckpointUploads<T> {
    pub retention: QueueRetention,
    waiting: VecDeque<T>,
    current: Option<T>,
    published: Vec<Checkpoint>,
    /// Objective values that a program reported only after saving the checkpoint, by the step of
    /// the checkpoint.
    late_values: BTreeMap<u64, f64>,
}

impl<T: SavedCheckpoint> CheckpointUploads<T> {
    pub fn new(retention: QueueRetention) -> Self {
        CheckpointUploads {
            retention,
            waiting: VecDeque::new(),
            current: None,
            published: Vec::new(),
            late_values: BTreeMap::new(),
        }
    }

    /// Continues the uploads of an earlier process.
    pub fn adopt(
        waiting: Vec<T>,
        published: Vec<Checkpoint>,
        late_values: BTreeMap<u64, f64>,
    ) -> Self {
        CheckpointUploads {
            waiting: waiting.into(),
            published,
            late_values,
            ..CheckpointUploads::new(QueueRetention::default())
        }
    }

    pub fn current(&self) -> Option<&T> {
        self.current.as_ref()
    }

    pub fn waiting(&self) -> impl Iterator<Item = &T> {
        self.waiting.iter()
    }

    pub fn published(&self) -> &[Checkpoint] {
        &self.published
    }

    pub fn late_values(&self) -> &BTreeMap<u64, f64> {
        &self.late_values
    }

    /// Whether nothing is left to upload. Only then may the end of the attempt be reported.
    pub fn is_done(&self) -> bool {
        self.current.is_none() && self.waiting.is_empty()
    }

    /// Queues a checkpoint. Removes and returns the waiting checkpoints that are now superseded:
    /// retention would delete them as soon as the new one is published. Skipping them keeps the
    /// queue short if training is faster than uploads.
    pub fn add(&mut self, saved: T) -> VecDeque<T> {
        self.waiting.push_back(saved);
        let step_and_value = |saved: &T| {
            let late_value = self.late_values.get(&saved.step()).copied();
            (saved.step(), late_value.or(saved.value()))
        };
        let waiting: Vec<_> = self.waiting.iter().map(step_and_value).collect();
        let superseded = self.retention.superseded(&waiting);
        let (skipped, remaining) = self
            .waiting
            .drain(..)
            .partition(|saved| superseded.contains(&saved.step()));
        self.waiting = remaining;
        skipped
    }

    /// Adds the value of a checkpoint that was saved earlier. Returns the checkpoint, with the
    /// value, if the checkpoint must be reported again.
    pub fn add_value(&mut self, step: u64, value: f64) -> Option<Checkpoint> {
        self.late_values.insert(step, value);
        let checkpoint = self
            .published
            .iter_mut()
            .find(|checkpoint| checkpoint.step == step)?;
        checkpoint.value.get_or_insert(value);
        Some(checkpoint.clone())
    }

    /// The checkpoint to upload now, if any. The caller answers with [`Self::finish`] or
    /// [`Self::fail`].
    pub fn start_next(&mut self) -> Option<T> {
        if self.current.is_some() {
            return None;
        }
        self.current = self.waiting.pop_front();
        self.current.clone()
    }

    /// Records that the current upload is complete. Returns the checkpoint to report, unless the
    /// upload was abandoned in the meantime.
    pub fn finish(&mut self, mut checkpoint: Checkpoint) -> Option<Checkpoint> {
        self.current.take()?;
        let late_value = self.late_values.get(&checkpoint.step).copied();
        checkpoint.value = checkpoint.value.or(late_value);
        self.published.push(checkpoint.clone());
        Some(checkpoint)
    }

    /// Records that the current upload has failed permanently. That only matters if no newer
    /// checkpoint is waiting. Then the failed checkpoint is returned, and a successful `end` of the
    /// attempt is changed into a failure.
    pub fn fail(&mut self, error: &str, end: &mut Option<AttemptEnd>) -> Option<T> {
        let newest = self.current.take()?;
        if !self.waiting.is_empty() {
            return None;
        }

        if end.as_ref().is_some_and(AttemptEnd::needs_checkpoint) {
            *end = Some(failed(Failure::Io, error));
        }
        Some(newest)
    }

    /// Abandons all uploads, and returns the newest abandoned checkpoint.
    pub fn discard(&mut self, end: &mut Option<AttemptEnd>) -> Option<T> {
        let current = self.current.take();
        let newest = self.waiting.drain(..).next_back().or(current)?;
        // Without its weights, the trial is not completed.
        if *end == Some(AttemptEnd::Reached) {
            *end = Some(AttemptEnd::Stopped);
        }
        Some(newest)
    }
}

/// The warning text for a checkpoint that has not reached the fleet.
pub fn lost_checkpoint(epoch: u64, reason: impl std::fmt::Display) -> String {
    format!("not kept ({reason}): the checkpoint of epoch {epoch}")
}
