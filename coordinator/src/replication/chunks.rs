//! Splits a large Raft message, which is usually a snapshot, into chunks, and reassembles the
//! chunks. No I/O.
//!
//! A chunk begins with the length of the whole message and the chunk's offset, each a big-endian
//! `u64`. A coordinator sends one message at a time to each peer, and sends the chunks in order. If
//! a chunk is lost, Raft sends the whole message again.

use std::collections::BTreeMap;

use bonfire_consensus::MESSAGE_BYTES_MAX;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Heartbeats can only be sent between two chunks. So even on a slow link, sending a chunk must
/// take less time than an election timeout.
const CHUNK_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 16;

/// The bodies of the requests that carry a message.
pub(super) fn split(message: &[u8]) -> impl Iterator<Item = Bytes> {
    message
        .chunks(CHUNK_BYTES)
        .enumerate()
        .map(|(index, chunk)| {
            let mut body = BytesMut::with_capacity(HEADER_BYTES + chunk.len());
            body.put_u64(message.len() as u64);
            body.put_u64((index * CHUNK_BYTES) as u64);
            body.put_slice(chunk);
            body.freeze()
        })
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChunkError {
    #[error("the piece does not follow the one before")]
    OutOfOrder,
    #[error("the message has {0} bytes, the limit is {MESSAGE_BYTES_MAX}")]
    TooLarge(u64),
}

struct PartialMessage {
    /// The length of the whole message.
    length: u64,
    received: Vec<u8>,
}

/// The partly received messages, by the node id of their sender.
#[derive(Default)]
pub(crate) struct PartialMessages(BTreeMap<u64, PartialMessage>);

impl PartialMessages {
    /// Adds a chunk. Returns the message if this was the message's last chunk.
    ///
    /// # Errors
    /// The chunk is out of order, or the message is too large. The partly received message is then
    /// dropped.
    pub(crate) fn add(
        &mut self,
        from: u64,
        mut chunk: Bytes,
    ) -> Result<Option<Vec<u8>>, ChunkError> {
        let partial = self.0.remove(&from);
        if chunk.len() < HEADER_BYTES {
            return Err(ChunkError::OutOfOrder);
        }

        let length = chunk.get_u64();
        let offset = chunk.get_u64();
        if length > MESSAGE_BYTES_MAX {
            return Err(ChunkError::TooLarge(length));
        }

        let mut message = match partial {
            _ if offset == 0 => Vec::new(),
            Some(partial)
                if partial.length == length && partial.received.len() as u64 == offset =>
            {
                partial.received
            }
            _ => return Err(ChunkError::OutOfOrder),
        };
        message.extend_from_slice(&chunk);
        if message.len() as u64 >= length {
            return Ok(Some(message));
        }

        let partial = PartialMessage {
            length,
            received: message,
        };
        self.0.insert(from, partial);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_arrives_whole_or_not_at_all() {
        let message: Vec<u8> = (0..2 * CHUNK_BYTES + 5).map(|n| (n % 251) as u8).collect();
        let all: Vec<Bytes> = split(&message).collect();
        let mut partial = PartialMessages::default();
        let mut add = |from, index: usize| partial.add(from, all[index].clone());
        assert_eq!(add(1, 0), Ok(None));
        assert_eq!(add(1, 2), Err(ChunkError::OutOfOrder));
        assert_eq!(add(1, 1), Err(ChunkError::OutOfOrder));
        // A message begins again, and another coordinator sends meanwhile.
        for (from, index) in [(1, 0), (1, 1), (1, 0), (2, 0), (1, 1)] {
            assert_eq!(add(from, index), Ok(None));
        }
        assert!(add(1, 2) == Ok(Some(message)));
        let endless = Bytes::from_static(&[0xff; HEADER_BYTES]);
        assert_eq!(partial.add(2, endless), Err(ChunkError::TooLarge(u64::MAX)));
        assert!(partial.0.is_empty());
    }
}
