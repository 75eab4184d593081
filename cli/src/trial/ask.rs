//! `trial ask` and `trial tell`: trials that run outside bonfire.

use std::collections::BTreeMap;

use bonfire_client::{Error, documents, text};
use bonfire_domain::messages::command::ClientReport;
use bonfire_domain::view::{AskDocument, TellDocument};
use bonfire_proto::wire;

use crate::args::{Ask, Global, Tell};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, json, note, print, print_result, table};

/// Prints the next trial, or why there is none now. Both count as success.
///
/// # Errors
/// There is no such sweep, its trials are not external, or the fleet cannot be reached.
pub async fn ask(global: &Global, args: &Ask) -> Outcome {
    let request = match args.request {
        // In gRPC, 0 stands for no number.
        Some(0) => u64::MAX,
        Some(request) => request,
        None => documents::random_id()?,
    };
    let link = Link::open(global, IfMissing::Fail).await?;
    let ask = wire::Ask {
        request_id: Some(request),
        sweep: args.sweep.clone(),
    };
    let document: AskDocument = documents::read(&link.fleet.ask(ask).await?.json)?;
    if is_json() {
        json::print(&document);
        return Ok(Exit::Done);
    }

    match document {
        AskDocument::Given {
            trial,
            attempt,
            parameters,
            deadline,
            ..
        } => {
            let deadline = deadline.as_deref().map(table::short_time);
            print(&table::facts(&[
                ("trial", trial.clone()),
                ("attempt", attempt.to_string()),
                ("parameters", text::parameters(&parameters)),
                ("deadline", deadline.unwrap_or_else(|| "-".to_owned())),
            ]));
            let flags = link.flags();
            let spec = documents::spec(&link.fleet, &args.sweep).await.ok();
            let names = spec.iter().flat_map(|spec| spec.secondary_metrics());
            let metric =
                |name: &str| format!(" --metric {}", text::quoted(&format!("{name}=NUMBER")));
            let metrics: String = names.map(metric).collect();
            note(&format!(
                "report the result with: bonfire{flags} trial tell {trial} --attempt {attempt} --value NUMBER{metrics}"
            ));
        }
        AskDocument::Nothing { state, reason, .. } => {
            print(&format!(
                "no trial available (the sweep is {state}): {reason}"
            ));
        }
    }

    Ok(Exit::Done)
}

/// Reports a result of a trial.
///
/// # Errors
/// Exit 1 for an old attempt or a trial that has ended; an unknown trial; a value that is not
/// finite.
pub async fn tell(global: &Global, args: &Tell) -> Outcome {
    let report = match (args.value, args.at) {
        (Some(value), Some(at)) => ClientReport::Intermediate { at, value },
        (Some(value), None) => ClientReport::Value { value },
        (None, _) => ClientReport::Failed {
            reason: args.reason.clone().unwrap_or_default(),
        },
    };
    let tell = wire::Tell::new(args.trial.clone(), args.attempt, report);
    let mut metrics = BTreeMap::new();
    for (name, value) in &args.metrics {
        if metrics.insert(name.clone(), *value).is_some() {
            let text = format!("--metric {name} is given twice");
            return Err(Error::invalid(text).hint("give each metric once"));
        }
    }

    let tell = tell
        .and_then(|tell| tell.with_metrics(metrics))
        .map_err(|e| Error::invalid(e.to_string()))?;
    let link = Link::open(global, IfMissing::Fail).await?;
    let response = link
        .fleet
        .tell(tell)
        .await
        .map_err(|e| Error::from(e).context(&args.trial))?;
    let document: TellDocument = documents::read(&response.json)?;
    let remark = match (document.repeated, document.kept) {
        (true, true) => " (this result was already reported)",
        (true, false) => " (ignored: a different result was reported before)",
        (false, true) => "",
        (false, false) => " (ignored: the trial was stopped before)",
    };

    let next = match (args.at, document.proceed) {
        (Some(_), true) => "; continue training",
        (Some(_), false) => "; stop training",
        (None, _) => "",
    };
    let trial = &document.trial;
    let state = &document.state;
    print_result(&document, || format!("{trial} is {state}{next}{remark}"))
}
