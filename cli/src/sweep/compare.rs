//! `compare`: gets a comparison from the coordinator, and prints it or writes it to a file.

mod reports;

use bonfire_client::api::escape;
use bonfire_client::{Client, Error, cannot_write, documents, text};
use bonfire_data::{TableFormat, write_table};
use bonfire_domain::view::comparison::{ComparisonDocument, TextTable};
use serde_json::json;

use crate::args::{Compare, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::formulas::Formulas;
use crate::output::{print_result, table};

pub async fn compare(global: &Global, args: &Compare) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut names = args.names.clone();
    // That is the caller's own last sweep.
    for name in names.iter_mut().filter(|name| *name == "last") {
        *name = documents::find_sweep(&link.fleet, name).await?.sweep;
    }
    let document = read(&link, &names, &args.metrics).await?;
    let Some(file) = &args.file else {
        return print_result(&document, || describe(&document));
    };

    let write = |text: String| std::fs::write(file, text).map_err(cannot_write(file));
    match file
        .extension()
        .unwrap_or_default()
        .to_ascii_lowercase()
        .to_str()
    {
        Some("json") => write(format!("{:#}\n", json!(document)))?,
        Some("md") => write(reports::markdown(&document))?,
        Some("html") => write(reports::html(&document, &names.join(", ")))?,
        Some("csv") => {
            let mut columns = reports::columns(&document);
            Formulas::new(true, true).check(&mut columns);
            write_table(file, &columns, TableFormat::Csv)?;
        }
        _ => {
            let text = format!("{}: its extension names no known format", file.display());
            return Err(Error::invalid(text).hint("name it .csv, .json, .md or .html"));
        }
    }
    let file = file.display().to_string();
    print_result(&json!({ "file": file }), || {
        format!("{}\n{file} is written", describe(&document))
    })
}

pub(super) async fn read(
    client: &Client,
    names: &[String],
    metrics: &[String],
) -> Result<ComparisonDocument, Error> {
    let names = names.iter().map(|name| format!("of={}", escape(name)));
    let metrics = metrics
        .iter()
        .map(|name| format!("metric={}", escape(name)));
    let query: Vec<String> = names.chain(metrics).collect();
    client
        .api()
        .get(&format!("/v1/comparison?{}", query.join("&")))
        .await
}

/// A terminal is too narrow for the column with the settings, so they follow the tables.
pub(super) fn describe(document: &ComparisonDocument) -> String {
    let without_settings = |TextTable { header, rows }: &TextTable| {
        let width = header.len() - 1;
        let header: Vec<&str> = header[..width].iter().map(String::as_str).collect();
        let numbers: Vec<usize> = (1..width).collect();
        table::uncut(
            &header,
            &numbers,
            rows.iter().map(|row| row[..width].to_vec()),
        )
    };
    let rows = document.tables.iter().take(1).flat_map(|table| &table.rows);
    let settings: Vec<(&str, String)> = rows
        .filter_map(|row| Some((row.first()?.as_str(), row.last()?.clone())))
        .filter(|(_, settings)| !settings.is_empty())
        .collect();
    let notes = document.notes.iter().map(|note| text::visible(note) + "\n");

    let mut parts: Vec<String> = document.tables.iter().map(without_settings).collect();
    parts.extend([table::facts(&settings), notes.collect()]);
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}
