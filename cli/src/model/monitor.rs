//! `model monitor`: compares the data in production with the training data.

use std::fmt::Write as _;

use bonfire_client::api::{Api, escape};
use bonfire_client::documents::now;
use bonfire_client::{Error, ErrorKind, text};
use bonfire_domain::classes::with_class;
use bonfire_proto::bodies::MonitorReport;
use bonfire_serving::model::{find_description, find_version};

use crate::args::{Global, MonitorModel};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{drift, print_result, save_report};

pub async fn show(global: &Global, args: &MonitorModel) -> Outcome {
    let (name, version) = args.model.split_once('@').unwrap_or((&args.model, ""));
    let since = now().0.saturating_sub(args.since.as_millis() as u64);
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = find(&link.api(), name, version, since).await?;
    if let Some(file) = &args.html {
        let legend = "Grey: in training. Blue: now.";
        save_report(
            file,
            &drift::page(&heading(&document), legend, &columns(&document)),
        )?;
    }
    print_result(&document, || {
        format!(
            "{}\n{}",
            heading(&document),
            drift::columns(&columns(&document))
        )
    })
}

async fn find(api: &Api, name: &str, version: &str, since: u64) -> Result<MonitorReport, Error> {
    let mut path = format!("/v1/monitoring/{}?since={since}", escape(name));
    if !version.is_empty() {
        let found = find_version(api, name, version).await?;
        let number = found.as_ref().map_or(version, |found| &found.version);
        let _ = write!(path, "&version={number}");
    }
    let failure = match api.get(&path).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => failure,
        found => return found,
    };
    let found = find_description(api, name, version).await?;
    Err(match found {
        Some((_, model)) if model.model_kind().is_none() && model.statistics().is_empty() => failure.hint(
            "its servers have nothing to compare requests with; name its training data in data.dataset, and train again",
        ),
        _ => failure.hint(format!("serve it with: bonfire serve {name}")),
    })
}

fn heading(report: &MonitorReport) -> String {
    let first = report.predictions.as_ref().or(report.columns.first());
    let rows = text::count(first.map_or(0, |column| column.rows), "row");
    let mut out = format!("{} version {}: {rows}", report.model, report.version);
    for (name, value) in [
        ("accuracy", report.accuracy),
        ("precision", report.precision),
        ("recall", report.recall),
        ("f1", report.f1),
        ("mae", report.mae),
        ("rmse", report.rmse),
    ] {
        if let Some(value) = value {
            let name = with_class(name, report.positive.as_deref());
            let _ = write!(out, ", {name} {}", text::number(value));
        }
    }
    if report.labelled > 0 {
        let _ = write!(
            out,
            " ({} with labels)",
            text::count(report.labelled, "row")
        );
    }
    out
}

/// The predictions and the columns.
fn columns(report: &MonitorReport) -> Vec<drift::Change> {
    let columns = report.predictions.iter().chain(&report.columns);
    columns.map(drift::Change::from).collect()
}
