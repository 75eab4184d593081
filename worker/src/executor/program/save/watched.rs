//! Gives the checkpoints that a program writes by itself a step and a value, and saves them.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::bursts::Bursts;
use super::checkpoint::PendingCheckpoint;
use super::shards::delete;
use super::watch::{Activity, Doubt, Evaluation, Exit, Found, Place, Watcher};
use crate::executor::program::Run;
use crate::executor::program::report::log::OnWait;
use crate::executor::program::report::metrics::MetricsLine;
use crate::executor::trial::Position;

/// Within this time, a program is not taken to have trained on.
const TRAINING_MIN: Duration = Duration::from_secs(1);

const ASSUMED_ORDER: &str = "each checkpoint gets the value that was reported before it. That is wrong if \
the program saves before it validates, or if a pipe holds back its output; the best weights may then be among the trial's files, in \
possibly-best. To make it certain, print the epoch in a line of its own when it begins, or call bonfire.save";

const ASSUMED_EPOCH: &str = "each checkpoint gets the epoch that was reported before it. That is one too few if the program saves before \
it validates. To make it certain, print the epoch in a line of its own when it begins, or call bonfire.save";

const SAVED_AT_SIGNAL: &str = "a checkpoint that was written after SIGTERM has got the last value before it. That is wrong if the program \
has trained on in between. To make it certain, save after each validation";

const REPLACED_VALUE: &str = "a checkpoint is listed with a running mean, because the validation after it paused for five seconds. Let \
metrics read only the final value, or call bonfire.save after the validation";

const UNDECIDED_VALUE: &str = "a checkpoint has no value, because two evaluations fit it equally well. So it is not kept as the best one, \
and its epoch may be off by one. To make it certain, call bonfire.save";

const HELD_OUTPUT: &str = "the values of two epochs have arrived at once, so a pipe or buffer seems to hold back the program's output. Checkpoints \
may then have no value or that of another epoch, and the best weights may not be kept. Remove the pipe, flush, or call bonfire.save";

pub struct Watched {
    watcher: Watcher,
    bursts: Bursts,
    /// The positions of the last evaluation, and of the one before it.
    evaluated: Option<Position>,
    evaluated_before: Option<Position>,
    /// The epoch and the step of the last evaluation, as the program has given them.
    given: (Option<f64>, Option<u64>),
    /// The step of the last checkpoint. The coordinator keeps only one for each step.
    saved_step: Option<u64>,
    /// Whether the last value is that of a checkpoint which was written before it.
    is_value_taken: bool,
    is_hurried: bool,
    /// When the program has got SIGTERM, counted from 1970.
    signalled: Option<Duration>,
}

impl Watched {
    pub fn on_wait(&self) -> OnWait {
        self.watcher.on_wait()
    }

    /// `saved_step`: that of the checkpoint from which the program continues.
    pub fn new(watcher: Watcher, saved_step: Option<u64>) -> Watched {
        Watched {
            watcher,
            evaluated: None,
            evaluated_before: None,
            bursts: Bursts::default(),
            given: (None, None),
            saved_step,
            is_value_taken: false,
            is_hurried: false,
            signalled: None,
        }
    }
}

/// Counted from 1970. For a line without a time, that of the metrics file is nearer to the truth than the time at which it is read, and
/// comes from the same clock as that of the checkpoints.
fn time_of(line: &MetricsLine, metrics: &Path) -> Duration {
    if let Some(time) = line.time.or(line.logged) {
        return time;
    }
    let time = fs::metadata(metrics).and_then(|file| file.modified());
    let time = time.unwrap_or_else(|_| SystemTime::now());
    time.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}

impl Run<'_> {
    /// Must be called after a line with the objective was handled. `value`: `None` if it is not finite. Without an objective, that holds for
    /// all lines and their first metric.
    pub fn note_evaluation(&mut self, value: Option<f64>, line: &MetricsLine) {
        let position = self.current_position();
        let Some(watched) = &mut self.started.watched else {
            return;
        };
        let given = (line.epoch, line.step);
        let is_repeat =
            std::mem::replace(&mut watched.given, given) == given && given != (None, None);
        watched.evaluated_before = watched.evaluated.replace(position);
        let time = time_of(line, &self.started.folder.metrics);
        // Without an objective, a heading may follow the last line of the epoch before at once.
        let is_held = !self.trial.spec.objective.metric.is_empty()
            && watched.bursts.add(time, position.epoch);
        let evaluation = Evaluation {
            time,
            position,
            value,
            is_repeat,
            is_at_rung: self.is_at_rung,
            is_after_rung: self.is_after_rung,
            doubt: None,
        };
        watched.watcher.add_evaluation(evaluation);
        if std::mem::take(&mut watched.is_value_taken) && is_repeat {
            self.warn("checkpoint-value", REPLACED_VALUE);
        }
        if is_held {
            self.warn("checkpoint-output", HELD_OUTPUT);
        }
    }

    /// Must be called after the program has printed a new epoch or step without any metric.
    pub fn note_move(&self, line: &MetricsLine) {
        if let Some(watched) = &self.started.watched {
            watched
                .watcher
                .add_move(time_of(line, &self.started.folder.metrics));
        }
    }

    pub fn checkpoint_activity(&self) -> Activity {
        let watched = self.started.watched.as_ref();
        watched.map_or_else(Activity::default, |watched| watched.watcher.activity())
    }

    /// Must be called when the program gets SIGTERM, from here or from outside.
    pub fn note_signal(&mut self) {
        if let Some(watched) = &mut self.started.watched
            && watched.signalled.is_none()
        {
            watched.signalled = SystemTime::UNIX_EPOCH.elapsed().ok();
            watched.watcher.interrupt();
        }
    }

    /// Saves the checkpoints that are complete. `exit`: set if the program has ended.
    pub fn save_watched(&mut self, exit: Option<Exit>) {
        let Some(watched) = &mut self.started.watched else {
            return;
        };
        let (watcher, signalled) = (&watched.watcher, watched.signalled);
        if !watched.is_hurried && self.trial.requested_end().is_some() {
            watched.is_hurried = true;
            watcher.hurry();
        }
        for found in exit.map_or_else(|| watcher.take(), |exit| watcher.finish(exit)) {
            let folder = found.copy.parent().map(Path::to_owned);
            let Some((at, value)) = self.place(&found) else {
                folder.iter().for_each(|folder| delete(folder));
                continue;
            };
            let value = value.filter(|_| !self.evaluations.is_cut_short(at.step));
            if let (Place::At(own), Some(_)) = (found.place, value) {
                self.saves.note_delay(found.start.saturating_sub(own.time));
                if let Some(watched) = &mut self.started.watched {
                    let is_newest = watched.evaluated.is_some_and(|last| last.step == at.step);
                    watched.is_value_taken = is_newest && own.time > found.start;
                }
                // SIGTERM has waited for a save after that value, and none has come.
                if signalled.is_some_and(|at| {
                    own.time + TRAINING_MIN < at.min(found.start) && at < found.start + TRAINING_MIN
                }) {
                    self.warn("checkpoint-value", SAVED_AT_SIGNAL);
                }
                if own.doubt == Some(Doubt::MayBeLater) {
                    self.warn("checkpoint-order", ASSUMED_ORDER);
                }
            }
            let has_objective = !self.trial.spec.objective.metric.is_empty();
            match found.place {
                Place::At(own) if own.doubt == Some(Doubt::Undecided) => {
                    self.warn("checkpoint-value", UNDECIDED_VALUE);
                }
                Place::At(own) if own.doubt.is_some() && !has_objective => {
                    self.warn("checkpoint-order", ASSUMED_EPOCH);
                }
                _ => {}
            }
            self.saves.add_checkpoint(at.step);
            self.evaluations.release_up_to(at.step);
            self.report_values();
            self.checkpoints += 1;
            let pending = PendingCheckpoint::new(self.trial, self.checkpoints, at, value);
            self.started.shards.write(found.copy, folder, pending);
        }
    }

    /// The position and the value of a checkpoint. `None` if it is not kept.
    fn place(&mut self, found: &Found) -> Option<(Position, Option<f64>)> {
        let watched = self.started.watched.as_mut()?;
        let after = match found.place {
            // Without an objective, no value has to be at the same step, so any free one will do.
            place if self.trial.spec.objective.metric.is_empty() => {
                let free = watched.saved_step.map_or(0, |used| used + 1);
                let mut at = match place {
                    Place::At(at) => at.position,
                    Place::After(_) | Place::Start => self.current_position(),
                };
                at.step = at.step.max(free);
                self.started.watched.as_mut()?.saved_step = Some(at.step);
                return Some((at, None));
            }
            // A trial that continued from a later state would skip evaluations which the scheduler has not seen.
            Place::At(at) if at.is_after_rung || (self.is_at_rung && at.value.is_none()) => {
                return None;
            }
            Place::At(at) if Some(at.position.step) > watched.saved_step => {
                watched.saved_step = Some(at.position.step);
                self.is_saved_at_rung |= at.is_at_rung;
                return Some((at.position, at.value));
            }
            Place::At(at) => Some(at.position.step),
            Place::After(step) => step,
            // It must not take the step of the first value from the checkpoint that follows.
            Place::Start
                if watched.saved_step.is_none()
                    && !self.position.has_step_zero
                    && watched.evaluated.is_none_or(|at| at.step > 0) =>
            {
                (watched.saved_step, self.position.taken) = (Some(0), Some(0));
                let at = Position {
                    step: 0,
                    epoch: 0,
                    ..self.current_position()
                };
                return Some((at, None));
            }
            Place::Start if found.is_last => None,
            Place::Start => return None,
        };
        if self.is_at_rung {
            return None;
        }
        let evaluated_step = watched.evaluated.map(|at| at.step);
        // If the program has been evaluated since, there may be no free step for it.
        if after != evaluated_step && !found.is_last {
            let before = watched
                .evaluated_before
                .filter(|at| Some(at.step) == after)?;
            let step = before.step.max(watched.saved_step.unwrap_or(0)) + 1;
            watched.saved_step = Some(Some(step).filter(|step| Some(*step) < evaluated_step)?);
            return Some((Position { step, ..before }, None));
        }
        if let Some(used) = watched.saved_step.max(evaluated_step) {
            self.position.step = self.position.step.max(used + 1);
        }
        watched.saved_step = Some(self.position.step);
        self.position.taken = watched.saved_step;
        Some((self.current_position(), None))
    }

    pub fn current_position(&self) -> Position {
        let step = self.position.step;
        Position {
            step,
            epoch: if self.program.by_steps {
                step
            } else {
                self.position.epoch as u64
            },
            epoch_ends: true,
            last: false,
        }
    }
}
