//! Permutation importance: how much worse a model gets if the values of a column are shuffled among
//! the rows.
//!
//! Source: Breiman 2001, Random forests, section 10, <https://doi.org/10.1023/A:1010933404324>.

use std::ops::Range;

use bonfire_spec::scoring::Metric;
use bonfire_spec::{Batch, BatchInput, BatchTarget};

use crate::error::TrainError;
use crate::metrics::MetricName;
use crate::numbers::random::Random;
use crate::predict::predictor::Predictor;

/// How often each column is shuffled.
const SHUFFLES: usize = 5;

/// A random sample of labelled rows. The same rows in the same order give the same sample.
pub struct RowSample {
    inputs: usize,
    rows_max: usize,
    random: Random,
    /// Number of rows from which it was drawn.
    pub seen: usize,
    /// Shape `[rows, inputs]`.
    values: Vec<f32>,
    target: BatchTarget,
    weights: Vec<f32>,
}

/// The result for all columns.
#[derive(Clone, Debug, PartialEq)]
pub struct Importance {
    /// `loss` for classes, `rmse` for values.
    pub metric: MetricName,
    /// Its value without shuffling.
    pub value: f64,
    /// For each column, the mean increase of the metric, and its standard deviation over the
    /// shuffles.
    pub increases: Vec<(f64, f64)>,
}

impl RowSample {
    pub fn new(inputs: usize, rows_max: usize) -> RowSample {
        RowSample {
            inputs: inputs.max(1),
            rows_max,
            random: Random(0),
            seen: 0,
            values: Vec::new(),
            target: BatchTarget::default(),
            weights: Vec::new(),
        }
    }

    pub fn rows(&self) -> usize {
        self.seen.min(self.rows_max)
    }

    /// Offers the rows of a batch to the sample. Each row so far has the same chance to be in it.
    pub fn add(&mut self, batch: &Batch) {
        fn put<T: Copy>(all: &mut Vec<T>, place: usize, row: &[T]) {
            match all.get_mut(place * row.len()..(place + 1) * row.len()) {
                Some(old) => old.copy_from_slice(row),
                None => all.extend_from_slice(row),
            }
        }

        let BatchInput::Values(values) = &batch.input else {
            return;
        };

        if self.seen == 0 && matches!(batch.target, BatchTarget::Classes(_)) {
            self.target = BatchTarget::Classes(Vec::new());
        }

        for (row, values) in values.chunks_exact(self.inputs).enumerate() {
            let place = if self.seen < self.rows_max {
                self.seen
            } else {
                self.random.below(self.seen + 1)
            };
            self.seen += 1;
            if place >= self.rows_max {
                continue;
            }
            put(&mut self.values, place, values);
            if let Some(weight) = batch.weights.get(row..=row) {
                put(&mut self.weights, place, weight);
            }
            match (&mut self.target, &batch.target) {
                (BatchTarget::Classes(all), BatchTarget::Classes(new)) => {
                    put(all, place, &new[row..=row])
                }
                (BatchTarget::Values(all), BatchTarget::Values(new)) => {
                    put(all, place, &new[row..=row])
                }
                _ => {}
            }
        }
    }

    /// Shuffles each column in turn. The inputs of a column stay together.
    ///
    /// - `columns`: from [`crate::numbers::shapes::feature_ranges`].
    /// - `progress`: gets the number of columns that are done.
    ///
    /// # Errors
    /// As [`Predictor::evaluate`].
    pub fn importance(
        &self,
        predictor: &mut Predictor,
        columns: &[Range<usize>],
        progress: &mut dyn FnMut(usize),
    ) -> Result<Importance, TrainError> {
        let metric = match self.target {
            BatchTarget::Values(_) => Metric::Rmse.name(),
            _ => Metric::Loss.name(),
        };
        let mut measure = |values: Vec<f32>| -> Result<f64, TrainError> {
            let mut batch = Some(Batch {
                rows: self.rows(),
                input: BatchInput::Values(values),
                target: self.target.clone(),
                weights: self.weights.clone(),
                ..Batch::default()
            });
            let metrics = predictor
                .evaluate(&mut |into| batch.take().map(|batch| *into = batch).is_some())?;
            let found = metrics.iter().find(|(name, _)| *name == metric);
            Ok(found.map_or(f64::NAN, |(_, value)| *value))
        };
        let value = measure(self.values.clone())?;

        let mut random = Random(1);
        let orders = [(); SHUFFLES].map(|()| random.permutation(self.rows()));
        let mut increases = Vec::new();
        for column in columns {
            let mut found = [0.0; SHUFFLES];
            for (increase, order) in found.iter_mut().zip(&orders) {
                let mut values = self.values.clone();
                for (row, other) in values.chunks_exact_mut(self.inputs).zip(order) {
                    let other = &self.values[other * self.inputs..];
                    row[column.clone()].copy_from_slice(&other[column.clone()]);
                }
                *increase = measure(values)? - value;
            }
            let mean = found.iter().sum::<f64>() / SHUFFLES as f64;
            let squares: f64 = found.iter().map(|x| (x - mean) * (x - mean)).sum();
            increases.push((mean, (squares / (SHUFFLES - 1) as f64).sqrt()));
            progress(increases.len());
        }

        Ok(Importance {
            metric,
            value,
            increases,
        })
    }
}
