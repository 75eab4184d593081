//! The values that clients report for external trials.

use serde_json::json;

use super::time_text;
use crate::cluster::{Cluster, TrialState};
use crate::id::TrialId;

/// The reported values of an external trial, each with its metric, step and time. The time of a
/// final value is the end of the last attempt.
pub fn reported_values(cluster: &Cluster, id: TrialId) -> Vec<serde_json::Value> {
    let Some(sweep) = cluster.sweep(id.sweep) else {
        return vec![];
    };
    let Some(trial) = sweep.trial(id.number) else {
        return vec![];
    };

    let ended = match trial.history.last() {
        Some(record) if trial.state == TrialState::Completed => {
            record.ended.as_ref().map(|(at, _)| *at)
        }
        _ => None,
    };
    let last = trial.observations.len().saturating_sub(1);
    let times = sweep.report_times.get(&id.number);
    // The report times are in the same order as the observations. A final value has no time of its
    // own.
    let mut times = times.into_iter().flat_map(|times| times.iter()).peekable();

    let mut points = Vec::new();
    for (index, observation) in trial.observations.iter().enumerate() {
        let time = match times.next_if(|(unit, _)| *unit == observation.step) {
            Some((_, reported)) => Some(*reported),
            None if index == last => ended,
            None => None,
        };
        points.push(json!({
            "key": sweep.spec.objective.metric,
            "step": observation.step,
            "epoch": observation.epoch,
            "value": observation.value,
            "time": time.map(time_text),
        }));
    }
    points
}
