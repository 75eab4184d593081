//! Divides the virtual shards of a step among the members of a group, by their measured speed. The
//! result of a step does not depend on it.

use std::cmp::Reverse;
use std::ops::Range;

use crate::tree::subtrees;

/// Another division must be expected to save this share of a step, because measurements vary and a
/// change costs time.
const SAVING_MIN: f64 = 0.15;

/// How a member has spent some steps, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StepTimes {
    /// Waiting for its rows.
    pub data: f64,
    /// Computing the gradients of its shards.
    pub computing: f64,
    /// Waiting for other members, and exchanging sums with them.
    pub waiting: f64,
}

impl StepTimes {
    pub fn total(&self) -> f64 {
        self.data + self.computing + self.waiting
    }
}

/// For each member, by rank, the number of its shards. They are consecutive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Division(Vec<u32>);

impl Division {
    pub fn even(shards: u32, members: usize) -> Division {
        let start = |rank: usize| (u64::from(shards) * rank as u64 / members as u64) as u32;
        let counts = (0..members).map(|rank| start(rank + 1) - start(rank));
        Division(counts.collect())
    }

    /// The number of shards of each member.
    pub fn counts(&self) -> &[u32] {
        &self.0
    }

    pub fn range(&self, rank: usize) -> Range<u32> {
        let start: u32 = self.0[..rank].iter().sum();
        start..start + self.0[rank]
    }

    /// The shards of a member in the order that needs the least memory: large subtrees first.
    pub fn shards(&self, rank: usize) -> Vec<u32> {
        self.subtrees(rank).into_iter().flatten().collect()
    }

    /// A division with which steps are clearly shorter, if there is one. Each member keeps a shard,
    /// so that its speed is still measured.
    ///
    /// - `times`: those of each member for the same steps, with this division.
    /// - `saves_memory`: no member may have to hold more sums at a time than some member does with
    ///   an even division.
    pub fn improved(&self, times: &[StepTimes], saves_memory: bool) -> Option<Division> {
        let shards = self.0.iter().sum::<u32>();
        let members = self.0.len();
        if times.len() != members || self.0.contains(&0) {
            return None;
        }

        let per_shard: Vec<f64> = times
            .iter()
            .zip(&self.0)
            .map(|(times, count)| (times.data + times.computing) / f64::from(*count))
            .collect();

        // The last member to finish waits only for the exchange. That takes longer if a member
        // sends more sums.
        let exchange = times.iter().map(|times| times.waiting).reduce(f64::min)?;
        let per_sum = exchange / self.sums_sent() as f64;
        let duration = |division: &Division| {
            let work = division
                .0
                .iter()
                .zip(&per_shard)
                .map(|(count, seconds)| f64::from(*count) * seconds);
            work.fold(0.0, f64::max) + per_sum * division.sums_sent() as f64
        };

        let even = Division::even(shards, members);
        let sums_max = even.sums_held();
        // With two shards at a time, there are fewer subtrees.
        let candidates = [1, 2].map(|unit| Division::by_speed(shards, unit, &per_shard));
        let candidates = [even].into_iter().chain(candidates.into_iter().flatten());
        let best = candidates
            .filter(|division| !saves_memory || division.sums_held() <= sums_max)
            .min_by(|a, b| duration(a).total_cmp(&duration(b)))?;
        (duration(&best) < (1.0 - SAVING_MIN) * duration(self)).then_some(best)
    }

    /// Gives `unit` shards at a time to the member that would finish them first.
    fn by_speed(shards: u32, unit: u32, per_shard: &[f64]) -> Option<Division> {
        let mut counts = vec![unit; per_shard.len()];
        let mut left = shards.checked_sub(counts.iter().sum())?;
        while left > 0 {
            let next = unit.min(left);
            let end = |rank: &usize| f64::from(counts[*rank] + next) * per_shard[*rank];
            let first = (0..counts.len()).min_by(|a, b| end(a).total_cmp(&end(b)))?;
            counts[first] += next;
            left -= next;
        }
        Some(Division(counts))
    }

    fn subtrees(&self, rank: usize) -> Vec<Range<u32>> {
        let mut subtrees = subtrees(0..self.0.iter().sum(), &self.range(rank));
        subtrees.sort_by_key(|subtree| Reverse(subtree.len()));
        subtrees
    }

    /// The most sums that a member sends in a step.
    fn sums_sent(&self) -> usize {
        let sums = (0..self.0.len()).map(|rank| self.subtrees(rank).len());
        sums.max().unwrap_or(1)
    }

    /// The most sums that a member holds at a time.
    fn sums_held(&self) -> u32 {
        let subtrees = (0..self.0.len()).flat_map(|rank| (0..).zip(self.subtrees(rank)));
        let held = |(finished, subtree): (u32, Range<u32>)| {
            finished + subtree.len().next_power_of_two().ilog2().max(1)
        };
        subtrees.map(held).max().unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts after the members have measured their times with `before`. `per_shard`,
    /// `exchange`: in seconds.
    fn after(before: &[u32], per_shard: &[f64], exchange: f64, saves_memory: bool) -> Vec<u32> {
        let work: Vec<f64> = before
            .iter()
            .zip(per_shard)
            .map(|(count, s)| f64::from(*count) * s)
            .collect();
        let longest = work.iter().copied().fold(0.0, f64::max);
        let times = work.iter().map(|computing| StepTimes {
            data: 0.0,
            computing: *computing,
            waiting: longest - computing + exchange,
        });
        let before = Division(before.to_vec());
        let improved = before.improved(&times.collect::<Vec<_>>(), saves_memory);
        improved.unwrap_or(before).0
    }

    #[test]
    fn slow_members_get_fewer_shards_if_that_saves_time() {
        assert_eq!(after(&[4, 4], &[1.0, 3.0], 0.1, true), [6, 2]);
        assert_eq!(after(&[4, 4], &[3.0, 1.0], 0.1, true), [2, 6]);
        assert_eq!(after(&[6, 2], &[1.0, 3.0], 0.1, true), [6, 2]);
        assert_eq!(after(&[6, 2], &[1.0, 1.0], 0.1, true), [4, 4]);
        assert_eq!(after(&[4, 4], &[1.0, 1.2], 0.1, true), [4, 4]);
        assert_eq!(after(&[1, 1], &[1.0, 9.0], 0.1, true), [1, 1]);
        // More sums would be sent over a slow network.
        assert_eq!(after(&[4, 4], &[1.0, 3.0], 9.0, true), [4, 4]);
        assert_eq!(after(&[4, 4], &[1.0, 50.0], 0.1, false), [7, 1]);
        assert_eq!(after(&[4, 4], &[1.0, 50.0], 0.1, true), [6, 2]);
    }

    #[test]
    fn each_shard_belongs_to_one_member() {
        for (shards, members) in (1..40).flat_map(|shards| (1..6).map(move |n| (shards, n))) {
            let speeds: Vec<f64> = (0..members).map(|i| f64::from(1 + i * 7 % 5)).collect();
            let by_speed = [1, 2].map(|unit| Division::by_speed(shards, unit, &speeds));
            let even = Division::even(shards, speeds.len());
            for division in by_speed.into_iter().flatten().chain([even]) {
                let ranks = 0..speeds.len();
                let mut all: Vec<u32> = ranks.flat_map(|rank| division.shards(rank)).collect();
                all.sort_unstable();
                assert_eq!(all, (0..shards).collect::<Vec<_>>(), "{division:?}");
            }
        }
    }
}
