//! The documents of a sweep's warnings.

use serde::{Deserialize, Serialize};

use crate::cluster::{Sweep, Warning};
use crate::model::arguments::argument_warnings;
use crate::model::time_use::PARALLEL_OVERHEAD;

/// The topic of the warning that a program's value belongs to several models, such as folds, and so
/// to no single checkpoint.
pub const SEVERAL_MODELS: &str = "several-models";

/// A sign that the results of a sweep are not what its user wants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WarningDocument {
    pub topic: String,
    pub text: String,
    /// The first trials that had this warning. Empty if the warning follows from the spec alone.
    pub trials: Vec<String>,
}

impl WarningDocument {
    /// The warning's text, prefixed with the name of its first trial.
    pub fn line(&self) -> String {
        match &self.trials[..] {
            [] => self.text.clone(),
            [trial] => format!("{trial}: {}", self.text),
            [trial, ..] => format!("{trial} and others: {}", self.text),
        }
    }
}

/// The warnings that workers have reported.
pub(super) fn reported(sweep: &Sweep) -> Vec<WarningDocument> {
    let document = |warning: &Warning| WarningDocument {
        topic: warning.topic.clone(),
        text: warning.text.clone(),
        trials: warning
            .trials
            .iter()
            .map(|number| sweep.label_of(*number))
            .collect(),
    };

    // The warning about parallel overhead advises fewer workers or virtual shards. It is dropped
    // once an edit has left at most one shard per worker.
    let spec = &sweep.spec;
    let has_followed_advice =
        sweep.is_edited() && spec.virtual_shards() <= u32::from(spec.resources.workers);
    sweep
        .warnings()
        .iter()
        .filter(|warning| !(has_followed_advice && warning.topic == PARALLEL_OVERHEAD))
        .map(document)
        .collect()
}

/// The warnings about the spec's command, those that workers have reported, and the warnings about
/// the ranking.
pub(super) fn all(sweep: &Sweep) -> Vec<WarningDocument> {
    let problems = argument_warnings(&sweep.spec).into_iter();
    let of_spec = problems.map(|problem| WarningDocument {
        topic: "cargo-run".to_owned(),
        text: problem.to_string(),
        trials: Vec::new(),
    });
    let of_ranking = super::stages::schedule_warning(sweep);
    let of_trials = reported(sweep).into_iter().chain(of_ranking);
    of_spec.chain(of_trials).collect()
}
