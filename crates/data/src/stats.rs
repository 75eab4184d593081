//! Column statistics over all rows. Memory does not grow with the number of rows.

mod filter;
mod sample;
mod spellings;

use std::collections::HashMap;

use crate::arrow::array::{Array, RecordBatch};
use bonfire_spec::dataset::{Column, DISTINCT_MAX};
use bonfire_spec::spec::ColumnKind;
use foldhash::fast::RandomState;

use crate::block::{Values, map_columns};
use crate::convert::ColumnPlan;
use crate::number;

use self::filter::NumberFilter;
use self::sample::{Sample, distribution, retain_rows};
use crate::notice::Notice;

/// Number of most frequent values that a manifest lists for a column.
const TOP_MAX: usize = 32;
/// A table with more columns than this gets no distributions, and lists of values only if they are
/// complete. This keeps its manifest small.
const LISTED_COLUMNS_MAX: usize = 1_024;
/// Maximum number of distinct values that are counted over all columns together. Above it, the
/// column with the most values is no longer counted.
const COUNTED_MAX: usize = 4 << 20;
/// Maximum number of bytes of a value that are kept for counting. A longer value is shortened, and
/// its digest is added.
const VALUE_BYTES_MAX: usize = 128;

/// Running mean and standard deviation, in row order. Source: Welford 1962.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Moments {
    pub count: u64,
    pub mean: f64,
    /// The sum of the squared differences from the mean.
    squared_deviations: f64,
    pub min: f64,
    pub max: f64,
}

impl Moments {
    pub fn add(&mut self, x: f64) {
        if self.count == 0 {
            self.min = x;
            self.max = x;
        }
        self.count += 1;
        let delta = x - self.mean;
        self.mean += delta / self.count as f64;
        self.squared_deviations += delta * (x - self.mean);
        self.min = self.min.min(x);
        self.max = self.max.max(x);
    }

    /// Standard deviation of the population: divided by n.
    pub fn std(&self) -> f64 {
        if self.count == 0 {
            0.0
        } else {
            (self.squared_deviations / self.count as f64).sqrt()
        }
    }
}

/// Counts how often each value appears, for the first [`DISTINCT_MAX`] distinct values. These
/// counts are exact; further values are ignored.
#[derive(Default)]
struct FrequencyTable<K> {
    counts: HashMap<K, u64, RandomState>,
    /// Whether there are more distinct values than are counted.
    overflowed: bool,
}

impl<K: std::hash::Hash + Eq> FrequencyTable<K> {
    fn add<Q: std::hash::Hash + Eq + ?Sized>(&mut self, value: &Q, to_key: impl FnOnce() -> K)
    where
        K: std::borrow::Borrow<Q>,
    {
        if let Some(count) = self.counts.get_mut(value) {
            *count += 1;
        } else if self.counts.len() as u64 >= DISTINCT_MAX {
            self.overflowed = true;
        } else if !self.overflowed {
            self.counts.insert(to_key(), 1);
        }
    }

    fn distinct(&self) -> Option<u64> {
        (!self.overflowed).then_some(self.counts.len() as u64)
    }

    fn top(&self, text: impl Fn(&K) -> String) -> Vec<(String, u64)> {
        let mut counts: Vec<u64> = self.counts.values().copied().collect();
        counts.sort_unstable_by(|a, b| b.cmp(a));
        let count_min = counts.get(TOP_MAX - 1).copied().unwrap_or(0);
        let mut top: Vec<(String, u64)> = self
            .counts
            .iter()
            .filter(|(_, c)| **c >= count_min)
            .map(|(v, c)| (text(v), *c))
            .collect();
        let order =
            |a: &(String, u64), b: &(String, u64)| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0));
        if top.len() > TOP_MAX {
            top.select_nth_unstable_by(TOP_MAX, order);
            top.truncate(TOP_MAX);
            top.shrink_to_fit();
        }
        top.sort_by(order);
        top
    }

    fn stop(&mut self) {
        self.overflowed = true;
        self.counts = HashMap::default();
    }
}

/// How often each value of a column appears. Pixels are not counted.
#[derive(Default)]
enum ValueCounts {
    Numbers(FrequencyTable<u64>),
    Texts(FrequencyTable<String>),
    #[default]
    Pixels,
}

#[derive(Default)]
struct ColumnStatistics {
    nulls: u64,
    first_null: Option<u64>,
    first_infinite: Option<u64>,
    moments: Moments,
    /// Total bytes of all texts or encoded images.
    bytes: u64,
    value_counts: ValueCounts,
    /// Set once the table of numbers is full.
    filter: Option<NumberFilter>,
    /// The values of the sampled rows. NaN where the value is missing.
    sample: Vec<f64>,
}

/// Collects the statistics of all columns, block by block.
pub(crate) struct DatasetStatistics {
    columns: Vec<(ColumnPlan, ColumnStatistics)>,
    /// Number of rows in all blocks so far.
    rows: u64,
    sample: Sample,
}

impl DatasetStatistics {
    pub fn new(plans: &[ColumnPlan]) -> DatasetStatistics {
        let columns = plans.iter().map(|plan| {
            let value_counts = match plan.kind {
                ColumnKind::Numeric => ValueCounts::Numbers(FrequencyTable::default()),
                ColumnKind::Categorical | ColumnKind::Text => {
                    ValueCounts::Texts(FrequencyTable::default())
                }
                ColumnKind::Image => ValueCounts::Pixels,
            };
            let statistics = ColumnStatistics {
                value_counts,
                ..ColumnStatistics::default()
            };
            (plan.clone(), statistics)
        });
        DatasetStatistics {
            columns: columns.collect(),
            rows: 0,
            sample: Sample::default(),
        }
    }

    pub fn add(&mut self, block: &RecordBatch) {
        let is_wide = self.columns.len() > LISTED_COLUMNS_MAX;
        let sampled = if is_wide {
            Vec::new()
        } else {
            self.sample.add_block(self.rows, block.num_rows())
        };
        let is_kept = self.sample.shrink();
        map_columns(
            self.columns.iter_mut().enumerate(),
            block.num_rows(),
            |(column, (plan, statistics))| {
                if let Some(values) = Values::of(block, column, plan.width) {
                    statistics.add(&values, self.rows);
                    statistics.add_sample(&values, &sampled);
                }
                if let Some(is_kept) = &is_kept {
                    retain_rows(&mut statistics.sample, is_kept);
                }
            },
        );
        self.rows += block.num_rows() as u64;
        self.limit_counts();
    }

    /// Stops counting in the columns with the most distinct values while all columns together have
    /// more than [`COUNTED_MAX`].
    fn limit_counts(&mut self) {
        let distinct = |s: &ColumnStatistics| match &s.value_counts {
            ValueCounts::Numbers(c) => c.counts.len(),
            ValueCounts::Texts(c) => c.counts.len(),
            ValueCounts::Pixels => 0,
        };
        let mut total: usize = self.columns.iter().map(|(_, s)| distinct(s)).sum();
        if total <= COUNTED_MAX {
            return;
        }
        let columns = self.columns.iter().enumerate();
        let mut by_count: Vec<(usize, usize)> =
            columns.map(|(i, (_, s))| (distinct(s), i)).collect();
        by_count.sort_unstable();
        while let Some((count, i)) = by_count.pop().filter(|_| total > COUNTED_MAX) {
            total -= count;
            match &mut self.columns[i].1.value_counts {
                ValueCounts::Numbers(c) => c.stop(),
                ValueCounts::Texts(c) => c.stop(),
                ValueCounts::Pixels => {}
            }
        }
    }

    pub fn notices(&self) -> Vec<Notice> {
        let notice =
            |(plan, statistics): &(ColumnPlan, ColumnStatistics)| match &statistics.value_counts {
                ValueCounts::Texts(table) if plan.kind == ColumnKind::Categorical => {
                    Some(Notice::column(&plan.name, spellings::note(&table.counts)?))
                }
                _ => None,
            };
        map_columns(&self.columns, self.rows as usize, notice)
            .into_iter()
            .flatten()
            .collect()
    }

    pub fn finish(self) -> Vec<Column> {
        let is_wide = self.columns.len() > LISTED_COLUMNS_MAX;
        let column = |(plan, statistics): (ColumnPlan, ColumnStatistics)| {
            let mut column = statistics.column(plan);
            if is_wide && column.distinct != Some(column.top.len() as u64) {
                column.top = Vec::new();
            }
            column
        };
        map_columns(self.columns, self.rows as usize, column)
    }
}

impl ColumnStatistics {
    /// `rows_before`: number of rows in all earlier blocks.
    fn add(&mut self, values: &Values<'_>, rows_before: u64) {
        let row_number = |row: usize| rows_before + row as u64 + 1;
        match (values, &mut self.value_counts) {
            (Values::Numbers(numbers), ValueCounts::Numbers(counts)) => {
                // A local copy stays in registers.
                let mut moments = self.moments;
                let mut keys = Vec::with_capacity(numbers.len());
                for (row, x) in numbers.iter().enumerate() {
                    let Some(x) = x else {
                        self.nulls += 1;
                        self.first_null.get_or_insert(row_number(row));
                        continue;
                    };
                    if x.is_finite() {
                        moments.add(x);
                    } else {
                        self.first_infinite.get_or_insert(row_number(row));
                    }
                    keys.push((x + 0.0).to_bits()); // -0 counts as 0
                }
                self.moments = moments;
                if counts.overflowed && !counts.counts.is_empty() {
                    self.filter
                        .get_or_insert_with(|| NumberFilter::of(counts.counts.keys().copied()))
                        .retain(&mut keys);
                }
                for bits in keys {
                    counts.add(&bits, || bits);
                }
            }
            (Values::Texts(texts), ValueCounts::Texts(counts)) => {
                for (row, text) in texts.iter().enumerate() {
                    self.bytes += text.map_or(0, |text| text.len() as u64);
                    match text {
                        Some(text) if text.len() <= VALUE_BYTES_MAX => {
                            counts.add(text, || text.to_owned())
                        }
                        Some(text) => {
                            let key = abbreviate(text);
                            counts.add(key.as_str(), || key.clone());
                        }
                        None => {
                            self.nulls += 1;
                            self.first_null.get_or_insert(row_number(row));
                        }
                    }
                }
            }
            (Values::Encoded(images), _) => {
                for (row, image) in images.iter().enumerate() {
                    self.bytes += image.map_or(0, |image| image.len() as u64);
                    if image.is_none() {
                        self.nulls += 1;
                        self.first_null.get_or_insert(row_number(row));
                    }
                }
            }
            (Values::Pixels(pixels), ValueCounts::Pixels) => {
                for row in 0..pixels.array.len() {
                    if values.is_null(row) {
                        self.nulls += 1;
                        self.first_null.get_or_insert(row_number(row));
                        continue;
                    }
                    pixels.for_each(row, |p| {
                        if p.is_finite() {
                            self.moments.add(p.into());
                        } else {
                            self.first_infinite.get_or_insert(row_number(row));
                        }
                    });
                }
            }
            _ => {}
        }
    }

    fn add_sample(&mut self, values: &Values<'_>, rows: &[usize]) {
        if let Values::Numbers(numbers) = values {
            let number = |row: &usize| {
                if values.is_null(*row) {
                    f64::NAN
                } else {
                    numbers.value(*row)
                }
            };
            self.sample.extend(rows.iter().map(number));
        }
    }

    fn column(self, plan: ColumnPlan) -> Column {
        let (distinct, top) = match &self.value_counts {
            ValueCounts::Numbers(c) => (
                c.distinct(),
                c.top(|bits| number::text(f64::from_bits(*bits))),
            ),
            ValueCounts::Texts(c) => (c.distinct(), c.top(String::clone)),
            ValueCounts::Pixels => (None, Vec::new()),
        };

        let if_finite = |x: f64| (self.moments.count > 0 && x.is_finite()).then_some(x);
        let is_listed = distinct == Some(top.len() as u64);
        let has_bytes = plan.is_encoded() || matches!(self.value_counts, ValueCounts::Texts(_));
        Column {
            name: plan.name,
            kind: plan.kind,
            width: plan.width,
            nulls: self.nulls,
            first_null: self.first_null,
            first_infinite: self.first_infinite,
            min: if_finite(self.moments.min),
            max: if_finite(self.moments.max),
            mean: if_finite(self.moments.mean),
            std: if_finite(self.moments.std()),
            distinct,
            distribution: if is_listed {
                Vec::new()
            } else {
                distribution(&self.sample, &self.moments)
            },
            top,
            bytes: has_bytes.then_some(self.bytes),
            dates: plan.dates,
        }
    }
}

/// Shortens a long value to its beginning and its digest.
fn abbreviate(text: &str) -> String {
    let end = text.floor_char_boundary(VALUE_BYTES_MAX / 2);
    format!(
        "{}... {}",
        &text[..end],
        &blake3::hash(text.as_bytes()).to_hex()[..16]
    )
}
