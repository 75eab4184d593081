//! Stores reports (the metrics and log lines of trials), and reads them back. New reports are
//! appended to a journal. Complete journals are sealed, that is, converted to compact segments.
//!
//! One thread owns the files. Batches that arrive together are written and synced together. Callers
//! must check that a batch belongs to the current attempt.

mod index;
mod journal_sizes;
mod merge;
mod points;
mod series;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_domain::{AttemptId, SweepId, TrialId};
use bonfire_store::{LocalBlobs, StoreError};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use index::{Index, journals, remove_journal};
pub(crate) use merge::{merge, unsealed};
pub(crate) use points::Points;
pub(crate) use series::{LogEntry, LogRange, Series};

use crate::observe::health::Health;
use crate::observe::metrics::Metrics;
use crate::replication::replicator::Replicator;
use writer::TrackerWriter;

/// Maximum number of requests that wait for the tracker's thread.
const REQUESTS_MAX: usize = 64;

/// Receives the result of the tracker's thread. Dropped if the thread panicked.
pub(crate) type TrackerEnd = oneshot::Receiver<Result<(), StoreError>>;

/// A request to the tracker's thread.
pub(crate) enum TrackerRequest {
    /// Stores a batch of reports.
    Report {
        batch: ReportBatch,
        /// Signalled when the batch is stored, and dropped if the batch cannot be stored.
        durable: oneshot::Sender<()>,
    },
    /// Finds the reports of trials, without reading segments.
    Find {
        trials: Vec<TrialId>,
        reply: oneshot::Sender<Vec<Series>>,
    },
    /// Counts the stored batches of each trial: of one sweep, or of all sweeps.
    CountBatches {
        sweep: Option<SweepId>,
        reply: oneshot::Sender<Vec<(TrialId, u64)>>,
    },
    /// Says whether the segment of a journal was added to the Raft log.
    SegmentLogged {
        journal: u64,
        result: Result<BlobRef, String>,
    },
    SweepDeleted(SweepId),
    /// The Raft log has replaced this journal's segment by another blob.
    SegmentReplaced {
        journal: u64,
        blob: BlobRef,
    },
    /// Counts the bytes that deleted sweeps occupy in journals. With `reclaim`, these journals
    /// become segments, which leave out the deleted sweeps.
    FindDeleted {
        reclaim: bool,
        bytes: oneshot::Sender<u64>,
    },
    Tick,
    Stop,
}

/// The segment of a journal. It is stored as a blob, and must still be added to the Raft log.
pub(crate) struct StoredSegment {
    pub(crate) journal: u64,
    pub(crate) blob: BlobRef,
}

/// Parameters of [`Tracker::start`].
pub(crate) struct TrackerParts {
    pub(crate) dir: PathBuf,
    pub(crate) blobs: LocalBlobs,
    pub(crate) index: Index,
    pub(crate) journal_bytes_max: u64,
    pub(crate) health: Health,
    pub(crate) metrics: Arc<Metrics>,
    /// Copies reports to the other coordinators, if there are several.
    pub(crate) replicator: Option<Replicator>,
    /// Receives stored segments. The answer is [`TrackerRequest::SegmentLogged`].
    pub(crate) stored_segments: mpsc::UnboundedSender<StoredSegment>,
}

/// A handle to the tracker's thread. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Tracker {
    requests: mpsc::Sender<TrackerRequest>,
    /// Changes whenever reports are stored.
    changes: watch::Receiver<u64>,
}

/// The tracker's thread has ended.
#[derive(Debug, thiserror::Error)]
#[error("the tracker has ended")]
pub(crate) struct TrackerGone;

impl Tracker {
    /// Starts the tracker's thread, which ends with an error if the disk fails.
    pub(crate) fn start(parts: TrackerParts) -> std::io::Result<(Tracker, TrackerEnd)> {
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let (changed, changes) = watch::channel(0);
        let writer = TrackerWriter::new(parts, requests.downgrade(), changed);
        let (ended, end) = oneshot::channel();
        let run = move || drop(ended.send(writer.run(queue)));
        std::thread::Builder::new()
            .name("tracker".into())
            .spawn(run)?;
        Ok((Tracker { requests, changes }, end))
    }

    /// Queues a batch. The returned receiver is signalled when the batch is stored, and gets an
    /// error if the batch cannot be stored.
    pub(crate) async fn report(
        &self,
        batch: ReportBatch,
    ) -> Result<oneshot::Receiver<()>, TrackerGone> {
        let (durable, answer) = oneshot::channel();
        self.send(TrackerRequest::Report { batch, durable }).await?;
        Ok(answer)
    }

    /// The reports of trials, in the given order. Segments are only read when the caller uses the
    /// result. `overruled`: the attempts of these trials whose metrics do not count.
    pub(crate) async fn find(
        &self,
        trials: Vec<TrialId>,
        overruled: BTreeSet<AttemptId>,
    ) -> Result<Vec<Series>, TrackerGone> {
        let (reply, answer) = oneshot::channel();
        self.send(TrackerRequest::Find { trials, reply }).await?;
        let mut found = answer.await.map_err(|_| TrackerGone)?;
        for series in &mut found {
            let own = overruled.iter().filter(|id| series.trial == Some(id.trial));
            series.overruled = own.map(|id| id.attempt).collect();
        }
        Ok(found)
    }

    /// See [`TrackerRequest::CountBatches`].
    pub(crate) async fn count_batches(
        &self,
        sweep: Option<SweepId>,
    ) -> Result<Vec<(TrialId, u64)>, TrackerGone> {
        let (reply, answer) = oneshot::channel();
        self.send(TrackerRequest::CountBatches { sweep, reply })
            .await?;
        answer.await.map_err(|_| TrackerGone)
    }

    /// See [`TrackerRequest::FindDeleted`].
    pub(crate) async fn find_deleted(&self, reclaim: bool) -> Result<u64, TrackerGone> {
        let (bytes, answer) = oneshot::channel();
        self.send(TrackerRequest::FindDeleted { reclaim, bytes })
            .await?;
        answer.await.map_err(|_| TrackerGone)
    }

    pub(crate) async fn send(&self, request: TrackerRequest) -> Result<(), TrackerGone> {
        self.requests.send(request).await.map_err(|_| TrackerGone)
    }

    /// Sends a tick. The tick is dropped if the thread is busy.
    pub(crate) fn tick(&self) {
        let _ = self.requests.try_send(TrackerRequest::Tick);
    }

    /// Signals when new reports have been stored.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }
}
