//! Checks the label: its kind, missing values and classes.

use std::collections::BTreeMap;

use super::columns::{Checker, Rows, rows_without_value};
use crate::dataset::Column;
use crate::meaning::merge_spellings;
use crate::spec::{ClassWeights, ColumnKind, DataSpec, Missing, Spec, SplitBy, Task, nearest};

const PATH: &str = "data.label";

impl Checker<'_> {
    pub(super) fn check_label(
        &mut self,
        spec: &Spec,
        data: &DataSpec,
        task: Task,
        label: &str,
        rows: Rows,
    ) {
        let Some(column) = self.find(PATH, label) else {
            return;
        };

        let name = &column.name;
        self.check_missing_labels(PATH, data, &column);
        self.check_finite(PATH, &column);
        match (task, column.kind) {
            (Task::Regression, ColumnKind::Numeric) => {
                let is_constant = column.min.is_some() && column.min == column.max;
                if is_constant && matches!(rows, Rows::All(_)) {
                    self.push(
                        PATH,
                        format!(
                            "{name:?} has the same value in all rows, so there is nothing to learn"
                        ),
                    );
                }
            }
            (Task::Regression, kind) => {
                let message = format!(
                    "{name:?} is {}, but a regression needs numbers",
                    kind.name()
                );
                self.push(PATH, message);
            }
            (Task::Classification, ColumnKind::Image) => {
                self.push(PATH, format!("{name:?} is an image, not classes"));
            }
            (Task::Classification, _) => self.check_classes(spec, &column, rows),
            (Task::LanguageModel, _) => {}
        }
    }

    /// Reports rows without a label, unless `data.missing` leaves them out.
    pub(super) fn check_missing_labels(&mut self, path: &str, data: &DataSpec, column: &Column) {
        if column.nulls > 0 && matches!(data.missing, Missing::Error | Missing::Mean) {
            let message = format!(
                "the label {:?} is empty in {}; set data.missing: drop to leave these rows out",
                column.name,
                rows_without_value(column)
            );
            self.push(path, message);
        }
    }

    fn check_classes(&mut self, spec: &Spec, column: &Column, rows: Rows) {
        let name = &column.name;
        // If only the first rows are known, there may be more classes, and more rows of each class.
        let is_all = matches!(rows, Rows::All(_));
        let problems_before = self.problems.len();
        match column.distinct {
            Some(0) if is_all => self.push(PATH, format!("{name:?} has no values")),
            Some(1) if is_all => {
                let only = column.top.first().map_or("", |(value, _)| value.as_str());
                self.push(PATH, format!("{name:?} has a single class, {only:?}"));
            }
            Some(classes)
                if classes.saturating_mul(2) > rows.count()
                    && (has_fractions(column) || (is_all && needs_two_rows(spec))) =>
            {
                let hint = match column.kind {
                    ColumnKind::Numeric => "; is the task regression?",
                    _ => "",
                };
                let message = format!(
                    "{name:?} has {classes} classes in {} rows, too many to learn from{hint}",
                    rows.count()
                );
                self.push(PATH, message);
            }
            Some(classes) if is_all && needs_two_rows(spec) => {
                self.check_small_classes(column, classes);
            }
            Some(_) => {}
            None => self.push(PATH, format!("{name:?} has too many values to be classes")),
        }

        let classes = column.top.iter().map(|(class, _)| class.as_str());
        if let Some(problem) = self.problems.get_mut(problems_before)
            && let Some(note) = super::several_labels(name, classes)
        {
            problem.message = format!("{}; {note}", problem.message);
        }

        self.check_positive(spec, column, rows);
        if is_all {
            self.check_class_weights(spec, column);
        }
    }

    /// Reports classes with a single row, if all classes are known.
    fn check_small_classes(&mut self, column: &Column, classes: u64) {
        if classes != column.top.len() as u64 {
            return;
        }
        let merged = merged_classes(column);
        let small: Vec<&str> = merged
            .iter()
            .filter(|(_, rows)| **rows == 1)
            .map(|(class, _)| class.as_str())
            .collect();
        let hint = match column.kind {
            ColumnKind::Numeric => ", or set task: regression if it is a quantity",
            _ => "",
        };
        let name = &column.name;
        let message = match small.as_slice() {
            [] => return,
            [class] => format!(
                "class {class:?} of {name:?} has only one row, which cannot be in both train and valid; remove it{hint}"
            ),
            [class, ..] => format!(
                "{} of the {classes} classes of {name:?} have only one row, such as {class:?}, which cannot be in both train and valid; remove them{hint}",
                small.len()
            ),
        };
        self.push(PATH, message);
    }

    /// Reports class weights for unknown classes.
    fn check_class_weights(&mut self, spec: &Spec, column: &Column) {
        let name = &column.name;
        let ClassWeights::Given(weights) = &spec.loss.class_weights else {
            return;
        };
        // In an incomplete list, a class can be missing although the column has it.
        if column
            .distinct
            .is_none_or(|distinct| distinct > column.top.len() as u64)
        {
            return;
        }
        let merged = merged_classes(column);
        let classes: Vec<&str> = merged.keys().map(String::as_str).collect();
        for class in weights
            .keys()
            .filter(|class| !classes.contains(&class.trim()))
        {
            let near = nearest(class, classes.iter().copied());
            let hint = near.map_or_else(String::new, |near| format!("; did you mean {near:?}?"));
            let path = format!("loss.class_weights.{class}");
            self.push(&path, format!("{name:?} has no class {class:?}{hint}"));
        }
    }
}

/// The listed classes with their rows, as training counts them.
pub(super) fn merged_classes(column: &Column) -> BTreeMap<String, u64> {
    merge_spellings(column.top.iter().map(|(class, rows)| (class, rows)))
}

/// Whether a column has numbers with fractions.
fn has_fractions(column: &Column) -> bool {
    column.kind == ColumnKind::Numeric && column.top.iter().any(|(value, _)| value.contains('.'))
}

/// Whether each class needs rows for training and validation.
fn needs_two_rows(spec: &Spec) -> bool {
    let data = spec.data.as_ref();
    data.is_some_and(|data| data.valid.is_none() && data.split.by == SplitBy::Row)
}
