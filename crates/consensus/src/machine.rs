//! The interface of the replicated state machine, which knows nothing about Raft.

/// A snapshot cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot restore the snapshot: {0}")]
pub struct RestoreError(pub String);

/// A deterministic state machine. All nodes apply the same commands in the same order and get the
/// same state.
pub trait StateMachine {
    /// What a command has caused. Only the leader uses it.
    type Effect;

    /// Applies a committed entry. Must not panic, whatever the bytes are.
    ///
    /// - `index`: position in the log, from 1. It has gaps, because Raft's own entries are not
    ///   applied.
    /// - `command`: at least one byte.
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<Self::Effect>;

    /// Captures the state without copying it. The closure encodes it on another thread.
    fn capture(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send>;

    /// Replaces the state by a snapshot, which includes everything up to `index`.
    ///
    /// # Errors
    /// [`RestoreError`] if the bytes are invalid. The node then stops.
    fn restore(&mut self, index: u64, snapshot: &[u8]) -> Result<(), RestoreError>;
}
