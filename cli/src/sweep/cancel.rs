//! Cancels or deletes several sweeps: those of a user, or those of a pipeline.

use std::path::Path;

use bonfire_client::sweep::members;
use bonfire_client::{Error, documents};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::SweepRow;
use serde_json::json;

use super::{CANCELLED_MAX, forget_deleted, wait_for_end};
use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::dataset::remove::rows_of_steps;
use crate::output::errors::Outcome;
use crate::output::print_result;

/// # Errors
/// The user has no sweeps at all, which is usually a typing error, or the fleet refuses one.
pub async fn of_user(global: &Global, user: &str, save: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut rows = documents::sweeps(&link.fleet).await?;
    rows.retain(|row| row.owner.as_deref() == Some(user));
    if rows.is_empty() {
        let failure = Error::not_found(format!("no sweep belongs to {user}"));
        return Err(failure.hint_command("see bonfire sweep list"));
    }

    let names = cancel_all(&link, rows, save).await?;
    print_cancelled(&names, &format!("all sweeps of {user} have ended"))
}

/// `sweep cancel --pipeline`. `selector` is a step, or the pipeline's file.
///
/// # Errors
/// There is no such pipeline, or the fleet refuses a step.
pub async fn pipeline(global: &Global, selector: &str, save: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let rows = sweeps_of_pipeline(&link, selector).await?;
    let mut names = cancel_all(&link, rows, save).await?;

    // A step may have got its hand-over job just before it was cancelled.
    let mut rows = sweeps_of_pipeline(&link, selector).await?;
    rows.retain(|row| !names.contains(&row.sweep));
    names.extend(cancel_all(&link, rows, save).await?);

    // The coordinator ends with this command, and the next command may want to delete the steps.
    if link.local().is_some() {
        for name in &names {
            let _ = tokio::time::timeout(CANCELLED_MAX, wait_for_end(&link, name)).await;
        }
    }
    print_cancelled(&names, "all steps of the pipeline have ended")
}

/// `sweep delete --pipeline`. Also deletes the steps that have not started, and the imported rows.
///
/// # Errors
/// A step is still running, or another sweep needs a step. Nothing is deleted then.
pub async fn delete_pipeline(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let rows = sweeps_of_pipeline(&link, selector).await?;
    check_deletable(&link, &rows, selector)?;

    let names: Vec<String> = rows.iter().map(|row| row.sweep.clone()).collect();
    cancel_all(&link, rows, false).await?;
    for name in names.iter().rev() {
        let losses = super::send::losses_of_deletion(&link, name).await;
        let deleted = documents::control(&link.fleet, name, SweepAction::Delete).await;
        deleted.map_err(|error| Error::from(error).context(name))?;
        losses
            .iter()
            .for_each(|loss| crate::output::warn_always(loss));
        forget_deleted(&link, name);
    }

    let datasets = rows_of_steps(&link, &names).await?;
    print_result(&json!({ "deleted": names, "datasets": datasets }), || {
        let sweeps = names.iter().map(|name| format!("{name} is deleted\n"));
        let datasets = datasets
            .iter()
            .map(|name| format!("the dataset {name} is deleted\n"));
        sweeps.chain(datasets).collect()
    })
}

async fn sweeps_of_pipeline(link: &Link, selector: &str) -> Result<Vec<SweepRow>, Error> {
    let path = Path::new(selector);
    let extension = path.extension().and_then(|extension| extension.to_str());
    if matches!(extension, Some("yaml" | "yml" | "json")) {
        members::of_file(&link.fleet, path).await
    } else {
        members::of_step(&link.fleet, selector).await
    }
}

fn check_deletable(link: &Link, rows: &[SweepRow], selector: &str) -> Result<(), Error> {
    let flags = link.flags();
    for row in rows {
        let name = &row.sweep;
        let waits = row.step.as_ref().is_some_and(|step| step.waits);
        if row.state.is_open() && !waits {
            let failure = Error::failed(format!("{name} has not ended, so nothing is deleted"));
            return Err(failure.hint(format!("bonfire sweep cancel --pipeline {selector}{flags}")));
        }

        let mut followers = row.step.iter().flat_map(|step| &step.followers);
        let outsider = followers.find(|follower| {
            follower.state.is_open() && rows.iter().all(|row| row.sweep != follower.sweep)
        });
        if let Some(outsider) = outsider {
            let outsider = &outsider.sweep;
            let failure = Error::failed(format!(
                "{outsider} still needs {name}, so nothing is deleted"
            ));
            return Err(failure.hint(format!(
                "wait for its end, or use bonfire sweep cancel {outsider}{flags}"
            )));
        }
    }
    Ok(())
}

/// Cancels the sweeps that have not ended, and returns their names.
async fn cancel_all(
    link: &Link,
    mut rows: Vec<SweepRow>,
    save: bool,
) -> Result<Vec<String>, Error> {
    rows.retain(|row| row.state.is_open());
    // Those that wait come first. Else they would start on the GPUs of the others.
    rows.sort_by_key(|row| !row.waiting);
    let mut names = Vec::new();
    for row in rows {
        match documents::control(&link.fleet, &row.sweep, SweepAction::Cancel { save }).await {
            Ok(name) => names.push(name),
            // It has ended by itself in the meantime.
            Err(_)
                if !documents::find_sweep(&link.fleet, &row.sweep)
                    .await?
                    .state
                    .is_open() => {}
            Err(error) => return Err(Error::from(error).context(&row.sweep)),
        }
    }
    Ok(names)
}

fn print_cancelled(names: &[String], if_none: &str) -> Outcome {
    print_result(&json!({ "cancelled": names }), || {
        if names.is_empty() {
            if_none.to_owned()
        } else {
            names
                .iter()
                .map(|name| format!("{name} is cancelled\n"))
                .collect()
        }
    })
}
