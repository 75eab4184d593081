//! Balances the virtual shards among the members by speed. The members regularly exchange their
//! step times, and each member derives the same division of the shards from those times.

use std::time::Duration;

use bonfire_collective::StepTimes;
use bonfire_domain::model::pace::Pace;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::ExecutorMessage;
use itertools::Itertools;

use super::{TIMES_TAG, TrainingGroup};

/// The length of the first measurement in steps, and the minimum length of later measurements.
const STEPS_MIN: u64 = 3;
/// Each further measurement takes twice as long as the one before, within these limits.
const SECONDS_MIN: f64 = 1.0;
const SECONDS_MAX: f64 = 15.0;

#[derive(Default)]
pub(super) struct Measurement {
    times: StepTimes,
    steps: u64,
    /// The number of steps after which the measurement ends, the same on all members. 0 for the
    /// first measurement, which includes the warm-up and is discarded.
    planned_steps: u64,
}

impl TrainingGroup {
    /// Records the `time` that this member spent on its shards. `data_wait` is the part spent
    /// waiting for data.
    pub fn record_work(&mut self, time: Duration, data_wait: Duration) {
        let times = &mut self.measurement.times;
        times.data += data_wait.as_secs_f64();
        times.computing += time.saturating_sub(data_wait).as_secs_f64();
    }

    /// Records one step, and the time that its exchange of gradients took.
    pub(super) fn record_exchange(&mut self, time: Duration) {
        self.measurement.times.waiting += time.as_secs_f64();
        self.measurement.steps += 1;
    }

    /// All members must call this before each step. Returns whether the shards were divided anew.
    ///
    /// `must_limit_memory`: whether the new division must not need more memory than an even one.
    /// See [`bonfire_collective::Division::improved`].
    pub fn balance(&mut self, trial: &Trial<'_>, must_limit_memory: bool) -> bool {
        let Measurement {
            times,
            steps,
            planned_steps,
        } = self.measurement;
        if steps < planned_steps.max(STEPS_MIN) || self.size() <= 1 {
            return false;
        }
        let Some(group) = &mut self.group else {
            return false;
        };

        let rank = group.rank();
        let own_times = [times.data, times.computing, times.waiting];
        let gathered = match group.all_gather(TIMES_TAG, &own_times) {
            Ok(gathered) => gathered,
            Err(error) => {
                eprintln!("{error}");
                self.group = None; // the step fails, and the members connect again
                return false;
            }
        };

        let member_times: Vec<StepTimes> =
            gathered.iter().map(|times| decode_times(times)).collect();
        let seconds = member_times
            .iter()
            .map(StepTimes::total)
            .fold(1e-6, f64::max);
        let next_seconds = (2.0 * seconds).clamp(SECONDS_MIN, SECONDS_MAX);
        self.measurement = Measurement {
            planned_steps: (steps as f64 * next_seconds / seconds).ceil() as u64,
            ..Measurement::default()
        };

        if planned_steps == 0 {
            return false;
        }

        let step_ms = |seconds: f64| 1e3 * seconds / steps as f64;
        trial.outbox.send(&ExecutorMessage::Pace(Pace {
            data_ms: step_ms(times.data),
            computing_ms: step_ms(times.computing),
            waiting_ms: step_ms(times.waiting),
            shards: self.division.counts()[rank].into(),
        }));

        let Some(division) = self.division.improved(&member_times, must_limit_memory) else {
            return false;
        };

        if rank == 0 {
            let counts = division.counts().iter().join(", ");
            eprintln!("by their speed, the workers now compute {counts} virtual shards");
        }

        self.division = division;
        // A member that gains shards must first wait for their rows. If that wait were measured,
        // the member would look slow and lose the shards again.
        self.measurement = Measurement::default();
        true
    }
}

fn decode_times(values: &[f64]) -> StepTimes {
    match *values {
        [data, computing, waiting] => StepTimes {
            data,
            computing,
            waiting,
        },
        _ => StepTimes::default(),
    }
}
