//! `model monitor`: compares the data in production with the training data.

use std::fmt::Write as _;

use bonfire_domain::classes::with_class;
use serde_json::Value;

use crate::args::{Global, MonitorModel};
use crate::connect::documents::now;
use crate::connect::web::{Api, escape};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Failure, Outcome};
use crate::output::{drift, print_result, save_report, text};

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

async fn find(api: &Api, name: &str, version: &str, since: u64) -> Result<Value, Failure> {
    let mut path = format!("/v1/monitoring/{}?since={since}", escape(name));
    if !version.is_empty() {
        let document = super::find_version(api, name, version).await?;
        let document = document.unwrap_or_default();
        let number = document["version"].as_str().unwrap_or(version);
        let _ = write!(path, "&version={number}");
    }
    api.get(&path).await.map_err(|failure| match failure.exit {
        Exit::NotFound => failure.hint(format!("serve it with: bonfire serve {name}")),
        _ => failure,
    })
}

fn heading(document: &Value) -> String {
    let field = |key: &str| document[key].as_str().unwrap_or_default();
    let rows = document["answers"]["rows"]
        .as_u64()
        .or_else(|| document["columns"][0]["rows"].as_u64());
    let mut out = format!(
        "{} version {}: {}",
        field("model"),
        document["version"],
        text::count(rows.unwrap_or(0), "row")
    );
    for name in ["accuracy", "precision", "recall", "f1", "mae", "rmse"] {
        if let Some(value) = document[name].as_f64() {
            let name = with_class(name, document["positive"].as_str());
            let _ = write!(out, ", {name} {}", text::number(value));
        }
    }
    if let Some(labelled) = document["labelled"].as_u64().filter(|rows| *rows > 0) {
        let _ = write!(out, " ({} with labels)", text::count(labelled, "row"));
    }
    out
}

/// The predictions and the columns.
fn columns(document: &Value) -> Vec<&Value> {
    let columns = document["columns"].as_array().into_iter().flatten();
    let answers = Some(&document["answers"]).filter(|answers| !answers.is_null());
    answers.into_iter().chain(columns).collect()
}
