//! Reads the clocks.

use std::time::{Instant, UNIX_EPOCH};

use bonfire_domain::{Now, WallMs};

/// Wall-clock time.
pub fn wall() -> WallMs {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    WallMs(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// A monotonic clock that starts at 0.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    pub fn start() -> Clock {
        Clock(Instant::now())
    }

    pub fn now(self) -> Now {
        Now(u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}
