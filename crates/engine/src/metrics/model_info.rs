//! What is known about a model without its tensors: their layout, its loss function, and how its
//! metrics are counted.

use std::ops::Range;

use bonfire_spec::BatchTarget;
use bonfire_spec::batch::weight_of;
use bonfire_spec::scoring::Metric;

use crate::kernels::argmax;
use crate::metrics::loss_function::LossFunction;
use crate::metrics::ranking::Ranking;
use crate::metrics::tally::{count_classes, count_values};
use crate::metrics::{MetricName, OwnMetric};
use crate::numbers::flat::Layout;

/// What the metrics and the flat vectors of a model need: its layout and its loss function.
pub struct ModelInfo {
    pub(crate) layout: Layout,
    /// See `Trainer::statistics`.
    pub(crate) statistics: usize,
    pub(crate) loss_function: LossFunction,
    pub(crate) custom_metrics: &'static [OwnMetric],
}

impl ModelInfo {
    /// For a model that has no tensors.
    pub(crate) fn without_tensors(loss_function: LossFunction) -> ModelInfo {
        ModelInfo {
            layout: Layout::default(),
            statistics: 0,
            loss_function,
            custom_metrics: &[],
        }
    }

    /// The path of each parameter, and its position in a flat gradient.
    pub fn parameter_ranges(&self) -> impl Iterator<Item = (&str, Range<usize>)> {
        let entries = self.layout.parameters.iter();
        entries.map(|entry| (entry.path.as_str(), entry.range.clone()))
    }

    /// A tally without observations: that of the task, followed by the sums of the model's custom
    /// metrics and their number of rows.
    pub(crate) fn empty_tally(&self) -> Vec<f64> {
        let mut tally = vec![0.0; self.loss_function.tally_length()];
        if !self.custom_metrics.is_empty() {
            tally.resize(tally.len() + self.custom_metrics.len() + 1, 0.0);
        }
        tally
    }

    /// Like [`LossFunction::count`], with the model's custom metrics.
    pub(crate) fn count(
        &self,
        tally: &mut [f64],
        ranking: Option<&mut Ranking>,
        predictions: &[f32],
        batch_target: &BatchTarget,
        weights: &[f32],
    ) {
        let (task, custom) = tally.split_at_mut(self.loss_function.tally_length());
        self.loss_function
            .count(task, ranking, predictions, batch_target, weights);
        let outputs = match batch_target {
            // The log probabilities of the labels come first.
            BatchTarget::Classes(labels) => predictions.get(labels.len()..).unwrap_or_default(),
            _ => predictions,
        };
        self.count_custom(custom, outputs, batch_target, weights);
    }

    /// Whether [`ModelInfo::count_outputs`] applies. The metrics of a language model need only its
    /// cross-entropy.
    pub(crate) fn counts_outputs(&self) -> bool {
        !matches!(self.loss_function, LossFunction::NextToken { .. })
    }

    /// Like [`ModelInfo::count`], from the raw outputs of a training pass. The tally of a
    /// classification gets no loss, because training reports the loss that it minimises.
    pub(crate) fn count_outputs(
        &self,
        tally: &mut [f64],
        outputs: &[f32],
        batch_target: &BatchTarget,
        weights: &[f32],
    ) {
        let (task, custom) = tally.split_at_mut(self.loss_function.tally_length());
        match batch_target {
            BatchTarget::Classes(labels) => {
                let rows = outputs.chunks_exact(self.loss_function.outputs());
                count_classes(task, rows.map(argmax), labels, weights);
            }
            BatchTarget::Values(values) => count_values(task, outputs, values, weights),
            BatchTarget::Tokens(_) => {}
        }
        self.count_custom(custom, outputs, batch_target, weights);
    }

    /// Adds raw outputs to the part of a tally that belongs to the custom metrics.
    fn count_custom(
        &self,
        custom: &mut [f64],
        outputs: &[f32],
        batch_target: &BatchTarget,
        weights: &[f32],
    ) {
        let Some((rows, sums)) = custom.split_last_mut() else {
            return;
        };
        let mut weights = (0..).map(|row| weight_of(weights, row));
        let mut add_row = |output: &[f32], target: f32| {
            let weight = weights.next().unwrap_or(1.0);
            *rows += weight;
            for (sum, (_, metric)) in sums.iter_mut().zip(self.custom_metrics) {
                *sum += weight * metric(output, target);
            }
        };
        match batch_target {
            BatchTarget::Values(values) => {
                let pairs = outputs.chunks(1).zip(values);
                pairs.for_each(|(output, target)| add_row(output, *target));
            }
            BatchTarget::Classes(labels) => {
                let pairs = outputs.chunks(self.loss_function.outputs()).zip(labels);
                pairs.for_each(|(output, label)| add_row(output, *label as f32));
            }
            BatchTarget::Tokens(_) => {}
        }
    }

    pub(crate) fn metrics(&self, tally: &[f64]) -> Vec<(MetricName, f64)> {
        let length = self.loss_function.tally_length();
        let (task, custom) = tally.split_at(length.min(tally.len()));
        let mut metrics = self.loss_function.metrics(task);
        if let Some((rows, sums)) = custom.split_last().filter(|(rows, _)| **rows > 0.0) {
            // A custom metric replaces a built-in one of the same name.
            let is_custom = |name| self.custom_metrics.iter().any(|(own, _)| *own == name);
            metrics.retain(|(name, _)| *name == Metric::Loss.name() || !is_custom(*name));
            let custom = self.custom_metrics.iter().zip(sums);
            metrics.extend(custom.map(|((name, _), sum)| (*name, sum / rows)));
        }
        metrics
    }

    /// See `Trainer::metrics_of`.
    pub(crate) fn metrics_of(&self, tally: &[f64]) -> Vec<(MetricName, f64)> {
        let mut metrics = self.metrics(tally);
        metrics.retain(|(name, _)| *name != Metric::Loss.name());
        metrics
    }
}
