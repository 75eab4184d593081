//! Checks the split: empty parts, missing groups and times, and different columns in the validation
//! rows.

use super::columns::{Checker, Rows, label_column, rows_without_value};
use crate::dataset::{BLOCK_ROWS, Column, days_of_digits};
use crate::dates::{DateError, date_order};
use crate::meaning::{Categories, has_truth_values};
use crate::spec::{ColumnKind, DataSpec, Missing, Problem, Spec, SplitBy, Task};

const COLUMN: &str = "data.split.column";

impl Checker<'_> {
    pub(super) fn check_split(&mut self, data: &DataSpec, task: Task, rows: Rows) {
        let count = rows.count();
        if count == 0 {
            self.push("data.dataset", "the data has no rows");
            return;
        }

        if data.label.is_none() {
            return; // the samples of a language model are parts of the text, not rows
        }

        for (path, share) in [
            ("data.split.train", data.split.train),
            ("data.split.valid", data.split.valid),
            ("data.split.test", data.split.test),
        ] {
            if share > 0.0 && (count as f64 * share) < 0.5 && matches!(rows, Rows::All(_)) {
                self.push(
                    path,
                    format!("{share} of {count} rows is less than one row"),
                );
            }
        }

        if let Some(name) = &data.split.column
            && let Some(column) = self.find(COLUMN, name)
        {
            self.check_split_column(data, &column, rows);
        }

        if let Rows::All(count) = rows
            && data.split.by == SplitBy::Row
        {
            self.check_folds(data, task, count);
        }
    }

    /// Reports folds without rows. Each class is distributed on its own, so the largest one must
    /// have a row for each fold.
    fn check_folds(&mut self, data: &DataSpec, task: Task, rows: u64) {
        let has_classes = task == Task::Classification;
        let label = label_column(data, self.columns);
        let (rows, of_class) = match label.and_then(|label| label.top.first()) {
            Some((_, rows)) if has_classes => (*rows, " of the largest class"),
            _ => (rows, ""),
        };
        let rows = rows - data.split.shares(rows, has_classes).test;
        let folds = data.split.folds;
        if rows < u64::from(folds) {
            let message = format!(
                "{folds} folds need at least {folds} rows{of_class} for training and validation, but there are only {rows}; use fewer folds, or add rows"
            );
            self.push("data.split.folds", message);
        }
    }

    fn check_split_column(&mut self, data: &DataSpec, column: &Column, rows: Rows) {
        let name = &column.name;
        let unit = data.split.by.name();
        if column.kind == ColumnKind::Image {
            self.push(
                COLUMN,
                format!("{name:?} has images, not a {unit} for each row"),
            );
            return;
        }

        if column.nulls > 0 && data.missing != Missing::Drop {
            let message = format!(
                "{name:?} is empty in {}, and each row needs a {unit}; fill in these cells, or leave the rows out with data.missing: drop",
                rows_without_value(column)
            );
            self.push(COLUMN, message);
        }

        self.check_finite(COLUMN, column);
        let parts = data.split.parts();
        // Later rows may have other values.
        let distinct = column.distinct.filter(|_| matches!(rows, Rows::All(_)));
        if let Some(distinct) = distinct.filter(|distinct| *distinct < parts) {
            let values = match distinct {
                1 => "only one value".to_owned(),
                _ => format!("{distinct} different values"),
            };
            let message = format!(
                "{name:?} has {values}, but each of the {parts} parts needs at least one {unit}"
            );
            self.push(COLUMN, message);
        }

        let mut ends = column.min.into_iter().chain(column.max);
        if data.split.by == SplitBy::Time
            && data.reads_digit_dates(column)
            && let Some(x) = ends.find(|x| days_of_digits(*x).is_none())
        {
            let message = format!(
                "{name:?} has dates such as 20240131, but {x} is none, and each row needs a time; correct or remove such rows"
            );
            self.push(COLUMN, message);
        }

        if data.split.by == SplitBy::Time && column.kind != ColumnKind::Numeric {
            let texts = column.top.iter().map(|(text, _)| text.as_str());
            // Other dates may show which number is the month.
            if let Err(error @ DateError::NoDate(_)) = date_order(texts) {
                self.push(
                    COLUMN,
                    format!("{name:?} does not have a time in each row: {error}"),
                );
            }
        }
    }

    /// Reports classes of the validation rows that the dataset lacks, if all classes of the dataset
    /// are known.
    ///
    /// - `label`: the column in the dataset.
    /// - `valid`: the same column in the validation rows.
    /// - `left_out_max`: how many validation rows `data.missing` may leave out.
    fn check_new_classes(&mut self, key: &str, label: &Column, valid: &Column, left_out_max: u64) {
        let rows = label.nulls + label.top.iter().map(|(_, rows)| rows).sum::<u64>();
        // Statistics of exactly one block may come from the first rows of a larger file.
        if label.distinct != Some(label.top.len() as u64) || rows == BLOCK_ROWS {
            return;
        }
        let known = Categories::new(label.top.iter().map(|(class, _)| class));
        let mut classes = valid.top.iter();
        if let Some((class, _)) =
            classes.find(|(class, rows)| *rows > left_out_max && known.find(class).is_none())
        {
            let message = format!(
                "column {:?} has classes that do not occur in the dataset, such as {class:?}; correct or remove such rows",
                label.name
            );
            self.push(key, message);
        }
    }
}

/// Checks the columns of `data.valid` or `data.test` against those of the dataset. Only columns
/// that are used must exist.
///
/// - `spec`: after [`super::complete`].
///
/// # Errors
/// Columns that are missing, have another kind, or lack values, and classes that the dataset lacks.
pub fn validate_separate_rows(
    key: &str,
    spec: &Spec,
    columns: &[Column],
    valid: &[Column],
    rows: Rows,
) -> Result<(), Vec<Problem>> {
    let Some(data) = &spec.data else {
        return Ok(());
    };

    let mut checker = Checker::new(valid);
    if rows.count() == 0 {
        checker.push(key, "has no rows");
    }

    let label = label_column(data, columns);
    let mut left_out_max = 0;
    for column in super::feature_columns(data, columns)
        .into_iter()
        .chain(label)
    {
        let name = &column.name;
        let Some(other) = find_in_separate(&mut checker, key, name) else {
            continue;
        };
        let are_truth_values = has_truth_values(column) && has_truth_values(&other);
        if (other.kind, other.width) != (column.kind, column.width) && !are_truth_values {
            let message = format!(
                "column {name:?} is {}, but in the dataset it is {}",
                kind_text(&other),
                kind_text(column)
            );
            checker.push(key, message);
            continue;
        }
        if data.label.as_ref() == Some(name) {
            checker.check_missing_labels(key, data, &other);
            if spec.task == Some(Task::Classification) {
                checker.check_new_classes(key, column, &other, left_out_max);
            }
        } else {
            checker.check_missing(key, data, &other);
            if data.missing == Missing::Drop || column.kind == ColumnKind::Image {
                left_out_max += other.nulls;
            }
        }
        checker.check_finite(key, &other);
    }

    for name in data.join_only_columns() {
        find_in_separate(&mut checker, key, name);
    }

    checker.problems.is_empty().ok_or(checker.problems)
}

/// Finds a column of the separate rows. Reports a problem if there is none.
fn find_in_separate(checker: &mut Checker<'_>, key: &str, name: &str) -> Option<Column> {
    let found = checker.get(name).cloned();
    if found.is_none() {
        let hint = checker.hint(name);
        let message = format!("has no column {name:?}, which the dataset has{hint}");
        checker.push(key, message);
    }
    found
}

fn kind_text(column: &Column) -> String {
    match column.kind {
        ColumnKind::Image if column.has_encoded_images() => "an encoded image".to_owned(),
        ColumnKind::Image => format!("an image of {} numbers", column.width),
        kind => kind.name().to_owned(),
    }
}
