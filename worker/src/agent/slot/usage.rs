//! Measures how much processor time and memory the processes of an attempt use.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bonfire_runtime::machine::process::memory;
use nix::unistd::{SysconfVar, sysconf};

/// Time between two points of the metrics `system.*`.
const INTERVAL: Duration = Duration::from_secs(15);
/// Processes that together use less than this percentage of a core count as waiting.
const BUSY_PERCENT_MIN: f64 = 10.0;

#[derive(Clone, Debug, PartialEq)]
pub struct Usage {
    /// The mean CPU use since the last measurement; 100 is one core.
    pub cpu_percent: f64,
    /// Shared pages count once.
    pub memory_bytes: u64,
    pub pids: Vec<u32>,
}

impl Usage {
    pub(crate) fn is_computing(&self) -> bool {
        self.cpu_percent >= BUSY_PERCENT_MIN
    }
}

/// The processor time that was used until a measurement.
#[derive(Clone, Copy, Debug)]
struct CpuSample {
    time: Instant,
    /// In clock ticks.
    ticks: u64,
}

#[derive(Debug, Default)]
pub(super) struct UsageMeter {
    last: Option<CpuSample>,
    /// The thread that counts memory pages. Counting takes seconds for large processes, so the slot
    /// does not wait for the result.
    counting: Option<JoinHandle<Usage>>,
}

impl UsageMeter {
    /// Begins a measurement once in each interval. A later call returns the result.
    pub fn poll(&mut self, now: Instant, pids: &dyn Fn() -> Vec<u32>) -> Option<Usage> {
        if self.counting.is_none() {
            let thread = std::thread::Builder::new().name("usage".into());
            self.counting = thread.spawn(self.measure(now, pids)?).ok();
        }
        self.counting
            .take_if(|thread| thread.is_finished())?
            .join()
            .ok()
    }

    /// Returns a closure that computes the usage, if the interval has passed. The first call starts
    /// the interval.
    fn measure(
        &mut self,
        now: Instant,
        pids: &dyn Fn() -> Vec<u32>,
    ) -> Option<impl FnOnce() -> Usage + use<>> {
        if self.last.is_some_and(|last| now - last.time < INTERVAL) {
            return None;
        }

        let pids = pids();
        let stat = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/stat")).ok();
        let ticks: u64 = pids.iter().filter_map(|pid| parse_ticks(&stat(pid)?)).sum();
        let previous = self.last.replace(CpuSample { time: now, ticks })?;

        let ticks_per_second = sysconf(SysconfVar::CLK_TCK).ok()??;
        let seconds = ticks.saturating_sub(previous.ticks) as f64 / ticks_per_second as f64;
        let bytes = |pid: &u32| memory::share(*pid).or_else(|| memory::used(*pid));
        Some(move || Usage {
            cpu_percent: (1e3 * seconds / (now - previous.time).as_secs_f64()).round() / 10.0,
            memory_bytes: pids.iter().filter_map(bytes).sum(),
            pids,
        })
    }
}

/// The processor time of a process and of its children that have ended, from `/proc/PID/stat`.
fn parse_ticks(stat: &str) -> Option<u64> {
    // The process name, in parentheses, may contain any character.
    let (_, fields) = stat.rsplit_once(')')?;
    fields
        .split_whitespace()
        .skip(11)
        .take(4)
        .map(|ticks| ticks.parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_ended_children_counts() {
        let stat = "7 (a) 1 b) S 1 7 7 0 -1 4194560 90 0 0 0 1 20 300 4000 20 0 1 0 55";
        assert_eq!(parse_ticks(stat), Some(4_321));
    }

    #[test]
    fn usage_is_measured_once_in_each_interval() {
        let mut meter = UsageMeter::default();
        let start = Instant::now();
        let times = [0, 14, 15, 29, 31].map(|seconds| start + Duration::from_secs(seconds));
        let found = times.map(|now| meter.measure(now, &|| vec![std::process::id()]));
        let has_memory = found.map(|usage| usage.is_some_and(|usage| usage().memory_bytes > 0));
        assert_eq!(has_memory, [false, false, true, false, true]);
    }
}
