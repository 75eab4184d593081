//! Decides whether a trial on several workers would be much faster with fewer workers, or with
//! fewer virtual shards (the parts into which each batch is divided).

use crate::executor::builtin::stopwatch::Lap;

/// The smallest speedup that is worth a warning. A smaller speedup may be an error of the estimate.
const SPEEDUP_MIN: f64 = 1.3;

/// How a batch is divided.
pub(super) struct Sharding {
    pub workers: usize,
    pub shards: usize,
    /// The fewest shards that the spec's workers allow.
    pub shards_min: usize,
    /// The number of this worker's shards.
    pub own_shards: usize,
    /// The number of forward and backward passes in which this worker computes its shards.
    pub passes: usize,
    pub shard_rows: usize,
    /// The fixed cost of a pass, as a number of rows. See `Spec::overhead_rows`.
    pub overhead_rows: Option<f64>,
}

impl Sharding {
    /// Estimates how long `lap` would have taken with the fewest shards, and on one worker. If
    /// either is much faster, returns advice to use the faster of the two.
    pub fn advise(&self, lap: &Lap) -> Option<String> {
        let time = &lap.time;
        let pass_seconds = time.computing_seconds - lap.update_seconds;
        let overhead_rows = self.overhead_rows.unwrap_or(0.0);
        let own_rows = (self.own_shards * self.shard_rows) as f64;
        let per_row = pass_seconds / (own_rows + self.passes as f64 * overhead_rows);
        let per_pass = per_row * overhead_rows;

        let saved_passes = self
            .passes
            .saturating_sub(self.shards_min.div_ceil(self.workers));
        let with_fewest_shards = time.seconds() - saved_passes as f64 * per_pass;
        let batch_factor = self.shards as f64 / self.own_shards as f64;
        let on_one_worker = batch_factor * (own_rows * per_row + time.data_seconds)
            + per_pass
            + self.workers as f64 * time.evaluation_seconds
            + lap.update_seconds
            + time.checkpoint_seconds;

        if time.seconds() < SPEEDUP_MIN * on_one_worker.min(with_fewest_shards) {
            return None;
        }

        let advice = if on_one_worker < with_fewest_shards {
            format!(
                "one worker would probably be much faster than {}, which spend {:.0} % of their time on the exchange: \
                 set resources.workers: 1 and train.virtual_shards: 1",
                self.workers,
                100.0 * time.exchange_seconds / time.seconds()
            )
        } else {
            format!(
                "a worker passes over the model {} times in each step, and fewer passes would probably be much faster: \
                 set train.virtual_shards: {}",
                self.passes, self.shards_min
            )
        };
        Some(format!(
            "{advice}. Fewer shards change the results, and may need more memory"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two workers with four shards of 16 rows each, which compute for ten seconds.
    #[track_caller]
    fn check(
        passes: usize,
        overhead_rows: Option<f64>,
        exchange_seconds: f64,
        expected: Option<&str>,
    ) {
        let sharding = Sharding {
            workers: 2,
            shards: 8,
            shards_min: 2,
            own_shards: 4,
            passes,
            shard_rows: 16,
            overhead_rows,
        };
        let mut lap = Lap::default();
        lap.time.computing_seconds = 10.0;
        lap.time.exchange_seconds = exchange_seconds;
        match (sharding.advise(&lap), expected) {
            (Some(advice), Some(setting)) => assert!(advice.contains(setting), "{advice}"),
            (advice, _) => assert_eq!(advice.as_deref(), expected),
        }
    }

    #[test]
    fn only_a_large_gain_is_named() {
        check(4, Some(0.3), 1.0, None);
        check(1, Some(20.0), 3.0, None);
        check(4, Some(20.0), 1.0, Some("virtual_shards: 2"));
        check(4, Some(20.0), 9.0, Some("workers: 1"));
        // Launches limit a small model on a GPU.
        check(4, Some(3_000.0), 1.0, Some("workers: 1"));
        check(4, None, 12.0, None);
        check(4, None, 20.0, Some("workers: 1"));
    }
}
