//! `sweep plot` and `trial plot`: draws curves in the terminal or to a file.

mod image;
mod terminal;

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_client::{Error, cannot_write, documents};
use serde::Deserialize;
use serde_json::json;

use crate::args::{Global, PlotSweep, PlotTrial};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::leaderboard::rank;
use crate::output::{print, print_result};

/// Maximum number of curves with a name and a colour: those of the best trials.
const NAMED_MAX: usize = 6;

pub struct Chart {
    pub title: String,
    /// Title of the horizontal axis.
    pub x: String,
    /// Lines with a name come first.
    pub lines: Vec<ChartLine>,
}

pub struct ChartLine {
    /// Lines with an empty name are drawn in grey.
    pub name: String,
    pub points: Vec<(f64, f64)>,
    /// The outline of an area around it, which only SVG shows.
    pub band: Vec<(f64, f64)>,
}

impl ChartLine {
    /// A line without a band.
    pub fn new(name: impl Into<String>, points: Vec<(f64, f64)>) -> ChartLine {
        ChartLine {
            name: name.into(),
            points,
            band: Vec::new(),
        }
    }
}

impl Chart {
    /// The lines for the legend, each with its index among all lines.
    fn named_lines(&self) -> impl Iterator<Item = (usize, &ChartLine)> {
        let lines = self.lines.iter().enumerate();
        lines.filter(|(_, line)| !line.name.is_empty())
    }

    pub fn svg(&self) -> String {
        image::svg(self)
    }

    /// Lowest and highest value on an axis.
    ///
    /// - `coordinate`: returns the coordinate of a point on this axis.
    fn range(&self, coordinate: fn(&(f64, f64)) -> f64) -> (f64, f64) {
        let points = self
            .lines
            .iter()
            .flat_map(|line| line.points.iter().chain(&line.band));
        let numbers = points.map(coordinate).filter(|number| number.is_finite());
        let (low, high) = numbers
            .fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), number| {
                (low.min(number), high.max(number))
            });
        if low < high {
            (low, high)
        } else if low.is_finite() {
            (low - 0.5, low + 0.5)
        } else {
            (0.0, 1.0)
        }
    }

    /// Draws the chart in the terminal, or writes it to a file.
    fn show(&self, file: Option<&Path>) -> Outcome {
        if self.lines.iter().all(|line| line.points.is_empty()) {
            return Err(Error::failed(format!(
                "{}: there is nothing to draw yet",
                self.title
            )));
        }
        let Some(file) = file else {
            print(&terminal::draw(self));
            return Ok(Exit::Done);
        };
        let extension = file
            .extension()
            .and_then(|e| e.to_str())
            .unwrap_or_default();
        let bytes = match extension.to_ascii_lowercase().as_str() {
            "svg" => image::svg(self).into_bytes(),
            "png" => image::png(self).map_err(|e| Error::failed(e.to_string()))?,
            _ => {
                let text = format!(
                    "{}: only .svg and .png files can be written",
                    file.display()
                );
                return Err(Error::invalid(text));
            }
        };
        std::fs::write(file, bytes).map_err(cannot_write(file))?;
        let file = file.display().to_string();
        print_result(&json!({ "file": file }), || format!("{file} is written"))
    }
}

#[derive(Deserialize)]
struct Curves {
    key: String,
    keys: Vec<String>,
    trials: Vec<Curve>,
}

#[derive(Deserialize)]
struct Curve {
    number: u32,
    epochs: Vec<f64>,
    steps: Vec<f64>,
    values: Vec<Option<f64>>,
}

pub async fn sweep(global: &Global, args: &PlotSweep) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::sweep(&link.fleet, &args.sweep).await?;
    let curves: Curves =
        documents::curves(&link.fleet, &document.sweep, args.key.as_deref()).await?;
    if args.key.is_some() && !curves.keys.contains(&curves.key) {
        let names = curves.keys.join(", ");
        let text = format!("{} has no metric {}", document.sweep, curves.key);
        return Err(Error::invalid(text).hint(format!("choose one of {names}")));
    }

    let ranked: Vec<u32> = rank(&document).iter().map(|trial| trial.number).collect();
    let rank = |curve: &Curve| ranked.iter().position(|number| *number == curve.number);
    let mut lines: Vec<(usize, ChartLine)> = Vec::new();
    let by_step = curves.trials.iter().any(|curve| needs_steps(&curve.epochs));
    for curve in curves.trials {
        let rank = rank(&curve).unwrap_or(usize::MAX);
        let places = if by_step { curve.steps } else { curve.epochs };
        let values = curve.values.iter().map(|value| value.unwrap_or(f64::NAN));
        let name = if rank < NAMED_MAX {
            format!("trial {}", curve.number)
        } else {
            String::new()
        };
        let points = places.into_iter().zip(values).collect();
        lines.push((rank, ChartLine::new(name, points)));
    }

    lines.sort_by_key(|(rank, _)| *rank);
    let chart = Chart {
        title: format!("{} of {}", curves.key, document.sweep),
        x: if by_step { "step" } else { "epoch" }.to_owned(),
        lines: lines.into_iter().map(|(_, line)| line).collect(),
    };
    chart.show(args.file.as_deref())
}

pub async fn trial(global: &Global, args: &PlotTrial) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let trial = documents::trial(&link.fleet, &args.trial).await?.row.trial;
    let mut points = documents::metrics(&link.fleet, &trial, &args.keys).await?;
    let mut lines: BTreeMap<String, Vec<[f64; 3]>> = BTreeMap::new();
    while let Some(batch) = points.next().await? {
        for point in batch {
            let value = point.value.unwrap_or(f64::NAN);
            lines
                .entry(point.key)
                .or_default()
                .push([point.epoch, point.step as f64, value]);
        }
    }

    if args.keys.is_empty() && lines.keys().any(|key| key.contains("loss")) {
        lines.retain(|key, _| key.contains("loss"));
    }

    let by_step = lines
        .values()
        .any(|points| needs_steps(&points.iter().map(|[epoch, ..]| *epoch).collect::<Vec<_>>()));
    let point = |[epoch, step, value]: [f64; 3]| (if by_step { step } else { epoch }, value);
    let line = |(name, points): (String, Vec<[f64; 3]>)| {
        ChartLine::new(name, points.into_iter().map(point).collect())
    };
    let chart = Chart {
        title: trial,
        x: if by_step { "step" } else { "epoch" }.to_owned(),
        lines: lines.into_iter().map(line).collect(),
    };
    chart.show(args.file.as_deref())
}

/// Whether epochs cannot tell the points of a curve apart.
fn needs_steps(epochs: &[f64]) -> bool {
    epochs.windows(2).any(|pair| pair[0] == pair[1])
}

/// Pairs of neighbouring points. The last point is also paired with itself, so that a single one is
/// visible.
fn segments(points: &[(f64, f64)]) -> impl Iterator<Item = (&(f64, f64), &(f64, f64))> {
    let next_points = points.iter().skip(1).chain(points.last());
    points.iter().zip(next_points)
}

/// Round numbers for the labels of an axis, about `count` of them.
fn ticks(range: (f64, f64), count: usize) -> Vec<f64> {
    let (low, high) = range;
    let rough = (high - low) / count.max(1) as f64;
    let power = 10f64.powf(rough.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|factor| factor * power);
    let step = steps
        .into_iter()
        .find(|step| *step >= rough)
        .unwrap_or(rough);
    let first = (low / step).ceil();
    let number = |n: usize| (first + n as f64) * step;
    (0..=2 * count)
        .map(number)
        .take_while(|number| *number <= high)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_numbers() {
        assert_eq!(
            ticks((0.0, 1.0), 5),
            [0.0, 0.2, 0.4, 0.6000000000000001, 0.8, 1.0]
        );
        assert_eq!(ticks((3.0, 27.0), 4), [10.0, 20.0]);
    }

    #[test]
    fn a_chart_is_drawn_in_all_forms() {
        let line = |name: &str, slope: f64| ChartLine {
            band: Vec::new(),
            name: name.to_owned(),
            points: (0..20)
                .map(|x| (f64::from(x), f64::from(x) * slope))
                .collect(),
        };
        let chart = Chart {
            title: "a <b>".to_owned(),
            x: "epoch".to_owned(),
            lines: vec![line("one", 1.0), line("", f64::NAN), line("", 0.5)],
        };
        let text = terminal::draw(&chart);
        assert!(text.contains("one") && text.lines().count() > 15, "{text}");
        let svg = image::svg(&chart);
        assert!(
            svg.contains("a &lt;b&gt;") && svg.contains("one</text>"),
            "{svg}"
        );
        let png = image::png(&chart).unwrap_or_default();
        assert!(png.starts_with(b"\x89PNG") && png.len() > 1_000);
    }
}
