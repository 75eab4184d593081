//! A queue of events for the coordinator. An event about a checkpoint or an attempt's end waits
//! until the coordinator has stored the attempt's earlier metrics. Later events wait behind it.
//!
//! Otherwise a trial could be completed while its last metrics are only on a worker that may be
//! lost.

use std::collections::VecDeque;

use bonfire_domain::AttemptId;
use bonfire_domain::messages::order::WorkerEvent;

use super::reports::Reports;

/// Maximum number of events in a message.
const EVENTS_MAX: usize = 1_024;

/// The events, ordered by sequence number.
#[derive(Debug, Default)]
pub struct EventQueue {
    waiting: VecDeque<QueuedEvent>,
}

#[derive(Debug)]
struct QueuedEvent {
    sequence: u64,
    event: WorkerEvent,
    /// The batch that the coordinator must store before this event is sent.
    awaited_batch: Option<BatchId>,
}

/// A batch of an attempt's metrics and log lines.
#[derive(Clone, Copy, Debug)]
struct BatchId {
    attempt: AttemptId,
    sequence: u64,
}

impl EventQueue {
    /// Adds events that are not in the queue yet.
    pub fn push(&mut self, events: Vec<(u64, WorkerEvent)>, reports: &Reports) {
        for (sequence, event) in events {
            let index = self
                .waiting
                .partition_point(|queued| queued.sequence < sequence);
            if self
                .waiting
                .get(index)
                .is_some_and(|queued| queued.sequence == sequence)
            {
                continue;
            }

            let needs_metrics = matches!(
                event,
                WorkerEvent::Checkpointed { .. } | WorkerEvent::Ended { .. }
            );
            let awaited_batch = match event.attempt() {
                Some(attempt) if needs_metrics => reports
                    .last_sequence(attempt)
                    .map(|sequence| BatchId { attempt, sequence }),
                _ => None,
            };

            self.waiting.insert(
                index,
                QueuedEvent {
                    sequence,
                    event,
                    awaited_batch,
                },
            );
        }
    }

    /// Removes and returns the events that can be sent now. The session resends events that get
    /// lost.
    pub fn release(&mut self, reports: &Reports) -> Vec<(u64, WorkerEvent)> {
        let is_ready = |queued: &&QueuedEvent| {
            queued
                .awaited_batch
                .is_none_or(|report| reports.is_stored(report.attempt, report.sequence))
        };
        let count = self
            .waiting
            .iter()
            .take_while(is_ready)
            .take(EVENTS_MAX)
            .count();
        self.waiting
            .drain(..count)
            .map(|queued| (queued.sequence, queued.event))
            .collect()
    }

    /// Removes all events after a disconnect. The session resends them after reconnecting.
    pub fn clear(&mut self) {
        self.waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::model::fault::AttemptEnd;
    use bonfire_domain::model::metric::Point;
    use bonfire_domain::{Attempt, SweepId, TrialId, WallMs};

    use super::*;

    fn id(number: u32) -> AttemptId {
        let sweep = SweepId(0);
        AttemptId {
            trial: TrialId { sweep, number },
            attempt: Attempt(1),
        }
    }

    fn ended(number: u32) -> WorkerEvent {
        WorkerEvent::Ended {
            id: id(number),
            end: AttemptEnd::Reached,
        }
    }

    fn observed(number: u32) -> WorkerEvent {
        WorkerEvent::Observed {
            id: id(number),
            step: 1,
            epoch: 1,
            value: 0.5,
        }
    }

    #[track_caller]
    fn check(event_queue: &mut EventQueue, reports: &Reports, expected: &[u64]) {
        let released: Vec<u64> = event_queue
            .release(reports)
            .into_iter()
            .map(|(sequence, _)| sequence)
            .collect();
        assert_eq!(released, expected);
    }

    #[test]
    fn end_of_an_attempt_waits_for_its_metrics_and_delays_later_events() {
        let mut reports = Reports::new(1 << 20);
        let point = Point {
            key: "k".into(),
            step: 1,
            epoch: 1.0,
            value: 0.5,
            time: WallMs(1),
        };
        reports.begin(id(1), 0);
        reports.add_points(id(1), vec![point]);
        let mut event_queue = EventQueue::default();
        event_queue.push(
            vec![(1, observed(1)), (2, ended(1)), (3, ended(2))],
            &reports,
        );
        event_queue.push(vec![(2, ended(1))], &reports);
        check(&mut event_queue, &reports, &[1]);
        reports.close_batches();
        check(&mut event_queue, &reports, &[]);
        reports.acknowledge(id(1), 1);
        check(&mut event_queue, &reports, &[2, 3]);
        check(&mut event_queue, &reports, &[]);
    }
}
