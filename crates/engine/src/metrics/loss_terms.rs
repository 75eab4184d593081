//! The terms of a loss. Their sum as a tensor gives the gradient. On the CPU the same terms give
//! the reported loss, so that nothing is computed twice.

use std::ops::Range;

use burn::tensor::Tensor;

use crate::device::ordered::sum;
use crate::device::read::read_floats;
use crate::error::TrainError;

/// Matrices with a row for each target, multiplied by class weights and sample weights. `T` is a
/// tensor, or its values.
#[derive(Clone, Debug)]
pub(crate) enum LossTerms<T = Tensor<2>> {
    SquaredErrors(T),
    /// Those of the targets, for a cross-entropy.
    LogProbabilities(T),
    /// For a cross-entropy with label smoothing.
    Smoothed {
        target_log_p: T,
        /// Has a column for each class.
        all_log_p: T,
        smoothing: f64,
        classes: usize,
    },
}

impl LossTerms {
    /// The loss, shape `[1]`.
    pub fn total(self) -> Tensor<1> {
        match self {
            LossTerms::SquaredErrors(errors) => sum(errors),
            LossTerms::LogProbabilities(log_p) => sum(log_p).neg(),
            LossTerms::Smoothed {
                target_log_p,
                all_log_p,
                smoothing,
                classes,
            } => {
                let loss = sum(target_log_p).neg();
                loss * (1.0 - smoothing) - sum(all_log_p) * (smoothing / classes as f64)
            }
        }
    }

    /// Reads the terms, which must be on a device with autodiff.
    ///
    /// # Errors
    /// [`TrainError::Backend`] if the device cannot be read.
    pub fn read(self) -> Result<LossTerms<Vec<f32>>, TrainError> {
        let read = |terms: Tensor<2>| read_floats(terms.inner());
        Ok(match self {
            LossTerms::SquaredErrors(errors) => LossTerms::SquaredErrors(read(errors)?),
            LossTerms::LogProbabilities(log_p) => LossTerms::LogProbabilities(read(log_p)?),
            LossTerms::Smoothed {
                target_log_p,
                all_log_p,
                smoothing,
                classes,
            } => LossTerms::Smoothed {
                target_log_p: read(target_log_p)?,
                all_log_p: read(all_log_p)?,
                smoothing,
                classes,
            },
        })
    }
}

impl LossTerms<Vec<f32>> {
    /// The loss of some of the targets.
    pub fn loss_of(&self, targets: Range<usize>) -> f64 {
        match self {
            LossTerms::SquaredErrors(errors) => sum_in_f64(&errors[targets]),
            LossTerms::LogProbabilities(log_p) => -sum_in_f64(&log_p[targets]),
            LossTerms::Smoothed {
                target_log_p,
                all_log_p,
                smoothing,
                classes,
            } => {
                let all = sum_in_f64(&all_log_p[targets.start * classes..targets.end * classes]);
                let loss = -sum_in_f64(&target_log_p[targets]);
                loss * (1.0 - smoothing) - all * (smoothing / *classes as f64)
            }
        }
    }
}

/// Keeps several partial sums, so that the compiler can use vector instructions.
fn sum_in_f64(values: &[f32]) -> f64 {
    let (chunks, rest) = values.as_chunks::<8>();
    let mut sums = [0.0; 8];
    for chunk in chunks {
        sums = std::array::from_fn(|lane| sums[lane] + f64::from(chunk[lane]));
    }
    let rest = rest.iter().copied().map(f64::from);
    sums.into_iter().chain(rest).sum()
}
