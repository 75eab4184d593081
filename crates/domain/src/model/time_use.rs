//! How a built-in trial has spent its time. Executors report each interval as `system.` metrics.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::metric::Usage;

/// A metric's name is this prefix followed by a field name of [`TimeUse`].
pub const PREFIX: &str = "system.time.";
/// The topic of the warning that fewer workers or virtual shards would be much faster.
pub const PARALLEL_OVERHEAD: &str = "parallel-overhead";

/// The time spent by the worker that reports a trial's results, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeUse {
    /// Waiting for training rows, and sorting rows into bins.
    pub data_seconds: f64,
    pub computing_seconds: f64,
    /// Exchanging gradients, and waiting for other workers.
    pub exchange_seconds: f64,
    pub evaluation_seconds: f64,
    /// Only the time in which a checkpoint has blocked the training.
    pub checkpoint_seconds: f64,
    /// The sum of all these times, each multiplied by the number of threads at that time.
    pub thread_seconds: f64,
    pub threads_max: u32,
}

impl TimeUse {
    /// The sum over all intervals of all attempts. `None` if the trial has reported no interval.
    pub fn of(usage: &BTreeMap<String, Usage>) -> Option<TimeUse> {
        let get = |name: &str| usage.get(&format!("{PREFIX}{name}"));
        let sum = |name: &str| get(name).map(|metric| metric.mean * metric.samples as f64);
        let time = TimeUse {
            data_seconds: sum("data_seconds")?,
            computing_seconds: sum("computing_seconds")?,
            exchange_seconds: sum("exchange_seconds")?,
            evaluation_seconds: sum("evaluation_seconds")?,
            checkpoint_seconds: sum("checkpoint_seconds")?,
            thread_seconds: sum("thread_seconds")?,
            threads_max: get("threads_max")?.peak as u32,
        };
        (time.seconds() > 0.0).then_some(time)
    }

    /// The names and values of the metrics for one interval.
    pub fn metrics(&self) -> Vec<(String, f64)> {
        let values = [
            ("data_seconds", self.data_seconds),
            ("computing_seconds", self.computing_seconds),
            ("exchange_seconds", self.exchange_seconds),
            ("evaluation_seconds", self.evaluation_seconds),
            ("checkpoint_seconds", self.checkpoint_seconds),
            ("thread_seconds", self.thread_seconds),
            ("threads_max", self.threads_max.into()),
        ];
        values
            .map(|(name, value)| (format!("{PREFIX}{name}"), value))
            .to_vec()
    }

    pub fn seconds(&self) -> f64 {
        self.parts().iter().map(|(_, seconds)| seconds).sum()
    }

    /// For example `1.9 on average, at most 2`.
    pub fn threads(&self) -> String {
        let mean = self.thread_seconds / self.seconds();
        if mean > f64::from(self.threads_max) - 0.05 {
            return self.threads_max.to_string();
        }
        format!("{mean:.1} on average, at most {}", self.threads_max)
    }

    fn parts(&self) -> [(&'static str, f64); 5] {
        [
            ("data", self.data_seconds),
            ("computing", self.computing_seconds),
            ("exchange", self.exchange_seconds),
            ("evaluation", self.evaluation_seconds),
            ("checkpoints", self.checkpoint_seconds),
        ]
    }
}

impl fmt::Display for TimeUse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = |(name, seconds): (&str, f64)| {
            format!("{name} {:.0} %", 100.0 * seconds / self.seconds())
        };
        formatter.write_str(&self.parts().map(share).join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_count_by_their_length() {
        let short = TimeUse {
            data_seconds: 1.0,
            thread_seconds: 1.0,
            threads_max: 1,
            ..TimeUse::default()
        };
        let long = TimeUse {
            data_seconds: 0.0,
            computing_seconds: 10.0,
            exchange_seconds: 4.0,
            evaluation_seconds: 3.0,
            checkpoint_seconds: 2.0,
            thread_seconds: 57.0,
            threads_max: 3,
        };
        let mut usage: BTreeMap<String, Usage> = BTreeMap::new();
        assert_eq!(TimeUse::of(&usage), None);
        for (key, value) in [short.metrics(), long.metrics()].concat() {
            usage.entry(key).or_default().add(Usage::of(value));
        }

        let time = TimeUse::of(&usage).unwrap();
        assert_eq!(
            time.to_string(),
            "data 5 %, computing 50 %, exchange 20 %, evaluation 15 %, checkpoints 10 %"
        );
        assert_eq!(time.threads(), "2.9 on average, at most 3");
        assert_eq!(long.threads(), "3");
    }
}
