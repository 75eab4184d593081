//! Forwards a worker's events to the main loop, each after checking that the event's blobs exist.
//!
//! The control stream does not wait long for a check, because the store may be unreachable, or a
//! checkpoint may be huge. The event is postponed instead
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
use super::blobs::{Numbered, blobs_of, separate_incomplete};

/// How long the stream waits for the checks of one message.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The blob checks of one control stream.
#[derive(Default)]
pub(super) struct EventChecks {
    /// The latest check of each postponed event, by the event's sequence number.
    postponed: BTreeMap<u64, AbortOnDropHandle<bool>>,
}

impl EventChecks {
    pub(super) async fn pass_on(&mut self, session: &Session, events: Vec<Numbered>) {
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
                session.pass_on(leader::Input::Events { worker, events });
            }

            let numbered = (sequence, event.clone());
            if !self.check(session, numbered, deadline).await {
                session.pass_on(leader::Input::EventWaits {
                    worker,
                    sequence,
                    event,
                });
            }
        }

        if !without_blobs.is_empty() {
            let events = without_blobs;
            session.pass_on(leader::Input::Events { worker, events });
        }
    }

    /// Forgets the events that the worker no longer resends.
    pub(super) fn forget_before(&mut self, first_unacknowledged: u64) {
        self.postponed = self.postponed.split_off(&first_unacknowledged);
    }

    /// Starts the check of an event, unless a check of this event is already running. Returns
    /// whether the check has forwarded the event by the time this function returns.
    async fn check(&mut self, session: &Session, event: Numbered, deadline: Instant) -> bool {
        let sequence = event.0;
        let earlier = self.postponed.get(&sequence);
        if earlier.is_some_and(|check| !check.is_finished()) {
            return false;
        }

        // Waiting for every resent event, or for each of many slow checks, would delay the stream,
        // including its heartbeats.
        let may_wait = earlier.is_none() && self.postponed.values().all(|c| c.is_finished());
        let check = tokio::spawn(check_and_pass_on(session.clone(), event));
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

/// Checks the blobs of an event, and returns whether the event was forwarded. The event is not
/// forwarded while the store is unreachable, or if blobs of its checkpoint are missing; the worker
/// is told to upload the missing blobs again. An event about prepared data with missing blobs is
/// forwarded without the manifest, so the data will be prepared again. Kept files whose blob is
/// missing are left out.
async fn check_and_pass_on(session: Session, event: Numbered) -> bool {
    let context = &session.context;
    let worker = session.worker;
    let _guard = context.blobs.checks.begin().await;
    let blobs = blobs_of(&event.1).unwrap_or_default();

    // Blobs that are marked for deletion count as missing: the log would refuse a checkpoint with
    // such blobs, and deleting them needs the store.
    let digests = blobs.iter().map(|blob| blob.digest);
    let is_checkpoint = matches!(event.1, WorkerEvent::Checkpointed { .. });
    let marked_blobs: Vec<_> = digests
        .filter(|digest| is_checkpoint && context.app.is_marked_for_deletion(*digest))
        .collect();

    let Ok(mut missing) = context.missing_blobs(blobs).await else {
        return false;
    };

    missing.extend(marked_blobs);
    missing.sort_unstable();
    let sequence = event.0;
    let (events, incomplete) = separate_incomplete(vec![event], &missing);
    for (id, chunks) in incomplete {
        tracing::info!(%worker, chunks = chunks.len(), "blobs of a checkpoint are missing");
        session.pass_on(leader::Input::BlobsMissing {
            worker,
            sequence,
            id,
            chunks,
        });
    }

    let is_complete = !events.is_empty();
    if is_complete {
        session.pass_on(leader::Input::Events { worker, events });
    }

    is_complete
}
