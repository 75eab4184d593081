//! Checks the features of a table: kinds that cannot be converted, and too many inputs.

use super::columns::{Checker, Rows, feature_columns};
use crate::dataset::{Column, DISTINCT_MAX, FEATURES_MAX, ONE_HOT_MAX};
use crate::spec::{ColumnKind, DataSpec};

/// With fewer rows, all values may be different by chance.
pub(crate) const ID_ROWS_MIN: u64 = 20;

impl<'a> Checker<'a> {
    /// - `many_categories`: whether a category is not an input of its own.
    pub(super) fn check_features(&mut self, data: &DataSpec, rows: Rows, many_categories: bool) {
        let features: Vec<&'a Column> = feature_columns(data, self.columns);
        if features.is_empty() {
            let message = "no column is left to learn from; check data.features and data.drop";
            self.push("data.features", message);
        }

        let mut width = 0u64;
        for &column in &features {
            let name = &column.name;
            if let Some(embedding) = data.embed.get(name) {
                width += embedding.width();
                continue;
            }

            match column.kind {
                ColumnKind::Numeric if rows == Rows::All(column.nulls) => {
                    let message = format!("{name:?} has no values; put it in data.drop");
                    self.push("data.features", message);
                }
                ColumnKind::Numeric => width += 1,
                ColumnKind::Categorical
                    if !many_categories && column.distinct.is_none_or(|d| d > ONE_HOT_MAX) =>
                {
                    let count = column
                        .distinct
                        .map_or_else(|| format!("more than {DISTINCT_MAX}"), |d| d.to_string());
                    let message = format!(
                        "{name:?} has {count} different values, and each becomes a feature; at most {ONE_HOT_MAX} are possible: put it in data.drop"
                    );
                    self.push("data.features", message);
                }
                ColumnKind::Categorical => {
                    width += if many_categories {
                        1
                    } else {
                        column.distinct.unwrap_or(0)
                    };
                    let all_differ =
                        rows.count() >= ID_ROWS_MIN && column.distinct == Some(rows.count());
                    if all_differ && !data.types.contains_key(name) {
                        let message = format!(
                            "{name:?} has a different value in every row, so a model cannot learn from it: put it in data.drop, or set data.types: {{ {}: categorical }}",
                            crate::draft::quoted(name)
                        );
                        self.push("data.features", message);
                    }
                }
                ColumnKind::Text => {
                    let message = format!(
                        "{name:?} is text: put it in data.drop, read it with data.embed, or set data.types: {{ {}: categorical }}",
                        crate::draft::quoted(name)
                    );
                    self.push("data.features", message);
                }
                ColumnKind::Image => {
                    let message = format!(
                        "{name:?} is an image: put it in data.drop, or read it with data.embed or data.image"
                    );
                    self.push("data.features", message);
                }
            }

            self.check_missing("data.missing", data, column);
            self.check_finite("data.features", column);
        }

        if width > FEATURES_MAX {
            let widest = features
                .iter()
                .max_by_key(|column| column.distinct.unwrap_or(u64::MAX));
            let name = widest.map_or("", |column| column.name.as_str());
            let message = format!(
                "{width} inputs, with one for each category; at most {FEATURES_MAX} are possible. {name:?} has the most: put it in data.drop"
            );
            self.push("data.features", message);
        }
    }
}

/// Whether all values are different, as in a column with ids or names. Up to half of them may be
/// missing: empty, or the same text, such as `unknown`.
pub(crate) fn identifies_rows(column: &Column, rows: u64) -> bool {
    if column.distinct.is_none() {
        // There are too many values to count them, but the most frequent ones are known.
        return column.top.last().is_none_or(|(_, count)| *count == 1);
    }
    let repetitions = column
        .top
        .first()
        .map_or(0, |(_, count)| count.saturating_sub(1));
    let filled = rows.saturating_sub(column.nulls);
    let is_unique = |distinct: u64| 2 * distinct > rows && distinct + repetitions >= filled;
    rows >= ID_ROWS_MIN && column.distinct.is_some_and(is_unique)
}
