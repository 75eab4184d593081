//! Checks messages from other nodes before they reach the raft crate, which panics on many invalid
//! messages and accepts others.
//!
//! The id of the sender is authenticated. A message that passes the checks may still contain wrong
//! data, but cannot crash the node.

use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::{RawNode, StateRole};

use crate::view::LogView;

#[cfg(test)]
mod tests;

/// Larger terms and indices are refused, because calculations with them might overflow.
const NUMBER_MAX: u64 = 1 << 48;

/// Maximum size of a message between nodes in bytes, and so of a snapshot.
pub const MESSAGE_BYTES_MAX: u64 = 2 << 30;

/// The limits for messages from other nodes.
pub(crate) const MESSAGE_LIMITS: Limits = Limits {
    bytes_max: MESSAGE_BYTES_MAX,
    fields_max: 1 << 16,
};

/// Limits for a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Must be larger than any snapshot.
    bytes_max: u64,
    /// Maximum number of top-level fields. Each entry is a field, and an empty one takes 2 bytes in
    /// a message but 100 in memory.
    fields_max: u32,
}

/// Why a message is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("the message has {bytes} bytes, the limit is {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
    #[error("the leader has committed index {commit}, but the log here ends at {last}")]
    LostData { commit: u64, last: u64 },
}

/// Whether an encoded message is a heartbeat of a leader. These may overtake all other messages.
pub fn is_heartbeat(frame: &[u8]) -> bool {
    let short = Limits {
        bytes_max: 256,
        ..MESSAGE_LIMITS
    };
    decode(frame, short).is_ok_and(|message| message.get_msg_type() == MessageType::MsgHeartbeat)
}

/// Decodes a message, after checking its size and the number of its fields.
pub(crate) fn decode(frame: &[u8], limits: Limits) -> Result<Message, MessageError> {
    let bytes = frame.len() as u64;
    if bytes > limits.bytes_max {
        return Err(MessageError::TooLarge {
            bytes,
            bytes_max: limits.bytes_max,
        });
    }
    check_fields(frame, limits.fields_max).map_err(MessageError::Malformed)?;
    Message::parse_from_bytes(frame).map_err(|_| MessageError::Malformed("not a message"))
}

/// Goes through the top-level fields without decoding them. Refuses too many fields, groups and
/// truncated data.
fn check_fields(frame: &[u8], fields_max: u32) -> Result<(), &'static str> {
    let mut offset = 0usize;
    let mut fields = 0;
    while offset < frame.len() {
        fields += 1;
        if fields > fields_max {
            return Err("too many fields");
        }
        let skip = match varint(frame, &mut offset)? & 7 {
            0 => varint(frame, &mut offset).map(|_| 0)?,
            1 => 8,
            5 => 4,
            2 => varint(frame, &mut offset)?,
            _ => return Err("a group or an unknown wire type"),
        };
        let remaining = (frame.len() - offset) as u64;
        if skip > remaining {
            return Err("the message is incomplete");
        }
        offset += skip as usize;
    }
    Ok(())
}

fn varint(frame: &[u8], offset: &mut usize) -> Result<u64, &'static str> {
    let mut value = 0u64;
    for position in 0..10 {
        let byte = *frame.get(*offset).ok_or("the message is incomplete")?;
        *offset += 1;
        value |= u64::from(byte & 127) << (7 * position).min(63);
        if byte < 128 {
            return Ok(value);
        }
    }
    Err("an invalid number")
}

/// Refuses messages that the raft crate does not handle. `sender` is the authenticated id.
pub(crate) fn check(
    raw: &RawNode<LogView>,
    message: &Message,
    sender: u64,
) -> Result<(), MessageError> {
    let raft = &raw.raft;
    let kind = message.get_msg_type();
    let malformed = |why| Err(MessageError::Malformed(why));
    if message.from != sender || sender == 0 || sender == raft.id || message.to != raft.id {
        return malformed("wrong sender or receiver");
    }

    match kind {
        // These are also safe if the sender is unknown.
        MessageType::MsgAppend
        | MessageType::MsgHeartbeat
        | MessageType::MsgSnapshot
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestPreVote => {}
        MessageType::MsgAppendResponse
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgTimeoutNow => {
            if raft.prs().get(sender).is_none() {
                return malformed("unknown sender");
            }
        }
        // Other messages are never sent between nodes.
        _ => return malformed("not a message between nodes"),
    }

    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
        message.request_snapshot,
    ];
    if message.term == 0 || numbers.iter().any(|number| *number > NUMBER_MAX) {
        return malformed("number out of range");
    }

    let last = raft.raft_log.last_index();
    match kind {
        MessageType::MsgAppend => check_append(raw, message),
        MessageType::MsgHeartbeat if message.commit > last && message.term >= raft.term => {
            Err(MessageError::LostData {
                commit: message.commit,
                last,
            })
        }
        MessageType::MsgAppendResponse
            if raft.state == StateRole::Leader
                && message.term == raft.term
                && (message.index > last
                    || message.reject_hint > last
                    || message.request_snapshot > last) =>
        {
            malformed("acknowledges entries that were never sent")
        }
        MessageType::MsgSnapshot => check_snapshot(message.get_snapshot(), message.term),
        _ => Ok(()),
    }
}

/// Entries must be consecutive, with terms that do not decrease, and must match the committed ones.
fn check_append(raw: &RawNode<LogView>, message: &Message) -> Result<(), MessageError> {
    let log = &raw.raft.raft_log;
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return Err(MessageError::Malformed("invalid previous entry"));
    }
    let mut previous = (message.index, message.log_term.max(1));
    for entry in message.entries.iter() {
        if entry.index != previous.0 + 1 || entry.term < previous.1 || entry.term > message.term {
            return Err(MessageError::Malformed("entries are not consecutive"));
        }
        if !is_normal(entry) {
            return Err(MessageError::Malformed("an entry of an unknown kind"));
        }
        let own_term = log.term(entry.index).unwrap_or(0);
        if entry.index <= log.committed && own_term != 0 && own_term != entry.term {
            return Err(MessageError::Malformed("contradicts a committed entry"));
        }
        previous = (entry.index, entry.term);
    }
    Ok(())
}

/// Whether an entry is a normal one. The log has no format for membership changes.
fn is_normal(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal && entry.context.is_empty()
}

fn check_snapshot(snapshot: &Snapshot, term: u64) -> Result<(), MessageError> {
    let metadata = snapshot.get_metadata();
    let conf_state = metadata.get_conf_state();
    let mut ids: Vec<u64> = conf_state
        .voters
        .iter()
        .chain(conf_state.learners.iter())
        .copied()
        .collect();
    ids.sort_unstable();
    let id_count = ids.len();
    ids.dedup();
    let has_valid_position =
        (1..=NUMBER_MAX).contains(&metadata.index) && (1..=term).contains(&metadata.term);
    let has_valid_members =
        !conf_state.voters.is_empty() && ids.len() == id_count && ids.first() != Some(&0);
    let is_joint = !conf_state.voters_outgoing.is_empty()
        || !conf_state.learners_next.is_empty()
        || conf_state.auto_leave;
    if has_valid_position && has_valid_members && !is_joint {
        Ok(())
    } else {
        Err(MessageError::Malformed("malformed snapshot"))
    }
}
