//! The GPU time of each user on each day, and the GPU load during that time. Deleting a sweep does
//! not change these figures.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::gpu_use::User;
use crate::id::WallMs;
use crate::model::gpu_time::{DAY_MS, Day, GpuTime};

/// The longest time span that is recorded. GPU time is added every few minutes, so a much longer
/// span comes from a wrong clock. The limit keeps such a span from adding countless days.
const SPAN_DAYS_MAX: u64 = 366;

/// GPU time by day and user. Clones of the state share the entry of each day.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct GpuDays(BTreeMap<Day, Arc<BTreeMap<User, GpuTime>>>);

impl GpuDays {
    pub(crate) fn add(&mut self, day: Day, user: User, time: GpuTime) {
        Arc::make_mut(self.0.entry(day).or_default())
            .entry(user)
            .or_default()
            .add(time);
    }

    /// Adds a span of GPU time, split across the days that the span covers. `share` is in
    /// hundredths of a GPU.
    pub(in crate::cluster) fn add_held(
        &mut self,
        user: &User,
        share: u32,
        since: WallMs,
        until: WallMs,
    ) {
        let mut from = since.max(WallMs(until.0.saturating_sub(SPAN_DAYS_MAX * DAY_MS)));
        while from < until {
            let day = Day::of(from);
            let to = until.min(Day(day.0 + 1).start());
            let held = (to.0 - from.0) * u64::from(share);
            let time = GpuTime {
                held,
                ..GpuTime::default()
            };
            self.add(day, user.clone(), time);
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
