//! The tracker's thread. It writes all waiting batches together and then acknowledges them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_store::{LocalBlobs, StoreError, segment};
use tokio::sync::{mpsc, oneshot, watch};

use super::index::Reports;
use super::{Index, StoredSegment, TrackerParts, TrackerRequest};
use crate::observe::health::{Component, Health};
use crate::observe::metrics::Metrics;
use crate::replication::replicator::Replicator;

/// Maximum number of requests that are handled together.
const REQUESTS_PER_ROUND_MAX: usize = 64;
/// Maximum number of batches that wait while the disk is full. Further batches are dropped, and
/// workers send them again.
const WAITING_BATCHES_MAX: usize = 128;
/// After this many ticks without new reports, a journal becomes a segment although it has not
/// reached its maximum size.
const IDLE_TICKS: u32 = 120;
/// An idle journal below this size does not become a segment, but waits for further reports.
const IDLE_BYTES_MIN: u64 = 1 << 20;
/// Number of ticks after a failure before the next segment is created.
const SEAL_PAUSE_TICKS: u32 = 10;

/// A batch that is not stored yet.
struct WaitingBatch {
    batch: ReportBatch,
    /// Signals the caller when the batch is stored.
    durable: oneshot::Sender<()>,
}

pub(super) struct TrackerWriter {
    dir: PathBuf,
    blobs: LocalBlobs,
    index: Index,
    journal_bytes_max: u64,
    /// Number of ticks since the last new report.
    idle_ticks: u32,
    waiting: Vec<WaitingBatch>,
    /// A journal is being converted to a segment.
    is_sealing: bool,
    /// Number of ticks before the next segment may be created.
    seal_pause_ticks: u32,
    health: Health,
    metrics: Arc<Metrics>,
    replicator: Option<Replicator>,
    stored_segments: mpsc::UnboundedSender<StoredSegment>,
    requests: mpsc::WeakSender<TrackerRequest>,
    changed: watch::Sender<u64>,
}

impl TrackerWriter {
    pub(super) fn new(
        parts: TrackerParts,
        requests: mpsc::WeakSender<TrackerRequest>,
        changed: watch::Sender<u64>,
    ) -> TrackerWriter {
        TrackerWriter {
            dir: parts.dir,
            blobs: parts.blobs,
            index: parts.index,
            journal_bytes_max: parts.journal_bytes_max,
            idle_ticks: 0,
            waiting: Vec::new(),
            is_sealing: false,
            seal_pause_ticks: 0,
            health: parts.health,
            metrics: parts.metrics,
            replicator: parts.replicator,
            stored_segments: parts.stored_segments,
            requests,
            changed,
        }
    }

    /// Handles requests until the tracker is stopped.
    ///
    /// # Errors
    /// [`StoreError`] if the disk fails for another reason than a lack of space.
    pub(super) fn run(
        mut self,
        mut queue: mpsc::Receiver<TrackerRequest>,
    ) -> Result<(), StoreError> {
        let mut requests = Vec::with_capacity(REQUESTS_PER_ROUND_MAX);
        while queue.blocking_recv_many(&mut requests, REQUESTS_PER_ROUND_MAX) > 0 {
            let is_stopping = requests
                .iter()
                .any(|request| matches!(request, TrackerRequest::Stop));
            for request in requests.drain(..) {
                self.handle(request)?;
            }
            self.write()?;
            if is_stopping {
                self.index.store_journal_sizes(&self.dir);
                return Ok(());
            }
            self.seal_next();
        }
        Ok(())
    }

    fn handle(&mut self, request: TrackerRequest) -> Result<(), StoreError> {
        match request {
            // Drops `durable`. The report stream then ends, and the worker sends the batch again.
            TrackerRequest::Report { .. } if self.waiting.len() >= WAITING_BATCHES_MAX => {}
            TrackerRequest::Report { batch, durable } => {
                self.waiting.push(WaitingBatch { batch, durable })
            }
            TrackerRequest::Find { trials, reply } => {
                let series = trials.into_iter().map(|trial| self.index.find(trial));
                drop(reply.send(series.collect()));
            }
            TrackerRequest::CountBatches { sweep, reply } => {
                drop(reply.send(self.index.count_batches(sweep)));
            }
            TrackerRequest::SegmentLogged { journal, result } => {
                self.is_sealing = false;
                match result {
                    Ok(blob) => {
                        self.index
                            .replace_by_segment(&self.dir, journal, &self.blobs, blob)?
                    }
                    Err(reason) => {
                        tracing::warn!(
                            journal,
                            reason,
                            "the segment of a journal cannot be added to the log yet"
                        );
                        self.seal_pause_ticks = SEAL_PAUSE_TICKS;
                    }
                }
            }
            TrackerRequest::SweepDeleted(sweep) => self.index.remove_sweeps(|other| other == sweep),
            TrackerRequest::SegmentReplaced { journal, blob } => {
                // The blob is missing if the Raft log has already replaced this segment, too. That
                // is harmless, because a request for the newer segment follows.
                if let Err(error) = self.index.add_segment(journal, &self.blobs, blob) {
                    tracing::warn!(%error, "cannot open a new segment");
                }
            }
            TrackerRequest::FindDeleted { reclaim, bytes } => {
                // The caller may have stopped waiting.
                let _ = bytes.send(self.index.deleted_bytes());
                if reclaim {
                    self.index.rotate_if_it_has_deleted_sweeps();
                }
            }
            TrackerRequest::Tick => {
                self.idle_ticks = self.idle_ticks.saturating_add(1);
                self.seal_pause_ticks = self.seal_pause_ticks.saturating_sub(1);
                if self.idle_ticks >= IDLE_TICKS && self.index.current_bytes() >= IDLE_BYTES_MIN {
                    self.index.rotate();
                }
            }
            TrackerRequest::Stop => {} // `run` ends after this batch of requests
        }

        Ok(())
    }

    /// Writes all waiting batches to disk in one append, and acknowledges them.
    fn write(&mut self) -> Result<(), StoreError> {
        if self.waiting.is_empty() {
            return Ok(());
        }

        let new_batches = self.new_batches();
        match self.append_and_copy(&new_batches) {
            Ok(true) => {}
            Ok(false) => {
                // Drops the senders, so that workers send the batches again.
                self.waiting.clear();
                return Ok(());
            }
            Err(error) if error.is_full() => {
                let reason =
                    format!("{error}: free some space, and the coordinator continues by itself");
                if self.health.set_problem(Component::Tracker, reason) {
                    tracing::warn!(%error, "metrics wait for space");
                }
                return Ok(());
            }
            Err(error) => return Err(error),
        }

        if self.health.clear_problem(Component::Tracker) {
            tracing::info!("writing of metrics resumed");
        }

        self.idle_ticks = 0;
        let (batches, durable): (Vec<_>, Vec<_>) = std::mem::take(&mut self.waiting)
            .into_iter()
            .map(|waiting| (waiting.batch, waiting.durable))
            .unzip();
        let batches: Vec<ReportBatch> = batches
            .into_iter()
            .enumerate()
            .filter(|(position, _)| new_batches.contains(position))
            .map(|(_, b)| b)
            .collect();
        self.metrics.report_batches.inc_by(batches.len() as u64);
        self.metrics
            .report_points
            .inc_by(batches.iter().map(|b| b.points.len() as u64).sum());

        self.index.add_batches(batches);
        self.changed.send_modify(|n| *n += 1);
        for durable in durable {
            // The caller may have stopped waiting.
            let _ = durable.send(());
        }

        if self.index.current_bytes() >= self.journal_bytes_max {
            self.index.rotate();
        }

        Ok(())
    }

    /// The positions of the new batches in `waiting`. Repeated batches are acknowledged but not
    /// written again.
    fn new_batches(&self) -> BTreeSet<usize> {
        let mut sequences: BTreeMap<_, u64> = BTreeMap::new();
        let mut positions = BTreeSet::new();
        for (position, WaitingBatch { batch, .. }) in self.waiting.iter().enumerate() {
            let highest = sequences.entry((batch.trial, batch.attempt)).or_insert(0);
            if batch.sequence > *highest && !self.index.has_batch(batch) {
                *highest = batch.sequence;
                positions.insert(position);
            }
        }
        positions
    }

    /// Appends new batches to the journal, and then copies the batches to the other coordinators.
    /// Returns false if too few coordinators respond. Nothing is copied while the disk is full.
    fn append_and_copy(&mut self, new_batches: &BTreeSet<usize>) -> Result<bool, StoreError> {
        if new_batches.is_empty() {
            return Ok(true);
        }
        let journal = self.index.journal(&self.dir)?;
        let batches: Vec<&ReportBatch> = new_batches
            .iter()
            .map(|position| &self.waiting[*position].batch)
            .collect();
        journal.append(batches.iter().copied())?;
        Ok(match &self.replicator {
            Some(replicator) => replicator.copy_reports_blocking(journal.number(), &batches),
            None => true,
        })
    }

    /// Creates the segment of the next complete journal. Uses another thread, so that
    /// acknowledgements are not delayed.
    fn seal_next(&mut self) {
        if self.is_sealing || self.seal_pause_ticks > 0 {
            return;
        }
        let Some((journal, reports)) = self.index.next_to_seal() else {
            return;
        };

        let blobs = self.blobs.clone();
        let stored_segments = self.stored_segments.clone();
        let requests = self.requests.clone();
        let seal = move || match store_segment(&blobs, &reports) {
            Ok(blob) => drop(stored_segments.send(StoredSegment { journal, blob })),
            Err(error) => {
                let result = Err(error.to_string());
                // Sending fails only if the coordinator stops. The segment is then created after
                // the next start.
                if let Some(requests) = requests.upgrade() {
                    let _ =
                        requests.blocking_send(TrackerRequest::SegmentLogged { journal, result });
                }
            }
        };

        match std::thread::Builder::new().name("seal".into()).spawn(seal) {
            Ok(_) => self.is_sealing = true,
            Err(error) => tracing::warn!(%error, "cannot start a thread to create a segment"),
        }
    }
}

fn store_segment(blobs: &LocalBlobs, reports: &Reports) -> Result<BlobRef, StoreError> {
    blobs.put(&segment::encode(reports)?)
}
