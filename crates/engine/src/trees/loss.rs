//! The losses of trees: their derivatives, and the predictions that metrics read.

use bonfire_spec::BatchTarget;
use bonfire_spec::batch::weight_of;
use rayon::prelude::*;

use crate::metrics::loss_function::LossFunction;
use crate::numbers::threads::threads;

/// The probabilities of this many rows are computed on one thread.
const TASK_ROWS: usize = 1 << 12;

/// The outputs that get a tree in each round. Of two classes, the first keeps a constant logit.
pub(super) fn learned_outputs(loss: &LossFunction) -> std::ops::Range<usize> {
    match loss.outputs() {
        2 => 1..2,
        outputs => 0..outputs,
    }
}

/// The outputs before the first tree: the logarithms of the classes' shares, or the mean of a
/// standardised value.
///
/// - `of_rows`: the sample weights, whose mean is 1.
pub(super) fn base_scores(loss: &LossFunction, target: &BatchTarget, of_rows: &[f32]) -> Vec<f32> {
    let (
        LossFunction::Classes {
            classes, weights, ..
        },
        BatchTarget::Classes(labels),
    ) = (loss, target)
    else {
        let rows = of_rows.iter().enumerate();
        let sum = rows.fold(0.0, |sum, (row, weight)| {
            sum + f64::from(*weight) * wanted(target, row, 0)
        });
        return vec![(sum / of_rows.len().max(1) as f64) as f32];
    };
    // A class may have no training rows.
    let mut sums = vec![0.5; *classes];
    for (row, label) in labels.iter().map(|label| *label as usize).enumerate() {
        sums[label] += weight_of(of_rows, row)
            * weights
                .as_ref()
                .map_or(1.0, |weights| f64::from(weights[label]));
    }
    let all: f64 = sums.iter().sum();
    sums.iter().map(|sum| libm::log(sum / all) as f32).collect()
}

/// The first and second derivative of each row's loss with respect to one output, without sample
/// weights.
///
/// - `predicted`: probabilities or values, shape `[rows, outputs]`.
pub(super) fn derivatives(
    loss: &LossFunction,
    predicted: &[f32],
    output: usize,
    target: &BatchTarget,
) -> (Vec<f32>, Vec<f32>) {
    match (loss, target) {
        (
            LossFunction::Classes {
                classes,
                smoothing,
                weights,
                ..
            },
            BatchTarget::Classes(labels),
        ) => {
            let own = 1.0 - *smoothing as f32;
            let share = *smoothing as f32 / *classes as f32;
            // If each class gets a tree, their steps add up. Friedman 2001, algorithm 6,
            // <https://doi.org/10.1214/aos/1013203451>.
            let factor = match *classes {
                ..=2 => 1.0,
                classes => classes as f32 / (classes - 1) as f32,
            };
            let of_row = |(row, label): (&[f32], &i32)| {
                let p = row[output];
                let label = *label as usize;
                let weight = weights.as_ref().map_or(1.0, |weights| weights[label]);
                let wanted = share + if label == output { own } else { 0.0 };
                (
                    weight * (p - wanted),
                    weight * (factor * p * (1.0 - p)).max(1e-12),
                )
            };
            predicted
                .chunks_exact(*classes)
                .zip(labels)
                .map(of_row)
                .unzip()
        }
        (_, BatchTarget::Values(values)) => {
            let errors = predicted.iter().zip(values);
            errors
                .map(|(predicted, value)| (predicted - value, 1.0))
                .unzip()
        }
        _ => (Vec::new(), Vec::new()),
    }
}

/// What an output should be in a row. That of a class is 1 in its rows, otherwise 0.
pub(super) fn wanted(target: &BatchTarget, row: usize, output: usize) -> f64 {
    match target {
        BatchTarget::Values(values) => f64::from(values[row]),
        BatchTarget::Classes(ids) | BatchTarget::Tokens(ids) => {
            f64::from(ids[row] as usize == output)
        }
    }
}

/// Converts outputs into the form of [`LossFunction::read_predictions`], and into probabilities or
/// values. Rows without a label get a log probability of 0.
pub(super) fn predictions(
    scores: &[f32],
    target: &BatchTarget,
    loss: &LossFunction,
) -> (Vec<f32>, Vec<f32>) {
    let mut predicted = scores.to_vec();
    let LossFunction::Classes { classes, .. } = *loss else {
        return (scores.to_vec(), predicted);
    };
    let labels = match target {
        BatchTarget::Classes(labels) => labels.as_slice(),
        _ => &[],
    };
    let mut log_p = vec![0.0; scores.len() / classes];
    let of_task = |(task, (logits, log_p)): (usize, (&mut [f32], &mut [f32]))| {
        let rows = logits.chunks_exact_mut(classes).zip(log_p);
        for ((logits, log_p), row) in rows.zip(task * TASK_ROWS..) {
            *log_p = softmax(logits, labels.get(row).copied());
        }
    };
    if log_p.len() > TASK_ROWS && threads() > 1 {
        let tasks = predicted.par_chunks_mut(TASK_ROWS * classes);
        tasks
            .zip(log_p.par_chunks_mut(TASK_ROWS))
            .enumerate()
            .for_each(of_task);
    } else {
        of_task((0, (&mut predicted[..], &mut log_p[..])));
    }
    log_p.extend_from_slice(scores);
    (log_p, predicted)
}

/// Replaces logits by probabilities. Returns the logarithm of the label's.
fn softmax(logits: &mut [f32], label: Option<i32>) -> f32 {
    let max = logits.iter().copied().fold(f32::MIN, f32::max);
    let of_label = label.and_then(|label| logits.get(label as usize).copied());
    logits.iter_mut().for_each(|x| *x = libm::expf(*x - max));
    let sum: f32 = logits.iter().sum();
    logits.iter_mut().for_each(|x| *x /= sum);
    of_label.map_or(0.0, |logit| logit - max - libm::logf(sum))
}
