//! The counts from which metrics are computed. A tally is a flat f64 vector, so that it can be
//! summed over batches and virtual shards.

use bonfire_spec::BatchTarget;
use bonfire_spec::batch::weight_of;
use bonfire_spec::classes::ClassTotals;
use bonfire_spec::dataset::OutputShape;
use bonfire_spec::scoring::{Counts, Errors, Metric};
use burn::tensor::Tensor;

use crate::device::read::read_floats;
use crate::error::TrainError;
use crate::kernels::{argmax, log_softmax};
use crate::metrics::MetricName;
use crate::metrics::loss_function::{LossFunction, Target};
use crate::metrics::ranking::Ranking;

/// Position of the first class in the tally of a classification. There are three counts per class.
const CLASSES_START: usize = 2;

impl LossFunction {
    /// The number of counts in a tally.
    pub fn tally_length(&self) -> usize {
        match self {
            // Loss and number of rows, then true positives, predictions and labels of each class.
            LossFunction::Classes { classes, .. } => CLASSES_START + 3 * classes,
            // Squared error, absolute error, number of rows, sum and sum of squares of the target,
            // all standardised.
            LossFunction::Value { .. } => 5,
            // Loss and number of positions.
            LossFunction::NextToken { .. } => 2,
        }
    }

    /// An empty collection of the scores of a classification; `None` for other tasks.
    pub fn ranking(&self) -> Option<Ranking> {
        match self {
            LossFunction::Classes {
                classes, positive, ..
            } => Some(Ranking::new(*classes, *positive)),
            _ => None,
        }
    }

    /// Number of values per row in the result of [`LossFunction::read_predictions`].
    pub fn predictions_per_row(&self) -> usize {
        match self {
            LossFunction::Classes { classes, .. } => 1 + classes,
            LossFunction::Value { .. } => 1,
            LossFunction::NextToken { context, .. } => *context,
        }
    }

    /// Reads what the metrics need from the outputs of a batch: the log probability of each label,
    /// then the outputs. A language model has only the log probabilities, and a regression only the
    /// outputs. The device must not use autodiff.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn read_predictions(
        &self,
        output: Tensor<2>,
        target: Target,
    ) -> Result<Vec<f32>, TrainError> {
        let mut predictions = match target {
            Target::Ids(ids) => read_floats(log_softmax(output.clone()).gather(1, ids))?,
            Target::Values(_) => Vec::new(),
        };
        if !matches!(self, LossFunction::NextToken { .. }) {
            predictions.append(&mut read_floats(output)?);
        }
        Ok(predictions)
    }

    /// Adds the predictions for a batch to `tally`, and their scores to `ranking`. A row counts as
    /// much as its sample weight.
    pub fn count(
        &self,
        tally: &mut [f64],
        ranking: Option<&mut Ranking>,
        predictions: &[f32],
        batch_target: &BatchTarget,
        weights: &[f32],
    ) {
        match (self, batch_target) {
            (LossFunction::Classes { classes, .. }, BatchTarget::Classes(labels)) => {
                let (log_p, logits) = predictions.split_at(labels.len().min(predictions.len()));
                let weighted = |(row, log_p)| weight_of(weights, row) * f64::from(log_p);
                tally[0] -= log_p.iter().copied().enumerate().map(weighted).sum::<f64>();
                let predicted = logits.chunks_exact(*classes).map(argmax);
                count_classes(tally, predicted, labels, weights);
                if let Some(ranking) = ranking {
                    ranking.add(logits, labels, weights);
                }
            }
            (LossFunction::Value { .. }, BatchTarget::Values(values)) => {
                count_values(tally, predictions, values, weights);
            }
            _ => {
                let log_p: f64 = predictions.iter().map(|log_p| f64::from(*log_p)).sum();
                count_positions(
                    tally,
                    -log_p,
                    super::loss_function::target_count(batch_target),
                );
            }
        }
    }

    /// The metrics of a tally, beginning with the loss without label smoothing and class weights.
    /// Empty if there are no observations.
    pub fn metrics(&self, tally: &[f64]) -> Vec<(MetricName, f64)> {
        let with_loss = |loss: f64, counts: Counts<'_>| {
            [vec![(Metric::Loss.name(), loss)], counts.metrics()].concat()
        };
        match (self, tally) {
            (LossFunction::Classes { positive, .. }, [loss, rows, counts @ ..]) if *rows > 0.0 => {
                let class = |&[correct, predicted, rows]: &[f64; 3]| ClassTotals {
                    correct,
                    predicted,
                    rows,
                };
                let classes: Vec<ClassTotals> = counts.as_chunks().0.iter().map(class).collect();
                let counts = Counts::Classes {
                    classes: &classes,
                    positive: *positive,
                };
                with_loss(loss / rows, counts)
            }
            (
                LossFunction::Value { std },
                &[
                    squared_errors,
                    absolute_errors,
                    rows,
                    targets,
                    squared_targets,
                ],
            ) if rows > 0.0 => {
                let errors = Errors {
                    rows,
                    squared_errors,
                    absolute_errors,
                    targets,
                    squared_targets,
                    std: *std,
                };
                with_loss(errors.mse(), Counts::Errors(&errors))
            }
            (LossFunction::NextToken { .. }, [loss, positions]) if *positions > 0.0 => {
                let loss = loss / positions;
                with_loss(loss, Counts::Bytes { loss })
            }
            _ => Vec::new(),
        }
    }
}

/// Adds the predicted classes to the tally of a classification. Leaves its loss as it is.
pub(crate) fn count_classes(
    tally: &mut [f64],
    predicted: impl Iterator<Item = usize>,
    labels: &[i32],
    weights: &[f32],
) {
    let (totals, counts) = tally.split_at_mut(CLASSES_START);
    let (classes, _) = counts.as_chunks_mut::<3>();
    let mut all_rows = totals[1];
    let mut weights = weights.iter().copied();
    for (predicted, label) in predicted.zip(labels) {
        let weight = weights.next().map_or(1.0, f64::from);
        let label = usize::try_from(*label).unwrap_or(usize::MAX);
        all_rows += weight;
        if let Some([correct, predictions, _]) = classes.get_mut(predicted) {
            *correct += weight * f64::from(predicted == label);
            *predictions += weight;
        }
        if let Some([_, _, rows]) = classes.get_mut(label) {
            *rows += weight;
        }
    }
    totals[1] = all_rows;
}

/// Adds the cross-entropy of some positions to the tally of a language model.
pub(crate) fn count_positions(tally: &mut [f64], cross_entropy: f64, positions: usize) {
    if let [loss, count, ..] = tally {
        *loss += cross_entropy;
        *count += positions as f64;
    }
}

/// Adds the predictions of a regression to its tally.
pub(crate) fn count_values(tally: &mut [f64], outputs: &[f32], targets: &[f32], weights: &[f32]) {
    for (row, (output, target)) in outputs.iter().zip(targets).enumerate() {
        let output = f64::from(*output);
        let target = f64::from(*target);
        let error = output - target;
        let parts = [error * error, error.abs(), 1.0, target, target * target];
        let weight = weight_of(weights, row);
        for (sum, part) in tally.iter_mut().zip(parts) {
            *sum += weight * part;
        }
    }
}

/// Converts the tally of a regression from one standardisation of its label to another. Other
/// tallies stay as they are.
pub fn rescale_values(tally: &mut [f64], from: &OutputShape, to: &OutputShape) {
    let (
        OutputShape::Value { mean, std },
        OutputShape::Value {
            mean: new_mean,
            std: new_std,
        },
        [
            squared_errors,
            absolute_errors,
            rows,
            targets,
            squared_targets,
        ],
    ) = (from, to, tally)
    else {
        return;
    };

    let factor = std / new_std;
    let shift = (mean - new_mean) / new_std;
    *squared_errors *= factor * factor;
    *absolute_errors *= factor;
    *squared_targets = factor * factor * *squared_targets
        + 2.0 * factor * shift * *targets
        + shift * shift * *rows;
    *targets = factor * *targets + shift * *rows;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_spec::classes::Positive;
    use burn::tensor::{Device, TensorData};

    use super::*;

    fn row_count(loss_function: &LossFunction, batch_target: &BatchTarget) -> usize {
        match loss_function {
            LossFunction::NextToken { context, .. } => {
                crate::metrics::loss_function::target_count(batch_target) / context
            }
            _ => crate::metrics::loss_function::target_count(batch_target),
        }
    }

    #[track_caller]
    fn check(
        loss_function: &LossFunction,
        output: &[f32],
        batch_target: &BatchTarget,
        expected: &[(MetricName, f64)],
    ) {
        let device = Device::flex();
        let width = loss_function.outputs();
        let data = TensorData::new(output.to_vec(), [output.len() / width, width]);
        let output = Tensor::from_data(data, &device);
        let mut tally = vec![0.0; loss_function.tally_length()];
        let target = Target::on(&device, batch_target);
        let predictions = loss_function.read_predictions(output, target).unwrap();
        let rows = row_count(loss_function, batch_target);
        assert_eq!(
            predictions.len(),
            rows * loss_function.predictions_per_row()
        );
        loss_function.count(&mut tally, None, &predictions, batch_target, &[]);
        let metrics = loss_function.metrics(&tally);
        assert_eq!(metrics.len(), expected.len(), "{metrics:?}");
        for ((name, found), (expected_name, value)) in metrics.iter().zip(expected) {
            assert_eq!(name, expected_name);
            let is_close = (found - value).abs() < 1e-6 * value.abs().max(1.0);
            assert!(is_close, "{name} {found}, not {value}");
        }
    }

    #[test]
    fn classification_metrics_match_manual_results() {
        let loss_function = LossFunction::Classes {
            classes: 4,
            smoothing: 0.0,
            weights: None,
            positive: Some(Positive::at(1)),
        };
        // Predictions are 0, 0, 1, 2 (the last one is a tie of 2 and 3), labels 0, 1, 1, 1. Class 3
        // does not occur. F1 scores: class 0 2*1/(2+1), class 1 2*1/(1+3), class 2 0.
        let output = [
            9.0, 0.0, 0.0, 0.0, 9.0, 0.0, 0.0, 0.0, 0.0, 9.0, 0.0, 0.0, 0.0, 0.0, 9.0, 9.0,
        ];
        let log_sum = (9f64.exp() + 3.0).ln();
        let loss = (2.0 * (log_sum - 9.0) + log_sum + (2.0 * 9f64.exp() + 2.0).ln()) / 4.0;
        check(
            &loss_function,
            &output,
            &BatchTarget::Classes(vec![0, 1, 1, 1]),
            &[
                ("loss", loss),
                ("accuracy", 0.5),
                ("macro_f1", (2.0 / 3.0 + 0.5 + 0.0) / 3.0),
                ("precision", 1.0),
                ("recall", 1.0 / 3.0),
                ("f1", 0.5),
            ],
        );
    }

    #[test]
    fn regression_metrics_match_manual_results() {
        let loss_function = LossFunction::Value { std: 10.0 };
        // Errors are 1, -1, 0, 2. The target's mean is 1.5, and its squared differences from the
        // mean add up to 5.
        check(
            &loss_function,
            &[1.0, 0.0, 2.0, 5.0],
            &BatchTarget::Values(vec![0.0, 1.0, 2.0, 3.0]),
            &[
                ("loss", 1.5),
                ("rmse", 10.0 * 1.5f64.sqrt()),
                ("mae", 10.0),
                ("r2", 1.0 - 6.0 / 5.0),
            ],
        );

        let constant = BatchTarget::Values(vec![2.0, 2.0]);
        let metrics = |mae: f64, r2| {
            [
                ("loss", mae * mae),
                ("rmse", 10.0 * mae),
                ("mae", 10.0 * mae),
                ("r2", r2),
            ]
        };
        check(&loss_function, &[2.0, 2.0], &constant, &metrics(0.0, 1.0));
        check(&loss_function, &[3.0, 1.0], &constant, &metrics(1.0, 0.0));

        // The sum of the squares of this target has rounding errors.
        let target = f32::from_bits(0x3f80_0003);
        let constant = BatchTarget::Values(vec![target; 2_000]);
        let output = [target + 1.0; 2_000];
        check(&loss_function, &output, &constant, &metrics(1.0, 0.0));
    }

    #[test]
    fn perplexity_matches_manual_result() {
        let loss_function = LossFunction::NextToken {
            context: 2,
            vocabulary: 257,
        };
        check(
            &loss_function,
            &[0.0; 2 * 257],
            &BatchTarget::Tokens(vec![1, 2]),
            &[("loss", 257f64.ln()), ("perplexity", 257.0)],
        );
    }

    #[test]
    fn an_empty_tally_has_no_metrics() {
        let loss_function = LossFunction::NextToken {
            context: 2,
            vocabulary: 257,
        };
        assert_eq!(loss_function.metrics(&[0.0; 2]), vec![]);
    }
}
