//! The GPU time of each user on each day, and the load during that time. Deleting a sweep changes nothing here.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::gpu_use::{PER_GPU_HOUR, User};
use crate::WallMs;

const DAY_MS: u64 = 86_400_000;
/// A meter is read every few minutes. A much longer span comes from a wrong clock, and must not fill the state with days.
const SPAN_DAYS_MAX: u64 = 366;

/// A day in UTC, counted from 1 January 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Day(pub u64);

/// All fields are in hundredths of a GPU, multiplied by milliseconds. Stored with postcard, so the type never changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuTime {
    pub held: u64,
    /// The time for which the load is known.
    pub measured: u64,
    /// The measured time, weighted by the load.
    pub busy: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredLoad {
    pub day: Day,
    pub user: Option<String>,
    pub time: GpuTime,
}

/// Copies of the state share the days.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct GpuDays(
    #[serde(with = "super::named::compact")] BTreeMap<Day, Arc<BTreeMap<User, GpuTime>>>,
);

impl Day {
    pub fn of(time: WallMs) -> Day {
        Day(time.0 / DAY_MS)
    }

    pub fn start(self) -> WallMs {
        WallMs(self.0.saturating_mul(DAY_MS))
    }
}

impl GpuTime {
    pub fn add(&mut self, other: GpuTime) {
        self.held = self.held.saturating_add(other.held);
        self.measured = self.measured.saturating_add(other.measured);
        self.busy = self.busy.saturating_add(other.busy);
    }

    pub fn hours(self) -> f64 {
        self.held as f64 / PER_GPU_HOUR
    }

    pub fn load_percent(self) -> Option<f64> {
        (self.measured > 0).then(|| 100.0 * self.busy as f64 / self.measured as f64)
    }
}

impl GpuDays {
    pub(crate) fn add(&mut self, day: Day, user: User, time: GpuTime) {
        Arc::make_mut(self.0.entry(day).or_default())
            .entry(user)
            .or_default()
            .add(time);
    }

    /// Divides a span of time among its days. `share`: in hundredths of a GPU.
    pub(super) fn add_held(&mut self, user: &User, share: u32, since: WallMs, until: WallMs) {
        let mut from = since.max(WallMs(until.0.saturating_sub(SPAN_DAYS_MAX * DAY_MS)));
        while from < until {
            let day = Day::of(from);
            let to = until.min(Day(day.0 + 1).start());
            let held = (to.0 - from.0) * u64::from(share);
            self.add(
                day,
                user.clone(),
                GpuTime {
                    held,
                    ..GpuTime::default()
                },
            );
            from = to;
        }
    }

    pub(crate) fn by_user(&self, days: RangeInclusive<Day>) -> BTreeMap<User, GpuTime> {
        let mut sums = BTreeMap::<User, GpuTime>::new();
        for (user, time) in self.0.range(days).flat_map(|(_, users)| users.iter()) {
            sums.entry(user.clone()).or_default().add(*time);
        }
        sums
    }
}
