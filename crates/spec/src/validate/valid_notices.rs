//! Notes about columns of `data.valid` whose values the training data does not have.

use std::collections::BTreeSet;

use super::columns::feature_columns;
use super::unused::not_used;
use crate::dataset::{Column, DatasetManifest};
use crate::meaning::{Accepted, Categories, Tally, TimeUnit};
use crate::spec::{ColumnKind, Spec};

/// Notes about the features of the validation rows, one sentence each. They are based on the
/// statistics of both datasets.
pub fn valid_notices(
    spec: &Spec,
    dataset: &DatasetManifest,
    valid: &DatasetManifest,
) -> Vec<String> {
    let spec = super::complete(spec, &dataset.columns, dataset.rows);
    let Some(data) = spec.data.as_ref().filter(|_| spec.program.is_none()) else {
        return Vec::new();
    };
    let known: BTreeSet<&String> = dataset.columns.iter().map(|c| &c.name).collect();
    let new = valid.columns.iter().filter(|c| !known.contains(&c.name));
    let unused = not_used(new.map(|c| (c.name.as_str(), "is not in data.dataset".to_owned())));
    let is_table = data.image.is_none() && data.text.is_none();
    let notes = |column: &Column| {
        let other = valid.columns.iter().find(|c| c.name == column.name)?;
        let mut accepted = Accepted::of(column, dataset.rows);
        if data.reads_digit_dates(column) {
            accepted.dates = Some(TimeUnit::Digits);
        }
        Some(tally(column, &accepted, other, valid.rows).notes(&accepted))
    };
    let features = feature_columns(data, &dataset.columns)
        .into_iter()
        .filter(|column| is_table && !data.embed.contains_key(&column.name));
    let notes = features.filter_map(notes).flatten().chain(unused);
    notes.map(|note| format!("data.valid: {note}")).collect()
}

/// Counts the values of `other`, which has this number of rows. Those that the statistics do not
/// list count as known.
fn tally(column: &Column, accepted: &Accepted, other: &Column, rows: u64) -> Tally {
    let mut tally = Tally::default();
    tally.add_missing(other.nulls);
    let values = rows.saturating_sub(other.nulls);
    let mut counted = 0;
    if column.kind == ColumnKind::Numeric {
        let std = column.std.unwrap_or_default();
        if other.distribution.is_empty() {
            for (text, count) in &other.top {
                if let Ok(x) = text.parse() {
                    tally.add_number(x, accepted, std, *count);
                    counted += count;
                }
            }
        }
        for (x, share) in &other.distribution {
            let count = ((share * values as f64) as u64).saturating_sub(counted);
            tally.add_number(*x, accepted, std, count);
            counted += count;
        }
    } else if column.distinct == Some(column.top.len() as u64) {
        let categories = Categories::new(column.top.iter().map(|(name, _)| name));
        for (text, count) in &other.top {
            tally.add_category(text, categories.find(text).is_some(), *count);
            counted += count;
        }
    }
    tally.add_category("", true, values.saturating_sub(counted));
    tally
}
