//! Finds processes through the kernel.

use std::fs;
use std::time::{Duration, Instant};

/// Maximum time for a process to start or end. Long enough for a machine that is very slow for a
/// while.
pub(crate) const LIMIT: Duration = Duration::from_secs(300);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Repeats `done` until it returns a value.
///
/// # Panics
/// There is no value within `limit`. The message contains `what`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut done: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = done() {
            return found;
        }
        assert!(begun.elapsed() < limit, "waited {limit:?} for {what}");
        // Most conditions start a process, which takes processor time from what they wait for.
        let pause = (begun.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX);
        std::thread::park_timeout(pause);
    }
}

/// The parent of a process, or `None` if it is gone or a zombie.
fn parent(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let rest = stat.rsplit_once(')')?.1;
    let mut fields = rest.split_whitespace();
    let state = fields.next()?;
    (state != "Z").then_some(())?;
    fields.next()?.parse().ok()
}

pub(crate) fn is_alive(pid: i32) -> bool {
    parent(pid).is_some()
}

fn process_ids() -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return vec![];
    };
    entries
        .filter_map(|e| e.ok()?.file_name().to_str()?.parse().ok())
        .collect()
}

/// The living child processes of a process.
pub fn children(pid: i32) -> Vec<i32> {
    process_ids()
        .into_iter()
        .filter(|p| parent(*p) == Some(pid))
        .collect()
}

/// Living processes with `key=value` in their environment, or with a metrics file below the folder
/// `value`, which is the only mark that users' programs get.
pub fn marked(key: &str, value: &str) -> Vec<i32> {
    let wanted = format!("{key}={value}").into_bytes();
    let metrics = format!("BONFIRE_METRICS={value}/").into_bytes();
    let carries = |pid: &i32| {
        is_alive(*pid)
            && fs::read(format!("/proc/{pid}/environ")).is_ok_and(|env| {
                env.split(|b| *b == 0)
                    .any(|v| v == wanted || v.starts_with(&metrics))
            })
    };
    process_ids().into_iter().filter(carries).collect()
}

/// The most memory that a living process has used, in bytes.
///
/// # Panics
/// The process does not exist.
pub fn memory_peak(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it is alive");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.expect("a living process has memory") << 10
}
