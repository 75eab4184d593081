//! Records the length of the log at a clean shutdown.
//!
//! An incomplete record at the end was never acknowledged and is removed. But a file that was
//! damaged later can look the same. So a clean shutdown writes the number of the next record to
//! `end.note`, and a log with fewer records is refused. Format: magic, `u16` format, `u16` zero,
//! `u64` number of the next record, `u32` CRC32C of everything before; little-endian.

use crate::encode::DecodeError;

pub(super) const NAME: &str = "end.note";
const MAGIC: [u8; 8] = *b"bonf-end";
const FORMAT: u16 = 1;
const BYTES: usize = 24;

pub(super) fn encode(next_record: u64) -> Vec<u8> {
    let mut note = Vec::with_capacity(BYTES);
    note.extend(MAGIC);
    note.extend(FORMAT.to_le_bytes());
    note.extend([0; 2]);
    note.extend(next_record.to_le_bytes());
    note.extend(crc32c::crc32c(&note).to_le_bytes());
    note
}

/// The number of the next record.
pub(super) fn decode(note: &[u8]) -> Result<u64, DecodeError> {
    const INVALID: DecodeError = DecodeError::Malformed("its content is invalid");
    let (header, rest) = note.split_at_checked(10).ok_or(INVALID)?;
    let found = u16::from_le_bytes([header[8], header[9]]);
    if header[..8] == MAGIC && found != FORMAT {
        let supported = FORMAT;
        return Err(DecodeError::Format { found, supported });
    }
    let number = rest.get(2..10).and_then(|bytes| bytes.try_into().ok());
    let number = u64::from_le_bytes(number.ok_or(INVALID)?);
    (note == encode(number)).then_some(number).ok_or(INVALID)
}
