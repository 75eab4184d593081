//! The units in which the use of GPUs is accounted.

use serde::{Deserialize, Serialize};

use crate::id::WallMs;

pub(crate) const DAY_MS: u64 = 86_400_000;
/// One GPU hour in the unit of [`GpuTime`].
pub(crate) const PER_GPU_HOUR: f64 = 100.0 * 3_600_000.0;

/// A day in UTC, counted from 1 January 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Day(pub u64);

/// All fields are in hundredths of a GPU, multiplied by milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuTime {
    /// The time for which trials have held GPUs.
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
