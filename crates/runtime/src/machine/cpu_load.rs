//! Measures how many cores other processes leave to this one. That covers what a worker cannot know
//! from its slots: other workers, other containers, and programs that users start by hand.

use std::time::Instant;

use nix::sched::sched_getaffinity;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::unistd::{Pid, SysconfVar, sysconf};

use super::cgroup::{self, CpuQuota};

/// A core still counts as free if others use this share of it, as an agent does for uploads.
/// With a half, two processes that compete for a core would both keep the core.
const TOLERATED_LOAD: f64 = 0.35;

/// The processor time up to a moment.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimes {
    pub at: Instant,
    /// Of the cores on which this process may run.
    idle_seconds: f64,
    own_seconds: f64,
    quota: Option<CpuQuota>,
}

impl CpuTimes {
    /// `None` if the system does not tell.
    pub fn read() -> Option<CpuTimes> {
        let allowed = sched_getaffinity(Pid::from_raw(0)).ok()?;
        let stat = std::fs::read_to_string("/proc/stat").ok()?;
        let ticks = idle_ticks(&stat, |core| allowed.is_set(core) == Ok(true));
        let own = getrusage(UsageWho::RUSAGE_SELF).ok()?;
        Some(CpuTimes {
            at: Instant::now(),
            idle_seconds: ticks as f64 / sysconf(SysconfVar::CLK_TCK).ok()?? as f64,
            own_seconds: (own.user_time() + own.system_time()).num_microseconds() as f64 / 1e6,
            quota: cgroup::cpu_quota(),
        })
    }

    /// The number of cores that were idle or used by this process since `earlier`.
    pub fn free_cores_since(&self, earlier: &CpuTimes) -> usize {
        let seconds = (self.at - earlier.at).as_secs_f64();
        let own = (self.own_seconds - earlier.own_seconds) / seconds;
        let mut idle = (self.idle_seconds - earlier.idle_seconds) / seconds;
        if let (Some(quota), Some(earlier)) = (self.quota, earlier.quota) {
            idle = idle.min(quota.cores - (quota.used_seconds - earlier.used_seconds) / seconds);
        }
        (own + idle + TOLERATED_LOAD) as usize
    }
}

/// The sum of the columns `idle` and `iowait` of some cores in the text of `/proc/stat`.
fn idle_ticks(stat: &str, is_allowed: impl Fn(usize) -> bool) -> u64 {
    stat.lines()
        .filter_map(|line| line.strip_prefix("cpu")?.split_once(' '))
        .filter(|(core, _)| core.parse().is_ok_and(&is_allowed))
        .flat_map(|(_, columns)| columns.split_whitespace().skip(3).take(2))
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The times are those of one second. `in_group`: the time of a group with a quota of four
    /// cores.
    #[track_caller]
    fn check(own_seconds: f64, idle_seconds: f64, in_group: Option<f64>, expected: usize) {
        let quota = |used_seconds| CpuQuota {
            cores: 4.0,
            used_seconds,
        };
        let earlier = CpuTimes {
            at: Instant::now(),
            idle_seconds: 0.0,
            own_seconds: 0.0,
            quota: Some(quota(0.0)),
        };
        let later = CpuTimes {
            at: earlier.at + Duration::from_secs(1),
            idle_seconds,
            own_seconds,
            quota: in_group.map(quota),
        };
        assert_eq!(later.free_cores_since(&earlier), expected);
    }

    #[test]
    fn cores_that_others_use_are_not_free() {
        check(1.0, 0.9, None, 2);
        check(1.0, 0.1, None, 1);
        // Two processes have taken the same third core.
        check(1.5, 0.0, None, 1);
        check(1.0, 60.0, Some(1.0), 4);
        check(1.0, 60.0, Some(3.0), 2);
    }

    #[test]
    fn only_allowed_cores_count() {
        let stat = "cpu  9 9 9 330 3 9\ncpu0 9 9 9 300 1 9\ncpu1 9 9 9 30 2 9\nintr 1 2 3 4 5";
        assert_eq!(idle_ticks(stat, |core| core == 1), 32);
        assert_eq!(idle_ticks(stat, |_| true), 333);
        assert!(CpuTimes::read().is_some());
    }
}
