//! Logs what goes into and comes out of the worker's state machine. Each attempt is a span, from
//! the order to begin until the attempt's end.
//!
//! Orders and events are never logged whole: specs and the addresses of members contain secrets.

use std::collections::BTreeMap;
use std::time::Instant;

use bonfire_domain::AttemptId;
use bonfire_domain::messages::order::{Order, StartOrder, WorkerEvent};
use bonfire_domain::model::fault::{AttemptEnd, SAVED_NOTHING};
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::session::{ExecutorEvent, SessionAction, SessionInput};
use tracing::Span;

pub(super) struct AttemptLogger {
    /// The span of the worker, which is the parent of all attempts.
    worker: Span,
    attempts: BTreeMap<AttemptId, Attempt>,
    is_shutting_down: bool,
}

struct Attempt {
    span: Span,
    began: Instant,
    /// The step of the last checkpoint that the attempt has uploaded.
    checkpoint_step: Option<u64>,
}

impl AttemptLogger {
    pub(super) fn new(worker: Span) -> AttemptLogger {
        AttemptLogger {
            worker,
            attempts: BTreeMap::new(),
            is_shutting_down: false,
        }
    }

    /// The span of an attempt. For an attempt that has not begun here, that of the worker.
    pub(super) fn span(&self, id: Option<AttemptId>) -> Span {
        let attempt = id.and_then(|id| self.attempts.get(&id));
        attempt
            .map_or(&self.worker, |attempt| &attempt.span)
            .clone()
    }

    /// Logs an input. The ends of attempts are logged here, because a worker without a connection
    /// returns no action for them.
    pub(super) fn log_input(&mut self, input: &SessionInput) {
        match input {
            SessionInput::Shutdown => self.is_shutting_down = true,
            SessionInput::Order(Order::Start(order)) => {
                tracing::debug!(parent: &span_of(order, &self.worker), "an attempt is ordered");
            }
            SessionInput::Order(Order::Acknowledge { sequence }) => {
                tracing::trace!(sequence, "an event is acknowledged");
            }
            SessionInput::Executor {
                event: ExecutorEvent::Report(event),
                ..
            } => self.log_event(event),
            _ => {}
        }
    }

    /// Logs an action, and returns the span in which to carry it out.
    pub(super) fn log_action(&mut self, action: &SessionAction, info: &WorkerInfo) -> Span {
        match *action {
            SessionAction::Begin { slot, ref order } => {
                let span = span_of(order, &self.worker);
                let slot_info = info.slots.get(usize::from(slot.0));
                tracing::info!(
                    parent: &span,
                    slot = slot.0,
                    device = slot_info.map(|slot| slot.device.as_str()),
                    from_step = order.from.as_ref().map_or(0, |from| from.step),
                    "an attempt starts"
                );

                let attempt = Attempt {
                    span: span.clone(),
                    began: Instant::now(),
                    checkpoint_step: None,
                };
                self.attempts.insert(order.id, attempt);
                span
            }
            SessionAction::End { id, save, .. } => {
                let span = self.span(Some(id));
                let reason = if self.is_shutting_down {
                    "this worker shuts down"
                } else {
                    "the coordinator has ordered it"
                };
                tracing::info!(parent: &span, save, reason, "an attempt is told to stop");
                span
            }
            SessionAction::Kill { id, .. } => {
                let span = self.span(Some(id));
                tracing::warn!(parent: &span, "an attempt is killed, because it did not stop in time");
                span
            }
            SessionAction::UploadAgain { id, step, .. } => {
                let span = self.span(Some(id));
                tracing::debug!(parent: &span, step, "a checkpoint is uploaded again");
                span
            }
            _ => Span::none(),
        }
    }

    fn log_event(&mut self, event: &WorkerEvent) {
        let Some(attempt) = event.attempt().and_then(|id| self.attempts.get_mut(&id)) else {
            return;
        };

        let span = &attempt.span;
        match *event {
            WorkerEvent::Checkpointed { ref checkpoint, .. } => {
                let step = checkpoint.step;
                let epoch = checkpoint.epoch;
                tracing::debug!(parent: span, step, epoch, "a checkpoint is uploaded");
                attempt.checkpoint_step = Some(step);
            }
            WorkerEvent::Observed { step, value, .. }
            | WorkerEvent::Measured { step, value, .. }
            | WorkerEvent::Replaced { step, value, .. } => {
                tracing::trace!(parent: span, step, value, "an attempt reports its objective");
            }
            WorkerEvent::Ended { id, ref end } => {
                attempt.log_end(end);
                self.attempts.remove(&id);
            }
            _ => {}
        }
    }
}

impl Attempt {
    fn log_end(&self, end: &AttemptEnd) {
        let span = &self.span;
        let seconds = self.began.elapsed().as_millis() as f64 / 1e3;
        let checkpoint_step = self.checkpoint_step;
        let text = end.to_string();

        match end {
            AttemptEnd::Failed { .. } => {
                tracing::warn!(parent: span, seconds, checkpoint_step, end = text, "an attempt failed");
            }
            AttemptEnd::Lost(_) => {
                tracing::warn!(parent: span, seconds, checkpoint_step, end = text, "an attempt is lost");
            }
            AttemptEnd::Yielded if checkpoint_step.is_none() => {
                tracing::info!(parent: span, seconds, end = SAVED_NOTHING, "an attempt ended");
            }
            _ => {
                tracing::info!(parent: span, seconds, checkpoint_step, end = text, "an attempt ended")
            }
        }
    }
}

/// Spans have the level error, so that warnings keep their fields under any filter.
fn span_of(order: &StartOrder, worker: &Span) -> Span {
    let attempt = order.id.attempt;
    tracing::error_span!(
        parent: worker,
        "attempt",
        sweep = order.label.rsplit_once('/').map(|(sweep, _)| sweep),
        trial = order.label,
        attempt = attempt.without_member().0,
        member = (!order.members.is_empty()).then_some(attempt.member()),
        user = order.user,
    )
}
