//! Checks a spec against the columns of a dataset.

use std::collections::BTreeMap;

use super::dates::name_dates;
use super::input::complete_input;
use super::layers::{expected_shape, layer_problem};
use super::notices::{drop_unusable, literal};
use super::prepared::batch_problem;
use super::search::{is_always_searched, search_problems};
use crate::dataset::Column;
use crate::glob::{self, Patterns};
use crate::spec::input_versions::NEWEST;
use crate::spec::{
    ColumnKind, DataSpec, Missing, ModelInput, Problem, Spec, SplitBy, Task, nearest,
};
use crate::weights;

/// The number of rows from which the statistics of the columns were computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rows {
    /// All rows of the dataset.
    All(u64),
    /// Only the first rows. Later ones may have more classes and change the size of the last batch,
    /// so these are not checked.
    First(u64),
    /// Rows from all over about `of` rows. As little is checked as with the first ones.
    Sample { rows: u64, of: u64 },
}

impl Rows {
    pub fn count(self) -> u64 {
        match self {
            Rows::All(rows) | Rows::First(rows) | Rows::Sample { rows, .. } => rows,
        }
    }

    pub fn is_all(self) -> bool {
        matches!(self, Rows::All(_))
    }
}

/// Checks a spec and the values of its search against the columns of a dataset.
///
/// # Errors
/// All problems with the paths of their fields.
pub fn validate(spec: &Spec, columns: &[Column], rows: Rows) -> Result<(), Vec<Problem>> {
    if spec.program.is_some() {
        return Ok(()); // a program may use any columns
    }
    let mut problems = fit_one(spec, columns, rows);
    // If a field is searched, no trial uses its value in the spec.
    problems.retain(|problem| !is_always_searched(spec, &problem.path));
    problems.extend(search_problems(spec, columns, rows, &problems));
    problems.is_empty().ok_or(problems)
}

/// Checks a spec without its search.
pub(super) fn fit_one(spec: &Spec, columns: &[Column], rows: Rows) -> Vec<Problem> {
    let spec = &complete(spec, columns, rows.count());
    let (Some(data), Some(task)) = (&spec.data, spec.task) else {
        return Vec::new(); // a model without data
    };

    let mut checker = Checker::new(columns);
    checker.check_kind_of_input(&spec.model, data);
    if !checker.problems.is_empty() {
        return checker.problems;
    }

    checker.check_names(data);
    checker.check_dates(data);
    checker.check_weights(data);
    checker.check_embedded(data, task, rows);
    checker.check_split(data, task, rows);

    if let Some(label) = &data.label {
        checker.check_label(spec, data, task, label, rows);
    }

    match (&data.image, &data.text) {
        (Some(image), _) => checker.check_image(&spec.model, data, image),
        (None, Some(text)) => checker.check_text(&spec.model, data, task, text, rows),
        (None, None) => checker.check_features(data, rows, spec.takes_many_categories()),
    }

    if checker.problems.is_empty() {
        let (input, outputs) = expected_shape(data, task, columns);
        let large = layer_problem(&spec.model, &input, outputs)
            .or_else(|| super::memory::size_problem(spec, &input, outputs));
        let batch = train_rows(spec, columns, rows).and_then(|train| batch_problem(spec, train));
        let problems = large.into_iter().chain(batch);
        checker.problems.extend(problems);
    }

    checker.problems
}

/// Fills in settings that depend on the data: the column with the images or the texts of a model if
/// there is only one, the columns of a table that cannot be features, and its dates. Also sets the
/// versions of the inputs. Must be called before a dataset is prepared.
pub fn complete(spec: &Spec, columns: &[Column], rows: u64) -> Spec {
    let mut spec = spec.clone();
    let is_program = spec.program.is_some();
    let compares_kinds = !spec.kinds_of_search().is_empty();
    if !is_program && (spec.model.is_trees() || compares_kinds) {
        spec.train.trees_version.get_or_insert(NEWEST);
    }
    let many_categories = spec.takes_many_categories();
    let has_group_folds = spec.has_group_folds_of_classes();
    let Some(data) = spec.data.as_mut().filter(|_| !is_program) else {
        return spec;
    };
    if has_group_folds {
        data.split.stratify.get_or_insert(true);
    }
    let join_only = data.join_only_columns().map(|name| literal(name));
    let dropped: Vec<String> = join_only.filter(|name| !data.drop.contains(name)).collect();
    data.drop.extend(dropped);
    complete_input(&spec.model, spec.task, data, columns);
    match spec.model.input() {
        ModelInput::Numbers => {
            drop_unusable(data, columns, rows, many_categories);
            name_dates(data, columns, rows);
        }
        ModelInput::Any if data.image.is_none() && data.text.is_none() => {
            drop_unusable(data, columns, rows, false);
        }
        _ => {}
    }

    let mut features = feature_columns(data, columns).into_iter();
    let has_categories = data.is_table() && features.any(|one| one.kind != ColumnKind::Numeric);
    if has_categories && (!spec.model.is_trees() || compares_kinds) {
        spec.train.rows_version.get_or_insert(NEWEST);
    }
    spec
}

/// The columns that a model uses, in the order of the dataset: the image, the text or all features.
/// Unknown names are ignored, since [`validate`] refuses them.
pub fn feature_columns<'a>(data: &DataSpec, columns: &'a [Column]) -> Vec<&'a Column> {
    let input_column = match (&data.image, &data.text) {
        (Some(image), _) => Some(&image.column),
        (None, Some(text)) => Some(&text.column),
        (None, None) => None,
    };
    let features = Patterns::new(&data.features);
    let drop = Patterns::new(&data.drop);
    let is_feature = |column: &&Column| match input_column {
        Some(name) => column.name == *name,
        None => {
            let name = column.name.as_str();
            let is_listed = data.features.is_empty() || features.matches(name);
            let is_label = data.label.as_deref() == Some(name);
            let is_split_only = data.split.keeps_out(name, &data.features);
            let is_weight_only = weights::keeps_out(data.weight.as_deref(), name, &data.features);
            let is_date = data.date_columns().contains(&column.name);
            let is_left_out = is_split_only || is_weight_only || drop.matches(name);
            let is_embedded = data.embed.contains_key(name);
            !is_label && (is_date || is_embedded || (is_listed && !is_left_out))
        }
    };
    columns.iter().filter(is_feature).collect()
}

/// The column that a model predicts.
pub(super) fn label_column<'a>(data: &DataSpec, columns: &'a [Column]) -> Option<&'a Column> {
    let mut columns = columns.iter();
    columns.find(|column| Some(&column.name) == data.label.as_ref())
}

/// Checks a spec against columns, and collects the problems.
pub(super) struct Checker<'a> {
    pub(super) columns: &'a [Column],
    /// Indexes of the columns by name.
    indexes: BTreeMap<&'a str, usize>,
    pub(super) problems: Vec<Problem>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(columns: &'a [Column]) -> Checker<'a> {
        // If two columns have the same name, the first one is used.
        let indexes = columns.iter().enumerate().rev();
        Checker {
            columns,
            indexes: indexes
                .map(|(i, column)| (column.name.as_str(), i))
                .collect(),
            problems: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, path: &str, message: impl Into<String>) {
        self.problems.push(Problem::at_path(path, message));
    }

    pub(super) fn get(&self, name: &str) -> Option<&Column> {
        self.indexes.get(name).map(|index| &self.columns[*index])
    }

    /// Finds a column. Reports a problem with a suggestion if there is none.
    pub(super) fn find(&mut self, path: &str, name: &str) -> Option<Column> {
        let found = self.get(name).cloned();
        if found.is_none() {
            let message = format!("the data has no column {name:?}{}", self.hint(name));
            self.push(path, message);
        }
        found
    }

    /// A similar name, or the existing names.
    pub(super) fn hint(&self, name: &str) -> String {
        let names = || self.columns.iter().map(|column| column.name.as_str());
        match nearest(name, names()) {
            Some(near) => format!("; did you mean {near:?}?"),
            None => {
                let shown: Vec<&str> = names().take(8).collect();
                let more = if self.columns.len() > shown.len() {
                    ", ..."
                } else {
                    ""
                };
                format!("; its columns are {}{more}", shown.join(", "))
            }
        }
    }

    /// Checks the names in `data.features`, `data.drop` and `data.types`.
    fn check_names(&mut self, data: &DataSpec) {
        for (path, patterns) in [("data.features", &data.features), ("data.drop", &data.drop)] {
            let names = self.columns.iter().map(|column| column.name.as_str());
            for i in glob::unmatched(patterns, names) {
                let pattern = &patterns[i];
                let message = format!("no column matches {pattern:?}{}", self.hint(pattern));
                self.push(&format!("{path}[{i}]"), message);
            }
        }
        for (name, kind) in &data.types {
            let path = format!("data.types.{name}");
            if let Some(column) = self.find(&path, name)
                && column.kind != *kind
            {
                // The spec sets the kinds of columns when files are imported. It cannot change
                // those of an existing dataset version.
                let found = column.kind.name();
                let kind = kind.name();
                let message = format!(
                    "the column is {found} in this dataset version; remove this, or add the data again with bonfire dataset add --type {name}={kind}"
                );
                self.push(&path, message);
            }
        }
    }

    pub(super) fn check_missing(&mut self, path: &str, data: &DataSpec, column: &Column) {
        let name = &column.name;
        if column.nulls == 0 {
            return;
        }
        let rows = rows_without_value(column);
        let is_embedded = data.embed.contains_key(name);
        match data.missing {
            _ if is_embedded && column.kind != ColumnKind::Image => {}
            Missing::Mean if is_embedded => {}
            Missing::Error | Missing::Mean if !is_embedded && column.kind == ColumnKind::Image => {
                let message = format!(
                    "{name:?} is empty in {rows}, and a missing image cannot be filled in; set data.missing: drop to leave such rows out"
                );
                self.push(path, message);
            }
            Missing::Error => {
                let message = format!(
                    "column {name:?} is empty in {rows}; set data.missing to fill (keep the rows) or drop (leave them out)"
                );
                self.push(path, message);
            }
            Missing::Fill | Missing::Mean | Missing::Drop => {}
        }
    }

    pub(super) fn check_finite(&mut self, path: &str, column: &Column) {
        if let Some(row) = column.first_infinite {
            let name = &column.name;
            let message = format!(
                "{name:?} has numbers that are not finite, the first in row {row}; correct them, or put the column in data.drop"
            );
            self.push(path, message);
        }
    }
}

/// Describes how many rows have no value, and which is the first.
pub(super) fn rows_without_value(column: &Column) -> String {
    match (column.nulls, column.first_null) {
        (1, Some(row)) => format!("row {row}"),
        (nulls, Some(row)) => format!("{nulls} rows, the first is row {row}"),
        (nulls, None) => format!("{nulls} rows"),
    }
}

/// Number of training rows, if the statistics are sufficient.
fn train_rows(spec: &Spec, columns: &[Column], rows: Rows) -> Option<u64> {
    let (data, Rows::All(rows)) = (spec.data.as_ref()?, rows) else {
        return None;
    };
    if data.split.by != SplitBy::Row || data.split.folds > 0 {
        return None;
    }
    let label = label_column(data, columns)?;
    let features = feature_columns(data, columns);
    let has_nulls = features.iter().any(|c| c.nulls > 0);
    if label.nulls > 0 || (data.missing == Missing::Drop && has_nulls) {
        return None;
    }
    if spec.task != Some(Task::Classification) {
        return Some(data.split.shares(rows, false).train);
    }
    let classes = label.top.iter();
    let top_is_complete = label.distinct == Some(label.top.len() as u64);
    top_is_complete.then(|| {
        classes
            .map(|(_, rows)| data.split.shares(*rows, true).train)
            .sum()
    })
}
