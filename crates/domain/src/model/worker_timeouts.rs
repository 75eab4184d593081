//! How long the leader waits for a worker that has gone silent (decision 0047).

/// Each timeout counts from the last message of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerTimeouts {
    /// After this time, the worker counts as silent and gets no new work.
    pub silent_ms: u64,
    /// Replaces `lost_ms` if the worker's connection closed before the worker counted as silent.
    pub closed_ms: u64,
    /// After this time, the leader gives up what is easy to replace: the worker's servers, and any
    /// member that an elastic trial can do without.
    pub replaceable_ms: u64,
    /// After this time, the worker is lost.
    pub lost_ms: u64,
    /// Replaces `lost_ms` in an outage: while at least two workers, and at least half of all
    /// workers, are silent.
    pub outage_ms: u64,
}

impl WorkerTimeouts {
    pub const DEFAULT: WorkerTimeouts = WorkerTimeouts {
        silent_ms: 5_000,
        closed_ms: 5_000,
        replaceable_ms: 10_000,
        lost_ms: 120_000,
        outage_ms: 600_000,
    };

    /// For simulated workers that send no heartbeats.
    pub const WITHOUT_HEARTBEATS: WorkerTimeouts = WorkerTimeouts {
        silent_ms: u64::MAX,
        ..WorkerTimeouts::DEFAULT
    };

    /// A timeout set by the operator applies to every kind of silence. A closed connection shortens
    /// the timeout by five seconds.
    pub fn fixed(ms: u64) -> WorkerTimeouts {
        WorkerTimeouts {
            closed_ms: ms
                .saturating_sub(5_000)
                .max(WorkerTimeouts::DEFAULT.closed_ms),
            replaceable_ms: ms,
            lost_ms: ms,
            outage_ms: ms,
            ..WorkerTimeouts::DEFAULT
        }
    }
}
