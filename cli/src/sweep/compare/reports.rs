//! A comparison as Markdown, as a web page that needs no other file, and as columns of numbers.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_data::{Cell, Table};
use bonfire_domain::view::comparison::{ComparedRow, ComparisonDocument, MetricResult, TextTable};
use itertools::Itertools;

use crate::output::drift::escape;
use crate::sweep::plot::{Chart, ChartLine};
use bonfire_domain::view::trial_table::cell;

const STYLE: &str = "body { font: 15px system-ui, sans-serif; max-width: 75rem; margin: 2rem auto; padding: 0 1rem } \
    table { border-collapse: collapse } div { overflow-x: auto; margin: 1.5rem 0 } svg { max-width: 100%; height: auto } \
    td, th { padding: .3rem .6rem; text-align: right; white-space: nowrap; border-bottom: 1px solid #ddd } \
    tr > :first-child, tr > :last-child { text-align: left } tr > :last-child { white-space: normal; min-width: 16rem }";

pub(super) fn markdown(document: &ComparisonDocument) -> String {
    let plain = |text: &String| {
        let escaped = |c: char| match c {
            _ if c.is_control() => " ".to_owned(),
            _ if "\\`*_[]<>|&~$!#".contains(c) => format!("\\{c}"),
            _ => c.to_string(),
        };
        text.chars().map(escaped).collect::<String>()
    };
    let line = |cells: &Vec<String>| format!("| {} |\n", cells.iter().map(plain).join(" | "));
    let table = |table: &TextTable| {
        let rule = format!("|---|{}---|\n", "--:|".repeat(table.header.len() - 2));
        let rows: String = table.rows.iter().map(line).collect();
        format!("{}{rule}{rows}\n", line(&table.header))
    };
    let tables: String = document.tables.iter().map(table).collect();
    let notes: String = document
        .notes
        .iter()
        .map(|note| format!("- {}\n", plain(note)))
        .collect();
    tables + &notes
}

pub(super) fn html(document: &ComparisonDocument, title: &str) -> String {
    let tagged = |tag: &str, texts: &[String]| -> String {
        texts
            .iter()
            .map(|text| format!("<{tag}>{}</{tag}>", escape(text)))
            .collect()
    };
    let table = |table: &TextTable| {
        let row = |cells: &Vec<String>| format!("<tr>{}</tr>\n", tagged("td", cells));
        let rows: String = table.rows.iter().map(row).collect();
        let header = tagged("th", &table.header);
        format!("<div><table><tr>{header}</tr>\n{rows}</table></div>\n")
    };
    let tables: String = document.tables.iter().map(table).collect();
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}</title><style>{STYLE}</style></head><body><h1>{title}</h1>\n\
         {tables}<ul>{}</ul>\n{}</body></html>\n",
        tagged("li", &document.notes),
        charts(document),
        title = escape(title),
    )
}

/// A chart for each objective and unit.
fn charts(document: &ComparisonDocument) -> String {
    let mut lines: BTreeMap<(&str, &str), Vec<ChartLine>> = BTreeMap::new();
    for row in &document.rows {
        let Some(curve) = row.curve.as_ref().filter(|curve| curve.points.len() > 1) else {
            continue;
        };
        let along = |index: usize| {
            curve
                .points
                .iter()
                .map(move |point| (point[0], point[index]))
        };
        lines
            .entry((&curve.metric, &curve.unit))
            .or_default()
            .push(ChartLine {
                name: row.sweep.clone(),
                points: along(1).collect(),
                band: along(2).chain(along(3).rev()).collect(),
            });
    }
    let chart = |((metric, unit), lines): ((&str, &str), _)| Chart {
        title: format!("{metric}: mean over the seeds, and a band from the lowest to the highest"),
        x: unit.to_owned(),
        lines,
    };
    lines.into_iter().map(|one| chart(one).svg()).collect()
}

/// A row for each sweep and metric.
pub(super) fn columns(document: &ComparisonDocument) -> Table {
    let rows = document.rows.iter();
    let pairs: Vec<(&ComparedRow, &String)> = rows
        .flat_map(|row| document.metrics.iter().map(move |metric| (row, metric)))
        .collect();
    let column = |name: &str, cell: &dyn Fn(&ComparedRow, &String) -> Option<Cell>| {
        let cells = pairs
            .iter()
            .map(|(row, metric)| cell(row, metric).unwrap_or(Cell::Null));
        (name.to_owned(), cells.collect())
    };
    let of_result = |name, cell: fn(&MetricResult) -> Option<Cell>| {
        column(name, &|row, metric| cell(row.results.get(metric)?))
    };

    let mut columns = vec![
        column("sweep", &|row, _| Some(Cell::Text(row.sweep.clone()))),
        column("trials", &|row, _| Some(Cell::Int(row.trials.into()))),
        column("seconds", &|row, _| Some(Cell::Real(row.seconds))),
        column("metric", &|_, metric| Some(Cell::Text(metric.clone()))),
        of_result("mean", |result| Some(Cell::Real(result.summary.mean))),
        of_result("deviation", |result| {
            result.summary.deviation.map(Cell::Real)
        }),
        of_result("seeds", |result| {
            result.summary.seeds.try_into().ok().map(Cell::Int)
        }),
        of_result("difference", |result| {
            Some(Cell::Real(result.difference?.value))
        }),
        of_result("low", |result| {
            Some(Cell::Real(result.difference?.interval?.0))
        }),
        of_result("high", |result| {
            Some(Cell::Real(result.difference?.interval?.1))
        }),
        of_result("paired", |result| {
            Some(Cell::Bool(result.difference?.paired))
        }),
    ];
    let paths: BTreeSet<&String> = document
        .rows
        .iter()
        .flat_map(|row| row.settings.keys())
        .collect();
    for path in paths {
        columns.push(column(&format!("settings.{path}"), &|row, _| {
            row.settings.get(path).map(cell)
        }));
    }
    columns
}
