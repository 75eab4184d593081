//! How snapshots and log entries are stored: a `u16` format number (little-endian), then
//! MessagePack.
//!
//! A snapshot identifies fields by name. What a fleet has millions of is *compact*: commands,
//! trials, and the other fields that use `encoding::compact`. There, a field's number is its place
//! in its struct. Variants always have their names.
//!
//! To add a field, put it at the end of its struct or variant, with `#[serde(default)]`. The
//! default must give stored data the meaning that it had. See `docs/contributing/stored-format.md`.

#[cfg(test)]
mod layout;
mod v9;

use serde::de::DeserializeOwned;

use crate::cluster::Cluster;
use crate::messages::command::Command;
use crate::model::encoding::{self, write_compact, write_named};

/// New fields and variants do not change this number.
const FORMAT: u16 = 10;

/// Why a snapshot or an entry of the log cannot be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("it has {found} bytes, fewer than a format number")]
    Short { found: usize },
    #[error(
        "it has format {found}, and this version writes format {FORMAT}: start the version of bonfire that wrote it, or a newer one"
    )]
    Format { found: u16 },
    #[error("it cannot be decoded: {0}")]
    Content(String),
}

impl DecodeError {
    fn content(error: impl ToString) -> DecodeError {
        DecodeError::Content(error.to_string())
    }
}

/// Encodes one entry of the log.
pub fn encode_entry(commands: &[Command]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(128);
    entry.extend(FORMAT.to_le_bytes());
    write_compact(commands, &mut entry);
    entry
}

/// Decodes one entry of the log, in any released format.
///
/// # Errors
/// The format is newer, or the bytes are damaged.
pub fn decode_entry(entry: &[u8]) -> Result<Vec<Command>, DecodeError> {
    match split_format(entry)? {
        (FORMAT, body) => read(body),
        (format, body) => v9::read_entry(format, body),
    }
}

impl Cluster {
    /// Encodes a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let mut snapshot = FORMAT.to_le_bytes().to_vec();
        write_named(self, &mut snapshot);
        snapshot
    }

    /// Decodes a snapshot in any released format.
    ///
    /// # Errors
    /// The format is newer, or the bytes are damaged.
    pub fn decode(snapshot: &[u8]) -> Result<Cluster, DecodeError> {
        let mut cluster: Cluster = match split_format(snapshot)? {
            (FORMAT, body) => read(body)?,
            (format, body) => v9::read_snapshot(format, body)?,
        };
        cluster.rebuild_indexes();
        Ok(cluster)
    }
}

/// The entry in the current format, verified by reading it back. `None` if it has that format
/// already. The result depends on nothing but the entry, so all coordinators of a group get the
/// same.
///
/// # Errors
/// As [`decode_entry`].
pub fn convert_entry(entry: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
    convert(entry, |entry| Ok(encode_entry(&decode_entry(entry)?)))
}

/// Like [`convert_entry`], for a snapshot.
///
/// # Errors
/// As [`Cluster::decode`].
pub fn convert_snapshot(snapshot: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
    convert(snapshot, |snapshot| Ok(Cluster::decode(snapshot)?.encode()))
}

fn convert(
    stored: &[u8],
    encode_again: impl Fn(&[u8]) -> Result<Vec<u8>, DecodeError>,
) -> Result<Option<Vec<u8>>, DecodeError> {
    if let (FORMAT, _) = split_format(stored)? {
        return Ok(None);
    }

    // Bytes are compared instead of values, because NaN differs from itself.
    let converted = encode_again(stored)?;
    if encode_again(&converted)? != converted {
        return Err(DecodeError::content("it changes when it is read back"));
    }
    Ok(Some(converted))
}

fn split_format(stored: &[u8]) -> Result<(u16, &[u8]), DecodeError> {
    let Some((format, body)) = stored.split_first_chunk() else {
        return Err(DecodeError::Short {
            found: stored.len(),
        });
    };
    Ok((u16::from_le_bytes(*format), body))
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    encoding::read(body).map_err(DecodeError::content)
}
