//! Forwards a worker's events to the main loop, each after checking that the event's blobs exist.
//!
//! A check can be slow, because the object store may be unreachable, or a checkpoint may be huge.
//! The control stream does not wait long for it. The event is postponed instead
//! (`crates/domain/src/cluster/attempt/event_order.rs`), and its check continues in the background.
//! A failed check starts again when the worker resends the event.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_domain::cluster::POSTPONED_MAX;
use bonfire_domain::leader;
use bonfire_domain::messages::order::WorkerEvent;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::Session;
use super::blobs::{NumberedEvent, blobs_of, separate_incomplete};

/// How long the stream waits for the checks of one message.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The blob checks of one control stream.
#[derive(Default)]
pub(super) struct EventChecks {
    /// The latest check of each postponed event, by the event's sequence number.
    postponed: BTreeMap<u64, AbortOnDropHandle<bool>>,
}

impl EventChecks {
    pub(super) async fn forward(&mut self, session: &Session, events: Vec<NumberedEvent>) {
        let worker = session.worker;
        let deadline = Instant::now() + WAIT_MAX;
        let mut without_blobs = Vec::new();
        for (sequence, event) in events {
            if blobs_of(&event).is_some_and(|blobs| blobs.is_empty()) {
                without_blobs.push((sequence, event));
                continue;
            }

            if !without_blobs.is_empty() {
                let events = std::mem::take(&mut without_blobs);
                session.forward(leader::Input::Events { worker, events });
            }

            let numbered = (sequence, event.clone());
            if !self.check(session, numbered, deadline).await {
                session.forward(leader::Input::EventWithUnconfirmedBlobs {
                    worker,
                    sequence,
                    event,
                });
            }
        }

        if !without_blobs.is_empty() {
            let events = without_blobs;
            session.forward(leader::Input::Events { worker, events });
        }
    }

    /// Forgets the events that the worker no longer resends.
    pub(super) fn forget_before(&mut self, first_unacknowledged: u64) {
        self.postponed = self.postponed.split_off(&first_unacknowledged);
    }

    /// Starts the check of an event, unless a check of this event is already running. Returns
    /// whether the check has forwarded the event by the time this function returns.
    async fn check(&mut self, session: &Session, event: NumberedEvent, deadline: Instant) -> bool {
        let (sequence, _) = event;
        let earlier_check = self.postponed.get(&sequence);
        if earlier_check.is_some_and(|check| !check.is_finished()) {
            return false;
        }

        // Wait only for an event's first check, and only if no other check is running. Waiting more
        // often would delay the stream, including its heartbeats.
        let may_wait = earlier_check.is_none() && self.postponed.values().all(|c| c.is_finished());
        let check = tokio::spawn(check_and_forward(session.clone(), event));
        let mut check = AbortOnDropHandle::new(check);
        if may_wait && matches!(timeout_at(deadline, &mut check).await, Ok(Ok(true))) {
            return true;
        }

        self.postponed.insert(sequence, check);
        if self.postponed.len() > POSTPONED_MAX {
            self.postponed.pop_last();
        }
        false
    }
}

/// Checks the blobs of an event, and returns whether the event was forwarded. Nothing is forwarded
/// while the object store is unreachable. If blobs are missing, the kind of event decides:
///
/// - A checkpoint is not forwarded, and the worker is told to upload the missing blobs again.
/// - Prepared data is forwarded without its manifest, so the data will be prepared again.
/// - A list of kept output files is forwarded without the missing files.
async fn check_and_forward(session: Session, (sequence, event): NumberedEvent) -> bool {
    let context = &session.context;
    let worker = session.worker;
    let _guard = context.blobs.checks.begin().await;
    let blobs = blobs_of(&event).unwrap_or_default();

    // A checkpoint's blobs count as missing if they are marked for deletion. The log would refuse
    // the checkpoint, and the mark may stay for long, because deleting needs the object store.
    let is_checkpoint = matches!(event, WorkerEvent::Checkpointed { .. });
    let marked_blobs: Vec<_> = blobs
        .iter()
        .map(|blob| blob.digest)
        .filter(|digest| is_checkpoint && context.app.is_marked_for_deletion(*digest))
        .collect();

    let Ok(mut missing) = context.missing_blobs(blobs).await else {
        return false;
    };

    missing.extend(marked_blobs);
    missing.sort_unstable();
    let (events, incomplete) = separate_incomplete(vec![(sequence, event)], &missing);
    for checkpoint in incomplete {
        let chunks = checkpoint.missing_chunks;
        tracing::info!(chunks = chunks.len(), "blobs of a checkpoint are missing");
        session.forward(leader::Input::BlobsMissing {
            worker,
            sequence,
            id: checkpoint.id,
            chunks,
        });
    }

    let is_complete = !events.is_empty();
    if is_complete {
        session.forward(leader::Input::Events { worker, events });
    }

    is_complete
}
