//! The configuration of a node.

use crate::machine::RestoreError;

/// Maximum size of the commands that are applied in one turn, unless a single one is larger.
const APPLIED_BYTES_MAX: u64 = 4 << 20;

/// The configuration of a node. [`HostConfig::new`] sets the default limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostConfig {
    /// Id of this node, at least 1. A node that has lost its disk must get a new one.
    pub node: u64,
    /// Ids of all voters, including this node. Only used until there is a snapshot, which contains
    /// them.
    pub voters: Vec<u64>,
    /// Seed of the election timeouts, which are the only random values.
    pub seed: u64,
    /// A snapshot is taken after entries of this total size.
    pub snapshot_log_bytes: u64,
    /// Entries of this total size are kept in memory after a snapshot, for followers that are
    /// slightly behind.
    pub kept_log_bytes: u64,
    /// A follower starts an election after this many to twice as many ticks without a message.
    pub election_ticks: u32,
    /// Ticks between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// Maximum size of a command in bytes.
    pub proposal_bytes_max: u64,
    /// Maximum size of all commands that are proposed but not committed.
    pub uncommitted_bytes_max: u64,
    /// Maximum size of the entries in one message to a follower.
    pub append_bytes_max: u64,
    /// Maximum number of messages with entries that wait for an acknowledgement of a follower.
    pub append_inflight_max: u32,
}

impl HostConfig {
    /// The default limits.
    pub fn new(node: u64, voters: Vec<u64>, seed: u64) -> Self {
        HostConfig {
            node,
            voters,
            seed,
            snapshot_log_bytes: 64 << 20,
            kept_log_bytes: 8 << 20,
            election_ticks: 10,
            heartbeat_ticks: 2,
            proposal_bytes_max: 32 << 20,
            uncommitted_bytes_max: 64 << 20,
            append_bytes_max: 1 << 20,
            append_inflight_max: 256,
        }
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let mut voters = self.voters.clone();
        voters.sort_unstable();
        voters.dedup();
        let problem = if self.node == 0 || voters.first() == Some(&0) {
            Some("node ids must be at least 1".to_string())
        } else if voters.len() != self.voters.len() {
            Some(format!("voters {:?} contain a node twice", self.voters))
        } else if !voters.contains(&self.node) {
            Some(format!(
                "voters {:?} do not contain node {}",
                self.voters, self.node
            ))
        } else if self.heartbeat_ticks == 0 || self.election_ticks <= self.heartbeat_ticks {
            Some(format!(
                "heartbeat_ticks {} must be at least 1 and less than election_ticks {}",
                self.heartbeat_ticks, self.election_ticks
            ))
        } else if self.append_inflight_max == 0 {
            Some("append_inflight_max must be at least 1".to_string())
        } else if self.uncommitted_bytes_max <= self.append_bytes_max {
            Some(format!(
                "uncommitted_bytes_max {} must exceed append_bytes_max {}",
                self.uncommitted_bytes_max, self.append_bytes_max
            ))
        } else {
            None
        };
        problem.map_or(Ok(()), |problem| Err(OpenError::Config(problem)))
    }

    /// The settings for the raft crate. [`crate::timeouts`] replaces the election timeouts that it
    /// chooses.
    pub(crate) fn raft(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.node,
            applied,
            election_tick: self.election_ticks as usize,
            heartbeat_tick: self.heartbeat_ticks as usize,
            max_size_per_msg: self.append_bytes_max,
            max_inflight_msgs: self.append_inflight_max as usize,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: self.uncommitted_bytes_max,
            max_committed_size_per_ready: APPLIED_BYTES_MAX,
            ..raft::Config::default()
        }
    }
}

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("invalid node configuration: {0}")]
    Config(String),
    #[error("cannot start from the snapshot at index {index}")]
    Restore { index: u64, source: RestoreError },
    #[error("the raft crate cannot start: {0}")]
    Raft(String),
}
