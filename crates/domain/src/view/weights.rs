//! Explains why the fleet does not have the weights of a sweep's best trial.

use crate::cluster::{Cluster, DROPPED, Sweep, Trial, TrialState};
use crate::model::fault::{AttemptEnd, LostCause};
use crate::spec::{ModelSpec, TrialValue};

/// Artifacts with these endings are not weights. Any other artifact may be.
const NON_WEIGHT_EXTENSIONS: [&str; 14] = [
    ".csv", ".html", ".jpg", ".jsonl", ".log", ".md", ".out", ".pdf", ".png", ".py", ".svg",
    ".tsv", ".yaml", ".yml",
];

/// Why the best trial's weights are missing. `None` if the fleet has the weights, if the sweep has
/// not ended, or if its trials have no weights by design.
pub(super) fn why_missing(cluster: &Cluster, sweep: &Sweep) -> Option<String> {
    let is_program = sweep.spec.program.is_some();
    let has_model = is_program || !matches!(sweep.spec.model, ModelSpec::Noop { .. });
    if !sweep.state.is_terminal() || sweep.spec.is_external() || !has_model {
        return None;
    }

    let trial = sweep.winner()?;
    let files = super::artifacts_of(cluster, sweep.id_of(trial.number), &Default::default());
    let has_packed = sweep
        .outputs(trial.number)
        .iter()
        .any(|set| set.files.packed.is_some());
    let may_have_weights_file = has_packed || files.iter().any(|file| may_be_weights(&file.name));
    let has_lost_files = !sweep.not_kept(trial.number).is_empty() || loss(&trial).is_some();

    // Artifacts count as the final weights only if the program completed without checkpoints.
    // Otherwise they may be incomplete, or from another epoch.
    let has_dropped_checkpoints = sweep.has_dropped_checkpoints(trial.number);
    let are_files_final = trial.state == TrialState::Completed
        && trial.checkpoints.is_empty()
        && !has_dropped_checkpoints;
    if has_checkpoint_of_value(sweep, &trial)
        || (may_have_weights_file && are_files_final && !has_lost_files)
    {
        return None;
    }

    let mut why = match (loss(&trial), sweep.not_kept(trial.number).first()) {
        _ if has_dropped_checkpoints => format!("its checkpoints were {DROPPED}, which got worse later"),
        (Some(cause), _) => format!("it was lost before the upload had ended ({cause})"),
        (_, Some(note)) => note.clone(),
        _ if !is_program => "checkpoint.keep has left them out, or they were deleted".to_owned(),
        _ if !trial.checkpoints.is_empty() => "no checkpoint of that epoch is stored".to_owned(),
        _ if trial.state == TrialState::Completed => {
            "no checkpoint was saved, and no file with weights was kept".to_owned()
        }
        _ if may_have_weights_file => "it was stopped, and has no checkpoint".to_owned(),
        _ => "it was stopped before its program saved one; save after each epoch, and name the file in checkpoint.files"
            .to_owned(),
    };

    if let Some(last) = trial.last_checkpoint() {
        why += &format!("; its last checkpoint is of epoch {}", last.epoch);
    }
    if may_have_weights_file {
        why += "; its kept files may have the weights, or those of another epoch";
    }

    Some(why)
}

/// Why the last attempt of an ended trial could not upload its files.
pub(super) fn loss(trial: &Trial) -> Option<LostCause> {
    match trial.history.last()?.ended {
        Some((_, AttemptEnd::Lost(cause))) if trial.state.is_terminal() => Some(cause),
        _ => None,
    }
}

fn has_checkpoint_of_value(sweep: &Sweep, trial: &Trial) -> bool {
    // A mean belongs to no single evaluation, so any checkpoint will do.
    let is_mean = sweep.spec.objective.trial_value() == TrialValue::Mean
        || sweep.spec.is_mean_over_instances();
    let value = sweep.standing(trial).value;
    let evaluations = trial
        .observations
        .iter()
        .filter(|observation| Some(observation.value) == value);
    trial
        .checkpoints
        .iter()
        .any(|checkpoint| match checkpoint.value {
            _ if is_mean => true,
            Some(saved_value) => Some(saved_value) == value,
            None => evaluations
                .clone()
                .any(|observation| observation.epoch == checkpoint.epoch),
        })
}

fn may_be_weights(name: &str) -> bool {
    let file = name.rsplit('/').next().unwrap_or(name);
    let is_log = file.contains("tfevents") || (file.ends_with(".txt") && !file.contains("model"));
    let is_settings =
        file.ends_with(".json") && !file.contains("model") && !file.contains("weights");
    !is_log
        && !is_settings
        && !NON_WEIGHT_EXTENSIONS
            .iter()
            .any(|extension| file.ends_with(extension))
}
