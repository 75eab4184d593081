//! The steps, values and saves of a program in order, as input for `pairing.rs`. No I/O. All times
//! are counted from 1970.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bonfire_runtime::executor::trial::Position;

use super::pairing::{CheckpointPairing, PairedPosition};
use crate::report::hook::{HookEvent, HookRecord};

/// How many values, and how many of each other kind of event, are remembered.
const VALUES_MAX: usize = 10_000;
const EVENTS_MAX: usize = 100_000;
/// How late a line may be read if no pipe or buffer holds it back. No epoch is taken to be shorter.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(250);
/// How long a checkpoint waits for a printed value to appear in the output. A filter may have
/// removed the line.
pub(super) const OUTPUT_WAIT_MAX: Duration = Duration::from_secs(30);

/// A report of the objective. Without an objective, any line with a metric or a position.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReportedEvaluation {
    pub time: Duration,
    /// Whether `time` only says when the line was read, or when a validation in the background has
    /// ended.
    pub may_be_late: bool,
    pub position: Position,
    /// `None` if the value is not finite.
    pub value: Option<f64>,
    /// Whether this evaluation replaces the previous evaluation, as the next value of a running
    /// mean does.
    pub is_repeat: bool,
    pub is_at_rung: bool,
    pub is_after_rung: bool,
}

/// When a checkpoint was saved. A save in the background begins and ends with the start of its job.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct SaveTiming {
    pub start: Duration,
    pub end: Duration,
    /// The number of steps before the save, and the call site that has begun the save, if the hook
    /// knows both.
    pub steps_and_site: Option<(u64, i64)>,
}

/// The recent steps, values and other events of a program, from which the value of each checkpoint
/// is decided.
#[derive(Default)]
pub(super) struct TrainingTimeline {
    pub has_objective: bool,
    pub started: Duration,
    pub values: VecDeque<ReportedEvaluation>,
    /// When the program has begun each step, with the number of that step.
    steps: VecDeque<(Duration, u64)>,
    /// Printed lines that have a new epoch or step, and no metric.
    pub headings: EventTimes,
    pub asides: EventTimes,
    /// When the epochs have begun again.
    pub trainings: EventTimes,
    pub loads: EventTimes,
    /// Values and headings as the hook has seen them, ahead of the output.
    pub reports: EventTimes,
    /// Printed values that the output has not shown yet, and whether each is in a bar.
    awaited: VecDeque<(Duration, bool)>,
    /// For the times of values that a job has printed: the step count of the job's weights. The
    /// training may be far ahead.
    job_steps_by_time: BTreeMap<Duration, u64>,
    validates_in_background: bool,
    /// All that the program had delivered at this time has been added.
    pub read_until: Duration,
    /// The last save that has a position, and the last save with a value.
    pub previous: Option<SaveTiming>,
    pub last_pair: Option<(SaveTiming, ReportedEvaluation)>,
    pub has_untrained_save: bool,
    /// The call sites that have saved within the training loop.
    pub loop_sites: BTreeSet<i64>,
    /// The number of values in the last evaluation of weights that were saved within the loop.
    pub usual_values: Option<usize>,
}

/// The times of the recent events of one kind, in ascending order.
#[derive(Default)]
pub(super) struct EventTimes(VecDeque<Duration>);

impl EventTimes {
    pub fn add(&mut self, time: Duration) {
        let time = self.0.back().map_or(time, |last| time.max(*last));
        push(&mut self.0, time, EVENTS_MAX);
    }

    /// Whether there is an event after `after`, and not later than `until`.
    pub fn has_any(&self, after: Duration, until: Duration) -> bool {
        let first = self.0.partition_point(|time| *time <= after);
        self.0.get(first).is_some_and(|time| *time <= until)
    }
}

fn push<T>(queue: &mut VecDeque<T>, item: T, length_max: usize) {
    queue.drain(..queue.len().saturating_sub(length_max));
    queue.push_back(item);
}

impl TrainingTimeline {
    pub fn add_record(&mut self, HookRecord { author, time, fact }: &HookRecord) {
        match fact {
            // All ranks make the same step, and the first rank counts.
            HookEvent::Step if author.steps > self.step_count() => {
                let time = self.steps.back().map_or(*time, |last| last.0.max(*time));
                push(&mut self.steps, (time, author.steps), EVENTS_MAX);
            }
            // The record of another worker may have come first, with a time that is too late by the
            // transit time. That time can be after the value of the step, which would then pass for
            // a value of the weights before.
            HookEvent::Step if author.process.0 == 0 => {
                let count = self.steps.partition_point(|step| step.1 <= author.steps);
                let late = self
                    .steps
                    .range_mut(..count)
                    .rev()
                    .take_while(|step| step.0 > *time);
                late.for_each(|step| step.0 = *time);
            }
            // Only the first worker reports values.
            _ if author.process.0 > 0 => {}
            HookEvent::Aside => self.asides.add(*time),
            HookEvent::Load => self.loads.add(*time),
            // The first condition is for a job that got its weights from the training. The second
            // is for a process that runs beside the training. Neither holds before the first step,
            // or for a command that the training waits for.
            HookEvent::Validation => {
                self.validates_in_background |=
                    (author.job > 0 && author.steps > 0) || author.steps < self.step_count();
            }
            HookEvent::Report => self.reports.add(*time),
            HookEvent::Value { is_in_bar, .. } => {
                self.reports.add(*time);
                push(&mut self.awaited, (*time, *is_in_bar), VALUES_MAX);
                if author.job > 0 && author.steps > 0 {
                    self.job_steps_by_time.insert(*time, author.steps);
                }
                if self.job_steps_by_time.len() > VALUES_MAX {
                    self.job_steps_by_time.pop_first();
                }
            }
            _ => {}
        }
    }

    pub fn add_evaluation(&mut self, evaluation: ReportedEvaluation) {
        self.awaited.drain(
            ..self
                .awaited
                .partition_point(|(time, _)| *time <= evaluation.time),
        );
        push(&mut self.values, evaluation, VALUES_MAX);
    }

    pub fn add_heading(&mut self, time: Duration) {
        // Lines that arrive together have the same time, but their order matters.
        let earliest = self
            .values
            .back()
            .map(|last| last.time + Duration::from_nanos(1));
        self.headings.add(time.max(earliest.unwrap_or_default()));
    }

    /// Must be called for each save, oldest first.
    pub fn add_pair(&mut self, save: SaveTiming, pair: &CheckpointPairing) {
        self.previous = Some(save);
        self.has_untrained_save |= pair.position == PairedPosition::Start;
        if let PairedPosition::At(paired) = pair.position {
            self.last_pair = Some((save, paired));
        }
        if let Some((steps, site)) = save
            .steps_and_site
            .filter(|(steps, _)| (1..self.step_count()).contains(steps))
        {
            self.loop_sites.insert(site);
            self.usual_values = Some(self.values_after(steps).len())
                .filter(|count| *count > 0)
                .or(self.usual_values);
        }
    }

    pub fn last_step_before(&self, time: Duration) -> Option<Duration> {
        Some(self.steps.iter().rfind(|step| step.0 <= time)?.0)
    }

    /// The number of steps that have made the weights of a save.
    pub fn steps_behind(&self, save: SaveTiming) -> u64 {
        if let Some((steps, _)) = save.steps_and_site {
            return steps;
        }
        let last = self.steps.iter().rfind(|step| step.0 <= save.start);
        last.map_or(0, |step| step.1)
    }

    pub fn step_count(&self) -> u64 {
        self.steps.back().map_or(0, |last| last.1)
    }

    /// When the program has begun the step with this number.
    pub fn time_of_step(&self, number: u64) -> Option<Duration> {
        Some(
            self.steps
                .get(self.steps.partition_point(|step| step.1 < number))?
                .0,
        )
    }

    /// The values of the weights between this step and the next step.
    pub fn values_after(&self, steps: u64) -> Vec<&ReportedEvaluation> {
        let start = self
            .time_of_step(steps)
            .filter(|_| steps > 0)
            .unwrap_or_default();
        let times = start..self.time_of_step(steps + 1).unwrap_or(Duration::MAX);
        let is_own = |value: &&ReportedEvaluation| match self.job_steps_by_time.get(&value.time) {
            Some(job_steps) => *job_steps == steps,
            None => times.contains(&value.time),
        };
        self.values.iter().filter(is_own).collect()
    }

    /// Whether the value reported at this time may belong to an unknown earlier step.
    pub fn may_lag(&self, time: Duration) -> bool {
        self.validates_in_background && !self.job_steps_by_time.contains_key(&time)
    }

    /// Whether a job has printed a value of these weights that is not read yet.
    pub fn lacks_value_of_job(&self, steps: u64, horizon: Duration) -> bool {
        self.job_steps_by_time
            .range(horizon..)
            .any(|(_, job_steps)| *job_steps == steps)
    }

    /// Whether the values come from jobs, and have not reached these weights. `None` before the
    /// first value.
    pub fn validates_behind(&self, steps: u64) -> Option<bool> {
        let job_steps = self.job_steps_by_time.get(&self.values.back()?.time);
        Some(job_steps.is_some_and(|job_steps| *job_steps < steps))
    }

    /// The time up to which no value is missing. `Duration::MAX` after the program's end.
    pub fn horizon(&self, now: Duration) -> Duration {
        let awaited = self
            .awaited
            .iter()
            .map(|(time, _)| *time)
            .find(|time| now < *time + OUTPUT_WAIT_MAX);
        let is_prompt =
            now == Duration::MAX || self.values.back().is_some_and(|last| !last.may_be_late);
        let read = self.read_until.min(now).saturating_sub(if is_prompt {
            Duration::ZERO
        } else {
            DELAY_MAX
        });
        awaited.map_or(read, |time| time.min(read))
    }

    /// Whether a line from before this time may still be in a pipe.
    pub fn lacks_line(&self, before: Duration) -> bool {
        before < Duration::MAX
            && self.read_until < Duration::MAX
            && self
                .awaited
                .iter()
                .any(|(time, is_in_bar)| *time < before && !is_in_bar)
    }

    pub fn has_any_after(&self, time: Duration) -> bool {
        self.has_objective && self.values.back().is_some_and(|last| last.time > time)
    }

    /// Whether the last checkpoint with a value was saved before that value.
    pub fn saves_first(&self) -> Option<bool> {
        self.last_pair
            .map(|(save, paired)| paired.time > save.start)
    }

    /// Whether the value of a save that began at this time is still to come.
    pub fn awaits_value(&self, start: Duration) -> bool {
        self.has_objective
            && self.saves_first().unwrap_or(self.values.is_empty())
            && !self.has_any_after(start)
    }

    /// Whether the first value of the training may still follow a save that ended at this time. A
    /// heading rules that out.
    pub fn may_report_first(&self, end: Duration) -> bool {
        let is_initial = |value: &ReportedEvaluation| value.position.epoch == 0 && value.time < end;
        self.has_objective
            && self.values.iter().all(is_initial)
            && !self.headings.has_any(end + DELAY_MAX, Duration::MAX)
    }

    /// Whether there is an evaluation after the end of a checkpoint, other than the paired
    /// evaluation. Without a pair, a heading counts.
    pub fn has_gone_on(&self, position: &PairedPosition, end: Duration) -> bool {
        match position {
            PairedPosition::At(paired) if self.has_objective => {
                self.has_any_after(paired.time.max(end))
            }
            PairedPosition::At(paired) => {
                let mut later = self
                    .values
                    .iter()
                    .rev()
                    .take_while(|line| line.time > end + DELAY_MAX);
                later
                    .any(|line| line.value.is_some() && line.position.epoch > paired.position.epoch)
            }
            PairedPosition::After(_) | PairedPosition::Start => {
                self.headings.has_any(end + DELAY_MAX, Duration::MAX)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::hook::RecordAuthor;

    #[test]
    fn a_late_time_from_another_worker_does_not_move_a_step() {
        let mut timeline = TrainingTimeline::default();
        for (rank, steps, seconds) in [(1, 1, 7), (1, 2, 8), (0, 1, 3), (0, 2, 5), (0, 2, 6)] {
            let author = RecordAuthor {
                process: (rank, 1),
                steps,
                ..RecordAuthor::default()
            };
            timeline.add_record(&HookRecord {
                author,
                time: Duration::from_secs(seconds),
                fact: HookEvent::Step,
            });
        }
        assert_eq!(
            [1, 2].map(|step| timeline.time_of_step(step).unwrap().as_secs()),
            [3, 5]
        );
    }
}
