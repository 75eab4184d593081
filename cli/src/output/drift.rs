//! Shows how much columns have changed, as a table and as a web page.

use std::fmt::Write as _;

use serde_json::Value;

use super::{table, text};

const HEADER: [&str; 6] = ["column", "psi", "distance", "missing", "unknown", ""];
/// An unknown value is shown if at least this share of the values is unknown.
const EXAMPLE_SHARE_MIN: f64 = 0.1;

/// A table of the columns. Those that have changed most come first.
pub fn columns(found: &[&Value]) -> String {
    table::table(&HEADER, &[1, 2, 3, 4], sorted(found).into_iter().map(cells))
}

fn sorted<'a>(found: &[&'a Value]) -> Vec<&'a Value> {
    let mut all = found.to_vec();
    let psi = |column: &&Value| column["psi"].as_f64().unwrap_or(-1.0);
    all.sort_by(|a, b| psi(b).total_cmp(&psi(a)));
    all
}

/// Whether a column of a served model has any values.
fn has_values(column: &Value) -> bool {
    let rows = column["rows"].as_u64().unwrap_or(0);
    rows > 0
        && column["missing"]
            .as_f64()
            .is_some_and(|missing| missing < 1.0)
}

/// The usual interpretation of the population stability index (PSI), and which categories are new or gone.
fn verdict(column: &Value) -> String {
    let verdict = match column["psi"].as_f64() {
        None if has_values(column) => "too few rows",
        None => "no values",
        Some(psi) if psi < 0.1 => "stable",
        Some(psi) if psi < 0.2 => "slightly changed",
        Some(_) => "changed",
    };
    let mut out = column["note"].as_str().unwrap_or(verdict).to_owned();
    if let Some(example) = column["example"].as_str()
        && column["unknown"].as_f64() >= Some(EXAMPLE_SHARE_MIN)
    {
        let _ = write!(out, ", such as {example:?}");
    }
    for (key, what) in [("new", "new"), ("gone", "gone")] {
        let names = column[key].as_array().into_iter().flatten();
        let names: Vec<&str> = names.filter_map(Value::as_str).collect();
        if !names.is_empty() {
            let _ = write!(out, ", {what}: {}", text::cut(&names.join(" "), 40));
        }
    }
    out
}

fn cells(column: &Value) -> Vec<String> {
    let number = |key: &str| text::optional(column[key].as_f64());
    let percent = |key: &str| format!("{:.1} %", column[key].as_f64().unwrap_or(0.0) * 100.0);
    let missing = match column["missing_before"].as_f64() {
        Some(before) if before > 0.0 => {
            format!("{} (was {})", percent("missing"), percent("missing_before"))
        }
        _ => percent("missing"),
    };
    vec![
        column["name"].as_str().unwrap_or_default().to_owned(),
        number("psi"),
        number("distance"),
        missing,
        column["unknown"]
            .as_f64()
            .map_or_else(String::new, |_| percent("unknown")),
        verdict(column),
    ]
}

/// Two bars for each bin: its share before and now.
fn bars(column: &Value) -> String {
    let shares = |key: &str| -> Vec<f64> {
        let shares = column[key].as_array().into_iter().flatten();
        shares.filter_map(Value::as_f64).collect()
    };
    let (before, now) = (shares("shares_before"), shares("shares"));
    let largest = before.iter().chain(&now).copied().fold(0.01, f64::max);
    let mut out = format!(
        "<svg width=\"{}\" height=\"42\" role=\"img\" aria-label=\"before grey, now blue\">",
        before.len() * 16
    );
    for (at, (before, now)) in before.iter().zip(&now).enumerate() {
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
pub fn page(title: &str, legend: &str, found: &[&Value]) -> String {
    let (title, legend) = (escape(title), escape(legend));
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
