//! The values that a trial has reported.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::LogIndex;

/// Metrics by name.
pub type Metrics = BTreeMap<String, f64>;

/// The value of the first objective at one evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// The log entry that recorded the observation.
    pub index: LogIndex,
    pub step: u64,
    pub epoch: u64,
    pub value: f64,
}

/// Metrics of one trial. `cluster/trial/metrics.rs` explains the terms.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrialMetrics {
    /// The last values of the metrics that requirements or further objectives use. Also holds the
    /// metrics on the test rows, as of the best evaluation.
    pub(crate) values: Metrics,
    /// By step, the amount by which an evaluation violates the requirements.
    pub(crate) violations: BTreeMap<u64, f64>,
    /// Step of the first evaluation that was checked against the requirements.
    pub(crate) first_checked_step: Option<u64>,
    /// Whether any evaluation meets the requirements.
    pub(crate) is_feasible: bool,
    /// The values of the further objectives at each evaluation, by step.
    pub(crate) further_objectives: BTreeMap<u64, Vec<f64>>,
}

/// What later attempts may change in a trial without storing a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ValuesAtLoss {
    pub observations: Vec<Observation>,
    pub value: Option<f64>,
    pub metrics: Option<TrialMetrics>,
    pub exact: bool,
    pub shifted_ms: i64,
}
