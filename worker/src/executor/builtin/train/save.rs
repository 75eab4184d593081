//! Writes the checkpoints of a built-in model.

use std::thread::JoinHandle;

use bonfire_domain::model::checkpoint::{CHECKPOINT_FORMAT, CheckpointManifest};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_runtime::machine::process::lower_priority;
use bonfire_runtime::protocol::frames::{Content, ExecutorMessage, WrittenCheckpoint};

use super::{Evaluation, Training, from_train_error};
use crate::executor::builtin::stopwatch::Activity;
use crate::executor::checkpoint_files;

/// Added to the niceness of the thread that writes checkpoints.
const WRITER_NICE: i32 = 9;

impl Training<'_> {
    /// Takes a snapshot and writes it in the background, once the previous checkpoint is written.
    /// Training continues during the write, unless that would need too much memory.
    pub(super) fn write_checkpoint(&mut self, evaluation: Evaluation) -> Result<(), AttemptEnd> {
        if !self.trial.is_reporter() {
            self.saved_step = self.step;
            return Ok(());
        }

        self.add_unread_steps()?;
        let storing = self.trial.outbox.storing();
        self.finish_writing()?;
        let snapshots = self.models.snapshots().map_err(from_train_error)?;
        let id = self.trial.id();
        let step = self.step;
        let epoch = self.step / self.steps_per_epoch;
        let mut metrics = evaluation.metrics;
        metrics.extend(self.totals.to_manifest());

        let manifest = CheckpointManifest {
            format: CHECKPOINT_FORMAT,
            step,
            epoch,
            best: self.best,
            spec: self.spec,
            prepared: Some(self.models.data_digest()),
            numerics: self.numerics.clone(),
            exact: self.exact,
            threads: Some(self.own_threads),
            trained: None,
            metrics,
            parts: Vec::new(),
        };

        let dir = self.trial.begin.spool.join(step.to_string());
        let outbox = self.trial.outbox.clone();
        let mut on_full_disk = self.trial.full_disk_handler(step);
        let value = evaluation.value;
        let parameters = self.models.parameters() as u64;
        let is_synchronous = self.trial.spec.waits_for_checkpoints(parameters);

        let writer = std::thread::Builder::new()
            .name("checkpoint".into())
            .spawn(move || {
                let _storing = storing;
                if !is_synchronous {
                    lower_priority(WRITER_NICE); // writing must not slow down the training
                }

                let (manifest, chunks) =
                    checkpoint_files::write(&dir, manifest, snapshots, &mut on_full_disk)?;
                let manifest = Some(manifest);
                let written = WrittenCheckpoint {
                    id,
                    step,
                    epoch,
                    value,
                    dir,
                    manifest,
                    chunks,
                    content: Content::Chunks,
                };
                outbox.send(&ExecutorMessage::Checkpoint(Box::new(written)));
                Ok(())
            });
        self.writer = Some(writer.map_err(|e| failed(Failure::Io, e))?);

        self.saved_step = step;
        if is_synchronous {
            self.finish_writing()?;
        }

        Ok(())
    }

    /// Waits for the checkpoint that is being written.
    ///
    /// # Errors
    /// Ends the attempt if the checkpoint could not be written, since the trial could not be
    /// resumed later.
    pub(super) fn finish_writing(&mut self) -> Result<(), AttemptEnd> {
        self.models.stopwatch.begin(Activity::Checkpoint);
        match self.writer.take().map(JoinHandle::join) {
            None | Some(Ok(Ok(()))) => Ok(()),
            // An order to stop without saving has interrupted the wait for disk space.
            Some(Ok(Err(_))) if self.trial.requested_end() == Some(false) => {
                Err(AttemptEnd::Stopped)
            }
            Some(Ok(Err(error))) => Err(failed(
                Failure::Io,
                format!("cannot write a checkpoint: {error}"),
            )),
            Some(Err(_)) => Err(failed(Failure::Panicked, "while writing a checkpoint")),
        }
    }
}
