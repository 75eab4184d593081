//! `--set` of `trial resume` and `trial fork` for the workers, the device and `checkpoint.keep`.
//! These belong to the sweep, so it is edited.

use bonfire_client::{Error, text};
use bonfire_domain::spec::{is_placement_key, is_retention_key};
use bonfire_proto::wire::{Action, Change};

use crate::connect::Link;
use crate::output::note;
use crate::sweep::edit;
use crate::sweep::validate::show_warnings;

type Overrides = Vec<(String, String)>;

/// The overrides that edit the sweep, and the others.
pub fn split(overrides: &[(String, String)]) -> (Overrides, Overrides) {
    let is_edit = |path: &str| {
        is_placement_key(path) || is_retention_key(path) || path == "train.virtual_shards"
    };
    overrides
        .iter()
        .cloned()
        .partition(|(path, _)| is_edit(path))
}

/// Edits a sweep for a trial that waits to start.
///
/// # Errors
/// The coordinator's refusal. Then nothing is changed.
pub async fn change(link: &Link, sweep: &str, settings: &Overrides) -> Result<(), Error> {
    let edited = edit::send(link, sweep, settings)
        .await
        .map_err(|failure| failure.context(sweep))?;
    show(sweep, &edited.changes, &edited.warnings);
    Ok(())
}

/// Edits a sweep, and resumes or forks one of its trials. Returns the name of the trial that
/// trains.
///
/// # Errors
/// The coordinator's refusal. Then nothing is changed, unless the error says so.
pub async fn change_with(
    link: &Link,
    sweep: &str,
    settings: Overrides,
    action: Action,
) -> Result<String, Error> {
    let changed = link.fleet.change(Change { settings, action }).await?;
    show(sweep, &changed.changes, &changed.warnings);
    Ok(changed.name)
}

fn show(sweep: &str, changes: &[String], warnings: &[String]) {
    show_warnings(warnings);
    for change in changes {
        let change = text::visible(change);
        note(&format!("{sweep}: changed {change} for all its trials"));
    }
}
