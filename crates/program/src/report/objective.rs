//! Reports the values of a running program's objective.

use std::time::{Duration, Instant};

use bonfire_domain::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Program;
use bonfire_runtime::executor::trial::{Position, Trial};
use bonfire_runtime::protocol::frames::ExecutorMessage;

use super::evaluations::{Evaluation, Evaluations, PRINTED_WAIT};
use super::metrics::MetricsLine;
use crate::Run;

/// For a new attempt. Values that a program logs are meant as results, so only printed ones wait.
pub fn evaluations(trial: &Trial<'_>, program: &Program) -> Evaluations {
    let wait = if program.metrics.is_empty() {
        Duration::ZERO
    } else {
        PRINTED_WAIT
    };
    let from_step = trial.begin.order.from.as_ref().map(|from| from.step);
    Evaluations::new(from_step, trial.id().attempt.without_member().0 > 1, wait)
}

impl Run<'_> {
    /// Handles the objective in a line. `value`: `None` if it is not finite.
    pub fn add_value(&mut self, line: &MetricsLine, at: Position, value: Option<f64>) {
        let metrics = self.reported.last_values.clone().into_iter().collect();
        if self.trial.spec.replaces_values() {
            let evaluation = value.map(|value| Evaluation {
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

    /// Reports the values that are due.
    pub fn report_values(&mut self) {
        let last_step = self.saves.last_counted_step();
        let due = self.evaluations.take(Instant::now(), last_step);
        for note in self.evaluations.take_notes() {
            eprintln!("{} {note}", self.trial.spec.objective.metric);
        }
        if let Some(Evaluation { at, value, .. }) = self.evaluations.take_withdrawn() {
            let step = at.step;
            let epoch = at.epoch;
            let message = ExecutorMessage::Withdrawn { step, epoch, value };
            self.trial.outbox.send(&message);
        }
        if due.is_empty() {
            return;
        }
        for Evaluation {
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

    /// Fails a trial whose training has ended in NaN: the model that it leaves does not have its earlier values.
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
