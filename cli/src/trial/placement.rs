//! `--set` of `trial resume` and `trial fork` for the workers and the device. These belong to the sweep, so it is edited.

use bonfire_domain::cluster::{check_fork, check_program_parameters};
use bonfire_domain::search::Assignment;
use bonfire_domain::spec::{Spec, is_placement_key};
use bonfire_domain::view::TrialDocument;

use crate::connect::Link;
use crate::output::errors::Failure;
use crate::output::{note, text};
use crate::sweep::edit;

type Overrides = Vec<(String, String)>;

/// The overrides that edit the sweep, and the others.
pub fn split(overrides: &[(String, String)]) -> (Overrides, Overrides) {
    let is_edit = |path: &str| is_placement_key(path) || path == "train.virtual_shards";
    overrides
        .iter()
        .cloned()
        .partition(|(path, _)| is_edit(path))
}

/// Checks a fork before its sweep is edited, so that a refused fork leaves the sweep unchanged.
///
/// # Errors
/// There is no such checkpoint, or the fork cannot continue from it.
pub fn check_fork_first(
    spec: &Spec,
    parent: &TrialDocument,
    step: Option<u64>,
    parameters: &Assignment,
) -> Result<(), Failure> {
    let trial = &parent.row.trial;
    let named = parent
        .checkpoints
        .iter()
        .filter(|checkpoint| step.is_none_or(|step| step == checkpoint.step));
    let checkpoint = named
        .max_by_key(|checkpoint| checkpoint.step)
        .ok_or_else(|| {
            let text = format!(
                "{trial} has no checkpoint at step {}",
                step.unwrap_or_default()
            );
            Failure::not_found(text).hint_command(format!("bonfire checkpoint list {trial}"))
        })?;
    let old = super::override_parameters(parent, &[]);
    if spec.program.is_some() {
        check_program_parameters(spec, &old, parameters).map_err(Failure::invalid)?;
    }
    check_fork(spec, &old, parameters, checkpoint.epoch).map_err(Failure::invalid)?;
    Ok(())
}

/// # Errors
/// The coordinator's refusal. Then nothing is changed.
pub async fn change(
    link: &Link,
    sweep: &str,
    overrides: &[(String, String)],
) -> Result<(), Failure> {
    if overrides.is_empty() {
        return Ok(());
    }
    for change in edit::send(link, sweep, overrides).await?.changes {
        let change = text::visible(&change);
        note(&format!("{sweep}: changed {change} for all its trials"));
    }
    Ok(())
}
