//! `bonfire compare`: the winners of several sweeps side by side, each measured with its seeds.

mod choice;
mod results;
mod settings;
mod wording;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::choice::{Choice, Compared, choose};
pub use self::results::{Curve, Series};
pub use self::settings::fixed_settings;
pub use self::wording::TextTable;
use super::SweepStatus;
use crate::id::WallMs;
use crate::model::estimates::{BySeed, Difference, Summary};
use crate::spec::Spec;

/// The output of `compare -o json`, and of `GET /v1/comparison`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparisonDocument {
    pub metrics: Vec<String>,
    pub rows: Vec<ComparedRow>,
    /// For each metric, the rows as the terminal, the reports and the page show them.
    pub tables: Vec<TextTable>,
    /// What was measured on which rows, and what follows from that.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparedRow {
    pub sweep: String,
    pub state: SweepStatus,
    pub winner: Option<String>,
    /// Those of the winner that are searched, or differ between the rows.
    pub settings: BTreeMap<String, Value>,
    /// Without the repeats with other seeds.
    pub trials: u32,
    pub seconds: f64,
    /// By metric. Empty until the sweep has ended.
    pub results: BTreeMap<String, MetricResult>,
    /// That of its objective.
    pub curve: Option<Curve>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetricResult {
    #[serde(flatten)]
    pub summary: Summary,
    /// The seed and the value of each trial.
    pub values: Vec<(u64, f64)>,
    /// From the first row. `None` if the two were not scored on the same rows.
    pub difference: Option<Difference>,
}

/// - `wanted`: names of metrics. Empty: the objective of the first sweep.
/// - `left_out`: see [`Choice`].
///
/// # Errors
/// A wanted metric that no sweep has, with those that exist.
pub fn compare(
    sweeps: &[Compared<'_>],
    wanted: &[String],
    left_out: usize,
    wall: WallMs,
) -> Result<ComparisonDocument, String> {
    let values: Vec<BTreeMap<String, BySeed>> = sweeps.iter().map(results::values).collect();
    let objective = sweeps
        .first()
        .map(|first| first.sweep.spec.objective.metric.as_str());
    let metrics = results::choose_metrics(&values, wanted, objective.unwrap_or_default())?;
    let specs: Vec<Spec> = sweeps.iter().map(Compared::spec).collect();
    let rows_of = |index: usize, metric: &str| {
        settings::scored_rows(sweeps[index].sweep, &specs[index], metric)
    };

    let row = |(index, settings): (usize, BTreeMap<String, Value>)| {
        let sweep = sweeps[index].sweep;
        let result = |metric: &String| {
            let own = values[index].get(metric)?;
            let difference = match values[0].get(metric) {
                Some(first) if index > 0 && rows_of(0, metric) == rows_of(index, metric) => {
                    Difference::between(first, own)
                }
                _ => None,
            };
            let result = MetricResult {
                summary: Summary::of(own.values().copied())?,
                values: own.clone().into_iter().collect(),
                difference,
            };
            Some((metric.clone(), result))
        };
        ComparedRow {
            sweep: sweep.name.clone(),
            state: SweepStatus::from(&sweep.state),
            winner: sweep.best_trial().map(|(_, number)| sweep.label_of(number)),
            settings,
            trials: (0..sweep.next)
                .filter(|number| sweep.repeat(*number).is_none())
                .count() as u32,
            seconds: super::seconds(sweep, wall),
            results: metrics.iter().filter_map(result).collect(),
            curve: results::curve(&sweeps[index]),
        }
    };
    let rows: Vec<ComparedRow> = settings::differing(sweeps, &specs)
        .into_iter()
        .enumerate()
        .map(row)
        .collect();

    Ok(ComparisonDocument {
        tables: metrics
            .iter()
            .map(|metric| wording::table(&rows, metric))
            .collect(),
        notes: wording::notes(sweeps, &rows, &metrics, left_out),
        metrics,
        rows,
    })
}
