//! Notes for a model that is not quite the one whose value is shown for its trial.

use bonfire_client::{REFIT_OF, text};
use bonfire_domain::description::ModelDescription;
use bonfire_domain::view::{CheckpointDocument, TrialDocument};

/// A note if a checkpoint stands for its trial, but has another value.
pub fn value_note(checkpoint: &CheckpointDocument, trial: &TrialDocument) -> Option<String> {
    let value = trial
        .row
        .value
        .filter(|value| Some(*value) != checkpoint.value)?;
    let own = match checkpoint.value {
        Some(own) => format!("has the value {}", text::number(own)),
        None => "was not evaluated".to_owned(),
    };
    let has_value = |other: &&CheckpointDocument| other.value == Some(value);
    let best = match trial.checkpoints.iter().find(has_value) {
        Some(_) => "add --best for that model",
        None => "there is no checkpoint of that evaluation",
    };
    Some(format!(
        "this is {}, which {own}. The trial's value is {}; {best}",
        checkpoint.checkpoint,
        text::number(value)
    ))
}

/// A note if a described model is one of several folds.
pub fn fold_note(description: &ModelDescription) -> Option<String> {
    let folds = description.folds()?;
    Some(format!(
        "this is the model of the first of {folds} folds, and the trial's metrics are the means over all {folds}. For one model of all rows, run: bonfire trial refit {}",
        description.trial
    ))
}

/// The trial that a described model repeats on all rows.
pub fn refit_of(description: &ModelDescription) -> Option<&str> {
    description.tag(REFIT_OF)
}

/// A note if a described model is a refit.
pub fn refit_note(description: &ModelDescription) -> Option<String> {
    let trial = refit_of(description)?;
    Some(format!(
        "{trial} was trained again on all rows. No rows were left to measure this model, so see that trial for results"
    ))
}
