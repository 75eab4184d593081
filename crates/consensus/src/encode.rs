//! Encodes messages for other nodes (protobuf), and records and snapshots for the disk.
//!
//! On disk, numbers are little-endian.
//!
//! Record payload, format 1: `u16` format, `u32` number of sections; each section is `u64` term,
//! `u64` vote, `u64` commit, `u8` (1 if a snapshot replaced the log before the entries of this
//! section, then `u64` index, `u64` term), `u32` number of entries; each entry is `u64` index,
//! `u64` term, `u8` kind (0), `u32` length, bytes.
//!
//! Snapshot file, format 1: magic, `u16` format, `u16` zero, `u32` CRC32C of all that follows,
//! `u64` index, `u64` term, `u32` number of voters and their `u64` ids, the same for learners,
//! `u64` length, and the encoded state machine.

use bytes::{Buf, TryGetError};
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Message, Snapshot};

#[cfg(test)]
mod tests;

const RECORD_FORMAT: u16 = 1;
const SNAPSHOT_FORMAT: u16 = 1;
const SNAPSHOT_MAGIC: [u8; 8] = *b"bonfsnap";
const SNAPSHOT_CHECKED_FROM: usize = 16;
const ENTRY_HEADER_BYTES: usize = 21;

/// What one turn of the node writes to the log.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Section {
    pub(crate) hard_state: HardState,
    /// Index and term of a snapshot that replaced the log.
    pub(crate) reset: Option<(u64, u64)>,
    pub(crate) entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("format {found} is unknown, this program reads {supported}")]
    Format { found: u16, supported: u16 },
    #[error("{0}")]
    Malformed(&'static str),
}

impl From<TryGetError> for DecodeError {
    fn from(_: TryGetError) -> DecodeError {
        DecodeError::Malformed("incomplete")
    }
}

pub(crate) fn message(message: &Message) -> Vec<u8> {
    message
        .write_to_bytes()
        .expect("a message in memory has all its fields")
}

/// Size of an entry in a record.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_HEADER_BYTES + entry.data.len()
}

/// Appends the payload of a record to `out`. Sections must be in the order in which they were
/// created.
pub(crate) fn record<'a>(
    sections: impl ExactSizeIterator<Item = SectionRef<'a>>,
    out: &mut Vec<u8>,
) {
    out.extend(RECORD_FORMAT.to_le_bytes());
    out.extend((sections.len() as u32).to_le_bytes());
    for section in sections {
        for number in [
            section.hard_state.term,
            section.hard_state.vote,
            section.hard_state.commit,
        ] {
            out.extend(number.to_le_bytes());
        }
        out.push(u8::from(section.reset.is_some()));
        if let Some((index, term)) = section.reset {
            out.extend(index.to_le_bytes());
            out.extend(term.to_le_bytes());
        }
        out.extend((section.entries.len() as u32).to_le_bytes());
        for entry in section.entries {
            out.extend(entry.index.to_le_bytes());
            out.extend(entry.term.to_le_bytes());
            out.push(0);
            out.extend((entry.data.len() as u32).to_le_bytes());
            out.extend_from_slice(&entry.data);
        }
    }
}

/// A borrowed [`Section`], for writing.
#[derive(Clone, Copy)]
pub(crate) struct SectionRef<'a> {
    pub(crate) hard_state: &'a HardState,
    pub(crate) reset: Option<(u64, u64)>,
    pub(crate) entries: &'a [Entry],
}

pub(crate) fn decode_record(mut payload: &[u8]) -> Result<Vec<Section>, DecodeError> {
    let format = payload.try_get_u16_le()?;
    if format != RECORD_FORMAT {
        return Err(DecodeError::Format {
            found: format,
            supported: RECORD_FORMAT,
        });
    }
    let count = payload.try_get_u32_le()?;
    let sections = (0..count)
        .map(|_| decode_section(&mut payload))
        .collect::<Result<_, _>>()?;
    if payload.has_remaining() {
        return Err(DecodeError::Malformed("unexpected bytes at the end"));
    }
    Ok(sections)
}

fn decode_section(reader: &mut &[u8]) -> Result<Section, DecodeError> {
    let hard_state = HardState {
        term: reader.try_get_u64_le()?,
        vote: reader.try_get_u64_le()?,
        commit: reader.try_get_u64_le()?,
        ..HardState::default()
    };

    let reset = match reader.try_get_u8()? {
        0 => None,
        1 => Some((reader.try_get_u64_le()?, reader.try_get_u64_le()?)),
        _ => return Err(DecodeError::Malformed("invalid snapshot flag")),
    };
    let count = reader.try_get_u32_le()?;
    let mut entries = Vec::new();

    for _ in 0..count {
        let index = reader.try_get_u64_le()?;
        let term = reader.try_get_u64_le()?;
        if reader.try_get_u8()? != 0 {
            return Err(DecodeError::Malformed("an entry of an unknown kind"));
        }
        let length = reader.try_get_u32_le()? as usize;
        let data = take(reader, length)?.to_vec();
        entries.push(Entry {
            index,
            term,
            data: data.into(),
            ..Entry::default()
        });
    }

    Ok(Section {
        hard_state,
        reset,
        entries,
    })
}

pub(crate) fn snapshot(snapshot: &Snapshot) -> Vec<u8> {
    let metadata = snapshot.get_metadata();
    let mut body = Vec::with_capacity(snapshot.data.len() + 128);
    body.extend(metadata.index.to_le_bytes());
    body.extend(metadata.term.to_le_bytes());
    for ids in [
        &metadata.get_conf_state().voters,
        &metadata.get_conf_state().learners,
    ] {
        body.extend((ids.len() as u32).to_le_bytes());
        body.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
    }
    body.extend((snapshot.data.len() as u64).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&body), &snapshot.data);
    let mut out = Vec::with_capacity(SNAPSHOT_CHECKED_FROM + body.len() + snapshot.data.len());
    out.extend(SNAPSHOT_MAGIC);
    out.extend(SNAPSHOT_FORMAT.to_le_bytes());
    out.extend([0; 2]);
    out.extend(crc.to_le_bytes());
    out.extend(body);
    out.extend_from_slice(&snapshot.data);
    out
}

pub(crate) fn decode_snapshot(mut reader: &[u8]) -> Result<Snapshot, DecodeError> {
    if take(&mut reader, 8)? != SNAPSHOT_MAGIC {
        return Err(DecodeError::Malformed("not a snapshot file"));
    }

    let format = reader.try_get_u16_le()?;
    if format != SNAPSHOT_FORMAT {
        return Err(DecodeError::Format {
            found: format,
            supported: SNAPSHOT_FORMAT,
        });
    }

    reader.try_get_u16_le()?;
    let crc = reader.try_get_u32_le()?;
    if crc32c::crc32c(reader) != crc {
        return Err(DecodeError::Malformed("the checksum does not match"));
    }

    let index = reader.try_get_u64_le()?;
    let term = reader.try_get_u64_le()?;
    let mut conf_state = ConfState::default();
    for ids in [&mut conf_state.voters, &mut conf_state.learners] {
        for _ in 0..reader.try_get_u32_le()? {
            ids.push(reader.try_get_u64_le()?);
        }
    }

    let length = usize::try_from(reader.try_get_u64_le()?)
        .map_err(|_| DecodeError::Malformed("invalid length"))?;
    let data = take(&mut reader, length)?.to_vec();
    if reader.has_remaining() {
        return Err(DecodeError::Malformed("unexpected bytes at the end"));
    }

    Ok(new_snapshot(index, term, conf_state, data))
}

pub(crate) fn new_snapshot(index: u64, term: u64, voters: ConfState, state: Vec<u8>) -> Snapshot {
    let mut snapshot = Snapshot {
        data: state.into(),
        ..Snapshot::default()
    };
    let metadata = snapshot.mut_metadata();
    metadata.index = index;
    metadata.term = term;
    metadata.set_conf_state(voters);
    snapshot
}

/// Removes bytes from the start of a slice and returns them.
fn take<'a>(reader: &mut &'a [u8], count: usize) -> Result<&'a [u8], DecodeError> {
    reader
        .split_off(..count)
        .ok_or(DecodeError::Malformed("incomplete"))
}
