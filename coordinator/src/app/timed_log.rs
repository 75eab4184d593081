//! Measures how long the log takes to store entries, and decodes the leader's snapshots on the
//! log's thread.

use std::time::Instant;

use bonfire_consensus::{Batch, DiskLog, LogError, LogStore, SnapshotFile};
use prometheus_client::metrics::histogram::Histogram;

/// A [`DiskLog`] that times its appends.
pub(super) struct TimedLog {
    pub(super) log: DiskLog,
    /// Records the duration of each append (one write and one sync), in seconds.
    pub(super) seconds: Histogram,
    /// Where a decoded snapshot is left for the main loop.
    pub(super) predecoded: super::machine::PredecodedSnapshot,
}

impl LogStore for TimedLog {
    fn append(&mut self, batches: &[Batch]) -> Result<(), LogError> {
        let start = Instant::now();
        self.log.append(batches)?;
        self.seconds.observe(start.elapsed().as_secs_f64());

        let newest_snapshot = batches
            .iter()
            .rev()
            .find_map(|batch| batch.snapshot_index().zip(batch.snapshot_state()));
        if let Some((index, state)) = newest_snapshot {
            self.predecoded.prepare(index, state);
        }
        Ok(())
    }

    fn store_snapshot(&mut self, snapshot: &SnapshotFile) -> Result<(), LogError> {
        self.log.store_snapshot(snapshot)
    }

    fn compact(&mut self, upto: u64) -> Result<(), LogError> {
        self.log.compact(upto)
    }

    fn close(&mut self) {
        self.log.close();
    }

    fn prepare(&mut self) {
        self.log.prepare();
    }
}
