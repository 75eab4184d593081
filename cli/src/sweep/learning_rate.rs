//! Says what becomes of the learning rate when a trial continues with another plan.

use bonfire_client::{Client, documents, text};
use bonfire_domain::spec::Spec;
use bonfire_domain::validate::batches_per_epoch;
use bonfire_domain::view::TrialDocument;
use bonfire_engine::learning_rate;
use bonfire_serving::model::weights::prepared;

use crate::output::note;

/// A rate that grows by more than this factor may undo some of the training.
const JUMP: f64 = 2.0;

/// Prints the change of the rate at the start of a trial's last stage, unless that stage begins
/// before `from_step`. The trial continues in any case, so a failure to find the rate is ignored.
pub async fn note_last_stage(client: &Client, trial: &TrialDocument, from_step: u64) {
    let last = trial.stages.last();
    let Some(step) = last
        .map(|stage| stage.from_step)
        .filter(|step| *step >= from_step)
    else {
        return;
    };

    let name = &trial.row.trial;
    let spec_at = |step| documents::trial_spec(&trial.at_step(step).spec, name);
    if let (Ok(old), Ok(new)) = (spec_at(step), spec_at(step + 1))
        && let Ok(Some(rows)) = prepared(client, trial).await
        && let Some(change) = describe(&old, &new, rows.train.rows, step)
    {
        note(&format!("{name}: {change}"));
    }
}

/// Compares the rate of the last step with the `old` spec and of the first step with the `new`
/// spec. `None` for models without a schedule.
///
/// - `rows`: the number of training rows.
/// - `step`: the number of completed steps.
pub fn describe(old: &Spec, new: &Spec, rows: u64, step: u64) -> Option<String> {
    if !new.trains_network() {
        return None;
    }
    let before = rate(old, rows, step.checked_sub(1)?);
    let after = rate(new, rows, step);
    if before == after {
        return Some(format!("the learning rate stays at {}", rounded(after)));
    }

    let mut change = format!(
        "the learning rate goes from {} to {} after step {step}",
        rounded(before),
        rounded(after)
    );
    if old.train.epochs != new.train.epochs && new.schedule_depends_on_epochs() {
        change += &format!(
            ", and the schedule is now planned for {} epochs instead of {}",
            new.train.epochs, old.train.epochs
        );
    }
    if after > JUMP * before && old.optimizer.lr == new.optimizer.lr {
        change += ". The model may first get worse; for a lower rate, use bonfire trial fork with --set optimizer.lr=RATE";
    }
    Some(change)
}

/// The rate of the step that follows `completed` steps.
fn rate(spec: &Spec, rows: u64, completed: u64) -> f64 {
    // The schedule counts the batches of one model.
    let batches = batches_per_epoch(spec, rows).max(1);
    let steps = steps_per_epoch(spec, rows);
    let total = batches.saturating_mul(spec.budget());
    let position = completed.saturating_mul(batches) / steps;
    learning_rate(&spec.optimizer, &spec.schedule, total, batches, position)
}

/// A step may have several batches, and the models of all folds take their steps in turn.
pub fn steps_per_epoch(spec: &Spec, rows: u64) -> u64 {
    let models = u64::from(spec.data.as_ref().map_or(1, |data| data.split.models()));
    if spec.model.is_trees() {
        return models;
    }
    let batches_per_step = spec
        .train
        .strategy
        .map_or(1, |local| local.inner_steps.into());
    batches_per_epoch(spec, rows)
        .max(1)
        .div_ceil(batches_per_step)
        * models
}

/// With three significant digits.
fn rounded(rate: f64) -> String {
    text::number(format!("{rate:.2e}").parse().unwrap_or(rate))
}
