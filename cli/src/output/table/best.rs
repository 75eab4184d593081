//! The table of the best trials, with a column for each parameter in which they differ. Nothing in
//! it is cut.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_client::text;
use bonfire_domain::view::TrialRow;
use itertools::Itertools;
use serde_json::Value;

use super::{WIDTH, state, values};

/// A title and a text for each trial.
#[derive(Clone)]
struct TrialColumn {
    cells: Vec<String>,
    is_number: bool,
}

/// A table of trials, best first. Parameters that do not fit are shortened, or else continue in
/// further tables. Those that all trials share are named once.
pub fn leaderboard(rows: &[&TrialRow], metrics: &[impl AsRef<str>]) -> String {
    let (whole, is_split) = tables(rows, metrics);
    let short: Vec<TrialRow> = rows.iter().map(|row| shortened(row)).collect();
    match tables(&short.iter().collect::<Vec<_>>(), metrics) {
        (one, false) if is_split => one,
        _ => whole,
    }
}

/// The row with three digits of each real parameter, and with `hidden[0]` and `hidden[1]` as one
/// parameter `hidden[]`.
fn shortened(row: &TrialRow) -> TrialRow {
    let mut parameters = BTreeMap::new();
    let mut lists: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (name, value) in &row.parameters {
        let rounded = value
            .as_f64()
            .filter(|_| value.is_f64())
            .and_then(|real| format!("{real:.2e}").parse::<f64>().ok());
        let value = rounded.map_or_else(|| value.clone(), Value::from);
        // After a gap in the indices, the list would not show which item is which.
        match name
            .rsplit_once('[')
            .filter(|(list, index)| *index == format!("{}]", lists.get(list).map_or(0, Vec::len)))
        {
            Some((list, _)) => lists.entry(list).or_default().push(text::value(&value)),
            None => _ = parameters.insert(name.clone(), value),
        }
    }
    parameters.extend(
        lists
            .into_iter()
            .map(|(list, items)| (format!("{list}[]"), items.join(",").into())),
    );
    TrialRow {
        parameters,
        ..row.clone()
    }
}

/// The text, and whether it has more than one table.
fn tables(rows: &[&TrialRow], metrics: &[impl AsRef<str>]) -> (String, bool) {
    let column = |title: &str, is_number, cell: &dyn Fn(usize, &TrialRow) -> String| {
        let cells = rows.iter().enumerate().map(|(i, row)| cell(i, row));
        let cells = std::iter::once(title.to_owned()).chain(cells);
        TrialColumn {
            cells: cells.map(|cell| text::visible(&cell)).collect(),
            is_number,
        }
    };
    let rank = column("rank", true, &|i, _| (i + 1).to_string());
    let mut first = vec![
        rank.clone(),
        column("trial", false, &|_, t| t.trial.clone()),
    ];
    for (index, metric) in metrics.iter().enumerate() {
        first.push(column(metric.as_ref(), true, &|_, t| {
            values(t, metrics).swap_remove(index)
        }));
    }

    let unit = unit(rows.iter().copied());
    first.push(column(unit, true, &|_, t| length(t, unit)));
    first.push(column("state", false, &|_, t| match t.extra_training {
        Some(_) => format!("{}, trained longer", state(t)),
        None => state(t),
    }));
    let mut tables = vec![first];
    let mut shared = Vec::new();

    for (name, title) in titles(rows) {
        let value = |t: &TrialRow| text::value(t.parameters.get(name).unwrap_or(&Value::Null));
        if rows.len() > 1
            && rows
                .iter()
                .all(|t| t.parameters.get(name) == rows[0].parameters.get(name))
        {
            shared.push(format!("{title}={}", value(rows[0])));
            continue;
        }

        let is_number = rows
            .iter()
            .filter_map(|t| t.parameters.get(name))
            .all(Value::is_number);
        let next = column(title, is_number, &|_, t| value(t));

        let fits = |table: &&mut Vec<TrialColumn>| {
            table
                .iter()
                .chain([&next])
                .map(|c| c.width() + 2)
                .sum::<usize>()
                <= WIDTH.into()
        };

        match tables.last_mut().filter(fits) {
            Some(table) => table.push(next),
            None => tables.push(vec![rank.clone(), next]),
        }
    }

    let mut parts: Vec<String> = tables.iter().map(|table| lines(table)).collect();
    if !shared.is_empty() {
        parts.push(format!(
            "all of these have {}\n",
            text::visible(&shared.join(" "))
        ));
    }

    (parts.join("\n"), tables.len() > 1)
}

/// The title of the column that says how far trials have come.
pub(super) fn unit<'a>(rows: impl IntoIterator<Item = &'a TrialRow>) -> &'static str {
    let begun = rows.into_iter().filter(|row| row.length() != (0, "epoch"));
    match begun.map(|row| row.steps.is_some()).min() {
        Some(true) => "steps",
        _ => "epochs",
    }
}

pub(super) fn length(row: &TrialRow, unit: &str) -> String {
    row.steps
        .filter(|_| unit == "steps")
        .unwrap_or(row.epochs)
        .to_string()
}

/// The parameters of all trials, each with the last part of its path, or all of it if two would
/// look the same.
fn titles<'a>(rows: &[&'a TrialRow]) -> Vec<(&'a str, &'a str)> {
    let names: BTreeSet<&str> = rows
        .iter()
        .flat_map(|t| t.parameters.keys())
        .map(String::as_str)
        .collect();
    let short = |name: &'a str| name.rsplit('.').next().unwrap_or(name);
    let uses = names.iter().copied().counts_by(short);
    let title = |name| {
        if uses[short(name)] == 1 {
            short(name)
        } else {
            name
        }
    };
    names.iter().map(|name| (*name, title(name))).collect()
}

fn lines(columns: &[TrialColumn]) -> String {
    let mut lines = vec![String::new(); columns[0].cells.len()];
    for column in columns {
        let width = column.width();
        for (line, cell) in lines.iter_mut().zip(&column.cells) {
            let padding = " ".repeat(width - cell.chars().count());
            line.push_str(&if column.is_number {
                format!(" {padding}{cell} ")
            } else {
                format!(" {cell}{padding} ")
            });
        }
    }
    lines
        .iter()
        .map(|line| format!("{}\n", line.trim_end()))
        .collect()
}

impl TrialColumn {
    fn width(&self) -> usize {
        let widths = self.cells.iter().map(|cell| cell.chars().count());
        widths.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn of(parameters: [Value; 2]) -> String {
        let row = |(number, parameters): (usize, &Value)| {
            let row = json!({
                "trial": format!("a-1/{number}"), "number": number, "state": "completed", "attempts": 1,
                "value": 0.5, "epochs": 9, "parameters": parameters, "worker": null, "reason": null
            });
            serde_json::from_value(row).unwrap()
        };
        let rows: Vec<TrialRow> = parameters.iter().enumerate().map(row).collect();
        leaderboard(&[&rows[0], &rows[1]], &["loss"])
    }

    #[test]
    fn only_parameters_that_differ_have_a_column() {
        let found = of([
            json!({ "model.kind": "mlp", "optimizer.lr": 0.01, "model.lr": 1 }),
            json!({ "model.kind": "mlp", "optimizer.lr": 0.2 }),
        ]);
        let expected = [
            " rank  trial  loss  epochs  state      model.lr  optimizer.lr",
            "    1  a-1/0   0.5       9  completed         1          0.01",
            "    2  a-1/1   0.5       9  completed         -           0.2",
            "",
            "all of these have kind=mlp",
        ];
        assert_eq!(found.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_main_example_is_one_table() {
        let row = |number: u32, activation, width: u32, real: f64| -> TrialRow {
            let row = json!({
                "trial": format!("digits-k2f/{number}"), "number": number, "state": "completed", "attempts": 1, "value": 0.98, "epochs": 27,
                "parameters": { "model.activation": activation, "model.dropout": real * 10.0, "optimizer.lr": real,
                    "model.hidden[0]": 2 * width, "model.hidden[1]": width },
            });
            serde_json::from_value(row).unwrap()
        };
        let found = leaderboard(
            &[
                &row(18, "relu", 128, 0.000_612_345),
                &row(3, "gelu", 32, 0.012_345_6),
            ],
            &["valid.accuracy"],
        );
        assert_eq!(found.lines().count(), 3, "{found}");
        assert!(
            found.contains("256,128") && found.contains("0.0123\n"),
            "{found}"
        );
    }

    #[test]
    fn many_parameters_are_shown_whole_within_the_width() {
        let many = |base: u32| {
            (0..40)
                .map(|i| (format!("hidden[{i}]"), json!(base + i)))
                .collect()
        };
        let found = of([Value::Object(many(1_000)), Value::Object(many(2_000))]);
        assert!(
            found.lines().all(|line| line.len() <= WIDTH.into()),
            "{found}"
        );
        for i in 0..40 {
            let words = [
                format!("hidden[{i}]"),
                (1_000 + i).to_string(),
                (2_000 + i).to_string(),
            ];
            assert!(words.iter().all(|word| found.contains(word)), "{found}");
        }
    }
}
