//! Writes seconds since 1970 as dates in UTC.

use std::collections::BTreeMap;

use bonfire_spec::dataset::DatasetManifest;
use chrono::{DateTime, Datelike};

use super::Cell;
use crate::arrow::datatypes::{DataType, TimeUnit};
use crate::block_reader::BlobPath;
use crate::derive::rows;
use crate::error::DataError;

/// How exactly the dates of a column are written. All get the same form, as pandas expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DatePrecision {
    Days,
    Seconds,
    Microseconds,
    Nanoseconds,
    /// A value has no year of four digits, so the column keeps its numbers.
    Numbers,
}

/// The columns of a version that have dates, each with the precision that loses nothing.
///
/// # Errors
/// A file cannot be read.
pub fn date_columns(
    dataset: &DatasetManifest,
    blob: BlobPath<'_>,
) -> Result<BTreeMap<String, DatePrecision>, DataError> {
    let columns = dataset.columns.iter().filter(|column| column.dates);
    let names: Vec<String> = columns.map(|column| column.name.clone()).collect();
    let mut found = BTreeMap::new();
    if names.is_empty() {
        return Ok(found);
    }

    rows(dataset, &names, blob, &mut |block| {
        for (name, cells) in block {
            let precision = found.entry(name).or_insert(DatePrecision::Days);
            let needed = cells.iter().filter_map(Cell::as_f64).map(DatePrecision::of);
            *precision = needed.fold(*precision, Ord::max);
        }
        Ok(())
    })?;
    found.retain(|_, precision| *precision != DatePrecision::Numbers);
    Ok(found)
}

impl DatePrecision {
    fn of(seconds: f64) -> DatePrecision {
        let time = DateTime::from_timestamp(seconds as i64, 0);
        // A time from Parquet was rounded once. In one from a text, the time of day was added.
        let round = |seconds: f64| (seconds * 1e6).round() / 1e6;
        let midnight = (seconds / 86_400.0).floor() * 86_400.0;
        if seconds.is_nan() || time.is_none_or(|time| !(1000..=9999).contains(&time.year())) {
            DatePrecision::Numbers
        } else if seconds % 86_400.0 == 0.0 {
            DatePrecision::Days
        } else if seconds.fract() == 0.0 {
            DatePrecision::Seconds
        } else if round(seconds) == seconds || midnight + round(seconds - midnight) == seconds {
            DatePrecision::Microseconds
        } else {
            DatePrecision::Nanoseconds
        }
    }

    pub(super) fn text(self, cell: &Cell) -> Cell {
        let (format, unit_ns) = match self {
            DatePrecision::Days => ("%F", 1.0),
            DatePrecision::Seconds => ("%F %T", 1.0),
            DatePrecision::Microseconds => ("%F %T%.6f", 1e3),
            DatePrecision::Nanoseconds | DatePrecision::Numbers => ("%F %T%.9f", 1.0),
        };
        let time = cell.as_f64().and_then(|seconds| {
            let nanoseconds = ((seconds - seconds.floor()) * 1e9 / unit_ns).round() * unit_ns;
            DateTime::from_timestamp(seconds.floor() as i64, nanoseconds.min(1e9 - 1.0) as u32)
        });
        time.map_or(Cell::Null, |time| {
            Cell::Text(time.format(format).to_string())
        })
    }

    pub(super) fn parquet_type(self) -> DataType {
        match self {
            DatePrecision::Days => DataType::Date32,
            DatePrecision::Nanoseconds => DataType::Timestamp(TimeUnit::Nanosecond, None),
            _ => DataType::Timestamp(TimeUnit::Microsecond, None),
        }
    }
}
