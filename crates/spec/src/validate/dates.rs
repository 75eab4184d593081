//! Finds and checks the columns of `data.dates`.

use super::columns::{Checker, feature_columns};
use crate::dataset::Column;
use crate::glob::Patterns;
use crate::meaning::Accepted;
use crate::spec::input_versions::NEWEST;
use crate::spec::{ColumnKind, DataSpec, SplitBy};

/// Sets `data.dates` and `data.dates_version` if they are not set and a table has dates. So a
/// stored sweep keeps its features, whatever later versions take for a date.
pub(super) fn name_dates(data: &mut DataSpec, columns: &[Column], rows: u64) {
    if data.dates.is_none() && data.is_table() {
        data.dates = Some(find_dates(data, columns, rows)).filter(|names| !names.is_empty());
    }
    if !data.date_columns().is_empty() {
        data.dates_version.get_or_insert(NEWEST);
    }
}

/// The columns with dates among the features, and that of a split by time.
fn find_dates(data: &DataSpec, columns: &[Column], rows: u64) -> Vec<String> {
    let reads_digits = data.dates_version.is_none() || data.has_dates_version_2();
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
            || (reads_digits && column.has_digit_dates())
    };
    let candidates = feature_columns(data, columns).into_iter().chain(time);
    candidates
        .filter(has_dates)
        .map(|c| c.name.clone())
        .collect()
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
                "has dates such as 20240131; remove data.dates_version, or"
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
