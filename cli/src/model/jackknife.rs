//! The metrics of a model with one part of the rows left out at a time. They show how much a metric
//! depends on the choice of the rows.

use std::collections::BTreeMap;

use bonfire_domain::batch::weight_of;
use bonfire_domain::leader::retraining::Comparison;
use bonfire_domain::scoring::Metric;

use super::class_figures::ClassCounter;

pub type MetricValues = BTreeMap<&'static str, f64>;

/// Labelled rows with their predictions.
#[derive(Debug, Default)]
pub struct PredictedRows {
    /// Values, or the numbers of classes.
    labels: Vec<f64>,
    /// Shape `[rows, classes]`, or `[rows]` for a regression.
    predictions: Vec<f64>,
    weights: Vec<f32>,
}

impl PredictedRows {
    pub fn add(&mut self, labels: &[f64], predictions: &[f64], weights: &[f32]) {
        self.labels.extend(labels);
        self.predictions.extend(predictions);
        let weights = (0..labels.len()).map(|row| weight_of(weights, row) as f32);
        self.weights.extend(weights);
    }

    /// The built-in metrics without each of the [`Comparison::PARTS`]. Rows are dealt out to the
    /// parts in turn.
    ///
    /// - `counter`: makes an empty one; `None` for a regression.
    pub fn without_each_part(
        &self,
        counter: Option<impl Fn() -> ClassCounter>,
    ) -> Vec<MetricValues> {
        let without = |part: usize| {
            let kept = |(row, weight): (usize, &f32)| {
                if row % Comparison::PARTS == part {
                    0.0
                } else {
                    *weight
                }
            };
            let weights: Vec<f32> = self.weights.iter().enumerate().map(kept).collect();
            let Some(mut counter) = counter.as_ref().map(|new| new()) else {
                return self.errors(&weights);
            };
            let labels: Vec<i32> = self.labels.iter().map(|label| *label as i32).collect();
            counter.add(&self.predictions, &labels, &weights);
            counter.finish().0
        };
        (0..Comparison::PARTS).map(without).collect()
    }

    fn errors(&self, weights: &[f32]) -> MetricValues {
        let total: f64 = weights.iter().copied().map(f64::from).sum();
        let mean = |of: &dyn Fn(f64, f64) -> f64| {
            let rows = self.labels.iter().zip(&self.predictions).zip(weights);
            let terms = rows.map(|((y, p), weight)| f64::from(*weight) * of(*y, *p));
            terms.sum::<f64>() / total
        };
        let centre = mean(&|y, _| y);
        let squared = mean(&|y, p| (y - p).powi(2));
        let variance = mean(&|y, _| (y - centre).powi(2));
        MetricValues::from([
            (Metric::Rmse.name(), squared.sqrt()),
            (Metric::Mae.name(), mean(&|y, p| (y - p).abs())),
            (Metric::R2.name(), 1.0 - squared / variance),
        ])
    }
}
