//! Makes checkpoints of the files that a running program hands in, and knows which of the program's
//! values are saved.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::protocol::spool::note_checkpoint;

use super::checkpoint::PendingCheckpoint;
use super::lag::{CheckpointLag, ValueToSave};
use super::last_files::LastFiles;
use super::shards::{CheckpointWriter, delete};
use super::watched::WatchedCheckpoints;
use crate::folder::AttemptFolder;
use crate::report::counter::TrainingCounter;
use crate::report::metrics::MetricsLine;
use crate::report::objective::ReportedValue;
use crate::report::reader::ReportReader;

/// How long after a value a program may take to begin its checkpoint: usually, and if the value has
/// reached `stop_at`.
const SAVE_BEGIN: Duration = Duration::from_secs(5);
const WINNER_SAVE_BEGIN: Duration = Duration::from_secs(30);

/// Owns all that is known about a program's checkpoints. `watched.rs` has the methods for
/// `checkpoint.files`.
pub struct CheckpointSaver<'a> {
    pub(super) trial: &'a Trial<'a>,
    work_folder: PathBuf,
    /// The folder that `BONFIRE_SAVES` names.
    saves_folder: PathBuf,
    pub(super) metrics_path: PathBuf,
    pub(super) shards: CheckpointWriter,
    /// Set if this worker saves what `checkpoint.files` names.
    pub(super) watched: Option<WatchedCheckpoints>,
    pub(super) checkpoint_count: u64,
    pub(super) is_saved_at_rung: bool,
    pub(super) lag: CheckpointLag,
    pub(super) last_files: LastFiles,
    pub(super) counter: Option<TrainingCounter>,
}

impl<'a> CheckpointSaver<'a> {
    pub fn new(
        trial: &'a Trial<'a>,
        folder: &AttemptFolder,
        shards: CheckpointWriter,
        watched: Option<WatchedCheckpoints>,
        restored: Option<&Path>,
    ) -> CheckpointSaver<'a> {
        CheckpointSaver {
            trial,
            work_folder: folder.work.clone(),
            saves_folder: folder.saves.clone(),
            metrics_path: folder.metrics.clone(),
            shards,
            watched,
            checkpoint_count: 0,
            is_saved_at_rung: false,
            lag: CheckpointLag::default(),
            last_files: LastFiles::new(&trial.begin.spool, trial.spec.objective.goal, restored),
            counter: super::counts::new_counter(trial),
        }
    }

    /// Must be called for each finite value of the objective.
    pub fn add_value(&mut self, reported: ReportedValue, is_at_rung: bool) {
        if let Some(step) = reported.checkpoint_step {
            self.shards
                .send_value(self.trial.outbox, step, reported.value);
        }
        self.note_value(
            reported.at,
            reported.value,
            reported.checkpoint_step.is_some(),
        );
        self.is_saved_at_rung |= is_at_rung && reported.is_saved && self.shards.is_complete();
    }

    /// Saves the checkpoint that a line hands in, if there is one. `reports` must have processed
    /// the line already.
    pub fn save_reported(&mut self, line: &MetricsLine, reports: &mut ReportReader<'_>) {
        let Some(path) = &line.checkpoint else {
            return;
        };
        self.note_save(reports.current_position());
        reports.evaluations.close();
        reports.report_values(self.lag.last_counted_step());
        self.trial.outbox.flush();
        if let Err(error) = self.save(path, line, reports) {
            eprintln!("cannot save the checkpoint {path:?}: {error}");
        }
        self.is_saved_at_rung |= reports.is_at_rung() && self.shards.is_complete();
    }

    /// Turns a file or folder of the program into a checkpoint, or into a part of a checkpoint.
    fn save(
        &mut self,
        path: &str,
        line: &MetricsLine,
        reports: &mut ReportReader<'_>,
    ) -> io::Result<()> {
        let path = self.work_folder.join(path);
        note_checkpoint(&self.trial.begin.spool, &path);
        // Copies in `BONFIRE_SAVES` are deleted after use. `bonfire.save` makes a folder for each
        // copy.
        let mut copies = path.ancestors().take(2);
        let copy = copies
            .find(|path| path.parent() == Some(&self.saves_folder))
            .map(Path::to_owned);
        self.checkpoint_count += 1;
        let is_kept = !self.is_saved_at_rung;
        let at = reports.current_position();
        let epoch = line.epoch.filter(|_| line.step.is_none());
        let value = if is_kept {
            reports.add_checkpoint(at.step, epoch)
        } else {
            None
        };
        self.last_files.add_checkpoint(&path, &[], value);

        let trial = self.trial;
        let number = self.checkpoint_count;
        let trained = if is_kept {
            self.count_checkpoint(at.epoch);
            self.report_current_count()
        } else {
            None
        };
        let pending = || PendingCheckpoint::new(trial, number, at, value, trained);
        match line.shard {
            Some(shard) => {
                let pending = || (is_kept && trial.is_reporter()).then(pending);
                self.shards
                    .add(shard, at.epoch, &path, copy.is_some(), pending)?;
                copy.iter().for_each(|copy| delete(copy));
            }
            // This may take long. Meanwhile, the program must get orders to end.
            None if is_kept => self.shards.write(path, copy, pending()),
            None => copy.iter().for_each(|copy| delete(copy)),
        }

        Ok(())
    }

    /// `is_saved`: an earlier checkpoint has the value.
    fn note_value(&mut self, at: Position, value: f64, is_saved: bool) {
        let objective = &self.trial.spec.objective;
        let is_reached = |stop_at| !objective.goal.better(stop_at, value);
        // Only the time after the first value shows whether a program saves. Any program may finish
        // the current write.
        let may_save = self.is_known_to_save() || self.lag.last_value.is_none();
        let wait = if objective.stop_at.is_some_and(is_reached) {
            WINNER_SAVE_BEGIN
        } else if may_save {
            SAVE_BEGIN
        } else {
            Duration::ZERO
        };
        self.lag.last_value = Some(ValueToSave {
            step: at.step,
            epoch: at.epoch,
            save_by: Instant::now() + wait,
        });
        let before = self.lag.reported_at.replace(Instant::now());
        self.lag.interval = before.map_or(Duration::ZERO, |time| time.elapsed());
        if is_saved {
            self.lag.add_checkpoint(at.step);
        }
    }

    fn note_save(&mut self, at: Position) {
        let is_at_checkpoint =
            |value: ValueToSave| (value.step, value.epoch) == (at.step, at.epoch);
        if self.lag.unsaved_value().is_some_and(is_at_checkpoint)
            && let Some(time) = self.lag.reported_at
        {
            self.lag.note_delay(time.elapsed());
        }
        self.lag.add_checkpoint(at.step);
    }

    pub fn is_known_to_save(&self) -> bool {
        let has_continued = self.trial.begin.order.from.is_some();
        self.checkpoint_count > 0 || has_continued || self.watched.is_some()
    }

    /// Number of checkpoints so far. There may be several at one step.
    pub fn checkpoint_count(&self) -> u64 {
        self.checkpoint_count
    }

    /// Whether the checkpoints are of several trainings, such as folds.
    pub fn has_several_trainings(&self) -> bool {
        self.last_files.has_several_trainings()
    }

    /// Whether the program has saved at or after its rung. The trial will continue from that
    /// checkpoint, and later saves are not kept.
    pub fn is_saved_at_rung(&self) -> bool {
        self.is_saved_at_rung
    }

    pub fn lag(&self) -> &CheckpointLag {
        &self.lag
    }

    /// Called when the program gets time to save before its end. Returns the value that still lacks
    /// its checkpoint. Later values then count only with a checkpoint.
    pub fn begin_last_save(&mut self) -> Option<ValueToSave> {
        let awaited = self.lag.unsaved_value()?;
        if self.is_known_to_save() {
            self.lag.doubt_values_after(awaited.step);
        }
        Some(awaited)
    }

    /// See [`CheckpointLag::trust_values`].
    pub fn trust_values(&mut self) {
        self.lag.trust_values();
    }

    /// Waits until all checkpoints are written. Returns whether another worker of the attempt is
    /// gone.
    pub fn finish(&mut self) -> bool {
        self.shards.finish();
        self.last_files.finish();
        self.shards.misses_worker
    }
}
