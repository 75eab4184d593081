//! The coordinator's clock, with which time limits are measured.
//!
//! Time in which no coordinator runs must not count towards these limits. So after a start, the
//! clock continues from the last stored time, and is behind the system clock. The leader then
//! writes the difference to the Raft log ([`Command::ShiftTimes`]). That command shifts the clock.
//! It also shifts the start times of the limits of running sweeps and attempts. Other stored times,
//! such as the start times that users see, do not change. The leader does the same if the system
//! clock was changed.
//!
//! A coordinator that runs inside a CLI command does not shift the deadlines of external trials,
//! because their clients can open the data directory without it. See
//! [`LeaderConfig::outages_move_deadlines`](bonfire_domain::LeaderConfig::outages_move_deadlines).
//!
//! [`Command::ShiftTimes`]: bonfire_domain::messages::command::Command::ShiftTimes

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use bonfire_domain::leader::Time;
use bonfire_domain::{Now, WallMs};

/// Smaller differences from the system clock are ignored.
const DIFFERENCE_MS_MAX: u64 = 1_000;
/// Longest time between two iterations of the main loop, which gets a tick every 100 ms. More time
/// passes only if the process was suspended.
const ITERATION_MS_MAX: u64 = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct Clock {
    started: Instant,
    /// What this clock showed at `started`, in milliseconds since 1970. [`Clock::shift`] changes
    /// it.
    started_unix_ms: Arc<AtomicU64>,
}

impl Clock {
    /// Starts the clock. `last`: the last known time at which a coordinator ran with this data
    /// directory. The clock continues from there.
    pub(crate) fn start(last: Option<WallMs>) -> Clock {
        Clock {
            started: Instant::now(),
            started_unix_ms: Arc::new(AtomicU64::new(last.unwrap_or_else(system_time).0)),
        }
    }

    pub(crate) fn now(&self) -> Time {
        let ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let started_unix_ms = self.started_unix_ms.load(Ordering::Relaxed);
        Time {
            now: Now(ms),
            wall: WallMs(started_unix_ms.saturating_add(ms)),
        }
    }

    pub(crate) fn wall(&self) -> WallMs {
        self.now().wall
    }

    /// The time, in milliseconds since 1970.
    pub(crate) fn milliseconds(&self) -> i64 {
        i64::try_from(self.wall().0).unwrap_or(i64::MAX)
    }

    /// How many milliseconds this clock is behind the system clock, if the difference is not
    /// negligible. Negative if it is ahead.
    pub(crate) fn behind_ms(&self) -> Option<i64> {
        let system_time = system_time().0;
        let wall = self.wall().0;
        let by_ms = i64::try_from(system_time).ok()? - i64::try_from(wall).ok()?;
        (by_ms.unsigned_abs() > DIFFERENCE_MS_MAX).then_some(by_ms)
    }

    /// Moves the clock forward to `time`, if it is behind.
    pub(crate) fn advance_to(&self, time: WallMs) {
        let behind_ms = time.0.saturating_sub(self.wall().0);
        self.shift(i64::try_from(behind_ms).unwrap_or(0));
    }

    pub(crate) fn shift(&self, by_ms: i64) {
        let started_unix_ms = self.started_unix_ms.load(Ordering::Relaxed);
        let shifted = started_unix_ms.saturating_add_signed(by_ms);
        self.started_unix_ms.store(shifted, Ordering::Relaxed);
    }
}

/// The time with which the main loop measures how long workers are silent.
///
/// Time in which the process was suspended, for example by Ctrl-Z, is left out. The workers were
/// not silent in that time: their messages have arrived, but are not read yet.
#[derive(Debug, Default)]
pub(crate) struct LoopTime {
    now: Now,
    /// What the clock showed at the last iteration.
    last: Now,
}

impl LoopTime {
    /// Leaves out the time since the last iteration. `time`: what the clock shows.
    pub(crate) fn skip_elapsed(&mut self, time: Time) {
        self.last = time.now;
    }

    /// The time of an iteration. `time`: what the clock shows.
    pub(crate) fn advance(&mut self, time: Time) -> Time {
        self.now.0 += time.now.since(self.last).min(ITERATION_MS_MAX);
        self.last = time.now;
        Time {
            now: self.now,
            ..time
        }
    }
}

/// The system clock. 0 if it shows a time before 1970.
fn system_time() -> WallMs {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    WallMs(since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loop_time_leaves_out_long_pauses() {
        let mut loop_time = LoopTime::default();
        let advance = |ms| {
            let wall = WallMs(ms);
            let time = loop_time.advance(Time { now: Now(ms), wall });
            assert_eq!(time.wall, wall);
            time.now.0
        };
        let times = [100, 200, 1_200, 61_200, 61_300].map(advance);
        assert_eq!(times, [100, 200, 1_200, 2_200, 2_300]);
    }

    #[test]
    fn the_clock_continues_from_the_last_time_until_it_is_shifted() {
        let day_ms = 86_400_000;
        let last = WallMs(system_time().0 - day_ms);
        let clock = Clock::start(Some(last));
        assert!(clock.wall() >= last && clock.wall().0 < last.0 + day_ms / 2);
        let later = WallMs(last.0 + day_ms / 4);
        clock.advance_to(later);
        clock.advance_to(last);
        assert!(clock.wall() >= later && clock.wall().0 < last.0 + day_ms / 2);
        let by_ms = clock.behind_ms().unwrap_or(0);
        assert!(
            by_ms.unsigned_abs().abs_diff(day_ms) < day_ms / 2,
            "{by_ms}"
        );
        clock.shift(by_ms);
        assert_eq!(clock.behind_ms(), None);
        assert_eq!(Clock::start(None).behind_ms(), None);
    }
}
