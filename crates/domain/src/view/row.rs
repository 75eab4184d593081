//! A trial in a list.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{MeanDocument, TrialStatus, exclusion_text, parameters_json, weights};
use crate::cluster::{ExtraTraining, Metrics, Ranking, Standing, Sweep, Trial, TrialMetrics};
use crate::model::training_count::TrainingCount;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialRow {
    pub trial: String,
    pub number: u32,
    pub state: TrialStatus,
    pub attempts: u32,
    pub value: Option<f64>,
    pub epochs: u64,
    /// For a running built-in trial: the epochs at its last logged step, including the fraction of
    /// the current epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epochs_trained: Option<f64>,
    /// Set for a program that counts steps instead of epochs. With `unit: step`, `epochs` has the
    /// same number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<u64>,
    pub parameters: BTreeMap<String, serde_json::Value>,
    pub worker: Option<String>,
    pub reason: Option<String>,
    /// The checkpoint from which the trial was forked.
    #[serde(default)]
    pub parent: Option<String>,
    /// The trial that this trial repeats with another seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeats: Option<String>,
    /// The seed of a repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Whether the trial's metrics meet the requirements in `search.require`. Omitted if there are
    /// no requirements, or the answer is not known yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feasible: Option<bool>,
    /// By how much the trial misses the requirements that it breaks, summed. Omitted if infinite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub violation: Option<f64>,
    /// Last values of the metrics that requirements and further objectives use, if they are finite.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metrics: BTreeMap<String, f64>,
    /// The best value up to each rung that the trial has reached, lowest rung first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub at_rungs: Vec<f64>,
    /// With several objectives: the value of each objective at the evaluation where the first
    /// objective was best. Omitted if any value is not finite.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<f64>,
    /// Whether the trial is on the Pareto front. Only set with several objectives, and if all
    /// trials are shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pareto: Option<bool>,
    /// Files and checkpoints that were too large or could not be kept, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_kept: Vec<String>,
    /// Whether `checkpoint.keep.trials` has deleted the trial's checkpoints.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checkpoints_dropped: bool,
    /// For a program that saves checkpoints: the training behind its newest weights, over all
    /// attempts that have led to these weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trained: Option<TrainingCount>,
    /// Set if a restart has given the trial more training.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extra_training: Option<ExtraTraining>,
    /// The trial's place in the ranking, from 1. Only set if all trials are shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<u32>,
    /// Why the trial cannot win, although it has a value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded: Option<String>,
    /// The checkpoint with the trial's value, or else its best one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub best_checkpoint: Option<String>,
    /// Set for the candidates of `search.confirm`, once all repeats have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<MeanDocument>,
}

impl TrialRow {
    /// How far the trial has come, and in which unit: `step` or `epoch`.
    pub fn length(&self) -> (u64, &'static str) {
        self.steps
            .map_or((self.epochs, "epoch"), |steps| (steps, "step"))
    }

    /// The epochs so far, with the fraction of the current epoch if that is known.
    pub fn fractional_epochs(&self) -> f64 {
        self.epochs_trained.unwrap_or(0.0).max(self.epochs as f64)
    }
}

/// Keeps the metrics that JSON can represent: JSON has neither infinity nor NaN.
pub(super) fn finite(mut metrics: Metrics) -> Metrics {
    metrics.retain(|_, value| value.is_finite());
    metrics
}

/// The number of epochs that a trial has trained.
pub(super) fn epochs(sweep: &Sweep, trial: &Trial) -> u64 {
    match (
        sweep.report_times.get(&trial.number),
        trial.checkpoints.last(),
    ) {
        // The final value of an external trial is stored under an extra epoch, which does not
        // count.
        (Some(reports), _) => reports.iter().map(|(unit, _)| *unit).max().unwrap_or(0),
        // A program without an objective reports no evaluations.
        (_, checkpoint) if trial.observations.is_empty() => {
            let by_steps = sweep.spec.program.iter().any(|program| program.by_steps);
            let reported = sweep.progress(trial).map(|progress| {
                if by_steps {
                    progress.step
                } else {
                    progress.epoch
                }
            });
            reported
                .max(checkpoint.map(|checkpoint| checkpoint.epoch))
                .unwrap_or(0)
        }
        _ => trial.epochs(),
    }
}

/// A trial in a list.
pub fn trial_row(sweep: &Sweep, trial: &Trial) -> TrialRow {
    row_with(sweep, trial, &sweep.standing(trial))
}

fn row_with(sweep: &Sweep, trial: &Trial, standing: &Standing) -> TrialRow {
    let label = sweep.label_of(trial.number);
    // External trials have no worker.
    let worker = trial.history.last().map(|record| record.worker.clone());
    let metrics = sweep.metrics_of(trial.number);
    let values = sweep.objective_values(trial);
    let repeat = sweep.repeat(trial.number);

    TrialRow {
        repeats: repeat.map(|repeat| sweep.label_of(repeat.of)),
        seed: repeat.map(|repeat| repeat.seed),
        best_checkpoint: standing.checkpoint.map(|step| format!("{label}@{step}")),
        trial: label,
        number: trial.number,
        state: trial.state.into(),
        attempts: trial.highest_attempt().0,
        value: standing.value,
        epochs: epochs(sweep, trial),
        epochs_trained: None,
        steps: steps(sweep, trial),
        parameters: parameters_json(&trial.parameters),
        worker: worker.filter(|name| !name.is_empty()),
        reason: sweep
            .why_trial_paused_in_place(trial)
            .or_else(|| trial.why())
            .or_else(|| sweep.why_preempted(trial)),
        parent: trial
            .parent
            .map(|(number, step)| format!("{}@{step}", sweep.label_of(number))),
        feasible: metrics.and_then(TrialMetrics::is_feasible),
        violation: metrics
            .and_then(TrialMetrics::violation)
            .filter(|violation| violation.is_finite()),
        metrics: finite(sweep.required_metrics(trial.number)),
        at_rungs: at_rungs(sweep, trial),
        values: values
            .filter(|values| values.iter().all(|value| value.is_finite()))
            .unwrap_or_default(),
        pareto: standing.is_on_front,
        not_kept: not_kept(sweep, trial),
        checkpoints_dropped: sweep.has_dropped_checkpoints(trial.number),
        trained: sweep.training_count(trial).map(|count| count.total),
        extra_training: standing.extra_training,
        place: standing.place,
        excluded: exclusion_text(sweep, standing),
        confirmed: MeanDocument::of(standing),
    }
}

/// The number of steps, for a program that counts steps or has reported no epoch.
pub(super) fn steps(sweep: &Sweep, trial: &Trial) -> Option<u64> {
    if sweep.spec.program.as_ref()?.by_steps {
        return Some(epochs(sweep, trial));
    }

    let evaluated = trial
        .observations
        .iter()
        .map(|observation| observation.step)
        .max();
    let saved = trial.checkpoints.last().map(|checkpoint| checkpoint.step);
    let reported = sweep.progress(trial).map(|progress| progress.step);
    evaluated
        .or(saved)
        .max(reported)
        .filter(|step| *step > 0 && epochs(sweep, trial) == 0)
}

fn not_kept(sweep: &Sweep, trial: &Trial) -> Vec<String> {
    let mut notes: Vec<String> = sweep.not_kept(trial.number);
    if sweep.spec.program.is_some()
        && let Some(cause) = weights::loss(trial)
    {
        let worker = trial.history.last().map_or("", |last| &last.worker);
        let whereabouts = if sweep.has_delivered(trial) {
            format!(
                "what its worker still had is in the artifacts below attempt-{}",
                trial.attempt.0
            )
        } else {
            format!(
                "its files are in the data folder of {worker}, and are stored when a worker starts there"
            )
        };
        notes.push(format!(
            "its last attempt was lost ({cause}): {whereabouts}"
        ));
    }
    notes
}

fn at_rungs(sweep: &Sweep, trial: &Trial) -> Vec<f64> {
    let goal = sweep.spec.objective.goal;
    let metrics = sweep.metrics_of(trial.number);
    let may_be_feasible = |step| metrics.is_none_or(|metrics| metrics.may_be_feasible_at(step));
    let mut rungs = sweep.scheduler().all_rungs().into_iter().peekable();
    let mut best = None;
    let mut values = Vec::new();

    for observation in &trial.observations {
        let value = observation.value;
        if may_be_feasible(observation.step) && best.is_none_or(|best| goal.better(value, best)) {
            best = Some(value);
        }
        while let Some(best) = best
            && rungs.next_if(|rung| *rung <= observation.epoch).is_some()
        {
            values.push(best);
        }
    }

    values
}

/// All trials of a sweep, by their numbers.
pub fn trial_rows(sweep: &Sweep) -> Vec<TrialRow> {
    let trials = sweep.trials();
    let mut standings = Ranking::new(sweep).of_all(&trials);
    standings.sort_by_key(|standing| standing.number);
    let rows = trials.iter().zip(&standings);
    rows.map(|(trial, standing)| row_with(sweep, trial, standing))
        .collect()
}
