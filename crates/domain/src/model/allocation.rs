//! Workers that run as cluster jobs: how much time they have, and when they exit by themselves.

use serde::{Deserialize, Serialize};

use crate::id::Now;
use crate::model::worker_timeouts::WorkerTimeouts;

/// The label of a worker that runs as a cluster job. The label's value names the job.
pub const JOB_LABEL: &str = "cluster-job";
/// The label with the name of the pool that has asked for a worker.
pub const POOL_LABEL: &str = "pool";
/// The environment variable with the cores that a worker's pod has requested; 0 without a request.
pub const POD_CPUS: &str = "BONFIRE_POD_CPUS";
/// Like [`POD_CPUS`], for memory in bytes.
pub const POD_MEMORY: &str = "BONFIRE_POD_MEMORY";
/// The variable with a folder of shared memory that only the trials of this worker use.
pub const POD_SHM: &str = "BONFIRE_POD_SHM";

/// Why a cluster has ended a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Eviction {
    pub reason: String,
    /// Whether the job exceeded its own disk or memory limit. Otherwise the job's trials may not be
    /// at fault, as when other workloads fill its node.
    pub is_over_limit: bool,
}

/// A worker with less time left than this takes no trial, unless its whole job is short.
const TIME_TO_START_MS_MIN: u64 = 30_000;
/// While trials run, a worker waits at least this long for its coordinator, so that a restart or an
/// outage costs no work.
const UNREACHABLE_MS_MIN: u64 = WorkerTimeouts::DEFAULT.outage_ms;

/// How long a worker may still run trials. After that, the worker saves its trials and exits,
/// before the cluster ends its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTime {
    pub left_ms: u64,
    /// The time that was left when the worker started.
    pub total_ms: u64,
}

impl JobTime {
    /// Whether there is enough time to start a trial that needs `save_ms` until its work is saved.
    pub fn is_enough(self, save_ms: u64) -> bool {
        self.left_ms >= save_ms.max(TIME_TO_START_MS_MIN.min(self.total_ms / 10))
    }
}

/// Why a worker exits by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExitReason {
    #[error("there is no work")]
    Idle,
    #[error("the coordinator is away")]
    CoordinatorUnreachable,
    #[error("the time of the job is almost over")]
    TimeOver,
}

/// Decides when a worker exits by itself. All times count from the start of the worker.
#[derive(Clone, Copy, Debug)]
pub struct Lifetime {
    idle_ms: Option<u64>,
    /// When the worker begins to save its trials, because its job is about to end.
    drain_at: Option<Now>,
    last_needed: Now,
    last_connected: Now,
}

impl Lifetime {
    /// - `idle_ms`: how long the worker stays without work; `None` means for ever.
    /// - `job_ms`: the time until the cluster ends the worker's job, if that is known.
    /// - `drain_ms`: the time that the worker may need to save its trials. A short job gets a
    ///   quarter of its time for saving.
    pub fn new(idle_ms: Option<u64>, job_ms: Option<u64>, drain_ms: u64) -> Lifetime {
        Lifetime {
            idle_ms,
            drain_at: job_ms.map(|ms| Now(ms - drain_ms.min(ms / 4))),
            last_needed: Now(0),
            last_connected: Now(0),
        }
    }

    pub fn job_time(&self, now: Now) -> Option<JobTime> {
        self.drain_at.map(|end| JobTime {
            left_ms: end.since(now),
            total_ms: end.0,
        })
    }

    /// Restarts the idle timer, because the worker is needed.
    pub fn keep(&mut self, now: Now) {
        self.last_needed = now;
    }

    /// Whether the worker must exit now. Call this whenever one of the arguments may have changed.
    pub fn check(&mut self, now: Now, is_connected: bool, is_busy: bool) -> Option<ExitReason> {
        if is_busy {
            self.last_needed = now;
        }
        if is_connected {
            self.last_connected = now;
        }

        if self.drain_at.is_some_and(|deadline| now >= deadline) {
            return Some(ExitReason::TimeOver);
        }

        let idle_ms = self.idle_ms?;
        let is_idle = !is_busy && now.since(self.last_needed) >= idle_ms;
        let is_outage_too_long = now.since(self.last_connected) >= idle_ms.max(UNREACHABLE_MS_MIN);
        if is_connected {
            is_idle.then_some(ExitReason::Idle)
        } else {
            (is_idle || is_outage_too_long).then_some(ExitReason::CoordinatorUnreachable)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which a worker ends. `state`: whether it is connected and busy at a
    /// second.
    fn end(mut lifetime: Lifetime, state: fn(u64) -> (bool, bool)) -> Option<(u64, ExitReason)> {
        (0..20_000).find_map(|second| {
            let (is_connected, is_busy) = state(second);
            let departure = lifetime.check(Now(second * 1_000), is_connected, is_busy);
            Some((second, departure?))
        })
    }

    #[test]
    fn a_worker_without_limits_stays() {
        assert_eq!(end(Lifetime::new(None, None, 0), |_| (false, false)), None);
    }

    #[test]
    fn a_worker_ends_without_work_or_without_its_coordinator() {
        let idle = |seconds: u64| Lifetime::new(Some(seconds * 1_000), None, 0);
        let away = ExitReason::CoordinatorUnreachable;
        assert_eq!(
            end(idle(5), |s| (true, s <= 9)),
            Some((14, ExitReason::Idle))
        );
        assert_eq!(end(idle(5), |_| (false, false)), Some((5, away)));
        assert_eq!(end(idle(5), |s| (s <= 9, true)), Some((609, away)));
        assert_eq!(end(idle(900), |s| (s <= 9, true)), Some((909, away)));
        assert_eq!(end(idle(5), |s| (s % 20 == 0, true)), None);
    }

    #[test]
    fn trials_are_handed_over_before_the_job_ends() {
        let job = |seconds: u64| Lifetime::new(None, Some(seconds * 1_000), 120_000);
        let over = ExitReason::TimeOver;
        assert_eq!(end(job(3_600), |_| (true, true)), Some((3_480, over)));
        assert_eq!(end(job(60), |_| (true, true)), Some((45, over)));
    }

    #[test]
    fn no_trial_starts_shortly_before_the_end() {
        let is_enough = |left_ms, total_ms, save| JobTime { left_ms, total_ms }.is_enough(save);
        assert!(is_enough(30_000, 3_600_000, 0) && !is_enough(29_000, 3_600_000, 0));
        assert!(is_enough(5_000, 45_000, 0) && !is_enough(4_000, 45_000, 0));
        assert!(!is_enough(599_000, 3_600_000, 600_000));
    }
}
