//! Deletes sweeps, and cancels several at once: those of a user, or those of a pipeline.

use std::path::Path;

use bonfire_client::sweep::{members, own};
use bonfire_client::{Error, documents};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::spec::DEPLOYMENT_TAG;
use bonfire_domain::view::SweepRow;
use bonfire_proto::wire::ControlSweep;
use serde_json::json;

use super::send::server_without_results;
use super::{CANCELLED_MAX, wait_for_end};
use crate::args::{DeleteSweep, Global};
use crate::connect::local::remove_outputs;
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

/// `sweep delete`.
///
/// # Errors
/// The sweep has not ended, something needs it, or it has the only copy of results.
pub async fn delete(global: &Global, args: &DeleteSweep) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let row = own::find_sweep(&link.fleet, &args.sweep).await?;
    let sweep = &row.sweep;
    if !args.force && !row.state.is_open() {
        // The coordinator refuses if the wait was in vain.
        server_without_results(&link, sweep).await;
    }

    delete_sweep(&link, sweep, args.force)
        .await
        .map_err(|failure| {
            if !row.state.is_open() {
                return failure;
            }
            let command = match row.tags.get(DEPLOYMENT_TAG) {
                Some(deployment) => format!("bonfire deployment delete {deployment}"),
                None => format!("bonfire sweep cancel {sweep}"),
            };
            failure.hint(format!("{command}{}", link.flags()))
        })?;

    let document = json!({ "sweep": sweep, "deleted": true });
    print_result(&document, || format!("{sweep} is deleted"))
}

/// `sweep delete --pipeline`. Also deletes the steps that have not started, and the imported rows.
///
/// # Errors
/// A step is still running, another sweep needs a step, or the MLflow server lacks results of one.
/// Nothing is deleted then. If only a worker has the outputs of a step, the later steps are already
/// deleted when the error comes.
pub async fn delete_pipeline(global: &Global, args: &DeleteSweep) -> Outcome {
    let selector = &args.sweep;
    let link = Link::open(global, IfMissing::Fail).await?;
    let rows = sweeps_of_pipeline(&link, selector).await?;
    check_deletable(&link, &rows, selector)?;
    if !args.force {
        check_sent(&link, &rows).await?;
    }

    let names: Vec<String> = rows.iter().map(|row| row.sweep.clone()).collect();
    cancel_all(&link, rows, false).await?;
    for name in names.iter().rev() {
        delete_sweep(&link, name, args.force).await?;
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

/// The coordinator checks each step too, but only when its followers are already deleted.
async fn check_sent(link: &Link, rows: &[SweepRow]) -> Result<(), Error> {
    let has_results = |row: &&SweepRow| !row.state.is_open() && row.trials > 0;
    for row in rows.iter().filter(has_results) {
        let name = &row.sweep;
        if let Some(server) = server_without_results(link, name).await {
            let text =
                format!("{server} lacks a part of the results of {name}, so nothing is deleted");
            return Err(Error::invalid(text).hint(format!(
                "send them with bonfire sweep send {name}{}, or add --force to delete their only copy",
                link.flags()
            )));
        }
    }
    Ok(())
}

/// Also removes what this machine still has of the sweep.
async fn delete_sweep(link: &Link, sweep: &str, force: bool) -> Result<(), Error> {
    let request = ControlSweep {
        force,
        ..ControlSweep::new(sweep, SweepAction::Delete)
    };
    let deleted = link.fleet.control_sweep(request).await;
    deleted.map_err(|error| Error::from(error).context(sweep))?;

    if let Some(local) = link.local() {
        remove_outputs(local.data(), sweep);
    }
    link.set_pool_file(sweep, None);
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
