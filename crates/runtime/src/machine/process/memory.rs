//! Memory use of processes.

use crate::machine::cgroup;

/// An executor may keep this much memory between trials, so that small trials start faster.
const IDLE_BYTES_MAX: u64 = 256 << 20;

/// Memory of a process in bytes without mapped files; `None` if it has ended.
pub fn used(pid: u32) -> Option<u64> {
    parse_used(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?)
}

/// Parses the text of `/proc/PID/status`. Some systems only report the total, with mapped files.
fn parse_used(status: &str) -> Option<u64> {
    let bytes = |name| kib(status, name).map(|kib| kib * 1_024);
    match bytes("RssAnon") {
        Some(anonymous) => Some(anonymous + bytes("RssShmem").unwrap_or(0)),
        None => bytes("VmRSS"),
    }
}

/// The number in a line such as `VmRSS: 900 kB`.
fn kib(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines();
    let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Memory of several processes in bytes. Shared memory is counted for each process, unless the sum
/// is above `limit`: then it is counted once, which takes longer.
pub fn used_together(processes: &[u32], limit: u64) -> u64 {
    let sum: u64 = processes.iter().filter_map(|pid| used(*pid)).sum();
    if sum <= limit {
        return sum;
    }
    processes.iter().filter_map(|pid| share(*pid)).sum()
}

/// Like [`used`], but a shared page is divided among its processes. The kernel visits all pages for
/// that. `None` also before Linux 5.3, and for a process of another account.
pub fn share(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let bytes = |name| kib(&text, name).map(|kib| kib * 1_024);
    Some(bytes("Pss_Anon")? + bytes("Pss_Shmem")?)
}

/// Added to the score by which the kernel chooses a process to kill when memory runs out.
const OOM_SCORE_INCREASE: i32 = 300;

/// Makes the kernel kill this process rather than its agent or a coordinator when memory runs out,
/// because a trial can be repeated.
pub fn raise_oom_score() {
    let path = "/proc/self/oom_score_adj";
    let score: i32 = std::fs::read_to_string(path)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0);
    // If this is not allowed, the kernel chooses by memory use.
    let _ = std::fs::write(path, (score + OOM_SCORE_INCREASE).min(1_000).to_string());
}

/// Returns freed memory to the system if this process keeps more than [`IDLE_BYTES_MAX`]. Otherwise
/// it would count towards `resources.memory` of the next trial.
pub fn return_freed() {
    if used(std::process::id()).is_some_and(|bytes| bytes > IDLE_BYTES_MAX) {
        trim();
    }
}

/// Returns all free pages to the system. By itself, glibc only returns those at the end of a heap.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code)]
pub fn trim() {
    // SAFETY: the call has no pointers and only returns unused pages.
    unsafe { libc::malloc_trim(0) };
}

/// Other allocators need no such call.
#[cfg(not(target_env = "gnu"))]
pub fn trim() {}

/// Lets all threads use one heap, unless the user has set `MALLOC_ARENA_MAX`. Must be called before
/// threads start.
///
/// With a heap for each thread, the gaps between one thread's lasting blocks are of no use to the
/// other threads.
pub fn use_one_heap() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code)]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        // SAFETY: the call has no pointers, and only concerns heaps that do not exist yet.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// Number of processes that the kernel has killed for lack of memory: in this control group, or on
/// the whole machine if only that is known.
pub fn kernel_oom_kills() -> Option<u64> {
    cgroup::oom_kills()
        .or_else(|| cgroup::parse_oom_kills(&std::fs::read_to_string("/proc/vmstat").ok()?))
}

/// Whether the kernel has killed a process for lack of memory since [`kernel_oom_kills`] returned
/// `earlier_kills`.
pub fn has_new_oom_kill(earlier_kills: Option<u64>) -> bool {
    let kills = earlier_kills.zip(kernel_oom_kills());
    kills.is_some_and(|(earlier, current)| current > earlier)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_is_returned() {
        let used = || used(std::process::id()).unwrap_or_default();
        // The allocator keeps them when they are freed: they are too small for separate mappings,
        // and `above` is still in use.
        let blocks: Vec<Vec<u8>> = (0..6_000).map(|_| vec![1; 64 << 10]).collect();
        let above = vec![1u8; 64 << 10];
        drop(blocks);
        let before = used();
        assert!(before > IDLE_BYTES_MAX, "{before} bytes");
        return_freed();
        assert!(used() < before / 2, "{} of {before} bytes", used());
        assert_eq!(above.len(), 64 << 10);
    }

    #[test]
    fn mapped_files_are_not_counted() {
        let status = "VmRSS:\t     900 kB\nRssAnon:\t     100 kB\nRssFile:\t     790 kB\nRssShmem:\t      10 kB\n";
        assert_eq!(parse_used(status), Some(110 << 10));
        assert_eq!(parse_used("VmRSS:\t 900 kB\n"), Some(900 << 10));
        assert_eq!(parse_used("Name:\tgone\n"), None);
    }

    #[test]
    fn oom_kills_are_read_from_the_kernel() {
        assert!(kernel_oom_kills().is_some(), "Linux reports it since 4.13");
    }
}
