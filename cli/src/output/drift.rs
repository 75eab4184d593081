//! Shows how much columns have changed, as a table and as a web page.

use std::fmt::Write as _;

use bonfire_client::text;
use bonfire_proto::bodies::ColumnDrift;
use serde::Serialize;

use super::table;

const HEADER: [&str; 6] = ["column", "psi", "distance", "missing", "unknown", ""];
/// An unknown value is shown if at least this share of the values is unknown.
const EXAMPLE_SHARE_MIN: f64 = 0.1;

/// How a column has changed. An entry of `columns` in `dataset diff -o json`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Change {
    pub name: String,
    /// Shares of the rows without a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_before: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<f64>,
    /// Shown instead of the verdict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub psi: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub distance: Option<f64>,
    /// Share of the values that did not occur before, and one of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub example: Option<String>,
    /// Share of the values in each bin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shares_before: Option<Vec<f64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shares: Option<Vec<f64>>,
    /// Categories that occur only now, and only before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gone: Option<Vec<String>>,
    /// Whether a served model has got any values of it.
    #[serde(skip)]
    pub has_values: bool,
}

impl From<&ColumnDrift> for Change {
    fn from(column: &ColumnDrift) -> Change {
        Change {
            name: column.name.clone(),
            missing_before: Some(column.missing_before),
            missing: Some(column.missing),
            psi: column.drift.map(|drift| drift.psi),
            distance: column.drift.map(|drift| drift.distance),
            unknown: Some(column.unknown),
            example: column.example.clone(),
            shares_before: Some(column.shares_before.clone()),
            shares: Some(column.shares.clone()),
            has_values: column.rows > 0 && column.missing < 1.0,
            ..Change::default()
        }
    }
}

/// A table of the columns. Those that have changed most come first.
pub fn columns(found: &[Change]) -> String {
    table::table(&HEADER, &[1, 2, 3, 4], sorted(found).into_iter().map(cells))
}

fn sorted(found: &[Change]) -> Vec<&Change> {
    let mut all: Vec<&Change> = found.iter().collect();
    let psi = |column: &Change| column.psi.unwrap_or(-1.0);
    all.sort_by(|a, b| psi(b).total_cmp(&psi(a)));
    all
}

/// The usual interpretation of the population stability index (PSI), and which categories are new
/// or gone.
fn verdict(column: &Change) -> String {
    let verdict = match column.psi {
        None if column.has_values => "too few rows",
        None => "no values",
        Some(psi) => bonfire_domain::drift::verdict(psi),
    };
    let mut out = column.note.as_deref().unwrap_or(verdict).to_owned();
    if let Some(example) = &column.example
        && column.unknown >= Some(EXAMPLE_SHARE_MIN)
    {
        let _ = write!(out, ", such as {example:?}");
    }
    for (what, names) in [("new", &column.new), ("gone", &column.gone)] {
        let names = names.as_deref().unwrap_or_default();
        if !names.is_empty() {
            let _ = write!(out, ", {what}: {}", text::cut(&names.join(" "), 40));
        }
    }
    out
}

fn cells(column: &Change) -> Vec<String> {
    let percent = |share: f64| format!("{:.1} %", share * 100.0);
    let mut missing = percent(column.missing.unwrap_or(0.0));
    if let Some(before) = column.missing_before.filter(|before| *before > 0.0) {
        let _ = write!(missing, " (was {})", percent(before));
    }
    vec![
        column.name.clone(),
        text::optional(column.psi),
        text::optional(column.distance),
        missing,
        column.unknown.map(percent).unwrap_or_default(),
        verdict(column),
    ]
}

/// Two bars for each bin: its share before and now.
fn bars(column: &Change) -> String {
    let before = column.shares_before.as_deref().unwrap_or_default();
    let now = column.shares.as_deref().unwrap_or_default();
    let largest = before.iter().chain(now).copied().fold(0.01, f64::max);
    let mut out = format!(
        "<svg width=\"{}\" height=\"42\" role=\"img\" aria-label=\"before grey, now blue\">",
        before.len() * 16
    );
    for (at, (before, now)) in before.iter().zip(now).enumerate() {
        for (x, share, colour) in [(0, before, "#bbb"), (7, now, "#1f77b4")] {
            let height = share / largest * 40.0;
            let _ = write!(
                out,
                "<rect x=\"{}\" y=\"{:.1}\" width=\"6\" height=\"{height:.1}\" fill=\"{colour}\"/>",
                at * 16 + x,
                41.0 - height
            );
        }
    }
    out + "</svg>"
}

pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// A self-contained web page.
///
/// - `legend`: the meaning of the two colours.
pub fn page(title: &str, legend: &str, found: &[Change]) -> String {
    let title = escape(title);
    let legend = escape(legend);
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
         <style>body {{ font: 15px system-ui, sans-serif; max-width: 70rem; margin: 2rem auto; padding: 0 1rem }} \
         td, th {{ padding: .2rem .8rem; text-align: left; border-bottom: 1px solid #ddd }}</style>\n\
         </head><body><h1>{title}</h1>\n<p>{legend}</p>\n<table>\n<tr>"
    );
    for name in HEADER {
        let _ = write!(out, "<th>{name}</th>");
    }
    out.push_str("<th>shares</th></tr>\n");
    for column in sorted(found) {
        out.push_str("<tr>");
        for cell in cells(column) {
            let _ = write!(out, "<td>{}</td>", escape(&cell));
        }
        let _ = writeln!(out, "<td>{}</td></tr>", bars(column));
    }
    out.push_str("</table></body></html>\n");
    out
}
