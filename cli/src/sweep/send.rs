//! `sweep send`, and what other commands say about a sweep's way to an MLflow server.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bonfire_client::{Error, documents, text};
use bonfire_domain::view::{MlflowDocument, SweepStatus};
use http::Method;
use serde_json::json;

use crate::args::Global;
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{note, print_result, warn_always};

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// A wait that is longer than this time is announced, and its progress is shown at this interval.
const PROGRESS_PAUSE: Duration = Duration::from_secs(5);
/// How long `run` and `sweep delete` wait for the server in all, and while there is a problem.
const RUN_WAIT_MAX: Duration = Duration::from_secs(30);
const RUN_PATIENCE: Duration = Duration::from_secs(4);
/// How long `sweep send` waits while there is a problem.
const SEND_PATIENCE: Duration = Duration::from_secs(15);

/// Asks the coordinator to send a sweep, and waits until the server has it.
///
/// # Errors
/// The coordinator has no server, or the caller may not change the sweep.
pub async fn run(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let row = documents::find_sweep(&link.fleet, selector).await?;
    let sweep = &row.sweep;
    if link.local().is_some() && global.mlflow.is_none() {
        return Err(
            Error::invalid("no coordinator is running, so the MLflow server is not known")
                .hint("name it with --mlflow URL"),
        );
    }

    let path = format!("{}/send", documents::sweep_path(sweep));
    link.api().change(Method::POST, &path, &json!({})).await?;
    link.share();

    // A running sweep is never complete. It is enough that the server has caught up.
    let is_running = row.state == SweepStatus::Running;
    let is_done = |document: &MlflowDocument| {
        let has_caught_up = document.page.is_some()
            && document.unsent_trials == Some(0)
            && document.problem.is_none();
        document.settled || (is_running && has_caught_up)
    };
    let document = wait(&link, sweep, SEND_PATIENCE, is_done).await?;

    let has_arrived = is_done(&document);
    for warning in warnings(&link, sweep, &document) {
        warn_always(&warning);
    }
    print_result(&document, || {
        format!("{sweep} in MLflow: {}", state(&document))
    })?;
    Ok(Exit::done_if(has_arrived && document.refused.is_empty()))
}

/// Waits briefly until the server has these sweeps, because sending ends with this command. Then
/// says where they are, or how to send the rest.
pub async fn finish(
    link: &Link,
    sweeps: &BTreeSet<String>,
    mut waits: bool,
    signals: &mut Signals,
) {
    let deadline = tokio::time::Instant::now() + RUN_WAIT_MAX;
    for sweep in sweeps {
        if waits {
            let is_done = |document: &MlflowDocument| document.settled || !document.sending;
            waits = tokio::select! {
                () = signals.next() => false,
                () = tokio::time::sleep_until(deadline) => false,
                document = wait(link, sweep, RUN_PATIENCE, is_done) => document.is_ok_and(|found| is_done(&found)),
            };
        }

        let Ok(document) = fetch(link, sweep).await else {
            let flags = link.flags();
            warn_always(&format!(
                "{sweep} may not be in MLflow yet; check with: bonfire sweep show {sweep}{flags}"
            ));
            continue;
        };
        if document.settled {
            note(&format!("{sweep} in MLflow: {}", state(&document)));
        } else if document.problem.is_none() {
            warn_always(&unsent(link, sweep, &document, "the wait has ended"));
        }
        for warning in warnings(link, sweep, &document) {
            warn_always(&warning);
        }
    }
}

/// Gives the server a moment to get the rest of a sweep that has ended. Returns the server's
/// address if it still lacks something.
pub async fn server_without_results(link: &Link, sweep: &str) -> Option<String> {
    let is_done = |document: &MlflowDocument| document.settled || !document.sending;
    let _ = tokio::time::timeout(RUN_WAIT_MAX, wait(link, sweep, RUN_PATIENCE, is_done)).await;
    let document = fetch(link, sweep).await.ok()?;
    (!document.complete).then_some(document.server)
}

async fn fetch(link: &Link, sweep: &str) -> Result<MlflowDocument, Error> {
    let path = format!("{}/mlflow", documents::sweep_path(sweep));
    let document: Option<MlflowDocument> = documents::get(&link.fleet, &path).await?;
    document.ok_or_else(|| Error::failed(format!("{sweep} is not sent to an MLflow server")))
}

/// Waits until `is_done`, or until a problem has lasted for `patience` without any progress.
async fn wait(
    link: &Link,
    sweep: &str,
    patience: Duration,
    is_done: impl Fn(&MlflowDocument) -> bool,
) -> Result<MlflowDocument, Error> {
    let mut last_progress = Instant::now();
    let mut last_note = Instant::now();
    let mut unsent_before = None;
    loop {
        let document = fetch(link, sweep).await?;
        let has_progressed = document.unsent_trials < unsent_before;
        if document.problem.is_none() || has_progressed {
            last_progress = Instant::now();
        }
        if is_done(&document) || last_progress.elapsed() > patience {
            return Ok(document);
        }

        if last_note.elapsed() > PROGRESS_PAUSE {
            note(&format!("sending {sweep} to MLflow: {}", state(&document)));
            last_note = Instant::now();
        }
        unsent_before = document.unsent_trials;
        // The coordinator has no stream of these changes.
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

/// Where a sweep is on the server, and how much the server lacks.
pub fn state(document: &MlflowDocument) -> String {
    let place = text::visible(document.page.as_ref().unwrap_or(&document.server));
    match document.unsent_trials {
        Some(0) if document.problem.is_none() && document.refused.is_empty() => place,
        Some(trials @ 1..) => format!("{place} ({} to send)", text::count(trials.into(), "trial")),
        _ => format!("{place} (not all sent)"),
    }
}

/// What the server lacks because of a problem, and what to do.
pub fn warnings(link: &Link, sweep: &str, document: &MlflowDocument) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(problem) = &document.problem {
        warnings.push(unsent(link, sweep, document, problem));
    }
    for refusal in &document.refused {
        warnings.push(text::visible(&format!("not sent to MLflow: {refusal}")));
    }
    warnings
}

fn unsent(link: &Link, sweep: &str, document: &MlflowDocument, why: &str) -> String {
    let server = text::quoted(&document.server);
    let flags = link.flags();
    let next = if link.awaits_mlflow() {
        format!("Send the rest with: bonfire sweep send {sweep} --mlflow {server}{flags}")
    } else if document.sending {
        "The coordinator keeps trying".to_owned()
    } else {
        format!("To send the rest, start the coordinator with --mlflow {server}")
    };
    format!(
        "{} lacks a part of {sweep}: {}\n{next}",
        document.server,
        text::visible(why)
    )
}
