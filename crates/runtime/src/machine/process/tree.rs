//! Finds and kills the descendants of this process. It is a subreaper, so orphaned descendants
//! become its children.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bonfire_launch::files::paths_in;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

/// Time between two checks whether killed processes are gone.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The child that outlives attempts, or 0.
static SPARED: AtomicU32 = AtomicU32::new(0);

/// From now on, this child and its descendants do not count as processes of an attempt.
pub fn spare(child: Option<u32>) {
    SPARED.store(child.unwrap_or(0), Ordering::Release);
}

/// The children of a process, except the spared one.
pub fn children(pid: u32) -> Vec<u32> {
    let mut pids = Vec::new();
    for thread in paths_in(format!("/proc/{pid}/task").as_ref()) {
        let list = fs::read_to_string(thread.join("children")).unwrap_or_default();
        pids.extend(list.split_whitespace().flat_map(str::parse::<u32>));
    }
    let spared = SPARED.load(Ordering::Acquire);
    pids.retain(|pid| *pid != spared);
    pids
}

/// The children of a process, their children, and so on.
pub fn descendants(pid: u32) -> Vec<u32> {
    let mut found = children(pid);
    let mut index = 0;
    while let Some(next) = found.get(index).copied() {
        found.extend(children(next));
        index += 1;
    }
    found
}

pub(super) fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    line.trim().parse().ok()
}

/// Whether this process has started another one, directly or not.
pub fn is_descendant(pid: u32) -> bool {
    std::iter::successors(parent(pid), |pid| parent(*pid)).any(|pid| pid == std::process::id())
}

/// Sends a signal to those of the processes whose parents are not among them.
pub fn signal_topmost(pids: &[u32], signal: Signal) {
    let is_topmost = |pid: &u32| parent(*pid).is_some_and(|parent| !pids.contains(&parent));
    // Chosen first, because the children of one that ends get another parent.
    let topmost: Vec<u32> = pids.iter().copied().filter(is_topmost).collect();
    for pid in topmost {
        send(pid, signal);
    }
}

/// Kills all descendants, including those in other sessions, and waits until they have ended. No
/// other thread may wait for the children.
pub fn kill_descendants() {
    loop {
        let running = descendants(std::process::id());
        if running.is_empty() {
            return;
        }
        for pid in &running {
            send(*pid, Signal::SIGKILL);
        }
        reap();
        std::thread::sleep(CHECK_INTERVAL);
    }
}

/// Like [`kill_descendants`], but spares none.
pub fn kill_all() {
    spare(None);
    kill_descendants();
}

/// Collects the exit statuses of children.
pub fn reap() {
    loop {
        match waitpid(None::<Pid>, Some(WaitPidFlag::WNOHANG)) {
            Ok(status) if status.pid().is_some() => {}
            Err(Errno::EINTR) => {}
            _ => return,
        }
    }
}

pub fn send(pid: u32, signal: Signal) {
    if let Ok(pid) = i32::try_from(pid) {
        // The process may already have ended.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}
