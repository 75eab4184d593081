//! How long the leader waits for a worker that it does not hear (decision 0047).

/// Each time counts from the last message of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerTimeouts {
    /// The worker counts as silent, and gets no new work.
    pub silent_ms: u64,
    /// The worker is lost if its connection has closed before it was silent.
    pub closed_ms: u64,
    /// Its servers, and the members that elastic trials can do without, are given up.
    pub replaceable_ms: u64,
    /// The worker is lost.
    pub lost_ms: u64,
    /// Replaces `lost_ms` in an outage: while at least two workers, and at least half of all, are
    /// silent.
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

    /// An operator's own timeout holds for every kind of silence. A closed connection shortens it
    /// by five seconds.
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
