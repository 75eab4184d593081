//! `sweep edit`: changes settings of a sweep. One that has ended continues with them.

use bonfire_coordinator::bodies::{EditBody, Edited};
use bonfire_domain::spec::Spec;
use serde_json::json;

use crate::args::{EditSweep, Global};
use crate::connect::local::Owner;
use crate::connect::{IfMissing, Link, documents};
use crate::output::errors::{Failure, Outcome};
use crate::output::{note, print_result, text};
use crate::sweep::{change, find};

/// # Errors
/// Exit 2 if a setting cannot change, a value is invalid, or an ended sweep gets nothing to do. Then nothing is changed.
pub async fn run(global: &Global, args: &EditSweep) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let before = find(&link, &args.sweep).await?;
    let name = &before.sweep;
    let answer = send(&link, name, &args.overrides).await?;
    let outcome = print_result(&answer, || describe(name, &answer));
    if before.state != "running" && find(&link, name).await?.state == "running" {
        note(&match link.owner() {
            Owner::Fleet => format!("{name} continues"),
            _ => format!(
                "continue it with: bonfire sweep resume {name}{}",
                link.flags()
            ),
        });
    }
    outcome
}

/// One line for each change.
pub fn describe(name: &str, answer: &Edited) -> String {
    if answer.changes.is_empty() {
        return format!("{name} already has these settings");
    }
    let line = |change: &String| format!("{name}: changed {}", text::visible(change));
    Vec::from_iter(answer.changes.iter().map(line)).join("\n")
}

/// Asks the coordinator to edit the sweep with this name.
///
/// # Errors
/// Its refusal, or the edit does not fit the rows or the memory.
pub async fn send(
    link: &Link,
    name: &str,
    overrides: &[(String, String)],
) -> Result<Edited, Failure> {
    // The coordinator explains edits that are invalid in themselves. It may also know specs that this version cannot read.
    if let Ok(old) = Spec::from_canonical(&documents::spec_text(&link.fleet, name).await?)
        && let Ok(edit) = old.edit(overrides)
    {
        let dataset = find(link, name).await?.dataset;
        let checked = change::check(link, &old, &edit.spec, dataset.as_deref()).await;
        checked.map_err(|failure| failure.context(name))?;
    }
    let set = overrides
        .iter()
        .map(|(path, value)| (path.clone(), json!(value)));
    let body = EditBody { set: set.collect() };
    let path = format!("{}/edit", documents::sweep_path(name));
    let answer = link.api().post(&path, &body).await;
    answer.map_err(|failure| failure.context(name))
}
