//! Splits a large Raft message, which is usually a snapshot, into chunks, and reassembles the
//! chunks. No I/O.
//!
//! A chunk begins with the length of the whole message and the chunk's offset, each a big-endian
//! `u64`. A coordinator sends one message at a time to each peer, and sends the chunks in order. If
//! a chunk is lost, Raft sends the whole message again.

use std::collections::BTreeMap;

use bonfire_consensus::MESSAGE_BYTES_MAX;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Heartbeats are sent between two chunks, so even on a slow link a chunk must take less time than
/// an election timeout.
const PIECE_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 16;

/// The bodies of the requests that carry a message.
pub(super) fn split(message: &[u8]) -> impl Iterator<Item = Bytes> {
    let pieces = message.chunks(PIECE_BYTES).enumerate();
    pieces.map(|(index, piece)| {
        let mut body = BytesMut::with_capacity(HEADER_BYTES + piece.len());
        body.put_u64(message.len() as u64);
        body.put_u64((index * PIECE_BYTES) as u64);
        body.put_slice(piece);
        body.freeze()
    })
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PieceError {
    #[error("the piece does not follow the one before")]
    OutOfOrder,
    #[error("the message has {0} bytes, the limit is {MESSAGE_BYTES_MAX}")]
    TooLarge(u64),
}

/// The partly received messages, by the node id of their sender, each with the length of the whole
/// message.
#[derive(Default)]
pub(crate) struct PartialMessages(BTreeMap<u64, (u64, Vec<u8>)>);

impl PartialMessages {
    /// Adds a chunk. Returns the message if this was the message's last chunk.
    ///
    /// # Errors
    /// The chunk is out of order, or the message is too large. The partly received message is then
    /// dropped.
    pub(crate) fn add(
        &mut self,
        from: u64,
        mut piece: Bytes,
    ) -> Result<Option<Vec<u8>>, PieceError> {
        let begun = self.0.remove(&from);
        if piece.len() < HEADER_BYTES {
            return Err(PieceError::OutOfOrder);
        }

        let length = piece.get_u64();
        let offset = piece.get_u64();
        if length > MESSAGE_BYTES_MAX {
            return Err(PieceError::TooLarge(length));
        }

        let mut message = match begun {
            _ if offset == 0 => Vec::new(),
            Some((whole, start)) if whole == length && start.len() as u64 == offset => start,
            _ => return Err(PieceError::OutOfOrder),
        };
        message.extend_from_slice(&piece);
        if message.len() as u64 >= length {
            return Ok(Some(message));
        }

        self.0.insert(from, (length, message));
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_arrives_whole_or_not_at_all() {
        let message: Vec<u8> = (0..2 * PIECE_BYTES + 5).map(|n| (n % 251) as u8).collect();
        let all: Vec<Bytes> = split(&message).collect();
        let mut pieces = PartialMessages::default();
        let mut add = |from, index: usize| pieces.add(from, all[index].clone());
        assert_eq!(add(1, 0), Ok(None));
        assert_eq!(add(1, 2), Err(PieceError::OutOfOrder));
        assert_eq!(add(1, 1), Err(PieceError::OutOfOrder));
        // A message begins again, and another coordinator sends meanwhile.
        for (from, index) in [(1, 0), (1, 1), (1, 0), (2, 0), (1, 1)] {
            assert_eq!(add(from, index), Ok(None));
        }
        assert!(add(1, 2) == Ok(Some(message)));
        let endless = Bytes::from_static(&[0xff; HEADER_BYTES]);
        assert_eq!(pieces.add(2, endless), Err(PieceError::TooLarge(u64::MAX)));
        assert!(pieces.0.is_empty());
    }
}
