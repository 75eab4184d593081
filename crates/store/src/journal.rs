//! The tracker's journal: an append-only file with batches of reports.
//!
//! Format (little-endian): `BFTJ`; `u16` format number; `u16` reserved; `u64` journal number. Then
//! a record for each append: `u32` length; `u32` CRC32C of (journal number, length); `u32` CRC32C
//! of the body; body, a list of [`ReportBatch`] in postcard.
//!
//! An invalid record at the end is taken for an interrupted append, which was never acknowledged,
//! and is removed. Damage to the last record looks the same. Any other invalid record means that
//! the file is damaged.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bonfire_domain::model::metric::ReportBatch;

use crate::StoreError;
use crate::blobs::sync_dir;

const MAGIC: &[u8; 4] = b"BFTJ";
const FORMAT: u16 = 1;
const HEADER_BYTES: u64 = 16;
const RECORD_HEADER_BYTES: usize = 12;

#[derive(Debug)]
pub struct Journal {
    number: u64,
    path: PathBuf,
    file: File,
    /// The offset at which the last complete record ends. The next one is written there.
    bytes: u64,
}

/// The file name of a journal.
pub fn name(number: u64) -> String {
    format!("{number:016x}.journal")
}

/// Parses the result of [`name`].
pub fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".journal").filter(|d| d.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

impl Journal {
    /// Creates a journal and syncs the directory.
    ///
    /// # Errors
    /// [`StoreError::Io`] or [`StoreError::Full`]; the file is then deleted, unless only the
    /// directory could not be synced.
    pub fn create(dir: &Path, number: u64) -> Result<Journal, StoreError> {
        let path = dir.join(name(number));
        let mut header = Vec::from(*MAGIC);
        header.extend_from_slice(&FORMAT.to_le_bytes());
        header.extend_from_slice(&[0; 2]);
        header.extend_from_slice(&number.to_le_bytes());
        let created = File::create(&path).and_then(|mut file| {
            file.write_all(&header)?;
            file.sync_data()?;
            Ok(file)
        });
        let file = created.map_err(|e| {
            let _ = std::fs::remove_file(&path);
            StoreError::io("create", &path, e)
        })?;
        sync_dir(dir)?;
        Ok(Journal {
            number,
            path,
            file,
            bytes: HEADER_BYTES,
        })
    }

    /// Opens a journal and reads all batches. An incomplete record at the end is removed.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the file name if anything else is invalid; the file is not
    /// changed then. [`StoreError::Format`] for a journal with another format number.
    pub fn open(dir: &Path, number: u64) -> Result<(Journal, Vec<ReportBatch>), StoreError> {
        let path = dir.join(name(number));
        let fail = |e: io::Error| StoreError::io("read", &path, e);
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).open(&path).map_err(fail)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(fail)?;
        let (batches, end) = parse(&path, number, &bytes)?;
        if end == 0 {
            // The header is incomplete, so the journal never had any records.
            return Ok((Journal::create(dir, number)?, vec![]));
        }
        if end < bytes.len() as u64 {
            file.set_len(end).map_err(fail)?;
            file.sync_data().map_err(fail)?;
        }
        Ok((
            Journal {
                number,
                path,
                file,
                bytes: end,
            },
            batches,
        ))
    }

    /// Appends batches with one write and one sync.
    ///
    /// # Errors
    /// [`StoreError::Full`] or [`StoreError::Io`]: the call may be repeated. [`StoreError::Encode`]
    /// if the batches are too large.
    pub fn append<'a>(
        &mut self,
        batches: impl IntoIterator<Item = &'a ReportBatch>,
    ) -> Result<(), StoreError> {
        let batches: Vec<&ReportBatch> = batches.into_iter().collect();
        let body = postcard::to_vec(&batches).map_err(|e| StoreError::Encode(e.to_string()))?;
        let length = u32::try_from(body.len()).map_err(|_| {
            StoreError::Encode(format!(
                "they have {} bytes, more than a record can hold",
                body.len()
            ))
        })?;
        let mut record = Vec::with_capacity(RECORD_HEADER_BYTES + body.len());
        record.extend_from_slice(&length.to_le_bytes());
        record.extend_from_slice(&crc_of_length(length, self.number).to_le_bytes());
        record.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
        record.extend_from_slice(&body);
        // Some file systems only report a full disk at the sync. The kernel may then have dropped
        // the data from the page cache, so the record is removed, and the next call writes it
        // again.
        let written = self.file.write_all_at(&record, self.bytes);
        if let Err(error) = written.and_then(|()| self.file.sync_data()) {
            // If this fails, the next record overwrites the incomplete one.
            let _ = self.file.set_len(self.bytes);
            return Err(StoreError::io("append to", &self.path, error));
        }
        self.bytes += record.len() as u64;
        Ok(())
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Size of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether it has no batches.
    pub fn is_empty(&self) -> bool {
        self.bytes == HEADER_BYTES
    }
}

/// Reads the batches. Also returns the offset at which the last valid record ends.
///
/// Nothing follows an interrupted append. So a valid record after an invalid one means that the
/// file is damaged.
fn parse(path: &Path, number: u64, bytes: &[u8]) -> Result<(Vec<ReportBatch>, u64), StoreError> {
    if bytes.len() < HEADER_BYTES as usize {
        return Ok((vec![], 0));
    }
    StoreError::check_format(path, bytes, MAGIC, FORMAT, "journal")?;
    if bytes[8..16] != number.to_le_bytes() {
        return Err(StoreError::damaged(
            path,
            "its header has the number of another journal",
        ));
    }
    let mut offset = HEADER_BYTES as usize;
    let mut batches = Vec::new();
    while offset < bytes.len() {
        let damaged =
            |what: &str| StoreError::damaged(path, format!("record at byte {offset}: {what}"));
        let Some(body) = record_at(bytes, offset, number) else {
            if (offset + 1..bytes.len()).any(|later| record_at(bytes, later, number).is_some()) {
                return Err(damaged("its checksum is wrong, and valid records follow"));
            }
            break;
        };
        let appended: Vec<ReportBatch> =
            postcard::from_bytes(body).map_err(|e| damaged(&e.to_string()))?;
        batches.extend(appended);
        offset += RECORD_HEADER_BYTES + body.len();
    }
    Ok((batches, offset as u64))
}

/// The body of the record that begins at `offset`, if it is valid.
fn record_at(bytes: &[u8], offset: usize, journal: u64) -> Option<&[u8]> {
    let header: &[u8; RECORD_HEADER_BYTES] = bytes
        .get(offset..offset + RECORD_HEADER_BYTES)?
        .try_into()
        .ok()?;
    let u32_at =
        |i: usize| u32::from_le_bytes([header[i], header[i + 1], header[i + 2], header[i + 3]]);
    let length = u32_at(0);
    let header_crc = u32_at(4);
    let body_crc = u32_at(8);
    if crc_of_length(length, journal) != header_crc {
        return None;
    }
    let from = offset + RECORD_HEADER_BYTES;
    let body = bytes.get(from..from.checked_add(length as usize)?)?;
    (crc32c::crc32c(body) == body_crc).then_some(body)
}

/// Checksum of a record's length. It includes the number of the journal, so that records of other
/// journals are invalid.
fn crc_of_length(length: u32, journal: u64) -> u32 {
    crc32c::crc32c_append(
        crc32c::crc32c(&journal.to_le_bytes()),
        &length.to_le_bytes(),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::segment::tests::batch;

    fn filled(dir: &Path) -> Vec<ReportBatch> {
        let batches: Vec<ReportBatch> = (1..=3).map(|sequence| batch(1, 1, sequence)).collect();
        let mut journal = Journal::create(dir, 7).unwrap();
        journal.append(&batches[..1]).unwrap();
        journal.append(&batches[1..]).unwrap();
        batches
    }

    #[test]
    fn batches_are_read_and_more_can_be_appended() {
        let dir = tempfile::tempdir().unwrap();
        let mut batches = filled(dir.path());
        let (mut journal, found) = Journal::open(dir.path(), 7).unwrap();
        assert_eq!(found, batches);
        batches.push(batch(2, 1, 1));
        journal.append(&batches[3..]).unwrap();
        assert_eq!(Journal::open(dir.path(), 7).unwrap().1, batches);
    }

    #[test]
    fn incomplete_record_is_overwritten_by_the_next_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = Journal::create(dir.path(), 7).unwrap();
        // An append has failed, and its record could not be removed.
        let path = dir.path().join(name(7));
        let file = OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(&[7; 10_000], HEADER_BYTES).unwrap();
        let batches = [batch(1, 1, 1)];
        journal.append(&batches).unwrap();
        assert_eq!(Journal::open(dir.path(), 7).unwrap().1, batches);
    }

    #[test]
    fn incomplete_last_record_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let batches = filled(dir.path());
        let path = dir.path().join(name(7));
        let complete = std::fs::read(&path).unwrap();
        for end in 0..complete.len() {
            std::fs::write(&path, &complete[..end]).unwrap();
            let (journal, found) = Journal::open(dir.path(), 7).unwrap();
            assert!(
                found.len() < 3 && found == batches[..found.len()],
                "truncated at {end}"
            );
            assert_eq!(journal.bytes(), std::fs::metadata(&path).unwrap().len());
        }
    }

    #[test]
    fn error_for_damage_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        filled(dir.path());
        let path = dir.path().join(name(7));
        let complete = std::fs::read(&path).unwrap();
        let last = complete.len() - last_record_bytes(&complete);
        for offset in 0..last {
            let mut bytes = complete.clone();
            bytes[offset] ^= 0x40;
            if (6..8).contains(&offset) {
                continue; // reserved
            }
            std::fs::write(&path, &bytes).unwrap();
            let error =
                Journal::open(dir.path(), 7).expect_err(&format!("byte {offset} was not noticed"));
            assert!(error.to_string().contains(&name(7)), "{error}");
            assert_eq!(
                std::fs::read(&path).unwrap(),
                bytes,
                "the file is not changed"
            );
        }
    }

    /// Length of the second and last record, with its header.
    fn last_record_bytes(complete: &[u8]) -> usize {
        let first = record_at(complete, HEADER_BYTES as usize, 7).unwrap().len();
        complete.len() - HEADER_BYTES as usize - RECORD_HEADER_BYTES - first
    }

    #[test]
    fn file_names_can_be_parsed() {
        assert_eq!(parse_name(&name(255)), Some(255));
        assert_eq!(parse_name("x.journal"), None);
    }
}
