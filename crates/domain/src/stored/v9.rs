//! Reads what versions up to 0.6 have stored: snapshots of the formats 6 to 9, and log entries of
//! the formats 1 to 4. They are in postcard, which has neither names nor lengths of structs.
//!
//! The types in this module are frozen copies of the types of those versions. Never change them. A
//! value is decoded into a frozen type and written in format 10, from which today's type reads it.
//! So a field that is added later gets its default, as it does for any data in format 10.

mod commands;
mod entry;
mod events;
mod named;
mod schedulers;
mod snapshot;
mod state;
mod values;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(super) use entry::read_entry;
pub(super) use snapshot::read_snapshot;

use super::DecodeError;

/// Turns a frozen value into a value of today's type.
fn transcode<T: DeserializeOwned>(frozen: &impl Serialize) -> Result<T, DecodeError> {
    let mut bytes = Vec::new();
    super::write_named(frozen, &mut bytes);
    super::read(&bytes)
}

/// Removes a value from the start of `bytes`.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, DecodeError> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(DecodeError::content)?;
    *bytes = rest;
    Ok(value)
}

/// Decodes a value, and refuses leftover bytes.
fn whole<'a, T: Deserialize<'a>>(mut bytes: &'a [u8]) -> Result<T, DecodeError> {
    let value = take(&mut bytes)?;
    if !bytes.is_empty() {
        return Err(DecodeError::content("bytes are left over"));
    }
    Ok(value)
}
