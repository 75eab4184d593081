//! The log on disk: append-only segments and snapshot files.
//!
//! Files in the directory: `{number}.log` (see [`super::segment`]), `spare.log` (the next segment,
//! whose space is already reserved), `{index}.snap` (see [`crate::encode`]), `end.note` (see
//! `note`) and `new.part` (a file that is being written). The caller must hold a lock on the
//! directory.

mod convert;
mod note;
mod open;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;

use raft::eraftpb::Snapshot;

use super::files::{Files, OpenFile};
use super::{LogError, LogStore, segment};
use crate::encode::{self, SectionRef};
use crate::event::{Batch, SnapshotFile};

pub use convert::{Converter, StagedLog};

/// Reserved size of a segment in bytes. Larger batches get their own segment.
const SEGMENT_BYTES: u64 = 16 << 20;
const SPARE: &str = "spare.log";
const TEMPORARY: &str = "new.part";

/// An append-only log. Each append is one record, written and synced once.
pub struct DiskLog {
    files: Box<dyn Files>,
    segment_bytes: u64,
    /// Earlier segments, oldest first.
    sealed: VecDeque<SealedSegment>,
    /// The segment that is written to.
    active: Option<ActiveSegment>,
    /// The next segment. Created early, so that a full disk is noticed in time and an append does
    /// not have to wait.
    spare: Option<Box<dyn OpenFile>>,
    next_record: u64,
    /// Index of the newest snapshot, or 0.
    snapshot_index: u64,
    /// Whether the log must not be used any more.
    is_broken: bool,
    before_write: Box<dyn Fn() + Send + Sync>,
}

struct SealedSegment {
    number: u64,
    /// The highest index of its entries.
    last_index: u64,
}

struct ActiveSegment {
    number: u64,
    file: Box<dyn OpenFile>,
    /// Offset of the next record.
    end: u64,
    last_index: u64,
}

fn snapshot_name(index: u64) -> String {
    format!("{index:016x}.snap")
}

/// The numbers in the names of all segments (`.log`) or snapshots (`.snap`), in ascending order.
fn file_numbers(names: &[String], extension: &str) -> Vec<u64> {
    let number = |name: &String| {
        let digits = name.strip_suffix(extension);
        u64::from_str_radix(digits.filter(|digits| digits.len() == 16)?, 16).ok()
    };
    let mut numbers: Vec<u64> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    numbers
}

impl LogStore for DiskLog {
    fn append(&mut self, batches: &[Batch]) -> Result<(), LogError> {
        self.check_usable()?;
        // A received snapshot is stored first, because a log that refers to a missing one cannot be
        // opened.
        for snapshot in batches.iter().filter_map(|batch| batch.snapshot.as_ref()) {
            self.write_snapshot(snapshot)?;
        }
        let last_index = batches.iter().map(Batch::last_index).max().unwrap_or(0);
        self.write_record(batches.iter().map(Batch::section), last_index)
    }

    fn store_snapshot(&mut self, snapshot: &SnapshotFile) -> Result<(), LogError> {
        self.check_usable()?;
        self.write_snapshot(&snapshot.0)
    }

    fn compact(&mut self, upto: u64) -> Result<(), LogError> {
        self.check_usable()?;
        let is_empty = |active: &ActiveSegment| active.end == segment::HEADER_BYTES;
        if self.active.as_ref().is_none_or(is_empty) {
            // The last record, which contains this node's vote, is in an older segment.
            return Ok(());
        }
        let upto = upto.min(self.snapshot_index);
        while let Some(oldest) = self.sealed.front().filter(|s| s.last_index <= upto) {
            let name = segment::name(oldest.number);
            match self.files.remove(&name) {
                // Deleted by an earlier call whose sync failed on a full disk.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => {
                    removed.map_err(|error| self.fail_permanently("remove", &name, error))?
                }
            }
            // Synced one by one, so that a crash never leaves a gap between segments.
            self.sync_dir()?;
            self.sealed.pop_front();
        }
        Ok(())
    }

    fn close(&mut self) {
        if self.check_usable().is_err() {
            return;
        }
        // Without this file, data that is lost later at the end of the log would look like an
        // interrupted write.
        let note = note::encode(self.next_record);
        let written = self.files.create(TEMPORARY).and_then(|mut file| {
            file.write_at(&note, 0)?;
            file.sync()
        });
        let renamed = written.and_then(|()| self.files.rename(TEMPORARY, note::NAME));
        match renamed {
            Ok(()) => _ = self.files.sync_dir(),
            Err(_) => _ = self.files.remove(TEMPORARY),
        }
    }

    fn prepare(&mut self) {
        if self.spare.is_none() && !self.is_broken {
            // If there is no space, the append that needs the segment reports the error.
            let _ = self.create_spare(self.segment_bytes);
        }
    }
}

impl DiskLog {
    /// Calls `guard` before each write. It must not return if the directory has another owner.
    pub fn guard_writes(&mut self, guard: impl Fn() + Send + Sync + 'static) {
        self.before_write = Box::new(guard);
    }

    fn check_usable(&self) -> Result<(), LogError> {
        (self.before_write)();
        if self.is_broken {
            Err(LogError::Broken)
        } else {
            Ok(())
        }
    }

    /// Marks the log as broken and builds the error.
    fn fail_permanently(
        &mut self,
        action: &'static str,
        name: &str,
        source: io::Error,
    ) -> LogError {
        self.is_broken = true;
        LogError::Io {
            action,
            path: self.files.path(name),
            source,
        }
    }

    /// Builds the error. Marks the log as broken unless the disk is full; then the call can be
    /// repeated.
    fn fail(&mut self, action: &'static str, name: &str, source: io::Error) -> LogError {
        let error = LogError::io(action, self.files.path(name), source);
        self.is_broken |= !error.is_full();
        error
    }

    /// Syncs the directory.
    fn sync_dir(&mut self) -> Result<(), LogError> {
        self.files
            .sync_dir()
            .map_err(|error| self.fail("sync", "", error))
    }

    /// Appends a record and syncs it. Starts a new segment if the current one is full.
    fn write_record<'a>(
        &mut self,
        sections: impl ExactSizeIterator<Item = SectionRef<'a>>,
        last_index: u64,
    ) -> Result<(), LogError> {
        let record = segment::record(self.next_record, |payload| {
            encode::record(sections, payload)
        });
        let bytes = record.len() as u64;
        let fits = |active: &ActiveSegment| {
            active.end == segment::HEADER_BYTES || active.end + bytes <= self.segment_bytes
        };
        if !self.active.as_ref().is_some_and(fits) {
            self.start_segment(segment::HEADER_BYTES + bytes)?;
        }
        let Some(active) = self.active.as_mut() else {
            return Err(LogError::Broken);
        };
        let name = segment::name(active.number);
        // Some file systems only report a full disk at the sync. The kernel may then have dropped
        // the data from the page cache, so the next call writes the record again.
        let written = active.file.write_at(&record, active.end);
        if let Err(error) = written.and_then(|()| active.file.sync()) {
            let error = self.fail("write", &name, error);
            if error.is_full() {
                self.truncate_partial_record(&name)?;
            }
            return Err(error);
        }
        active.end += bytes;
        active.last_index = active.last_index.max(last_index);
        self.next_record += 1;
        Ok(())
    }

    /// Removes a partial record after a failed write. If the disk is still full, the next write
    /// overwrites it.
    fn truncate_partial_record(&mut self, name: &str) -> Result<(), LogError> {
        let Some(active) = self.active.as_mut() else {
            return Ok(());
        };
        let truncated = active
            .file
            .set_len(active.end)
            .and_then(|()| active.file.sync());
        // If there is not enough space, the file grows when it is written.
        let _ = active.file.reserve(self.segment_bytes);
        match truncated.map_err(|error| self.fail("truncate", name, error)) {
            Err(error) if !error.is_full() => Err(error),
            _ => Ok(()),
        }
    }

    /// Starts a new segment with room for `bytes`. The spare file gets the segment's name after the
    /// header is stored.
    fn start_segment(&mut self, bytes: u64) -> Result<(), LogError> {
        if self.spare.is_none() || bytes > self.segment_bytes {
            self.create_spare(bytes.max(self.segment_bytes))?;
        }
        let Some(mut file) = self.spare.take() else {
            return Err(LogError::Broken);
        };

        let number = self.active.as_ref().map_or(1, |active| active.number + 1);
        let name = segment::name(number);
        let header = segment::header(number, self.next_record);
        file.write_at(&header, 0)
            .map_err(|error| self.fail("write", SPARE, error))?;
        file.sync()
            .map_err(|error| self.fail("sync", SPARE, error))?;
        self.files
            .rename(SPARE, &name)
            .map_err(|error| self.fail("rename", SPARE, error))?;
        self.sync_dir()?;

        let next = ActiveSegment {
            number,
            file,
            end: segment::HEADER_BYTES,
            last_index: 0,
        };

        if let Some(full) = self.active.replace(next) {
            self.sealed.push_back(SealedSegment {
                number: full.number,
                last_index: full.last_index,
            });
        }

        Ok(())
    }

    fn create_spare(&mut self, bytes: u64) -> Result<(), LogError> {
        self.spare = None;
        let created = self
            .files
            .create(SPARE)
            .and_then(|mut file| file.reserve(bytes).map(|()| file));
        match created {
            Ok(file) => {
                self.spare = Some(file);
                Ok(())
            }
            Err(error) => {
                let _ = self.files.remove(SPARE);
                Err(LogError::io("reserve", self.files.path(SPARE), error))
            }
        }
    }

    /// Writes a snapshot to a temporary file, syncs and renames it. Then deletes the previous one.
    fn write_snapshot(&mut self, snapshot: &Snapshot) -> Result<(), LogError> {
        let index = snapshot.get_metadata().index;
        if index <= self.snapshot_index {
            return Ok(());
        }
        let bytes = encode::snapshot(snapshot);
        let written = self
            .files
            .create(TEMPORARY)
            .and_then(|mut file| file.write_at(&bytes, 0).map(|()| file));
        if let Err(error) = written.and_then(|mut file| file.sync()) {
            let _ = self.files.remove(TEMPORARY);
            return Err(self.fail("write", TEMPORARY, error));
        }
        let name = snapshot_name(index);
        self.files
            .rename(TEMPORARY, &name)
            .map_err(|error| self.fail("rename", TEMPORARY, error))?;
        self.sync_dir()?;
        let previous = std::mem::replace(&mut self.snapshot_index, index);
        if previous > 0 {
            let name = snapshot_name(previous);
            self.files
                .remove(&name)
                .map_err(|error| self.fail_permanently("remove", &name, error))?;
        }
        Ok(())
    }
}
