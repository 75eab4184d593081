//! The table of a sweep's trials, as `sweep export` and the pages write it.

use std::collections::{BTreeMap, BTreeSet};

use super::{SweepDocument, TrialRow};
use crate::cells::{Cell, Table};
use crate::spec::value_from_json;

/// The last metrics of each trial.
pub type Finals = Vec<BTreeMap<String, f64>>;

/// The columns: properties of the trial, parameters and final metrics. A name that is already used
/// gets the prefix `parameters.` or `metrics.`.
pub fn columns(document: &SweepDocument, finals: &Finals) -> Table {
    let trials = &document.trials;
    let column = |name: &str, cell: &dyn Fn(&TrialRow) -> Cell| {
        (name.to_owned(), trials.iter().map(cell).collect())
    };
    let text = |text: &Option<String>| text.as_ref().map_or(Cell::Null, |t| Cell::Text(t.clone()));
    let mut columns = vec![
        column("trial", &|t| Cell::Text(t.trial.clone())),
        column("number", &|t| Cell::Int(t.number.into())),
        column("state", &|t| Cell::Text(t.state.to_string())),
        column("attempts", &|t| Cell::Int(t.attempts.into())),
        column("value", &|t| t.value.map_or(Cell::Null, Cell::Real)),
        column("epochs", &|t| {
            i64::try_from(t.epochs).map_or(Cell::Null, Cell::Int)
        }),
        column("worker", &|t| text(&t.worker)),
        column("reason", &|t| text(&t.reason)),
    ];
    if trials.iter().any(|t| t.parent.is_some()) {
        columns.push(column("parent", &|t| text(&t.parent)));
    }

    if trials.iter().any(|t| t.repeats.is_some()) {
        columns.push(column("repeats", &|t| text(&t.repeats)));
        let seed = |t: &TrialRow| t.seed.and_then(|seed| i64::try_from(seed).ok());
        columns.push(column("seed", &|t| seed(t).map_or(Cell::Null, Cell::Int)));
    }

    if trials.iter().any(|t| t.feasible.is_some()) {
        columns.push(column("feasible", &|t| {
            t.feasible.map_or(Cell::Null, Cell::Bool)
        }));
        columns.push(column("violation", &|t| {
            t.violation.map_or(Cell::Null, Cell::Real)
        }));
    }

    for (i, objective) in document.objectives.iter().enumerate() {
        let name = format!("objective.{}", objective.metric);
        columns.push(column(&name, &|t| {
            t.values
                .get(i)
                .map_or(Cell::Null, |value| Cell::Real(*value))
        }));
    }

    if !document.objectives.is_empty() {
        columns.push(column("pareto", &|t| {
            t.pareto.map_or(Cell::Null, Cell::Bool)
        }));
    }

    let metrics: BTreeSet<&String> = finals.iter().flat_map(BTreeMap::keys).collect();
    let parameters: BTreeSet<&String> = trials.iter().flat_map(|t| t.parameters.keys()).collect();
    for name in parameters {
        let is_taken =
            |title: &str| metrics.contains(&title.to_owned()) || is_column(&columns, title);
        let title = qualified("parameters", name, is_taken);
        columns.push(column(&title, &|t| {
            t.parameters.get(name).map_or(Cell::Null, cell)
        }));
    }

    // Metrics that external clients reported together with values. For other trials they are among
    // the metrics.
    let reported: BTreeSet<&String> = trials.iter().flat_map(|t| t.metrics.keys()).collect();
    for name in reported.difference(&metrics) {
        let cell = |t: &TrialRow| t.metrics.get(*name).map_or(Cell::Null, |v| Cell::Real(*v));
        let title = qualified("metrics", &format!("metrics.{name}"), |title| {
            is_column(&columns, title)
        });
        columns.push(column(&title, &cell));
    }

    for key in metrics {
        let cells = finals
            .iter()
            .map(|f| f.get(key).map_or(Cell::Null, |v| Cell::Real(*v)));
        let title = qualified("metrics", key, |title| is_column(&columns, title));
        columns.push((title, cells.collect()));
    }

    add_standings(document, &mut columns);

    // This column is the last, so that a restart neither moves nor renames the others.
    if trials.iter().any(|t| t.extra_training.is_some()) {
        let title = qualified("trial", "extra_training", |name| is_column(&columns, name));
        let mark = |t: &TrialRow| text(&t.extra_training.map(|extra| extra.describe()));
        columns.push(column(&title, &mark));
    }

    columns
}

/// Adds where each trial stands, and the winner's results on the test rows.
fn add_standings(document: &SweepDocument, columns: &mut Table) {
    let mut add = |name: &str, cell: &dyn Fn(&TrialRow) -> Option<Cell>| {
        let cells: Vec<_> = document.trials.iter().map(cell).collect();
        if cells.iter().any(Option::is_some) {
            let title = qualified("trial", name, |title| is_column(columns, title));
            let cells = cells.into_iter().map(|cell| cell.unwrap_or(Cell::Null));
            columns.push((title, cells.collect()));
        }
    };
    add("place", &|t| Some(Cell::Int(t.place?.into())));
    add("excluded", &|t| t.excluded.clone().map(Cell::Text));
    add("confirmed_mean", &|t| Some(Cell::Real(t.confirmed?.mean)));
    add("best_checkpoint", &|t| {
        t.best_checkpoint.clone().map(Cell::Text)
    });
    let Some(best) = &document.best else {
        return;
    };
    for (name, value) in &best.test {
        add(name, &|t| {
            let of_repeat = || best.test_of_repeats.get(&t.trial)?.get(name);
            let own = (t.trial == best.trial).then_some(value).or_else(of_repeat);
            own.copied().map(Cell::Real)
        });
    }
    let caveats = (!best.caveats.is_empty()).then(|| best.caveats.join("; "));
    add("caveats", &|t| {
        (t.trial == best.trial)
            .then(|| caveats.clone().map(Cell::Text))
            .flatten()
    });
}

pub fn is_column(columns: &[(String, Vec<Cell>)], name: &str) -> bool {
    columns.iter().any(|(existing, _)| existing == name)
}

/// Adds a prefix if another column has the name, since external trials may use any names.
pub fn qualified(kind: &str, name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut title = name.to_owned();
    while is_taken(&title) {
        title = format!("{kind}.{title}");
    }
    title
}

pub fn cell(value: &serde_json::Value) -> Cell {
    if value.is_array() || value.is_object() {
        return Cell::Text(value.to_string());
    }
    value_from_json(value).unwrap_or(Cell::Null)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn every_parameter_and_metric_is_a_column() {
        let trial = |number: u32, parameters: serde_json::Value| {
            json!({
                "trial": format!("s/{number}"), "number": number, "state": "completed", "attempts": 1, "value": 0.5,
                "epochs": 3, "parameters": parameters, "worker": null, "reason": null
            })
        };
        let document: SweepDocument = serde_json::from_value(json!({
            "sweep": "s", "state": "completed", "reason": null, "objective": {"metric": "m", "goal": "minimize"},
            "best": null, "started": "", "seconds": 1.0, "spec_digest": "",
            "trials": [trial(0, json!({"x": 1, "k": "a"})), trial(1, json!({"x": 2}))]
        }))
        .unwrap();
        let found = columns(
            &document,
            &vec![BTreeMap::from([("m".into(), 0.5)]), BTreeMap::new()],
        );
        let of = |name: &str| {
            found
                .iter()
                .find(|(n, _)| n == name)
                .map(|(_, cells)| cells.clone())
                .unwrap()
        };
        assert_eq!(of("k"), [Cell::Text("a".into()), Cell::Null]);
        assert_eq!(of("x"), [Cell::Int(1), Cell::Int(2)]);
        assert_eq!(of("m"), [Cell::Real(0.5), Cell::Null]);
        assert_eq!(of("epochs"), [Cell::Int(3), Cell::Int(3)]);
    }

    /// External trials have parameters and metrics of any name.
    #[test]
    fn names_of_columns_are_unique() {
        let trial = json!({
            "trial": "s/0", "number": 0, "state": "completed", "attempts": 1, "value": 0.5, "epochs": 3,
            "parameters": {"value": 7, "loss": 8, "parameters.loss": 9, "x": 1, "metrics.ms": 2}, "metrics": {"ms": 0.25}, "worker": null, "reason": null
        });
        let document: SweepDocument = serde_json::from_value(json!({
            "sweep": "s", "state": "completed", "reason": null, "objective": {"metric": "loss", "goal": "minimize"},
            "best": null, "started": "", "seconds": 1.0, "spec_digest": "", "trials": [trial]
        }))
        .unwrap();
        let finals = vec![BTreeMap::from([
            ("loss".into(), 0.5),
            ("epochs".into(), 2.0),
        ])];
        let found: BTreeMap<String, Cell> = columns(&document, &finals)
            .into_iter()
            .map(|(name, cells)| (name, cells[0].clone()))
            .collect();

        for (name, expected) in [
            ("value", Cell::Real(0.5)),
            ("parameters.value", Cell::Int(7)),
            ("loss", Cell::Real(0.5)),
            ("parameters.loss", Cell::Int(8)),
            ("parameters.parameters.loss", Cell::Int(9)),
            ("x", Cell::Int(1)),
            ("metrics.ms", Cell::Int(2)),
            ("metrics.metrics.ms", Cell::Real(0.25)),
            ("epochs", Cell::Int(3)),
            ("metrics.epochs", Cell::Real(2.0)),
        ] {
            assert_eq!(found.get(name), Some(&expected), "{name}: {found:?}");
        }

        assert_eq!(found.len(), columns(&document, &finals).len());
    }
}
