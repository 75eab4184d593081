//! The limit of locked memory. NCCL locks its buffers for InfiniBand and similar networks, and
//! fails or slows down with the usual 8 MiB.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// Allows this process, and those that it starts, as much as the system permits.
pub fn allow_all() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_MEMLOCK) {
        // A process may always raise its soft limit that far.
        let _ = setrlimit(Resource::RLIMIT_MEMLOCK, hard, hard);
    }
}

/// Whether a daemon that runs as root on this machine can raise the limit. In an unprivileged
/// container or a sandbox, it cannot.
pub fn may_root_raise() -> bool {
    const CAP_SYS_RESOURCE: u32 = 24;
    let read = |name| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
    let status = read("status");
    let possible = status
        .lines()
        .find_map(|line| line.strip_prefix("CapBnd:"))
        .and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    let has_all_users = read("uid_map").contains(&u32::MAX.to_string());
    has_all_users && possible.is_some_and(|bits| (bits >> CAP_SYS_RESOURCE) & 1 == 1)
}

/// What the system permits this process, in bytes; `None`: any amount.
pub fn bytes_max() -> Option<u64> {
    let (_, hard) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap_or_default();
    (hard != RLIM_INFINITY).then_some(hard)
}
