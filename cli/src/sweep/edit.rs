//! `sweep edit`: changes settings of a sweep while it runs.

use bonfire_coordinator::bodies::{EditBody, Edited};
use serde_json::json;

use crate::args::{EditSweep, Global};
use crate::connect::{IfMissing, Link, documents};
use crate::output::errors::{Failure, Outcome};
use crate::output::{print_result, text};
use crate::sweep::find;

/// # Errors
/// Exit 2 if a setting cannot change, a value is invalid, or the sweep has ended. Then nothing is changed.
pub async fn run(global: &Global, args: &EditSweep) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let name = find(&link, &args.sweep).await?.sweep;
    let answer = send(&link, &name, &args.overrides).await?;
    let line = |change: &String| format!("{name}: changed {}", text::visible(change));
    let lines: Vec<String> = answer.changes.iter().map(line).collect();
    print_result(&answer, || match lines.is_empty() {
        true => format!("{name} already has these settings"),
        false => lines.join("\n"),
    })
}

/// Asks the coordinator to edit the sweep with this name.
///
/// # Errors
/// Its refusal.
pub async fn send(
    link: &Link,
    name: &str,
    overrides: &[(String, String)],
) -> Result<Edited, Failure> {
    let set = overrides
        .iter()
        .map(|(path, value)| (path.clone(), json!(value)));
    let body = EditBody { set: set.collect() };
    let path = format!("{}/edit", documents::sweep_path(name));
    let answer = link.api().post(&path, &body).await;
    answer.map_err(|failure| failure.context(name))
}
