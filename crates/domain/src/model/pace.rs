//! How the members of an attempt spend the time of a training step, and which is the straggler.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::metric::Usage;

/// A metric's name is this prefix followed by the worker, the member number, and a field name of
/// [`Pace`].
const PREFIX: &str = "system.step.";
/// Longer worker names are truncated.
const NAME_BYTES_MAX: usize = 80;
/// A member is slow if it needs this many times as long for a shard as the fastest member.
const SLOW_FACTOR: f64 = 1.5;

/// The mean times of a member in a step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pace {
    /// The time spent waiting for training rows.
    pub data_ms: f64,
    pub computing_ms: f64,
    /// Waiting for other members, and exchanging sums with them.
    pub waiting_ms: f64,
    /// The number of virtual shards that the member computes.
    pub shards: f64,
}

impl Pace {
    /// The names and values of the member's metrics.
    pub fn metrics(&self, member: u16, worker: &str) -> Vec<(String, f64)> {
        let worker = &worker[..worker.floor_char_boundary(NAME_BYTES_MAX)];
        let values = [
            ("data_ms", self.data_ms),
            ("computing_ms", self.computing_ms),
            ("waiting_ms", self.waiting_ms),
            ("shards", self.shards),
        ];
        let metric = |(name, value)| (format!("{PREFIX}{worker}.{member}.{name}"), value);
        values.map(metric).to_vec()
    }

    /// Reads the metrics that [`Pace::metrics`] has written. `name` is `WORKER.MEMBER`.
    fn from_usage(usage: &BTreeMap<String, Usage>, name: &str) -> Option<Pace> {
        let mean = |field: &str| Some(usage.get(&format!("{PREFIX}{name}.{field}"))?.mean);
        Some(Pace {
            data_ms: mean("data_ms")?,
            computing_ms: mean("computing_ms")?,
            waiting_ms: mean("waiting_ms")?,
            shards: mean("shards").filter(|shards| *shards > 0.0)?,
        })
    }

    fn shard_ms(&self) -> f64 {
        (self.data_ms + self.computing_ms) / self.shards
    }
}

/// Names the slowest member of a trial, if it is clearly slower than the fastest member. `usage`
/// has the trial's `system.` metrics.
pub fn slow_member(usage: &BTreeMap<String, Usage>) -> Option<String> {
    let mut members: Vec<_> = usage
        .keys()
        .filter_map(|key| {
            let name = key.strip_prefix(PREFIX)?.strip_suffix(".shards")?;
            let pace = Pace::from_usage(usage, name)?;
            Some((name.rsplit_once('.')?, pace))
        })
        .collect();
    members.sort_by(|(_, a), (_, b)| a.shard_ms().total_cmp(&b.shard_ms()));

    let (_, fastest) = members.first()?;
    let ((worker, member), slowest) = members.last()?;
    let factor = slowest.shard_ms() / fastest.shard_ms();
    if !factor.is_finite() || factor < SLOW_FACTOR {
        return None;
    }

    let cause = if slowest.data_ms > slowest.computing_ms {
        "get its rows"
    } else {
        "compute"
    };
    let step_ms = fastest.data_ms + fastest.computing_ms + fastest.waiting_ms;
    Some(format!(
        "member {member} on {worker} is slow to {cause}: a virtual shard takes it {factor:.1} times as long as the fastest member, which \
         waits for {:.0} % of its time",
        100.0 * fastest.waiting_ms / step_ms
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `members`: the times for data, computing and waiting, and the shards.
    fn slow(members: &[[f64; 4]]) -> Option<String> {
        let mut usage = BTreeMap::from([("system.cpu_percent".to_owned(), Usage::of(1.0))]);
        for (member, [data_ms, computing_ms, waiting_ms, shards]) in (0..).zip(members.to_vec()) {
            let pace = Pace {
                data_ms,
                computing_ms,
                waiting_ms,
                shards,
            };
            let metrics = pace.metrics(member, "a.example").into_iter();
            usage.extend(metrics.map(|(key, value)| (key, Usage::of(value))));
        }
        slow_member(&usage)
    }

    #[test]
    fn a_member_is_slow_if_each_shard_takes_it_longer() {
        assert_eq!(slow(&[]), None);
        assert_eq!(slow(&[[0.0, 2.0, 2.0, 1.0], [0.0, 4.0, 0.0, 2.0]]), None);
        let expected = "member 1 on a.example is slow to compute: a virtual shard takes it 3.0 times as long as the fastest member, which \
                        waits for 67 % of its time";
        let found = slow(&[[0.0, 4.0, 8.0, 4.0], [0.0, 12.0, 0.0, 4.0]]);
        assert_eq!(found.as_deref(), Some(expected));
        let found = slow(&[[8.0, 4.0, 0.0, 4.0], [0.0, 4.0, 8.0, 4.0]]);
        assert!(found.is_some_and(|text| text.starts_with("member 0 on a.example is slow to get")));
    }
}
