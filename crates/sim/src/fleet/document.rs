//! The result of a simulation: the document of `sweep show`, with virtual times and statistics of
//! the workers.

use bonfire_domain::view::{self, SweepDocument};
use serde::{Deserialize, Serialize};

use super::TableFleet;

/// The output of `sim SPEC --table FILE -o json`. Times are virtual and start at the Unix epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SimDocument {
    #[serde(flatten)]
    pub sweep: SweepDocument,
    /// The best value after 1, 2, 3, ... finished trials. Null until a trial has a value.
    pub best_over_trials: Vec<Option<f64>>,
    /// Each new best value of all trials, finished or not, and its time.
    pub best_over_time: Vec<BestAt>,
    /// Time from the submission to the end.
    pub virtual_seconds: f64,
    /// The share of all workers' time spent on training, including work that was lost later.
    pub utilisation: f64,
    pub workers: u32,
    /// How many times a worker failed.
    pub workers_lost: u32,
    /// `synthetic` if the values before the end of training were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub curve: Option<String>,
}

/// A value that was the best so far, `seconds` after the submission.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BestAt {
    pub seconds: f64,
    pub value: f64,
}

impl TableFleet {
    /// The current document, or `None` if there is no sweep yet.
    pub fn document(&self) -> Option<SimDocument> {
        let wall = self.time().wall;
        let mut sweep = view::sweep(&self.cluster, self.sweep?, wall)?;
        sweep.spec_digest = self.spec_digest.hex();
        let workers = self.workers.len() as u32;
        let duration_ms = self.queue.now();
        let all_workers_ms = duration_ms as f64 * f64::from(workers);
        Some(SimDocument {
            sweep,
            best_over_trials: self.best_over_trials.clone(),
            best_over_time: self.best_over_time.clone(),
            virtual_seconds: duration_ms as f64 / 1e3,
            utilisation: if duration_ms == 0 {
                0.0
            } else {
                self.busy_ms as f64 / all_workers_ms
            },
            workers,
            workers_lost: self.workers_lost,
            curve: self.trainer.is_synthetic().then(|| "synthetic".to_owned()),
        })
    }
}
