//! Divides the time of an attempt among its activities.

use std::time::{Duration, Instant};

use bonfire_domain::model::time_use::TimeUse;

#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    Data,
    /// On several workers, only the passes over this worker's shards.
    Computing,
    /// The optimiser's step, which every worker of a group computes.
    Update,
    Exchange,
    Evaluation,
    Checkpoint,
}

/// The times since the last report.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lap {
    pub time: TimeUse,
    /// The part of the computing that was [`Activity::Update`].
    pub update_seconds: f64,
}

pub(super) struct Stopwatch {
    activity: Activity,
    since: Instant,
    lap: Lap,
}

impl Stopwatch {
    pub fn start() -> Stopwatch {
        Stopwatch {
            activity: Activity::Data,
            since: Instant::now(),
            lap: Lap::default(),
        }
    }

    /// Switches to the `next` activity, and returns the duration of the previous activity.
    pub fn begin(&mut self, next: Activity) -> Duration {
        let elapsed = self.since.elapsed();
        self.count_as(self.activity, elapsed);
        self.activity = next;
        elapsed
    }

    /// Counts a part of the current activity's time as another activity.
    pub fn count_as(&mut self, activity: Activity, part: Duration) {
        self.since += part;
        let seconds = part.as_secs_f64();
        let time = &mut self.lap.time;
        match activity {
            Activity::Data => time.data_seconds += seconds,
            Activity::Computing => time.computing_seconds += seconds,
            Activity::Update => {
                time.computing_seconds += seconds;
                self.lap.update_seconds += seconds;
            }
            Activity::Exchange => time.exchange_seconds += seconds,
            Activity::Evaluation => time.evaluation_seconds += seconds,
            Activity::Checkpoint => time.checkpoint_seconds += seconds,
        }

        let threads = bonfire_engine::threads() as u32;
        time.thread_seconds += seconds * f64::from(threads);
        time.threads_max = time.threads_max.max(threads);
    }

    /// Ends the lap if it has lasted at least `seconds_min`.
    pub fn take_lap(&mut self, seconds_min: f64) -> Option<Lap> {
        self.begin(self.activity);
        (self.lap.time.seconds() >= seconds_min).then(|| std::mem::take(&mut self.lap))
    }
}
