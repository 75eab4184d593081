//! `sweep edit`: changes settings of a sweep. One that has ended continues with them.

use bonfire_client::sweep::own;
use bonfire_client::{Error, documents, text};
use bonfire_domain::view::SweepStatus;
use bonfire_proto::bodies::{EditBody, Edited};
use serde_json::json;

use crate::args::{EditSweep, Global};
use crate::connect::local::Owner;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{note, print_result};
use crate::sweep::validate::show_warnings;

/// # Errors
/// Exit 2 if a setting cannot change, a value is invalid, or an ended sweep gets nothing to do.
/// Then nothing is changed.
pub async fn run(global: &Global, args: &EditSweep) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let before = own::find_sweep(&link.fleet, &args.sweep).await?;
    let name = &before.sweep;
    let answer = send(&link, name, &args.overrides)
        .await
        .map_err(|failure| failure.context(name))?;
    show_warnings(&answer.warnings);
    let outcome = print_result(&answer, || describe(name, &answer.changes));
    if before.state != SweepStatus::Running
        && documents::find_sweep(&link.fleet, name).await?.state == SweepStatus::Running
    {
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
pub fn describe(name: &str, changes: &[String]) -> String {
    if changes.is_empty() {
        return format!("{name} already has these settings");
    }
    let line = |change: &String| format!("{name}: changed {}", text::visible(change));
    changes.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Asks the coordinator to edit the sweep with this name.
///
/// # Errors
/// Its refusal. Then nothing is changed.
pub async fn send(
    link: &Link,
    name: &str,
    overrides: &[(String, String)],
) -> Result<Edited, Error> {
    let set = overrides
        .iter()
        .map(|(path, value)| (path.clone(), json!(value)));
    let body = EditBody { set: set.collect() };
    let path = format!("{}/edit", documents::sweep_path(name));
    link.api().post(&path, &body).await
}
