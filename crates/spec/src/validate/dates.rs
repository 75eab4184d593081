//! Finds and checks the columns of `data.dates`.

use super::columns::{Checker, feature_columns};
use crate::dataset::Column;
use crate::glob::Patterns;
use crate::meaning::Accepted;
use crate::spec::{ColumnKind, DataSpec, SplitBy};

/// Sets `data.dates` if it is not set and a table has dates. So a stored sweep keeps its features,
/// whatever later versions take for a date.
pub(super) fn name_dates(data: &mut DataSpec, columns: &[Column], rows: u64) {
    // Version 1 cannot read such a column, so no stored sweep names one.
    let needs_version_2 = |column: &Column| {
        data.date_columns().contains(&column.name)
            && column.has_digit_dates()
            && !Accepted::of(column, rows).may_be_dates()
    };
    if columns.iter().any(needs_version_2) {
        data.dates_version.get_or_insert(2);
    }
    if data.dates.is_some() || data.image.is_some() || data.text.is_some() {
        return;
    }
    let is_time = |column: &&Column| {
        data.split.by == SplitBy::Time
            && data.split.column.as_ref() == Some(&column.name)
            && data.label.as_ref() != Some(&column.name)
            && data.features.is_empty()
            && !Patterns::new(&data.drop).matches(&column.name)
    };
    let time = columns.iter().find(is_time);
    let has_dates = |column: &&Column| {
        (column.kind == ColumnKind::Numeric && Accepted::of(column, rows).dates.is_some())
            || (data.has_dates_version_2() && column.has_digit_dates())
    };
    let candidates = feature_columns(data, columns).into_iter().chain(time);
    let names = candidates.filter(has_dates).map(|c| c.name.clone());
    data.dates = Some(names.collect::<Vec<_>>()).filter(|names| !names.is_empty());
}

impl DataSpec {
    /// Whether the numbers of a column are read as dates such as 20240131. The settings must be
    /// complete.
    pub fn reads_digit_dates(&self, column: &Column) -> bool {
        self.has_dates_version_2()
            && self.date_columns().contains(&column.name)
            && column.has_digit_dates()
    }
}

impl Checker<'_> {
    pub(super) fn check_dates(&mut self, data: &DataSpec) {
        for (i, name) in data.date_columns().iter().enumerate() {
            let path = format!("data.dates[{i}]");
            let Some(column) = self.find(&path, name) else {
                continue;
            };
            let problem = if data.image.is_some() || data.text.is_some() {
                "is not read by a model of images or texts;"
            } else if data.label.as_ref() == Some(name) {
                "is the label;"
            } else if column.kind != ColumnKind::Numeric {
                "has values that are not dates;"
            } else if Accepted::of(&column, 1).may_be_dates() {
                continue;
            } else if !column.has_digit_dates() {
                "has numbers that are not times since 1970; write dates as in 2024-08-18, or"
            } else if !data.has_dates_version_2() {
                "has dates such as 20240131; set data.dates_version: 2, or"
            } else {
                continue;
            };
            self.push(&path, format!("{name:?} {problem} remove it here"));
        }
        for (i, name) in data.reading.offsets.iter().enumerate() {
            self.find(&format!("data.offsets[{i}]"), name);
        }
    }
}
