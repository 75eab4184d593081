//! The limit of open files of this process.

use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The soft limit before it was raised.
static ORIGINAL: OnceLock<u64> = OnceLock::new();

/// Raises the limit as far as the system allows. Child processes inherit the limit, and some
/// programs fail with file descriptors above
/// 1023. So a child that starts users' programs must go back to the [`original_limit`].
pub fn raise_limit() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return;
    };
    ORIGINAL.get_or_init(|| soft);
    // Some systems refuse a soft limit as high as the hard one.
    let mut wanted = hard.min(1 << 20);
    while wanted > soft && !set_limit(wanted) {
        wanted /= 2;
    }
}

/// `None` if the limit was never raised.
pub fn original_limit() -> Option<u64> {
    ORIGINAL.get().copied()
}

/// Returns whether the system has allowed this soft limit.
pub fn set_limit(soft: u64) -> bool {
    let limits = getrlimit(Resource::RLIMIT_NOFILE);
    limits.is_ok_and(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, soft, hard).is_ok())
}

/// The soft limit with which this process was started.
pub fn limit_at_start() -> Option<u64> {
    original_limit().or_else(|| Some(getrlimit(Resource::RLIMIT_NOFILE).ok()?.0))
}
