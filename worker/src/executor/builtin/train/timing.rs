//! Reports where the time of an attempt goes. A lap is the time between two such reports.

use bonfire_domain::model::time_use::PARALLEL_OVERHEAD;
use bonfire_domain::validate::outputs_of;
use bonfire_runtime::protocol::frames::ExecutorMessage;

use super::Training;
use super::advice::Sharding;
use crate::executor::builtin::stopwatch::Lap;

/// The lengths of the first laps; the last number repeats. Laps are short, because a killed attempt
/// never reports its last lap.
const LAP_SECONDS: [f64; 3] = [1.0, 2.0, 4.0];

#[derive(Default)]
pub(super) struct TimeReports {
    laps: usize,
    /// Whether the last lap was slow enough for advice.
    was_slow: bool,
    has_advised: bool,
}

impl Training<'_> {
    /// Must be called after each step.
    pub(super) fn report_time(&mut self) {
        let seconds = LAP_SECONDS[self.time_reports.laps.min(LAP_SECONDS.len() - 1)];
        let Some(lap) = self.report_lap(seconds) else {
            return;
        };

        // The first lap gives no advice, because it includes connecting and compiling kernels.
        self.time_reports.laps += 1;
        if self.time_reports.laps == 1 || self.time_reports.has_advised {
            return;
        }

        // Two laps must agree, because one lap may have waited for a lost worker.
        let advice = self.sharding().and_then(|sharding| sharding.advise(&lap));
        let was_slow = std::mem::replace(&mut self.time_reports.was_slow, advice.is_some());
        if was_slow && let Some(text) = advice {
            self.time_reports.has_advised = true;
            let topic = PARALLEL_OVERHEAD.to_owned();
            self.trial
                .outbox
                .send(&ExecutorMessage::Warning { topic, text });
        }
    }

    pub(super) fn report_last_time(&mut self) {
        self.report_lap(0.0);
    }

    fn report_lap(&mut self, seconds_min: f64) -> Option<Lap> {
        let lap = self.models.stopwatch.take_lap(seconds_min)?;
        if !self.trial.is_reporter() {
            return None;
        }
        self.trial.outbox.send(&ExecutorMessage::TimeUse(lap.time));
        Some(lap)
    }

    /// How batches are sharded. `None` on one worker, and with local updates, where the number of
    /// shards is part of the training method.
    fn sharding(&self) -> Option<Sharding> {
        let spec = &self.trial.spec;
        let workers = self.training_group.as_ref()?.size();
        if workers <= 1 || spec.train.strategy.is_some() {
            return None;
        }

        let manifest = self.models.manifest();
        let shard_rows = spec.rows_per_pass() as usize;
        Some(Sharding {
            workers,
            shards_min: spec.resources.workers.into(),
            shards: spec.virtual_shards() as usize,
            own_shards: self.models.own_shards(),
            shard_rows,
            passes: self.models.passes(shard_rows),
            overhead_rows: spec.overhead_rows(&manifest.input, outputs_of(&manifest.output)),
        })
    }
}
