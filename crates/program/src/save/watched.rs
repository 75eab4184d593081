//! Gives the checkpoints that a program writes by itself a step and a value, and saves them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bonfire_runtime::executor::trial::Position;

use super::checkpoint::PendingCheckpoint;
use super::saver::CheckpointSaver;
use super::shards::delete;
use super::watch::{
    CheckpointActivity, CheckpointWatcher, CompleteCheckpointCopy, PairedPosition, ProgramExitKind,
    ReportedEvaluation, WatcherEvent,
};
use crate::report::hook::{PythonHook, now};
use crate::report::metrics::{MetricsLine, ProgramNote};
use crate::report::printed::BAR_VALUE;
use crate::report::reader::ReportReader;

const POSITIONS_MAX: usize = 10_000;

const REPLACED_VALUE: &str = "a checkpoint is listed with a running mean, because the validation after it paused for five seconds. Let \
metrics read only the final value, or call bonfire.save after the validation";

/// The saver's state for `checkpoint.files`: the watcher, and the evaluations and steps that decide
/// the step of each checkpoint.
pub struct WatchedCheckpoints {
    watcher: CheckpointWatcher,
    /// The position of the last evaluation.
    last_evaluated: Option<Position>,
    /// The positions of the evaluations before a rung, by step.
    positions: BTreeMap<u64, Position>,
    /// The epoch and the step of the last evaluation, as the program has given them.
    reported_position: (Option<f64>, Option<u64>),
    /// The step of the last checkpoint. The coordinator keeps only one checkpoint for each step.
    saved_step: Option<u64>,
    /// Whether the last value belongs to a checkpoint that was written before the value.
    is_value_taken: bool,
    /// Whether the last printed value looks like that of a summary. A further epoch may follow.
    has_summary: bool,
    is_hurried: bool,
    is_signalled: bool,
}

impl WatchedCheckpoints {
    pub fn hook(&self) -> Option<&PythonHook> {
        self.watcher.hook.as_ref()
    }

    /// `saved_step`: the step of the checkpoint from which the program continues.
    pub fn new(watcher: CheckpointWatcher, saved_step: Option<u64>) -> WatchedCheckpoints {
        WatchedCheckpoints {
            watcher,
            last_evaluated: None,
            positions: BTreeMap::new(),
            reported_position: (None, None),
            saved_step,
            is_value_taken: false,
            has_summary: false,
            is_hurried: false,
            is_signalled: false,
        }
    }
}

/// When a line was reported, counted from 1970. Without the hook, the modification time of the
/// metrics file is more accurate than the time of reading, and comes from the same clock as the
/// times of the checkpoints.
pub(super) fn time_of(line: &MetricsLine, metrics: &Path, hook: Option<&PythonHook>) -> Duration {
    let from_hook = || hook?.time_of_offset(line.offset, line.logged.unwrap_or_else(now));
    if let Some(time) = line.time.or_else(from_hook).or(line.logged) {
        return time;
    }
    let time = fs::metadata(metrics)
        .and_then(|file| file.modified())
        .unwrap_or_else(|_| SystemTime::now());
    time.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

impl CheckpointSaver<'_> {
    pub fn hook(&self) -> Option<&PythonHook> {
        self.watched.as_ref()?.hook()
    }

    /// See [`WatcherEvent::Read`].
    pub fn set_read(&self, time: Duration) {
        if let Some(watched) = &self.watched {
            watched.watcher.send(WatcherEvent::Read(time));
        }
    }

    /// Must be called before the first line of a further training is handled.
    pub fn begin_training(&mut self, line: &MetricsLine) {
        match &self.watched {
            // The last checkpoint of the earlier training may not be complete yet.
            Some(watched) => {
                let time = time_of(line, &self.metrics_path, watched.hook());
                watched.watcher.send(WatcherEvent::NewTraining(time));
            }
            None => self.last_files.begin_training(),
        }
    }

    /// Lets the watcher keep further candidates for the best weights, if a note says that a pattern
    /// may read the wrong values.
    pub fn watch_note(&mut self, note: Option<&ProgramNote>) {
        let Some(watched) = &mut self.watched else {
            return;
        };
        match note {
            Some(ProgramNote::Summary(line)) => watched.has_summary = line.is_some(),
            Some(ProgramNote::Warning(topic, _)) if topic == BAR_VALUE => {
                watched.watcher.send(WatcherEvent::Misread)
            }
            _ => {}
        }
    }

    /// Tells the watcher about a line, as the program has written it. `reports` must already have
    /// received the line.
    pub fn watch_line(&mut self, line: &MetricsLine, reports: &mut ReportReader<'_>) {
        let metric = &self.trial.spec.objective.metric;
        let objective = line.metrics.iter().find(|(name, _)| name == metric);
        if metric.is_empty() {
            // Without an objective, each line counts as an evaluation of its first metric.
            let first = line.metrics.first();
            self.note_evaluation(first.map(|(_, value)| *value), line, reports);
        } else if objective.is_some() || line.not_finite.contains(metric) {
            self.note_evaluation(objective.map(|(_, value)| *value), line, reports);
        } else if line.is_empty() {
            self.note_heading(line);
        }
    }

    /// `value`: `None` if the value is not finite.
    fn note_evaluation(
        &mut self,
        value: Option<f64>,
        line: &MetricsLine,
        reports: &mut ReportReader<'_>,
    ) {
        let position = reports.current_position();
        let Some(watched) = &mut self.watched else {
            return;
        };
        let reported_position = (line.epoch, line.step);
        let is_repeat = std::mem::replace(&mut watched.reported_position, reported_position)
            == reported_position
            && reported_position != (None, None);
        watched.last_evaluated = Some(position);
        watched
            .positions
            .extend((!reports.is_at_rung()).then_some((position.step, position)));
        if watched.positions.len() > POSITIONS_MAX {
            watched.positions.pop_first();
        }
        let evaluation = ReportedEvaluation {
            time: time_of(line, &self.metrics_path, watched.hook()),
            may_be_late: line.may_be_late,
            position,
            value,
            is_repeat,
            is_at_rung: reports.is_at_rung(),
            is_after_rung: reports.is_after_rung(),
        };
        watched.watcher.send(WatcherEvent::Evaluated(evaluation));
        if std::mem::take(&mut watched.is_value_taken) && is_repeat {
            watched.watcher.send(WatcherEvent::Misread);
            reports.warn("checkpoint-value", REPLACED_VALUE);
        }
    }

    /// Must be called after the program has printed a new epoch or step without any metric.
    fn note_heading(&self, line: &MetricsLine) {
        if let Some(watched) = &self.watched {
            let time = time_of(line, &self.metrics_path, watched.hook());
            watched.watcher.send(WatcherEvent::Heading(time));
        }
    }

    pub fn checkpoint_activity(&self) -> CheckpointActivity {
        let watched = self.watched.as_ref();
        watched.map_or_else(CheckpointActivity::default, |watched| {
            watched.watcher.activity()
        })
    }

    /// Must be called when the program gets SIGTERM, from here or from outside.
    pub fn note_signal(&mut self) {
        if let Some(watched) = &mut self.watched
            && !std::mem::replace(&mut watched.is_signalled, true)
        {
            watched.watcher.send(WatcherEvent::Signalled);
        }
    }

    /// Saves the checkpoints that are complete. `exit`: set if the program has ended.
    pub fn save_watched(&mut self, exit: Option<ProgramExitKind>, reports: &mut ReportReader<'_>) {
        let Some(watched) = &mut self.watched else {
            return;
        };

        let watcher = &watched.watcher;
        if !watched.is_hurried && self.trial.requested_end().is_some() {
            watched.is_hurried = true;
            watcher.send(WatcherEvent::Hurried);
        }

        if watched.has_summary && exit.is_some() {
            watcher.send(WatcherEvent::Misread);
        }

        for found in exit.map_or_else(|| watcher.take(), |exit| watcher.finish(exit)) {
            let folder = found.copy.parent().map(Path::to_owned);
            if found.begins_training {
                self.last_files.begin_training();
            }
            if found.has_earlier_trainings {
                self.last_files.note_earlier_trainings();
            }

            let paired_value = match found.position {
                PairedPosition::At(evaluation) if self.trial.spec.has_objective() => {
                    evaluation.value
                }
                _ => None,
            };

            self.last_files.add_checkpoint(
                folder.as_ref().unwrap_or(&found.copy),
                &found.earlier,
                paired_value,
            );

            // A save that repeats the restored step is not kept, but is a sign of training.
            if let PairedPosition::At(evaluation) = found.position {
                self.count_checkpoint(evaluation.position.epoch);
            }
            let Some((at, value)) = self.position_and_value(&found, reports) else {
                folder.iter().for_each(|folder| delete(folder));
                continue;
            };

            let value = value.filter(|_| !reports.evaluations.is_cut_short(at.step));
            if let (PairedPosition::At(evaluation), Some(_)) = (found.position, value) {
                self.lag
                    .note_delay(found.start.saturating_sub(evaluation.time));
                if let Some(watched) = &mut self.watched {
                    let is_newest = watched
                        .last_evaluated
                        .is_some_and(|last| last.step == at.step);
                    watched.is_value_taken = is_newest && evaluation.time > found.start;
                }
            }

            self.lag.add_checkpoint(at.step);
            reports.evaluations.release_up_to(at.step);
            reports.report_values(self.lag.last_counted_step());
            self.checkpoint_count += 1;
            let time = match found.position {
                PairedPosition::At(evaluation) => evaluation.time,
                PairedPosition::After(_) | PairedPosition::Start => found.start,
            };
            let trained = self.report_count(time, found.steps);
            let mut pending =
                PendingCheckpoint::new(self.trial, self.checkpoint_count, at, value, trained);
            pending.linked = folder.clone().map(|folder| (folder, found.versions));
            self.shards.write(found.copy, folder, pending);
        }
    }

    /// The position and the value of a checkpoint. `None` if the checkpoint is not kept.
    fn position_and_value(
        &mut self,
        found: &CompleteCheckpointCopy,
        reports: &mut ReportReader<'_>,
    ) -> Option<(Position, Option<f64>)> {
        let watched = self.watched.as_mut()?;
        let after = match found.position {
            // Without an objective, no value has to be at the same step, so any free step will do.
            position if !self.trial.spec.has_objective() => {
                let free = watched.saved_step.map_or(0, |used| used + 1);
                let mut at = match position {
                    PairedPosition::At(at) => at.position,
                    PairedPosition::After(_) | PairedPosition::Start => reports.current_position(),
                };
                at.step = at.step.max(free);
                watched.saved_step = Some(at.step);
                return Some((at, None));
            }
            // A trial that continued from a later state would skip evaluations which the scheduler
            // has not seen.
            PairedPosition::At(at)
                if at.is_after_rung || (reports.is_at_rung() && at.value.is_none()) =>
            {
                return None;
            }
            PairedPosition::At(at) if Some(at.position.step) > watched.saved_step => {
                watched.saved_step = Some(at.position.step);
                self.is_saved_at_rung |= at.is_at_rung;
                return Some((at.position, at.value));
            }
            // The program repeats the step of its restored checkpoint. With the next step, this
            // save would push each later save off its value.
            PairedPosition::At(at)
                if Some(at.position.step) == watched.saved_step
                    && self.checkpoint_count == 0
                    && !found.is_last =>
            {
                return None;
            }
            PairedPosition::At(at) => Some(at.position.step),
            PairedPosition::After(step) => step,
            // An untrained checkpoint must not take the step of the first value from the checkpoint
            // that follows.
            PairedPosition::Start
                if watched.saved_step.is_none()
                    && !reports.may_report_step_zero()
                    && watched.last_evaluated.is_none_or(|at| at.step > 0) =>
            {
                watched.saved_step = Some(0);
                reports.reserve_step(0);
                let at = Position {
                    step: 0,
                    epoch: 0,
                    ..reports.current_position()
                };
                return Some((at, None));
            }
            PairedPosition::Start if found.is_last => None,
            PairedPosition::Start => return None,
        };

        let evaluated_step = watched.last_evaluated.map(|at| at.step);
        // The program has been evaluated since. The checkpoint needs a free step before the next
        // evaluation.
        // If necessary, the checkpoint takes the step of the preceding evaluation.
        if after != evaluated_step && (reports.is_at_rung() || !found.is_last) {
            let before = *watched.positions.get(&after?)?;
            let next = watched
                .positions
                .range(before.step + 1..)
                .next()
                .map(|(step, _)| *step)
                .or(evaluated_step)?;
            let step =
                (before.step.max(watched.saved_step.unwrap_or(0)) + 1).min(next.checked_sub(1)?);
            watched.saved_step = Some(Some(step).filter(|step| Some(*step) > watched.saved_step)?);
            return Some((Position { step, ..before }, None));
        }

        if reports.is_at_rung() {
            return None;
        }

        let first_free = watched
            .saved_step
            .max(evaluated_step)
            .map_or(0, |used| used + 1);
        let step = reports.current_position().step.max(first_free);
        watched.saved_step = Some(step);
        reports.reserve_step(step);
        Some((reports.current_position(), None))
    }
}
