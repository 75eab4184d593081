//! Some rows of a table in memory, for what the statistics of single columns do not show: how a
//! column relates to the label.

mod leak;

use std::collections::{BTreeMap, HashMap};

use bonfire_spec::BatchTarget;
use bonfire_spec::batch::mark;
use bonfire_spec::dataset::{DatasetManifest, OutputShape, days_of_digits, order_classes};
use bonfire_spec::meaning::Accepted;
use bonfire_spec::spec::{ColumnKind, Task};
use rayon::prelude::*;

use crate::arrow::array::{Array, RecordBatch};
use crate::arrow::compute::{concat_batches, filter_record_batch};
use crate::block::Values;
use crate::block_reader::{BlobPath, BlockReader};
use crate::error::DataError;
use crate::stats::Moments;
use crate::tokenizer::Tokenizer;

/// About this many cells are sampled, within the limits for rows.
const CELLS: u64 = 200_000;
const ROWS: (u64, u64) = (500, 20_000);
/// About this many texts are sampled, since it takes time to divide them into tokens.
const TEXTS: u64 = 5_000;
/// Labels have a trend if the mean of the older half is this many standard deviations, and standard
/// errors, from that of all rows.
const TREND_DEVIATIONS_MIN: f64 = 0.05;
const TREND_ERRORS_MIN: f64 = 4.0;
/// They also have one if the mean of the newest of this many parts is this many standard deviations
/// from that of comparable rows.
const NEWEST_ONE_IN: usize = 10;
const SHIFT_DEVIATIONS_MIN: f64 = 0.4;
/// Rows are comparable if they are up to so many days further into an earlier year. In one calendar
/// year, these are its first rows.
const SEASON_SLACK_DAYS: f64 = 40.0;
/// The number of classes whose shares are compared for that.
const TREND_CLASSES_MAX: usize = 100;

/// Rows in the types in which datasets store them.
#[derive(Clone, Debug, PartialEq)]
pub struct RowSample(pub(crate) RecordBatch);

/// The labels of a sample, in the form that models get. Rows without a label are left out.
pub struct SampleLabels {
    pub output: OutputShape,
    pub target: BatchTarget,
    /// The rows that they are from.
    rows: Vec<usize>,
}

/// How many texts of a sample a tokenizer does not read as they are.
pub struct TextCounts {
    pub rows: u64,
    /// Those that are longer than the context.
    pub cut: u64,
    /// Those that consist mostly of unknown words.
    pub unknown: u64,
}

impl RowSample {
    /// Samples the numeric and categorical columns among `names` from all files of a version. The
    /// same version gives the same sample. `None` if there are no such columns or no rows.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn read(
        dataset: &DatasetManifest,
        names: &[&str],
        blob: BlobPath<'_>,
    ) -> Result<Option<RowSample>, DataError> {
        let names: std::collections::HashSet<&str> = names.iter().copied().collect();
        let is_wanted = |index: &usize| {
            let column = &dataset.columns[*index];
            matches!(column.kind, ColumnKind::Numeric | ColumnKind::Categorical)
                && names.contains(column.name.as_str())
        };
        let columns: Vec<usize> = (0..dataset.columns.len()).filter(is_wanted).collect();
        let Some(wanted) = CELLS.checked_div(columns.len() as u64) else {
            return Ok(None);
        };
        RowSample::of_columns(dataset, &columns, wanted.clamp(ROWS.0, ROWS.1), blob)
    }

    /// Like [`RowSample::read`], for one column of texts.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn read_texts(
        dataset: &DatasetManifest,
        name: &str,
        blob: BlobPath<'_>,
    ) -> Result<Option<RowSample>, DataError> {
        match dataset
            .columns
            .iter()
            .position(|column| column.name == name)
        {
            Some(index) => RowSample::of_columns(dataset, &[index], TEXTS, blob),
            None => Ok(None),
        }
    }

    /// `None` if there is no such column of texts.
    pub fn count_texts(&self, column: &str, tokenizer: &Tokenizer) -> Option<TextCounts> {
        let Values::Texts(texts) = self.column(column)? else {
            return None;
        };
        let tokenizer = tokenizer.clone();
        let texts: Vec<&str> = texts.iter().flatten().collect();
        let is_unknown = |text: &&str| tokenizer.is_unknown(text).ok().map(u64::from);
        let unknown: Option<u64> = texts.par_iter().map(is_unknown).sum();
        Some(TextCounts {
            rows: self.0.num_rows() as u64,
            cut: tokenizer.texts_cut(),
            unknown: unknown?,
        })
    }

    fn of_columns(
        dataset: &DatasetManifest,
        columns: &[usize],
        wanted: u64,
        blob: BlobPath<'_>,
    ) -> Result<Option<RowSample>, DataError> {
        let rows: u64 = dataset.files.iter().map(|file| file.rows).sum();
        let share = wanted as f64 / rows as f64;
        let is_sampled = |row: u64| Some(mark(row) as f64 <= share * f64::from(1 << 20));
        let failed = |e: crate::arrow::error::ArrowError| DataError::request(e.to_string());
        let mut blocks = BlockReader::new(dataset, blob, columns);
        let mut parts = Vec::new();
        while let Some((first, block)) = blocks.next()? {
            let sampled = (first..first + block.num_rows() as u64).map(is_sampled);
            let part = filter_record_batch(&block, &sampled.collect());
            parts.push(part.map_err(failed)?);
        }
        let all = parts
            .first()
            .map(|first| concat_batches(&first.schema(), &parts));
        Ok(all.transpose().map_err(failed)?.map(RowSample))
    }

    fn column(&self, name: &str) -> Option<Values<'_>> {
        Values::of(&self.0, self.0.schema().index_of(name).ok()?, 1)
    }

    /// `None` if the column is no label for this task, or has only one value.
    pub fn labels(&self, label: &str, task: Task) -> Option<SampleLabels> {
        let values = self.column(label)?;
        let rows: Vec<usize> = (0..self.0.num_rows())
            .filter(|row| !values.is_null(*row))
            .collect();
        let (output, target) = match (task, &values) {
            (Task::Classification, _) => {
                let texts: Vec<String> = rows.iter().map(|row| values.text(*row)).collect();
                let mut counts = BTreeMap::new();
                for text in &texts {
                    *counts.entry(text.clone()).or_insert(0) += 1;
                }
                let names = Some(order_classes(&counts)).filter(|names| names.len() > 1)?;
                let ids: HashMap<&String, i32> = names.iter().zip(0..).collect();
                let target = BatchTarget::Classes(texts.iter().map(|text| ids[text]).collect());
                let counts = names.iter().map(|name| counts[name]).collect();
                (OutputShape::Classes { names, counts }, target)
            }
            (Task::Regression, Values::Numbers(numbers)) => {
                let mut moments = Moments::default();
                rows.iter().for_each(|row| moments.add(numbers.value(*row)));
                let mean = moments.mean;
                let std = Some(moments.std()).filter(|std| std.is_normal())?;
                let value = |row: &usize| ((numbers.value(*row) - mean) / std) as f32;
                let target = BatchTarget::Values(rows.iter().map(value).collect());
                (OutputShape::Value { mean, std }, target)
            }
            _ => return None,
        };

        Some(SampleLabels {
            output,
            target,
            rows,
        })
    }

    /// Whether the labels of the newer half of the rows differ from those of the older half, or
    /// those of the newest rows from earlier ones, clearly and by more than chance.
    pub fn has_trend(&self, labels: &SampleLabels, time: &str) -> bool {
        let Some(Values::Numbers(times)) = self.column(time) else {
            return false;
        };

        let rows = labels
            .rows
            .iter()
            .enumerate()
            .filter(|(_, row)| times.is_valid(**row));
        let mut order: Vec<_> = rows
            .map(|(i, row)| (times.value(*row), mark(i as u64), i))
            .collect();
        // Rows with the same time are shuffled, because a table may be sorted by its label.
        order.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let (newest, comparable) = newest_and_comparable(&order);

        let differs = |value: &dyn Fn(usize) -> f64| {
            let mut all = Moments::default();
            let mut old = Moments::default();
            for (position, (_, _, i)) in order.iter().enumerate() {
                all.add(value(*i));
                if 2 * position < order.len() {
                    old.add(value(*i));
                }
            }
            let by_chance = TREND_ERRORS_MIN / (order.len() as f64).sqrt();
            let mean =
                |rows: &[usize]| rows.iter().map(|i| value(*i)).sum::<f64>() / rows.len() as f64;
            let shift_by_chance = TREND_ERRORS_MIN
                * (1.0 / newest.len() as f64 + 1.0 / comparable.len() as f64).sqrt();
            (old.mean - all.mean).abs() > all.std() * by_chance.max(TREND_DEVIATIONS_MIN)
                || (mean(&newest) - mean(&comparable)).abs()
                    > all.std() * shift_by_chance.max(SHIFT_DEVIATIONS_MIN)
        };

        match &labels.target {
            BatchTarget::Values(values) => differs(&|i| f64::from(values[i])),
            BatchTarget::Classes(classes) => {
                let count = labels.output.classes().len().min(TREND_CLASSES_MAX) as i32;
                (0..count).any(|class| differs(&|i| f64::from(u8::from(classes[i] == class))))
            }
            _ => false,
        }
    }

    /// Those of the features that alone predict the labels nearly perfectly.
    pub fn leaks<'a>(&self, labels: &SampleLabels, features: &[&'a str]) -> Vec<&'a str> {
        let Some(target) = leak::Target::of(&labels.target) else {
            return Vec::new();
        };
        let schema = self.0.schema();
        let names = schema.fields().iter().map(|field| field.name().as_str());
        let indices: HashMap<&str, usize> = names.zip(0..).collect();
        let is_leak = |name: &&str| {
            let values = indices.get(*name).and_then(|i| Values::of(&self.0, *i, 1));
            let rows = labels.rows.iter();
            match values {
                Some(Values::Numbers(numbers)) => {
                    let value = |row: &usize| numbers.is_valid(*row).then(|| numbers.value(*row));
                    target.follows_from_numbers(&rows.map(value).collect::<Vec<_>>())
                }
                Some(Values::Texts(texts)) => {
                    let value = |row: &usize| texts.is_valid(*row).then(|| texts.value(*row));
                    target.follows_from_categories(&rows.map(value).collect::<Vec<_>>())
                }
                _ => false,
            }
        };
        features.iter().copied().filter(is_leak).collect()
    }
}

/// The newest rows, and the earlier ones from the same season. If there are none of that season,
/// all earlier ones.
///
/// - `order`: the time and, last, the index of each row, sorted.
fn newest_and_comparable(order: &[(f64, u64, usize)]) -> (Vec<usize>, Vec<usize>) {
    let (earlier, newest) = order.split_at(order.len() - order.len() / NEWEST_ONE_IN);
    let (Some((first, ..)), Some((last, ..))) = (newest.first(), newest.last()) else {
        return Default::default();
    };
    let per_day = Accepted::new("", 0.0, Some((*first, *last))).date(86_400.0);
    let day = |x: f64| days_of_digits(x).unwrap_or(x / per_day);
    let season_days = day(*last) - day(*first) + SEASON_SLACK_DAYS;
    let is_in_season =
        |row: &&(f64, u64, usize)| (day(row.0) - day(*first)).rem_euclid(365.25) <= season_days;
    let mut comparable: Vec<_> = earlier
        .iter()
        .filter(is_in_season)
        .map(|row| row.2)
        .collect();
    if comparable.is_empty() {
        comparable.extend(earlier.iter().map(|row| row.2));
    }
    (newest.iter().map(|row| row.2).collect(), comparable)
}
