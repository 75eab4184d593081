//! Writes an evaluation as a self-contained web page.

use std::fmt::Write as _;

use bonfire_client::text::number;

use super::class_figures::ClassFigures;
use super::evaluate::Evaluation;
use super::explain::Explanation;
use super::mistakes::Mistakes;
use crate::output::drift::escape;
use crate::sweep::plot::{Chart, ChartLine};

/// The report as HTML.
///
/// - `file`: the file with the rows.
/// - `label`: its column with the true classes or values.
pub fn page(
    evaluation: &Evaluation,
    file: &str,
    label: &str,
    explanation: Option<&Explanation>,
) -> String {
    let version = evaluation
        .version
        .as_ref()
        .map_or_else(String::new, |version| format!(", version {version}"));
    let title = escape(&format!("{}{version}", evaluation.model));
    let mut out = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\n\
         <style>body {{ font: 15px system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem }} \
         td, th {{ padding: .2rem .8rem; text-align: right; border-bottom: 1px solid #ddd }} svg {{ max-width: 100% }}</style>\n\
         </head><body><h1>{title}</h1>\n<p>{} rows of {}; the labels are in {}.</p>\n<table>\n",
        evaluation.rows,
        escape(file),
        escape(label)
    );

    // Writing to a string cannot fail.
    for (name, value) in evaluation.titled_metrics() {
        let name = escape(&name);
        let _ = writeln!(out, "<tr><th>{name}</th><td>{}</td></tr>", number(value));
    }

    out.push_str("</table>\n");
    let figures = &evaluation.figures;
    if !figures.classes.is_empty() {
        out.push_str(&by_class(figures));
        if !figures.confusion.is_empty() {
            out.push_str(&confusion(figures));
        }
        let bins = figures.calibration.iter().filter(|bin| bin.rows > 0);
        let chart = Chart {
            title: "Share of correct predictions, by the probability that the model gives"
                .to_owned(),
            x: "probability".to_owned(),
            lines: vec![
                ChartLine::new(
                    "predictions",
                    bins.map(|bin| (bin.probability, bin.accuracy)).collect(),
                ),
                // The ideal: a probability of 0.7 is right in 70 % of the rows.
                ChartLine::new("", vec![(0.0, 0.0), (1.0, 1.0)]),
            ],
        };
        out.push_str(&chart.svg());
    }

    if !evaluation.values.is_empty() {
        let mut values = evaluation.values.clone();
        values.sort_by(|a, b| a.0.total_cmp(&b.0));
        let points = |value: fn(&(f64, f64)) -> f64| {
            let numbered = values.iter().enumerate();
            numbered
                .map(|(row, pair)| (row as f64, value(pair)))
                .collect()
        };
        let chart = Chart {
            title: format!("{label} and predictions, rows in the order of {label}"),
            x: "row".to_owned(),
            lines: vec![
                ChartLine::new(label, points(|pair| pair.0)),
                ChartLine::new("prediction", points(|pair| pair.1)),
            ],
        };
        out.push_str(&chart.svg());
    }

    out.extend(evaluation.mistakes.as_ref().map(pictures));
    out.extend(explanation.map(importance));
    out.push_str("</body></html>\n");
    out
}

fn pictures(Mistakes(mistakes): &Mistakes) -> String {
    let about = if mistakes.is_empty() {
        "There are none."
    } else {
        "The worst one comes first. The pictures show what the model sees."
    };
    let mut out = format!("<h2>The worst mistakes</h2>\n<p>{about}</p>\n");
    for mistake in mistakes {
        let name = escape(&mistake.name);
        let _ = writeln!(
            out,
            "<figure style=\"display: inline-block; vertical-align: top; width: 12rem; margin: .5rem; overflow-wrap: anywhere\">\
             <img src=\"{}\" alt=\"{name}\" style=\"width: 100%; image-rendering: pixelated\">\
             <figcaption>{name}<br>label: {}<br>prediction: {}</figcaption></figure>",
            mistake.picture,
            escape(&mistake.label),
            escape(&mistake.prediction),
        );
    }
    out
}

fn importance(explanation: &Explanation) -> String {
    let mut out = format!(
        "<h2>How much each column matters</h2>\n<p>The increase of {} when a column is shuffled among {} rows.</p>\n\
         <table><tr><th>column</th><th>increase</th><th>std</th><th style=\"width: 15rem\">share</th></tr>\n",
        explanation.metric, explanation.rows
    );
    for column in &explanation.columns {
        let share = 100.0 * column.share;
        let _ = writeln!(
            out,
            "<tr><th>{}</th><td>{}</td><td>{}</td>\
             <td style=\"background: linear-gradient(to right, #9ecae1 {share:.1}%, transparent 0)\">{share:.1} %</td></tr>",
            escape(&column.column),
            number(column.increase),
            number(column.std),
        );
    }
    out.push_str("</table>\n");
    out
}

fn by_class(figures: &ClassFigures) -> String {
    let mut out = "<h2>Each class</h2>\n<table><tr><th>class</th><th>rows</th><th>precision</th><th>recall</th><th>f1</th></tr>\n".to_owned();
    for row in &figures.by_class {
        let [precision, recall, f1] = [row.precision, row.recall, row.f1].map(number);
        let _ = writeln!(
            out,
            "<tr><th>{}</th><td>{}</td><td>{precision}</td><td>{recall}</td><td>{f1}</td></tr>",
            escape(&row.class),
            row.rows
        );
    }
    out.push_str("</table>\n");
    out
}

fn confusion(figures: &ClassFigures) -> String {
    let mut out = "<h2>Rows by class and prediction</h2>\n<table><tr><th>class</th>".to_owned();
    for class in &figures.classes {
        let _ = write!(out, "<th>{}</th>", escape(class));
    }
    out.push_str("</tr>\n");
    for (class, counts) in figures.classes.iter().zip(&figures.confusion) {
        let all = counts.iter().sum::<u64>().max(1) as f64;
        let _ = write!(out, "<tr><th>{}</th>", escape(class));
        for count in counts {
            let share = *count as f64 / all;
            let _ = write!(
                out,
                "<td style=\"background: rgba(31,119,180,{share:.2})\">{count}</td>"
            );
        }
        out.push_str("</tr>\n");
    }
    out.push_str("</table>\n");
    out
}
