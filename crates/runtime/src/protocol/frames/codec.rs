//! Puts messages into frames, and takes them out.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::FRAME_BYTES_MAX;

/// Why a message cannot be encoded or decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    #[error("frame of {found} bytes, at most {FRAME_BYTES_MAX} are allowed")]
    TooLong { found: usize },
    #[error("frame cannot be decoded: {0}")]
    Postcard(String),
}

/// Appends a message as a frame.
///
/// # Errors
/// [`FrameError::TooLong`]; `out` is unchanged then.
pub fn encode<T: Serialize>(message: &T, out: &mut Vec<u8>) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    postcard::to_extend(message, out).map_err(|e| FrameError::Postcard(e.to_string()))?;
    let found = out.len() - start - 4;
    match u32::try_from(found) {
        Ok(length) if found <= FRAME_BYTES_MAX => {
            out[start..start + 4].copy_from_slice(&length.to_le_bytes());
            Ok(())
        }
        _ => {
            out.truncate(start);
            Err(FrameError::TooLong { found })
        }
    }
}

/// Decodes the messages from a pipe, which are read in pieces of any size.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    /// Number of bytes at the start of `buffer` that have been decoded.
    decoded: usize,
}

impl Decoder {
    /// Adds bytes from the pipe.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.decoded == self.buffer.len() {
            self.buffer.clear();
            self.decoded = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete message; `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`FrameError`]: the pipe must not be read any further.
    pub fn next_message<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        let rest = &self.buffer[self.decoded..];
        let Some((length, body)) = rest.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong { found: length });
        }
        if body.len() < length {
            self.buffer.drain(..self.decoded);
            self.decoded = 0;
            return Ok(None);
        }
        let message = postcard::from_bytes(&body[..length])
            .map_err(|e| FrameError::Postcard(e.to_string()))?;
        self.decoded += 4 + length;
        Ok(Some(message))
    }
}
