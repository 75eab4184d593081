//! A comparison as a table of texts, and what it means in words.

use itertools::Itertools;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::results::{is_of_test, is_of_validation, subject};
use super::{Compared, ComparedRow, MetricResult};
use crate::dataset::parse_version;
use crate::scoring::Metric;
use crate::search::Goal;
use crate::view::SweepStatus;
use crate::view::figures::{number, seconds};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TextTable {
    /// The first column has the sweeps, and the last one their settings.
    pub header: Vec<String>,
    pub rows: Vec<Vec<String>>,
}

pub(super) fn table(rows: &[ComparedRow], metric: &str) -> TextTable {
    let header = [
        "sweep",
        "trials",
        "time",
        metric,
        "deviation",
        "seeds",
        "difference",
        "95 % interval",
        "settings",
    ];
    let cells = |row: &ComparedRow| {
        let mut cells = vec![
            row.sweep.clone(),
            row.trials.to_string(),
            seconds(row.seconds),
        ];
        cells.extend(row.results.get(metric).map(cells_of).unwrap_or_default());
        let setting = |(path, value)| format!("{path}={}", shown(value));
        cells.push(row.settings.iter().map(setting).join(" "));
        cells
    };
    TextTable {
        header: header.map(str::to_owned).into(),
        rows: rows.iter().map(cells).collect(),
    }
}

fn cells_of(result: &MetricResult) -> [String; 5] {
    let signed = |value: f64| format!("{}{}", if value > 0.0 { "+" } else { "" }, short(value));
    let interval = result.difference.and_then(|difference| difference.interval);
    [
        Some(number(result.summary.mean)),
        result.summary.deviation.map(short),
        Some(result.summary.seeds.to_string()),
        result.difference.map(|difference| signed(difference.value)),
        interval.map(|(low, high)| format!("{} to {}", signed(low), signed(high))),
    ]
    .map(Option::unwrap_or_default)
}

/// With three significant digits.
fn short(value: f64) -> String {
    number(format!("{value:.2e}").parse().unwrap_or(value))
}

fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => match text.rsplit_once('@').zip(parse_version(text)) {
            Some(((name, _), version)) => format!("{name}@{}", version.short()),
            None => text.clone(),
        },
        Value::Number(real) if real.is_f64() => number(real.as_f64().unwrap_or_default()),
        value => value.to_string(),
    }
}

pub(super) fn notes(
    sweeps: &[Compared<'_>],
    rows: &[ComparedRow],
    metrics: &[String],
    left_out: usize,
) -> Vec<String> {
    let mut notes = Vec::new();
    let Some((first, others)) = rows.split_first() else {
        return notes;
    };
    for metric in metrics {
        if rows.iter().any(|row| row.results.contains_key(metric)) {
            notes.extend(about_rows(metric, sweeps));
        }
        let goal = goal_of(metric, sweeps);
        notes.extend(
            others
                .iter()
                .filter_map(|row| verdict(first, row, metric, goal)),
        );
    }
    notes.extend(
        sweeps
            .iter()
            .zip(rows)
            .filter_map(|(compared, row)| gap(compared, row, metrics)),
    );

    if sweeps
        .iter()
        .any(|compared| compared.sweep.spec.compares_trials())
    {
        notes.push("This compares the winners that these searches have found. Other searches may find other winners.".to_owned());
    }
    if left_out > 0 {
        notes.push(format!("Only the latest run of each spec is shown. To compare the other sweeps ({left_out}), name them."));
    }
    notes
}

fn about_rows(metric: &str, sweeps: &[Compared<'_>]) -> Option<String> {
    let has_programs = sweeps
        .iter()
        .any(|compared| compared.sweep.spec.allows_any_names());
    Some(if has_programs {
        format!("{metric} is what the programs have reported; bonfire cannot see on which rows.")
    } else if is_of_test(metric) {
        format!("{metric} is measured on the test rows, which have decided nothing.")
    } else if is_of_validation(metric) {
        format!(
            "{metric} is measured on the validation rows, which have chosen the best epochs and winners, so it is too good. \
             The rows of data.test or data.split.test are untouched."
        )
    } else {
        return None;
    })
}

fn goal_of(metric: &str, sweeps: &[Compared<'_>]) -> Option<Goal> {
    let mut objectives = sweeps.iter().map(|compared| &compared.sweep.spec.objective);
    let own = objectives.find(|objective| subject(&objective.metric) == subject(metric));
    let known = Metric::named(&subject(metric).join("_")).map(Metric::goal);
    known.or(own.map(|objective| objective.goal))
}

fn verdict(
    first: &ComparedRow,
    row: &ComparedRow,
    metric: &str,
    goal: Option<Goal>,
) -> Option<String> {
    let of_first = first.results.get(metric)?;
    let own = row.results.get(metric)?;
    let name = &row.sweep;
    let base = &first.sweep;
    let Some(difference) = own.difference else {
        return Some(format!(
            "{name} is scored on other rows than {base}, so there is no difference to give for {metric}."
        ));
    };

    let pairing = if difference.paired {
        "paired by seed"
    } else {
        "with other seeds, so not paired"
    };
    Some(match difference.is_clear() {
        None if own.summary.seeds.min(of_first.summary.seeds) == 1 => {
            format!(
                "One seed gives no interval, so {metric} cannot tell {name} from {base}: set train.seeds."
            )
        }
        None => format!(
            "The seeds do not change the difference of {name} and {base} in {metric}, so it has no interval."
        ),
        Some(false) => format!("{name} cannot be told apart from {base} in {metric} ({pairing})."),
        Some(true) => {
            let word = match goal {
                Some(goal) if goal.better(own.summary.mean, of_first.summary.mean) => "better",
                Some(_) => "worse",
                None if difference.value > 0.0 => "higher",
                None => "lower",
            };
            format!("{name} is {word} than {base} in {metric} ({pairing}).")
        }
    })
}

/// Why a row has fewer results than its spec asks for.
fn gap(compared: &Compared<'_>, row: &ComparedRow, metrics: &[String]) -> Option<String> {
    let name = &row.sweep;
    if !compared.sweep.state.is_terminal() {
        return Some(format!("{name} has not ended yet."));
    }
    let wanted = compared.sweep.spec.train.seeds.unwrap_or(1) as usize;
    let seeds_of = |metric: &String| {
        row.results
            .get(metric)
            .map_or(0, |result| result.summary.seeds)
    };
    let metric = metrics.iter().find(|metric| seeds_of(metric) < wanted)?;
    Some(match seeds_of(metric) {
        0 if row.state != SweepStatus::Completed => {
            format!("{name} has no result: its state is {}.", row.state)
        }
        0 => format!("{name} has no {metric}."),
        seeds => format!(
            "Only {seeds} of the {wanted} seeds of {name} have a {metric}. If the others have failed, its mean is too good: see bonfire trial list {name}."
        ),
    })
}
