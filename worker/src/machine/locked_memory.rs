//! The limit of locked memory. NCCL locks its buffers for InfiniBand and similar networks, and fails or slows down with the usual 8 MiB.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// Allows this process, and those that it starts, as much as the system permits.
pub fn allow_all() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_MEMLOCK) {
        // A process may always raise its soft limit that far.
        let _ = setrlimit(Resource::RLIMIT_MEMLOCK, hard, hard);
    }
}

/// What the system permits this process, in bytes; `None`: any amount.
pub fn bytes_max() -> Option<u64> {
    let (_, hard) = getrlimit(Resource::RLIMIT_MEMLOCK).unwrap_or_default();
    (hard != RLIM_INFINITY).then_some(hard)
}
