//! A log in memory for simulations. It uses the same encoding and recovery as the one on disk.

use std::path::PathBuf;

use raft::eraftpb::Snapshot;

use super::replay::{Recovered, Replay};
use super::{LogError, LogStore};
use crate::encode;
use crate::event::{Batch, SnapshotFile};

/// The disk of a simulated node. A crash loses only what was not synced.
#[derive(Debug, Clone, Default)]
pub struct MemoryLog {
    records: Vec<Record>,
    /// Number of synced records.
    synced: usize,
    snapshot: Option<(u64, Vec<u8>)>,
}

#[derive(Debug, Clone)]
struct Record {
    number: u64,
    last_index: u64,
    payload: Vec<u8>,
    /// A received snapshot. Valid after its record is synced.
    snapshot: Option<Snapshot>,
}

impl MemoryLog {
    /// An empty disk.
    pub fn new() -> Self {
        MemoryLog::default()
    }

    /// Writes a batch without syncing it.
    pub fn write(&mut self, batch: &Batch) {
        let mut payload = Vec::new();
        encode::record([batch.section()].into_iter(), &mut payload);
        let last_index = batch.last_index();
        self.records.push(Record {
            number: batch.number,
            last_index,
            payload,
            snapshot: batch.snapshot.clone(),
        });
    }

    /// Syncs all batches. Returns the number for [`Input::Persisted`](crate::Input::Persisted), if
    /// there was anything to sync.
    pub fn sync(&mut self) -> Option<u64> {
        self.sync_until(self.records.len())
    }

    /// Number of batches that are not synced.
    pub fn unsynced(&self) -> usize {
        self.records.len() - self.synced
    }

    /// Simulates a power failure. Of the unsynced batches, the first `survivors` have reached the
    /// disk; all others are lost.
    pub fn crash(&mut self, survivors: usize) {
        let count = self.synced + survivors.min(self.unsynced());
        self.sync_until(count);
        self.records.truncate(count);
    }

    /// Recovers the log, as at the start of a node.
    ///
    /// # Errors
    /// [`LogError::Damaged`], which would be a bug.
    pub fn recover(&self) -> Result<Recovered, LogError> {
        let damaged = |what: String| LogError::Damaged {
            path: PathBuf::from("memory"),
            offset: 0,
            what,
        };
        let mut replay = Replay::default();
        for record in &self.records[..self.synced] {
            for section in encode::decode_record(&record.payload)
                .map_err(|error| damaged(error.to_string()))?
            {
                replay
                    .add(section)
                    .map_err(|what| damaged(what.to_string()))?;
            }
        }
        let snapshot = self
            .snapshot
            .as_ref()
            .map(|(_, bytes)| encode::decode_snapshot(bytes))
            .transpose()
            .map_err(|error| damaged(error.to_string()))?;
        let (recovered, _) = replay
            .finish(snapshot)
            .map_err(|what| damaged(what.to_string()))?;
        Ok(recovered)
    }

    /// Size of the synced records.
    pub fn bytes(&self) -> u64 {
        self.records[..self.synced]
            .iter()
            .map(|record| record.payload.len() as u64)
            .sum()
    }

    /// Marks the first `count` records as synced. Returns the number of the last batch among the
    /// new ones.
    fn sync_until(&mut self, count: usize) -> Option<u64> {
        let snapshots: Vec<Snapshot> = self.records[self.synced..count]
            .iter_mut()
            .filter_map(|record| record.snapshot.take())
            .collect();
        for snapshot in snapshots {
            self.replace_snapshot(&snapshot);
        }
        let number = self.records[self.synced..count]
            .last()
            .map(|record| record.number);
        self.synced = count;
        number
    }

    fn replace_snapshot(&mut self, snapshot: &Snapshot) {
        let index = snapshot.get_metadata().index;
        if self
            .snapshot
            .as_ref()
            .is_none_or(|(newest, _)| *newest < index)
        {
            self.snapshot = Some((index, encode::snapshot(snapshot)));
        }
    }
}

impl LogStore for MemoryLog {
    fn append(&mut self, batches: &[Batch]) -> Result<(), LogError> {
        batches.iter().for_each(|batch| self.write(batch));
        self.sync();
        Ok(())
    }

    fn store_snapshot(&mut self, snapshot: &SnapshotFile) -> Result<(), LogError> {
        self.replace_snapshot(&snapshot.0);
        Ok(())
    }

    fn compact(&mut self, upto: u64) -> Result<(), LogError> {
        let upto = upto.min(self.snapshot.as_ref().map_or(0, |(index, _)| *index));
        // The newest record is kept, because it has the hard state.
        let old = self.records[..self.synced.saturating_sub(1)]
            .iter()
            .take_while(|record| record.last_index <= upto)
            .count();
        self.records.drain(..old);
        self.synced -= old;
        Ok(())
    }
}
