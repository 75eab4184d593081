//! The format of a log file.
//!
//! A segment has a header and records, followed by zeros up to its reserved size. Header (32
//! bytes): magic, `u16` format, `u16` zero, `u64` number of the segment, `u64` number of its first
//! record, `u32` CRC32C of everything before. Record: `u32` magic, `u32` payload length, `u64`
//! number of the record, `u32` CRC32C of length, number and payload, `u32` zero, the payload, zeros
//! up to a multiple of 8. Numbers are little-endian. Records are numbered from 1, continuously
//! through all segments, so that missing ones are noticed.
//!
//! Each record is synced before the next one is written. So if there are valid records after an
//! invalid one, the cause was not a power failure, and the log is damaged.

use crate::encode::DecodeError;

/// Format of the header and the records.
const FORMAT: u16 = 1;
pub(super) const HEADER_BYTES: u64 = 32;
const MAGIC: [u8; 8] = *b"bonf-log";
const RECORD_MAGIC: u32 = u32::from_le_bytes(*b"rec\x01");
const RECORD_HEADER_BYTES: usize = 24;
const ALIGN: usize = 8;

/// The file name of a segment: `{number}.log`. Names sort by number.
pub(super) fn name(number: u64) -> String {
    format!("{number:016x}.log")
}

pub(super) fn header(number: u64, first_record: u64) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER_BYTES as usize);
    header.extend(MAGIC);
    header.extend(FORMAT.to_le_bytes());
    header.extend([0; 2]);
    header.extend(number.to_le_bytes());
    header.extend(first_record.to_le_bytes());
    header.extend(crc32c::crc32c(&header).to_le_bytes());
    header
}

/// Returns the numbers of the segment and of its first record.
pub(super) fn parse_header(file: &[u8]) -> Result<(u64, u64), DecodeError> {
    let header = file
        .get(..HEADER_BYTES as usize)
        .ok_or(DecodeError::Malformed("the header is incomplete"))?;
    if header[..8] != MAGIC {
        return Err(DecodeError::Malformed("not a log file"));
    }
    let found = u16::from_le_bytes([header[8], header[9]]);
    if found != FORMAT {
        let supported = FORMAT;
        return Err(DecodeError::Format { found, supported });
    }
    if u32_at(header, 28) != Some(crc32c::crc32c(&header[..28])) {
        return Err(DecodeError::Malformed(
            "the checksum of the header does not match",
        ));
    }
    match (u64_at(header, 12), u64_at(header, 20)) {
        (Some(number), Some(first_record)) => Ok((number, first_record)),
        _ => Err(DecodeError::Malformed("the header is incomplete")),
    }
}

/// Creates a record. `write` appends its payload.
pub(super) fn record(number: u64, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut record = vec![0; RECORD_HEADER_BYTES];
    write(&mut record);
    let length = (record.len() - RECORD_HEADER_BYTES) as u32;
    record[0..4].copy_from_slice(&RECORD_MAGIC.to_le_bytes());
    record[4..8].copy_from_slice(&length.to_le_bytes());
    record[8..16].copy_from_slice(&number.to_le_bytes());
    let crc = crc32c::crc32c_append(
        crc32c::crc32c(&record[4..16]),
        &record[RECORD_HEADER_BYTES..],
    );
    record[16..20].copy_from_slice(&crc.to_le_bytes());
    record.resize(record.len().next_multiple_of(ALIGN), 0);
    record
}

/// What follows the valid part of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Only zeros.
    Clean,
    /// An incomplete record of this size, from an interrupted write.
    Torn(u64),
    /// Invalid data with valid records after it.
    Damaged,
}

/// Calls `on_record` with the offset and payload of each record. Returns the length of the valid
/// part, what follows it, and the number of the next record.
pub(super) fn read<E>(
    file: &[u8],
    first_record: u64,
    mut on_record: impl FnMut(u64, &[u8]) -> Result<(), E>,
) -> Result<(u64, End, u64), E> {
    let mut offset = HEADER_BYTES as usize;
    let mut number = first_record;
    while let Some((payload, next)) = record_at(file, offset, |found| found == number) {
        on_record(offset as u64, payload)?;
        offset = next;
        number += 1;
    }
    let following = file.get(offset..).unwrap_or_default();
    let end = match last_nonzero(following) {
        None => End::Clean,
        Some(last) => {
            // A valid record further on was only written after this one was synced.
            let mut later = (offset + ALIGN..file.len()).step_by(ALIGN);
            if later.any(|later| record_at(file, later, |found| found > number).is_some()) {
                End::Damaged
            } else {
                End::Torn(last as u64 + 1)
            }
        }
    };
    Ok((offset as u64, end, number))
}

/// Most of a new segment is zeros, and each start reads them, so they are compared a block at a
/// time.
fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    static ZEROS: [u8; 4_096] = [0; 4_096];
    let (index, block) = bytes
        .chunks(ZEROS.len())
        .enumerate()
        .rfind(|(_, block)| **block != ZEROS[..block.len()])?;
    Some(index * ZEROS.len() + block.iter().rposition(|byte| *byte != 0)?)
}

/// The payload of the record at `offset` and the offset of the next one, if the record is valid and
/// has an expected number.
fn record_at(
    file: &[u8],
    offset: usize,
    is_expected: impl Fn(u64) -> bool,
) -> Option<(&[u8], usize)> {
    if u32_at(file, offset)? != RECORD_MAGIC {
        return None;
    }
    let length = u32_at(file, offset + 4)? as usize;
    let number = u64_at(file, offset + 8)?;
    let crc = u32_at(file, offset + 16)?;
    let start = offset + RECORD_HEADER_BYTES;
    let payload = file.get(start..start.checked_add(length)?)?;
    let actual = crc32c::crc32c_append(crc32c::crc32c(&file[offset + 4..offset + 16]), payload);
    (is_expected(number) && actual == crc)
        .then_some((payload, (start + length).next_multiple_of(ALIGN)))
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes
        .get(offset..)?
        .first_chunk()
        .map(|chunk| u32::from_le_bytes(*chunk))
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes
        .get(offset..)?
        .first_chunk()
        .map(|chunk| u64::from_le_bytes(*chunk))
}
