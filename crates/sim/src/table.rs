//! A table of known results: the value and the cost of each configuration in a space.
//!
//! The caller reads the file and passes its columns. [`Table::new`] checks that there is exactly
//! one valid row for each configuration, so that a simulated trial always finds its row.

pub(crate) mod curve;
mod problem;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bonfire_search::{Assignment, Parameter, Sampler, Space, Suggestion, Value};

pub use problem::TableProblem;

/// Ten years, the longest time of a trial.
const COST_S_MAX: f64 = 10.0 * 366.0 * 86_400.0;

/// The name and the cells of a column. All columns have the same length. A cell may be a list, for
/// example a metric after each epoch or other unit of the budget.
pub type Column = (String, Vec<Value>);

/// The columns to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Columns {
    /// The objective of a trial that trained for its whole budget.
    pub metric: String,
    /// The training time in seconds.
    pub cost: String,
    /// Lists of the objective after each unit of the budget.
    pub curve: Option<String>,
}

/// The results of one configuration.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row {
    /// The objective at the end. If it is not finite, the trial diverges.
    pub metric: f64,
    /// Milliseconds for the whole budget.
    pub cost_ms: u64,
    /// The objective after each unit. Not empty if present.
    pub curve: Option<Vec<f64>>,
    /// The metrics that requirements and further objectives use.
    pub metrics: BTreeMap<String, f64>,
}

/// A row for each configuration of a space.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    /// The name of each parameter, and a code for each of its values. Code 0 means that it is
    /// absent.
    codes: Vec<(String, BTreeMap<NumericKey, u32>)>,
    rows: BTreeMap<Box<[u32]>, Row>,
    /// The median of all finite metrics.
    pub median: f64,
    /// The length of the longest curve, or 0 if there are no curves.
    pub curve_units: usize,
}

/// A value that is compared numerically, so 1 equals 1.0.
#[derive(Clone, Debug)]
struct NumericKey(Value);

impl Ord for NumericKey {
    fn cmp(&self, other: &NumericKey) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for NumericKey {
    fn partial_cmp(&self, other: &NumericKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for NumericKey {
    fn eq(&self, other: &NumericKey) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for NumericKey {}

impl Table {
    /// Matches rows with the configurations that a sampler may try: numbers by value, texts
    /// exactly, and null if a conditional parameter is absent. Other rows and columns are ignored.
    ///
    /// - `required`: names of the metrics that requirements and further objectives use. Each has a
    ///   column with its name.
    ///
    /// # Errors
    /// All parameters and columns that cannot be used; otherwise the first row that cannot be used;
    /// otherwise that rows are missing.
    pub fn new(
        columns: &[Column],
        names: &Columns,
        required: &[String],
        sampler: &Sampler,
    ) -> Result<Table, Vec<TableProblem>> {
        let space = sampler.space();
        let selected = SelectedColumns::select(columns, names, required, space)?;
        let mut table = Table {
            codes: space
                .parameters()
                .iter()
                .map(|p| (p.name.clone(), BTreeMap::new()))
                .collect(),
            rows: BTreeMap::new(),
            median: f64::NAN,
            curve_units: 0,
        };
        let keys = table.keys(&selected, sampler);

        let mut first_rows: BTreeMap<&[u32], u64> = BTreeMap::new();
        for (index, key) in keys.iter().enumerate() {
            let Some(key) = key else { continue };
            let row = index as u64 + 1;
            if let Some(first) = first_rows.insert(key, row) {
                let configuration = describe(&selected.assignment(space, index));
                return Err(vec![TableProblem::Twice {
                    first,
                    row,
                    configuration,
                }]);
            }
            let results = selected
                .row(index, names)
                .map_err(|problem| vec![problem])?;
            table.curve_units = table
                .curve_units
                .max(results.curve.as_ref().map_or(0, Vec::len));
            table.rows.insert(key.clone(), results);
        }

        table.check_complete(sampler)?;
        table.median = curve::median(table.rows.values().map(|row| row.metric));
        Ok(table)
    }

    /// The codes of each row's values, or `None` if the row is not an allowed configuration.
    fn keys(
        &mut self,
        selected: &SelectedColumns<'_>,
        sampler: &Sampler,
    ) -> Vec<Option<Box<[u32]>>> {
        let space = sampler.space();
        let parameters = space.parameters();
        let has_conditions = parameters.iter().any(|p| !p.when.is_empty());
        let mut keys: Vec<Option<Vec<u32>>> =
            vec![Some(Vec::with_capacity(parameters.len())); selected.rows()];

        for ((parameter, cells), (_, codes)) in parameters
            .iter()
            .zip(&selected.parameters)
            .zip(&mut self.codes)
        {
            let mut outside = BTreeSet::new();
            for (key, cell) in keys.iter_mut().zip(*cells) {
                let code = code_of(cell, parameter, codes, &mut outside);
                match (code, key.as_mut()) {
                    (Some(code), Some(key)) => key.push(code),
                    _ => *key = None,
                }
            }
        }

        keys.into_iter()
            .enumerate()
            .map(|(index, key)| {
                let key = key?;
                let is_configuration = if has_conditions {
                    space.contains(&selected.assignment(space, index))
                } else {
                    !key.contains(&0)
                };
                let is_allowed = is_configuration
                    && (!sampler.is_constrained()
                        || sampler.allows(&selected.assignment(space, index)));
                is_allowed.then(|| key.into_boxed_slice())
            })
            .collect()
    }

    fn check_complete(&self, sampler: &Sampler) -> Result<(), Vec<TableProblem>> {
        let size = sampler.points().unwrap_or(u128::MAX);
        let rows = self.rows.len() as u128;
        if rows == size {
            return Ok(());
        }
        Err(vec![TableProblem::Missing {
            missing: size - rows,
            size,
            configuration: self.first_missing(sampler).as_ref().map(describe),
        }])
    }

    /// The first configuration without a row, in grid order. `None` if the space is too large for a
    /// grid.
    fn first_missing(&self, sampler: &Sampler) -> Option<Assignment> {
        let count = u32::try_from(self.rows.len()).ok()?.checked_add(1)?;
        let mut points = sampler
            .as_grid()?
            .suggest_many(0, count)
            .into_iter()
            .filter_map(|suggestion| match suggestion {
                Suggestion::Trial(point) => Some(point),
                Suggestion::Exhausted { .. } => None,
            });
        points.find(|point| self.row(point).is_none())
    }

    /// The results of a configuration.
    pub fn row(&self, configuration: &Assignment) -> Option<&Row> {
        let code =
            |(name, codes): &(String, BTreeMap<NumericKey, u32>)| match configuration.get(name) {
                None => Some(0),
                Some(value) => codes.get(&NumericKey(value.clone())).copied(),
            };
        let key: Option<Box<[u32]>> = self.codes.iter().map(code).collect();
        self.rows.get(&key?)
    }
}

/// The code of a cell: 0 if the parameter is absent, otherwise the code of its value. New values in
/// the range get a new code. `None` for values outside the range, which are collected in `outside`.
fn code_of(
    cell: &Value,
    parameter: &Parameter,
    codes: &mut BTreeMap<NumericKey, u32>,
    outside: &mut BTreeSet<NumericKey>,
) -> Option<u32> {
    let Some(value) = parse_cell(cell, parameter).map(NumericKey) else {
        return Some(0);
    };
    if let Some(code) = codes.get(&value) {
        return Some(*code);
    }
    if outside.contains(&value) {
        return None;
    }
    if !parameter.range.contains(&value.0) {
        outside.insert(value);
        return None;
    }
    let next = codes.len() as u32 + 1;
    codes.insert(value, next);
    Some(next)
}

/// The value of a parameter in a cell. Null means that the parameter is absent, or the value null
/// (`none` in specs) if its range has that. A list may be written as text, as in CSV files:
/// `[64, 32]`.
fn parse_cell(cell: &Value, parameter: &Parameter) -> Option<Value> {
    let is_in_range = |value: &Value| parameter.range.contains(value);
    match cell {
        Value::Null if parameter.when.is_empty() => [Value::Null, Value::Text("none".into())]
            .into_iter()
            .find(is_in_range),
        Value::Null => None,
        Value::Text(text) => {
            let Some(values) = parameter.range.values() else {
                return Some(Value::Text(text.clone()));
            };
            let mut lists = values
                .iter()
                .filter(|value| matches!(value, Value::List(_)));
            let list = lists.find(|list| list.to_string() == *text);
            Some(list.cloned().unwrap_or_else(|| Value::Text(text.clone())))
        }
        value => Some(value.clone()),
    }
}

/// The columns of a table that are used.
struct SelectedColumns<'a> {
    /// In the order of the space's parameters.
    parameters: Vec<&'a [Value]>,
    metric: &'a [Value],
    cost: &'a [Value],
    curve: Option<&'a [Value]>,
    required: Vec<(String, &'a [Value])>,
}

impl<'a> SelectedColumns<'a> {
    fn select(
        columns: &'a [Column],
        names: &Columns,
        required: &[String],
        space: &Space,
    ) -> Result<SelectedColumns<'a>, Vec<TableProblem>> {
        let mut problems = Vec::new();
        let all_names = || {
            let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
            names.join(", ")
        };

        let mut find = |what: &'static str, name: &str| -> &'a [Value] {
            if let Some((_, cells)) = columns.iter().find(|(n, _)| n == name) {
                return cells;
            }
            let column = name.to_owned();
            problems.push(TableProblem::NoColumn {
                what,
                column,
                known: all_names(),
            });
            &[]
        };

        let selected = SelectedColumns {
            parameters: space
                .parameters()
                .iter()
                .map(|p| find("parameter", &p.name))
                .collect(),
            metric: find("metric", &names.metric),
            cost: find("cost", &names.cost),
            curve: names.curve.as_ref().map(|name| find("curve", name)),
            required: required
                .iter()
                .map(|name| {
                    (
                        name.clone(),
                        find("metric in search.require or search.objectives", name),
                    )
                })
                .collect(),
        };

        for parameter in space.parameters() {
            if parameter.range.cardinality().is_none() {
                let parameter = parameter.name.clone();
                problems.push(TableProblem::Continuous { parameter });
            }
        }

        if problems.is_empty() {
            Ok(selected)
        } else {
            Err(problems)
        }
    }

    fn rows(&self) -> usize {
        self.metric.len()
    }

    fn assignment(&self, space: &Space, index: usize) -> Assignment {
        let cells = space.parameters().iter().zip(&self.parameters);
        cells
            .filter_map(|(parameter, cells)| {
                let value = parse_cell(&cells[index], parameter)?;
                Some((parameter.name.clone(), value))
            })
            .collect()
    }

    fn row(&self, index: usize, names: &Columns) -> Result<Row, TableProblem> {
        let error = |column: &str, problem: String| TableProblem::Row {
            row: index as u64 + 1,
            column: column.to_owned(),
            problem,
        };

        let metric = self.metric[index]
            .as_f64()
            .filter(|metric| !metric.is_nan())
            .ok_or_else(|| {
                let problem = "is not a number; for a configuration that diverges write inf, and its trial fails";
                error(&names.metric, problem.to_owned())
            })?;

        let cost = self.cost[index]
            .as_f64()
            .filter(|cost| (0.0..=COST_S_MAX).contains(cost))
            .ok_or_else(|| {
                let problem = format!("must be a number of seconds from 0 to {COST_S_MAX}");
                error(&names.cost, problem)
            })?;

        let curve = match (self.curve, &names.curve) {
            (Some(cells), Some(name)) => match &cells[index] {
                Value::List(list) if !list.is_empty() => list.iter().map(Value::as_f64).collect(),
                _ => {
                    return Err(error(
                        name,
                        "must be a list with at least one number".to_owned(),
                    ));
                }
            },
            _ => None,
        };

        let mut metrics = BTreeMap::new();
        for (name, cells) in &self.required {
            let value = cells[index]
                .as_f64()
                .filter(|value| !value.is_nan())
                .ok_or_else(|| error(name, "is not a number".to_owned()))?;
            metrics.insert(name.clone(), value);
        }

        Ok(Row {
            metric,
            cost_ms: (cost * 1e3).round() as u64,
            curve,
            metrics,
        })
    }
}

/// Describes a configuration, such as `depth=2 kind=relu`.
fn describe(configuration: &Assignment) -> String {
    let words: Vec<String> = configuration
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    words.join(" ")
}

#[cfg(test)]
mod tests;
