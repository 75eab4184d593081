//! Reads a log from disk. An incomplete record at the end is removed; other errors are refused.

use std::path::{Path, PathBuf};

use raft::eraftpb::Snapshot;

use super::{
    ActiveSegment, DiskLog, SEGMENT_BYTES, SPARE, SealedSegment, TEMPORARY, file_numbers, note,
    snapshot_name,
};
use crate::encode::{self, DecodeError, SectionRef};
use crate::log::files::{Directory, Files};
use crate::log::replay::{AfterReplay, Recovered, Replay};
use crate::log::{LogError, LogStore, segment};

impl DiskLog {
    /// Opens or creates the log in `dir`. The caller must hold a lock on the directory.
    ///
    /// # Errors
    /// [`LogError::Damaged`] or [`LogError::Format`] with file and offset, if anything before the
    /// last record is damaged. Nothing is changed then. Also [`LogError::Io`] and
    /// [`LogError::Full`].
    pub fn open(dir: &Path) -> Result<(DiskLog, Recovered), LogError> {
        let files =
            Directory::open(dir).map_err(|error| LogError::io("open", dir.to_path_buf(), error))?;
        Self::open_files(Box::new(files), SEGMENT_BYTES)
    }

    pub(super) fn open_files(
        files: Box<dyn Files>,
        segment_bytes: u64,
    ) -> Result<(DiskLog, Recovered), LogError> {
        let names = files
            .names()
            .map_err(|error| LogError::io("list", files.path(""), error))?;
        let mut snapshots = file_numbers(&names, ".snap");
        let newest = snapshots.pop();
        let snapshot = newest
            .map(|index| read_snapshot(files.as_ref(), index))
            .transpose()?;
        let numbers = file_numbers(&names, ".log");

        let mut reader = SegmentReader {
            files: files.as_ref(),
            replay: Replay::default(),
            expected: None,
        };
        let mut segments = Vec::new();
        for (position, number) in numbers.iter().enumerate() {
            segments.push(reader.read(*number, position + 1 == numbers.len())?);
        }
        let hard_state = reader.replay.hard_state().clone();
        let next_record = reader.expected.map_or(1, |(_, record)| record);
        check_length(files.as_ref(), &names, segments.last(), next_record)?;
        let reset = snapshot
            .as_ref()
            .map(|snapshot| (snapshot.get_metadata().index, snapshot.get_metadata().term));
        let (mut recovered, after_replay) =
            reader
                .replay
                .finish(snapshot)
                .map_err(|what| LogError::Damaged {
                    path: files.path(
                        &numbers
                            .first()
                            .map_or_else(String::new, |number| segment::name(*number)),
                    ),
                    offset: segment::HEADER_BYTES,
                    what: what.to_string(),
                })?;

        // Everything was read successfully. Only now the directory may be changed.
        let older_snapshots = snapshots.into_iter().map(snapshot_name);
        let unfinished = names
            .into_iter()
            .filter(|name| name == TEMPORARY || name == SPARE);
        for name in older_snapshots.chain(unfinished) {
            files
                .remove(&name)
                .map_err(|error| LogError::io("remove", files.path(&name), error))?;
        }
        let last = segments.pop();
        let sealed = segments.into_iter().map(|segment| SealedSegment {
            number: segment.number,
            last_index: segment.last_index,
        });
        let mut log = DiskLog {
            segment_bytes,
            sealed: sealed.collect(),
            active: None,
            spare: None,
            next_record,
            snapshot_index: newest.unwrap_or(0),
            is_broken: false,
            before_write: Box::new(|| {}),
            files,
        };
        log.sync_dir()?;
        if let Some(last) = last {
            recovered.cut_bytes = last.torn_bytes;
            log.resume_segment(&last)?;
        }
        if after_replay == AfterReplay::WriteReset {
            let index = reset.map_or(0, |(index, _)| index);
            log.write_record(
                [SectionRef {
                    hard_state: &hard_state,
                    reset,
                    entries: &[],
                }]
                .into_iter(),
                index,
            )?;
        }
        log.compact(log.snapshot_index)?;
        Ok((log, recovered))
    }

    /// Opens the last segment for writing and removes an incomplete record. Syncs it, because what
    /// was read may only be in the page cache.
    fn resume_segment(&mut self, last: &ReadSegment) -> Result<(), LogError> {
        let name = segment::name(last.number);
        let mut file = self
            .files
            .open(&name)
            .map_err(|error| self.fail("open", &name, error))?;
        if last.torn_bytes > 0 {
            file.set_len(last.valid_bytes)
                .map_err(|error| self.fail("truncate", &name, error))?;
        }
        file.sync()
            .map_err(|error| self.fail("sync", &name, error))?;
        if last.torn_bytes > 0 {
            // If there is not enough space, the file grows when it is written.
            let _ = file.reserve(self.segment_bytes);
        }
        self.active = Some(ActiveSegment {
            number: last.number,
            file,
            end: last.valid_bytes,
            last_index: last.last_index,
        });
        Ok(())
    }
}

/// Refuses a log with fewer records than at its last clean shutdown.
fn check_length(
    files: &dyn Files,
    names: &[String],
    last: Option<&ReadSegment>,
    next_record: u64,
) -> Result<(), LogError> {
    if !names.iter().any(|name| name == note::NAME) {
        return Ok(());
    }
    let path = files.path(note::NAME);
    let note = files
        .read(note::NAME)
        .map_err(|error| LogError::io("read", path.clone(), error))?;
    let expected_next = note::decode(&note).map_err(|error| decode_error(path, 0, error))?;
    if next_record >= expected_next {
        return Ok(());
    }
    let (path, offset) = match last {
        Some(last) => (files.path(&segment::name(last.number)), last.valid_bytes),
        None => (files.path(&segment::name(1)), 0),
    };
    let missing = expected_next - next_record;
    let what = format!("{missing} records that were there at the last clean shutdown are missing");
    Err(LogError::Damaged { path, offset, what })
}

fn read_snapshot(files: &dyn Files, index: u64) -> Result<Snapshot, LogError> {
    let name = snapshot_name(index);
    let path = files.path(&name);
    let bytes = files
        .read(&name)
        .map_err(|error| LogError::io("read", path.clone(), error))?;
    let snapshot =
        encode::decode_snapshot(&bytes).map_err(|error| decode_error(path.clone(), 0, error))?;
    if snapshot.get_metadata().index != index {
        return Err(LogError::Damaged {
            path,
            offset: 0,
            what: "the file name belongs to another snapshot".into(),
        });
    }
    Ok(snapshot)
}

pub(super) fn decode_error(path: PathBuf, offset: u64, error: DecodeError) -> LogError {
    match error {
        DecodeError::Format { found, supported } => LogError::Format {
            path,
            found,
            supported,
        },
        DecodeError::Malformed(what) => LogError::Damaged {
            path,
            offset,
            what: what.into(),
        },
    }
}

struct ReadSegment {
    number: u64,
    last_index: u64,
    valid_bytes: u64,
    /// Size of an incomplete record after the valid ones.
    torn_bytes: u64,
}

/// Reads the segments, oldest first.
struct SegmentReader<'a> {
    files: &'a dyn Files,
    replay: Replay,
    /// The numbers that the next segment and its first record must have.
    expected: Option<(u64, u64)>,
}

impl SegmentReader<'_> {
    fn read(&mut self, number: u64, is_last: bool) -> Result<ReadSegment, LogError> {
        let path = self.files.path(&segment::name(number));
        let damaged = |offset, what: &str| LogError::Damaged {
            path: path.clone(),
            offset,
            what: what.to_string(),
        };
        let file = self
            .files
            .read(&segment::name(number))
            .map_err(|error| LogError::io("read", path.clone(), error))?;
        let (found, first_record) =
            segment::parse_header(&file).map_err(|error| decode_error(path.clone(), 0, error))?;

        if found != number {
            return Err(damaged(0, "the file name belongs to another segment"));
        }

        if self
            .expected
            .is_some_and(|expected| expected != (number, first_record))
        {
            return Err(damaged(0, "records before this segment are missing"));
        }

        let mut last_index = 0;
        let replay = &mut self.replay;
        let (valid_bytes, end, next_record) =
            segment::read(&file, first_record, |offset, payload| {
                let sections = encode::decode_record(payload)
                    .map_err(|error| decode_error(path.clone(), offset, error))?;
                for section in sections {
                    let entries = section.entries.iter().map(|entry| entry.index);
                    last_index = entries
                        .chain(section.reset.map(|(index, _)| index))
                        .fold(last_index, u64::max);
                    replay.add(section).map_err(|what| damaged(offset, what))?;
                }
                Ok(())
            })?;

        self.expected = Some((number + 1, next_record));
        let torn_bytes = match end {
            segment::End::Clean => 0,
            segment::End::Torn(bytes) if is_last => bytes,
            segment::End::Torn(_) => {
                return Err(damaged(
                    valid_bytes,
                    "an invalid record in a segment that is not the last",
                ));
            }
            segment::End::Damaged => {
                return Err(damaged(
                    valid_bytes,
                    "an invalid record with valid ones after it",
                ));
            }
        };

        Ok(ReadSegment {
            number,
            last_index,
            valid_bytes,
            torn_bytes,
        })
    }
}
