//! Reports the values of a running program's objective.

use std::time::{Duration, Instant};

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Program;
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::protocol::frames::ExecutorMessage;

use super::evaluations::{EvaluationBuffer, ObjectiveEvaluation, PRINTED_WAIT};
use super::metrics::MetricsLine;
use super::reader::ReportReader;

/// A finite value of the objective, and how the value relates to the checkpoints so far.
#[derive(Clone, Copy)]
pub struct ReportedValue {
    pub at: Position,
    pub value: f64,
    /// The step of an earlier checkpoint that has waited for this value.
    pub checkpoint_step: Option<u64>,
    /// Whether a checkpoint has the weights of this value.
    pub is_saved: bool,
}

/// Counts the values of the objective in the latest epoch that has any, and in the epoch before.
#[derive(Default)]
pub(super) struct LatestEpoch {
    epoch: f64,
    values: u64,
    values_before: u64,
}

impl LatestEpoch {
    fn add_value(&mut self, epoch: f64) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.values_before = std::mem::take(&mut self.values);
        }
        self.values += 1;
    }
}

/// Creates the [`EvaluationBuffer`] of a new attempt. Logged values are meant as results, so only
/// printed values wait.
pub fn evaluations(trial: &Trial<'_>, program: &Program) -> EvaluationBuffer {
    let wait = if program.metrics.is_empty() {
        Duration::ZERO
    } else {
        PRINTED_WAIT
    };
    let from_step = trial.begin.order.from.as_ref().map(|from| from.step);
    EvaluationBuffer::new(from_step, trial.id().attempt.without_member().0 > 1, wait)
}

impl ReportReader<'_> {
    /// Handles a line's value of the objective, if any. The position must already have moved to the
    /// line.
    pub(super) fn add_objective(&mut self, line: &MetricsLine) -> Option<ReportedValue> {
        let metric = &self.trial.spec.objective.metric;
        let at = self.current_position();
        let Some(&(_, value)) = line.metrics.iter().find(|(name, _)| name == metric) else {
            if line.not_finite.contains(metric) {
                self.objective_values.diverged_at = Some(at.step);
                self.add_value(line, at, None);
            }
            return None;
        };
        let checkpoint_step = self.objective_values.report(at.step, line.epoch, value);
        self.latest_epoch.add_value(if self.program.by_steps {
            at.step as f64
        } else {
            self.position.epoch
        });
        let until = self.trial.begin.order.target_epoch;
        // The program need not evaluate exactly at the rung.
        self.is_after_rung |= self.is_at_rung && at.epoch > until;
        self.is_at_rung |= self.trial.ends_at_rung() && at.epoch >= until;
        // Trials are compared by their values at the rung.
        if !self.is_after_rung {
            self.add_value(line, at, Some(value));
        }
        Some(ReportedValue {
            at,
            value,
            checkpoint_step,
            is_saved: checkpoint_step.is_some() || self.position.saved_step == Some(at.step),
        })
    }

    /// Whether the program has evaluated the last planned epoch. A program that reports a running
    /// mean may stop within that epoch, which then has fewer values than the epoch before.
    pub fn has_finished_last_epoch(&self) -> bool {
        let latest = &self.latest_epoch;
        latest.epoch as u64 >= self.trial.begin.order.target_epoch
            && latest.values >= latest.values_before
    }

    /// `value`: `None` if the value is not finite.
    fn add_value(&mut self, line: &MetricsLine, at: Position, value: Option<f64>) {
        let metrics = self.reported.last_values.clone().into_iter().collect();
        if self.trial.spec.replaces_values() {
            let evaluation = value.map(|value| ObjectiveEvaluation {
                at,
                value,
                metrics,
                replaces: None,
            });
            self.evaluations.add(line, evaluation, Instant::now());
        } else if let Some(value) = value {
            self.trial.report_evaluation(at, value, metrics);
        }
    }

    /// Notes a checkpoint that the program has handed in, and returns the checkpoint's value if
    /// that is already known.
    ///
    /// `epoch`: see [`ObjectiveValues::save`](super::objective_values::ObjectiveValues::save).
    pub fn add_checkpoint(&mut self, step: u64, epoch: Option<f64>) -> Option<f64> {
        let value = self.objective_values.save(step, epoch);
        value.filter(|_| !self.evaluations.is_cut_short(step))
    }

    /// Reports the values that are due. Values after `last_counted_step` wait, because no
    /// checkpoint may ever have their weights.
    pub fn report_values(&mut self, last_counted_step: u64) {
        let due = self.evaluations.take(Instant::now(), last_counted_step);
        for note in self.evaluations.take_notes() {
            eprintln!("{} {note}", self.trial.spec.objective.metric);
        }
        if let Some(ObjectiveEvaluation { at, value, .. }) = self.evaluations.take_withdrawn() {
            let step = at.step;
            let epoch = at.epoch;
            let message = ExecutorMessage::Withdrawn { step, epoch, value };
            self.trial.outbox.send(&message);
        }
        if due.is_empty() {
            return;
        }
        for ObjectiveEvaluation {
            at,
            value,
            metrics,
            replaces,
        } in due
        {
            self.trial.replace_evaluations(at, value, metrics, replaces);
        }
        self.trial.outbox.flush();
    }

    pub(super) fn lacks_objective(&self) -> bool {
        let needs_value = self.trial.is_reporter() && self.trial.spec.has_objective();
        // A resumed program may have reported the last value in an earlier attempt.
        let order = &self.trial.begin.order;
        let had_value = order.from.is_some() && !order.lacks_value;
        needs_value && self.objective_values.is_empty() && !had_value
    }

    /// Fails a trial whose program has succeeded without ever reporting the objective.
    pub fn fail_if_without_objective(&self, end: AttemptEnd) -> AttemptEnd {
        if end == AttemptEnd::Reached && self.lacks_objective() {
            self.reported.end_without(
                &self.trial.spec.objective.metric,
                self.advice_on_objective(),
            )
        } else {
            end
        }
    }

    /// Fails a trial whose training has ended in NaN: the earlier values do not describe the final
    /// model.
    pub fn fail_if_diverged(&self, end: AttemptEnd) -> AttemptEnd {
        let is_over = matches!(end, AttemptEnd::Reached | AttemptEnd::Stopped);
        match self.objective_values.diverged_at {
            Some(step) if is_over && !self.is_at_rung && self.trial.spec.replaces_values() => {
                let metric = &self.trial.spec.objective.metric;
                let detail = format!("the last value of {metric} is NaN or infinite");
                failed(Failure::NonFinite { step }, detail)
            }
            _ => end,
        }
    }
}
