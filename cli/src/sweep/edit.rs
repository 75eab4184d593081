//! `sweep edit`: changes settings of a sweep while it runs.

use bonfire_coordinator::bodies::{EditBody, Edited};
use serde_json::json;

use crate::args::{EditSweep, Global};
use crate::connect::{IfMissing, Link, documents};
use crate::output::errors::Outcome;
use crate::output::{print_result, text};
use crate::sweep::find;

/// # Errors
/// Exit 2 if a setting cannot change, a value is invalid, or the sweep has ended. Then nothing is changed.
pub async fn run(global: &Global, args: &EditSweep) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let name = find(&link, &args.sweep).await?.sweep;
    let set = args
        .overrides
        .iter()
        .map(|(path, value)| (path.clone(), json!(value)));
    let body = EditBody { set: set.collect() };
    let path = format!("{}/edit", documents::sweep_path(&name));
    let answer = link.api().post(&path, &body).await;
    let answer: Edited = answer.map_err(|failure| failure.context(&name))?;
    let line = |change: &String| format!("{name}: changed {}", text::visible(change));
    let lines: Vec<String> = answer.changes.iter().map(line).collect();
    print_result(&answer, || match lines.is_empty() {
        true => format!("{name} already has these settings"),
        false => lines.join("\n"),
    })
}
