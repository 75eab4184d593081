//! `--set` of `trial resume` and `trial fork` for the workers and the device. These belong to the sweep, so it is edited.

use bonfire_domain::spec::is_placement_key;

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
