//! Replaces the content of all entries and of the snapshot, for a new format of the state machine.
//!
//! Each file is converted by itself and keeps its name and its records. So terms, votes, indexes
//! and uncommitted entries stay as they are. First all converted files are written beside the old
//! ones and read back. Only then do they replace the old ones. A crash during those renames leaves
//! files of both formats, so the state machine must read both.

#[cfg(test)]
mod tests;

use std::path::Path;

use super::open::decode_error;
use super::{DiskLog, SEGMENT_BYTES, file_numbers, snapshot_name};
use crate::encode::{self, Section, SectionRef};
use crate::log::files::{Directory, Files};
use crate::log::{LogError, segment};

/// The end of the name of a converted file that has not replaced its original yet.
const STAGED: &str = ".converted.part";

/// Returns the converted bytes, `None` if the bytes stay as they are, or why they cannot be read.
pub type Convert = fn(&[u8]) -> Result<Option<Vec<u8>>, String>;

/// The new format of a state machine.
#[derive(Clone, Copy)]
pub struct Converter {
    pub entry: Convert,
    pub snapshot: Convert,
}

/// Converted files that are complete and verified. The log itself is still unchanged. Dropping this
/// value deletes the files.
pub struct StagedLog {
    files: Box<dyn Files>,
    names: Vec<String>,
}

impl DiskLog {
    /// Writes converted copies of the files of the log in `dir`. The caller must hold a lock on the
    /// directory, and the log must not be open.
    ///
    /// # Errors
    /// As [`DiskLog::open`]. The log is then unchanged.
    pub fn stage_conversion(dir: &Path, converter: Converter) -> Result<StagedLog, LogError> {
        let files =
            Directory::open(dir).map_err(|error| LogError::io("open", dir.to_path_buf(), error))?;
        StagedLog::write(Box::new(files), SEGMENT_BYTES, converter)
    }
}

impl StagedLog {
    /// Replaces the files of the log by their converted copies.
    ///
    /// # Errors
    /// [`LogError::Io`] or [`LogError::Full`]. Some files may then be replaced. Another conversion
    /// does the rest.
    pub fn commit(mut self) -> Result<(), LogError> {
        while let Some(name) = self.names.last() {
            let renamed = self.files.rename(&format!("{name}{STAGED}"), name);
            renamed.map_err(|error| self.error("replace", name, error))?;
            self.names.pop();
        }
        let synced = self.files.sync_dir();
        synced.map_err(|error| self.error("sync", "", error))
    }

    fn write(
        files: Box<dyn Files>,
        segment_bytes: u64,
        converter: Converter,
    ) -> Result<StagedLog, LogError> {
        let list = |files: &dyn Files| {
            let names = files.names();
            names.map_err(|error| LogError::io("list", files.path(""), error))
        };
        for name in list(&*files)?.iter().filter(|name| name.ends_with(STAGED)) {
            let removed = files.remove(name);
            removed.map_err(|error| LogError::io("remove", files.path(name), error))?;
        }

        // Opening refuses a damaged log, and removes incomplete and obsolete data.
        let files = DiskLog::open_files(files, segment_bytes)?.0.files;
        let names = list(&*files)?;
        let mut staged = StagedLog {
            files,
            names: Vec::new(),
        };

        for index in file_numbers(&names, ".snap") {
            staged.convert_snapshot(&snapshot_name(index), converter.snapshot)?;
        }
        let numbers = file_numbers(&names, ".log");
        for number in &numbers {
            let is_active = numbers.last() == Some(number);
            let reserved = if is_active { segment_bytes } else { 0 };
            staged.convert_segment(&segment::name(*number), reserved, converter.entry)?;
        }
        Ok(staged)
    }

    fn convert_snapshot(&mut self, name: &str, convert: Convert) -> Result<(), LogError> {
        let mut snapshot = encode::decode_snapshot(&self.read(name)?)
            .map_err(|error| decode_error(self.files.path(name), 0, error))?;
        let converted = convert(&snapshot.data)
            .map_err(|problem| self.unconvertible(name, "the snapshot", problem))?;
        let Some(converted) = converted else {
            return Ok(());
        };

        snapshot.data = converted.into();
        let stored = self.stage(name, &encode::snapshot(&snapshot), 0)?;
        self.verify(name, encode::decode_snapshot(&stored) == Ok(snapshot))
    }

    fn convert_segment(
        &mut self,
        name: &str,
        reserved: u64,
        convert: Convert,
    ) -> Result<(), LogError> {
        let mut segment = self.parse_segment(name, &self.read(name)?)?;
        let sections = segment.records.iter_mut().flatten();
        let entries = sections.flat_map(|section| &mut section.entries);
        let mut is_changed = false;
        // Raft's own entries are empty.
        for entry in entries.filter(|entry| !entry.data.is_empty()) {
            let converted = convert(&entry.data).map_err(|problem| {
                self.unconvertible(name, &format!("entry {}", entry.index), problem)
            })?;
            if let Some(converted) = converted {
                entry.data = converted.into();
                is_changed = true;
            }
        }
        if !is_changed {
            return Ok(());
        }

        let stored = self.stage(name, &segment.encode(), reserved)?;
        self.verify(
            name,
            self.parse_segment(name, &stored).ok() == Some(segment),
        )
    }

    fn parse_segment(&self, name: &str, file: &[u8]) -> Result<Segment, LogError> {
        let error = |offset, error| decode_error(self.files.path(name), offset, error);
        let (number, first_record) = segment::parse_header(file).map_err(|e| error(0, e))?;
        let mut records = Vec::new();
        segment::read(file, first_record, |offset, payload| {
            records.push(encode::decode_record(payload).map_err(|e| error(offset, e))?);
            Ok::<_, LogError>(())
        })?;
        Ok(Segment {
            number,
            first_record,
            records,
        })
    }

    /// Writes and syncs the converted copy of a file. Returns what the copy then contains.
    fn stage(&mut self, name: &str, bytes: &[u8], reserved: u64) -> Result<Vec<u8>, LogError> {
        self.names.push(name.to_owned());
        let copy = format!("{name}{STAGED}");
        let written = self.files.create(&copy).and_then(|mut file| {
            file.write_at(bytes, 0)?;
            file.reserve(reserved.max(bytes.len() as u64))?;
            file.sync()
        });
        written.map_err(|error| self.error("write", &copy, error))?;
        self.read(&copy)
    }

    fn verify(&self, name: &str, is_equal: bool) -> Result<(), LogError> {
        if is_equal {
            return Ok(());
        }
        let problem = "the disk returns other bytes than were written".to_owned();
        Err(self.unconvertible(name, "the content", problem))
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, LogError> {
        let bytes = self.files.read(name);
        bytes.map_err(|error| self.error("read", name, error))
    }

    fn error(&self, action: &'static str, name: &str, source: std::io::Error) -> LogError {
        LogError::io(action, self.files.path(name), source)
    }

    fn unconvertible(&self, name: &str, part: &str, problem: String) -> LogError {
        LogError::Conversion {
            path: self.files.path(name),
            part: part.to_owned(),
            problem,
        }
    }
}

impl Drop for StagedLog {
    fn drop(&mut self) {
        for name in &self.names {
            // The next conversion removes what is left.
            let _ = self.files.remove(&format!("{name}{STAGED}"));
        }
    }
}

#[derive(PartialEq)]
struct Segment {
    number: u64,
    first_record: u64,
    records: Vec<Vec<Section>>,
}

impl Segment {
    fn encode(&self) -> Vec<u8> {
        let mut file = segment::header(self.number, self.first_record);
        for (number, record) in (self.first_record..).zip(&self.records) {
            let sections = record.iter().map(|section| SectionRef {
                hard_state: &section.hard_state,
                reset: section.reset,
                entries: &section.entries,
            });
            file.extend(segment::record(number, |payload| {
                encode::record(sections, payload);
            }));
        }
        file
    }
}
