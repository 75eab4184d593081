//! Loss functions. A loss is the sum over all targets of a batch; their weights are summed
//! separately.

use bonfire_spec::BatchTarget;
use bonfire_spec::classes::Positive;
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::{ClassWeights, LossSpec};
use bonfire_spec::validate::outputs_of;
use burn::tensor::{Device, Int, Tensor, TensorData};

use crate::kernels::{log_softmax, softmax};
use crate::metrics::loss_terms::LossTerms;
use crate::numbers::shapes::{check_ids, check_length};

/// The loss to minimise.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LossFunction {
    /// Cross-entropy, with label smoothing in [0, 1) and a weight per class.
    Classes {
        classes: usize,
        smoothing: f64,
        weights: Option<Vec<f32>>,
        /// Only for the metrics.
        positive: Option<Positive>,
    },
    /// Squared error of the standardised target. `std`, its standard deviation, converts metrics
    /// back to the unit of the target.
    Value { std: f64 },
    /// Cross-entropy at each of `context` positions that has a target.
    NextToken { context: usize, vocabulary: usize },
}

/// The targets of a batch on a device: one per row or, for a language model, one per position.
#[derive(Clone, Debug)]
pub enum Target {
    /// Class ids or bytes, shape `[targets, 1]`.
    Ids(Tensor<2, Int>),
    /// Standardised values, shape `[targets, 1]`.
    Values(Tensor<2>),
}

impl LossFunction {
    /// # Errors
    /// The spec's loss does not fit the data.
    pub fn new(
        loss: &LossSpec,
        positive: Option<Positive>,
        input: &InputShape,
        output: &OutputShape,
    ) -> Result<Self, String> {
        match output {
            OutputShape::Classes { names, counts } => {
                if names.len() != counts.len() || names.is_empty() {
                    return Err(format!(
                        "it needs classes with a row count each, but the data has {} classes and {} counts",
                        names.len(),
                        counts.len()
                    ));
                }
                Ok(LossFunction::Classes {
                    classes: names.len(),
                    smoothing: loss.label_smoothing,
                    weights: class_weights(&loss.class_weights, names, counts)?,
                    positive,
                })
            }
            OutputShape::Value { std, .. } => Ok(LossFunction::Value { std: *std }),
            OutputShape::NextByte | OutputShape::NextToken { .. } => match input {
                InputShape::Bytes { context } => Ok(LossFunction::NextToken {
                    context: *context as usize,
                    vocabulary: outputs_of(output) as usize,
                }),
                _ => {
                    let problem = "a language model reads bytes, but the data has numbers: set data.text, or another task";
                    Err(problem.to_owned())
                }
            },
        }
    }

    /// Number of values that the model has to output for each target.
    pub fn outputs(&self) -> usize {
        match self {
            LossFunction::Classes { classes, .. } => *classes,
            LossFunction::Value { .. } => 1,
            LossFunction::NextToken { vocabulary, .. } => *vocabulary,
        }
    }

    /// Number of targets in a row.
    pub fn targets_per_row(&self) -> usize {
        match self {
            LossFunction::NextToken { context, .. } => *context,
            _ => 1,
        }
    }

    /// Checks that the targets of a batch fit this loss function.
    ///
    /// # Errors
    /// What does not fit.
    pub fn check(&self, target: &BatchTarget, rows: usize) -> Result<(), String> {
        match (self, target) {
            (LossFunction::Classes { classes, .. }, BatchTarget::Classes(ids)) => {
                check_length("target", ids.len(), rows, 1)?;
                check_ids("class", ids, *classes)
            }
            (LossFunction::Value { .. }, BatchTarget::Values(values)) => {
                check_length("target", values.len(), rows, 1)
            }
            (
                LossFunction::NextToken {
                    context,
                    vocabulary,
                },
                BatchTarget::Tokens(ids),
            ) => {
                check_length("target", ids.len(), rows, *context)?;
                check_ids("token", &present(ids).collect::<Vec<_>>(), *vocabulary)
            }
            _ => Err("its targets belong to another task".to_owned()),
        }
    }

    /// The sum of the targets' class weights, by which the sum of losses is divided in the end.
    /// Sample weights have a mean of 1, and are not part of it: else a batch with only light rows
    /// would count as much as any other.
    pub fn weight(&self, target: &BatchTarget) -> f64 {
        match (self, target) {
            (
                LossFunction::Classes {
                    weights: Some(weights),
                    ..
                },
                BatchTarget::Classes(ids),
            ) => weights_of(weights, ids).map(f64::from).sum(),
            (_, target) => target_count(target) as f64,
        }
    }

    /// The sum of weighted losses, shape `[1]`.
    ///
    /// With label smoothing e over C classes and class weights w, a target y costs `(1 - e) *
    /// w[y] * -ln p[y] + e / C * sum over c of w[c]
    /// * -ln p[c]`.
    ///
    /// - `output`: shape `[targets, outputs]`.
    /// - `batch_target`: the same targets as `target`, as they are in the batch. They select the
    ///   class weights.
    /// - `of_rows`: the sample weights.
    ///
    /// Source: Szegedy et al. 2016, section 7, <https://arxiv.org/abs/1512.00567>; weighted as in
    /// PyTorch's `CrossEntropyLoss`.
    pub fn loss(
        &self,
        output: Tensor<2>,
        target: Target,
        batch_target: &BatchTarget,
        of_rows: &[f32],
    ) -> Tensor<1> {
        self.terms(output, target, batch_target, of_rows).total()
    }

    /// What [`LossFunction::loss`] adds up.
    pub fn terms(
        &self,
        output: Tensor<2>,
        target: Target,
        batch_target: &BatchTarget,
        of_rows: &[f32],
    ) -> LossTerms {
        let device = output.device();
        let ids = match target {
            Target::Values(values) => {
                return LossTerms::SquaredErrors(weighted((output - values).square(), of_rows));
            }
            Target::Ids(ids) => ids,
        };
        let log_p = weighted(log_softmax(output), of_rows);
        let LossFunction::Classes {
            classes,
            smoothing,
            weights,
            ..
        } = self
        else {
            return LossTerms::LogProbabilities(log_p.gather(1, ids));
        };
        let mut target_log_p = log_p.clone().gather(1, ids);
        if let (Some(weights), BatchTarget::Classes(ids)) = (weights, batch_target) {
            target_log_p = target_log_p * column(weights_of(weights, ids).collect(), &device);
        }
        if *smoothing == 0.0 {
            return LossTerms::LogProbabilities(target_log_p);
        }
        let all_log_p = match weights {
            Some(weights) => log_p * column(weights.clone(), &device).transpose(),
            None => log_p,
        };
        LossTerms::Smoothed {
            target_log_p,
            all_log_p,
            smoothing: *smoothing,
            classes: *classes,
        }
    }

    /// The gradient of [`LossFunction::loss`] with respect to `output`, without sample weights. On
    /// a GPU, autodiff would need several times as many kernels for it, and atomic additions.
    ///
    /// A cross-entropy is `sum over c of q[c] * -ln p[c]`, so its gradient is `p * sum(q) - q`.
    pub fn gradient(
        &self,
        output: Tensor<2>,
        target: Target,
        batch_target: &BatchTarget,
    ) -> Tensor<2> {
        let device = output.device();
        let [_, classes] = output.dims();
        let ids = match target {
            Target::Values(values) => return (output - values).mul_scalar(2.0),
            Target::Ids(ids) => ids,
        };
        let all = TensorData::new((0..classes as i32).collect(), [1, classes]);
        let all = Tensor::<2, Int>::from_data(all, &device);

        let (smoothing, weights) = match self {
            LossFunction::Classes {
                smoothing, weights, ..
            } => (*smoothing, weights.as_ref()),
            _ => (0.0, None),
        };

        let own = 1.0 - smoothing;
        let share = smoothing / classes as f64;
        let by_class = match (weights, batch_target) {
            (Some(weights), BatchTarget::Classes(ids)) => {
                let shared = share as f32 * weights.iter().sum::<f32>();
                let totals = weights_of(weights, ids).map(|weight| own as f32 * weight + shared);
                Some([totals.collect(), weights.clone()].map(|values| column(values, &device)))
            }
            _ => None,
        };

        let p = softmax(output);
        let q = p.full_like(share).mask_fill(ids.equal(all), own + share);
        match by_class {
            Some([totals, weights]) => p * totals - q * weights.transpose(),
            None => p - q,
        }
    }
}

impl Target {
    /// The same targets without autodiff.
    pub(crate) fn inner(self) -> Target {
        match self {
            Target::Ids(ids) => Target::Ids(ids.inner()),
            Target::Values(values) => Target::Values(values.inner()),
        }
    }

    /// Copies the targets of a batch to the device.
    pub(crate) fn on(device: &Device, batch_target: &BatchTarget) -> Target {
        let targets = target_count(batch_target);
        match batch_target {
            BatchTarget::Classes(ids) | BatchTarget::Tokens(ids) => Target::Ids(Tensor::from_data(
                TensorData::new(present(ids).collect(), [targets, 1]),
                device,
            )),
            BatchTarget::Values(values) => Target::Values(Tensor::from_data(
                TensorData::new(values.clone(), [targets, 1]),
                device,
            )),
        }
    }
}

/// The ids without the gaps in the targets of a language model.
fn present(ids: &[i32]) -> impl Iterator<Item = i32> {
    ids.iter().copied().filter(|id| *id >= 0)
}

/// The number of targets of a batch.
pub(crate) fn target_count(target: &BatchTarget) -> usize {
    match target {
        BatchTarget::Classes(ids) | BatchTarget::Tokens(ids) => present(ids).count(),
        BatchTarget::Values(values) => values.len(),
    }
}

/// Appends the targets of a batch to `all`, which is empty or belongs to the same task.
pub(crate) fn append_targets(all: &mut BatchTarget, new: &BatchTarget) {
    match (all, new) {
        (BatchTarget::Classes(all), BatchTarget::Classes(new))
        | (BatchTarget::Tokens(all), BatchTarget::Tokens(new)) => all.extend(new),
        (BatchTarget::Values(all), BatchTarget::Values(new)) => all.extend(new),
        (all, first) => all.clone_from(first),
    }
}

/// The weight of each id.
fn weights_of<'a>(weights: &'a [f32], ids: &'a [i32]) -> impl Iterator<Item = f32> + 'a {
    let weight = |id: &i32| usize::try_from(*id).ok().and_then(|id| weights.get(id));
    ids.iter().map(move |id| weight(id).copied().unwrap_or(1.0))
}

/// Multiplies each row by its sample weight.
pub(crate) fn weighted(rows: Tensor<2>, weights: &[f32]) -> Tensor<2> {
    if weights.is_empty() {
        return rows;
    }
    let weights = column(weights.to_vec(), &rows.device());
    rows * weights
}

/// The same values. In the backward pass, the gradient of each row is multiplied by its sample
/// weight.
pub(crate) fn with_weighted_gradient(output: Tensor<2>, weights: &[f32]) -> Tensor<2> {
    if weights.is_empty() {
        return output;
    }
    let constant = Tensor::from_inner(output.clone().inner());
    weighted(output - constant.clone(), weights) + constant
}

fn column(values: Vec<f32>, device: &Device) -> Tensor<2> {
    let shape = [values.len(), 1];
    Tensor::from_data(TensorData::new(values, shape), device)
}

/// The weight of each class, or `None` if all are 1.
fn class_weights(
    weights: &ClassWeights,
    names: &[String],
    counts: &[u64],
) -> Result<Option<Vec<f32>>, String> {
    match weights {
        ClassWeights::None => Ok(None),
        ClassWeights::Balanced => {
            let rows: u64 = counts.iter().sum();
            let balanced = |count: &u64| match count {
                0 => 1.0,
                count => rows as f64 / (names.len() as f64 * *count as f64),
            };
            Ok(Some(counts.iter().map(|c| balanced(c) as f32).collect()))
        }
        ClassWeights::Given(given) => {
            // Blanks around a name do not count. Classes that earlier versions have prepared still
            // have them.
            let is_class = |key: &String| names.iter().any(|name| name.trim() == key.trim());
            if let Some(unknown) = given.keys().find(|key| !is_class(key)) {
                let first: Vec<&str> = names.iter().take(20).map(String::as_str).collect();
                let more = if names.len() > 20 { ", ..." } else { "" };
                return Err(format!(
                    "loss.class_weights has {unknown:?}, but the classes are {}{more}",
                    first.join(", ")
                ));
            }
            let weight = |name: &String| {
                let similar = given.iter().find(|(key, _)| key.trim() == name.trim());
                let weight = given.get(name).or(similar.map(|(_, weight)| weight));
                weight.copied().unwrap_or(1.0) as f32
            };
            Ok(Some(names.iter().map(weight).collect()))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use super::*;

    fn classes(smoothing: f64, class_weights: ClassWeights) -> LossFunction {
        let loss = LossSpec {
            label_smoothing: smoothing,
            class_weights,
        };
        let output = OutputShape::Classes {
            names: vec!["a".into(), "b".into()],
            counts: vec![30, 10],
        };
        LossFunction::new(&loss, None, &InputShape::Features(1), &output).unwrap()
    }

    /// Two rows: p = (0.75, 0.25) with target 0, and p = (0.5, 0.5) with target 1.
    #[track_caller]
    fn check(loss_function: &LossFunction, weight: f64, loss: f64) {
        let device = Device::flex();
        let logits = TensorData::new(vec![3f32.ln(), 0.0, 0.0, 0.0], [2, 2]);
        let batch_target = BatchTarget::Classes(vec![0, 1]);
        let target = Target::on(&device, &batch_target);
        let sum = loss_function.loss(
            Tensor::from_data(logits, &device),
            target,
            &batch_target,
            &[],
        );
        let sum = f64::from(sum.into_scalar::<f32>());
        assert!((sum - loss).abs() < 1e-6, "loss {sum}, expected {loss}");
        assert!((loss_function.weight(&batch_target) - weight).abs() < 1e-6);
    }

    #[test]
    fn cross_entropy_is_a_weighted_sum() {
        let a = -0.75f64.ln();
        let b = -0.25f64.ln();
        let half = -0.5f64.ln();
        check(&classes(0.0, ClassWeights::None), 2.0, a + half);
        // Balanced: 40 / (2 * 30) and 40 / (2 * 10).
        let first = 2.0 / 3.0;
        let second = 2.0;
        let balanced = classes(0.0, ClassWeights::Balanced);
        check(&balanced, first + second, first * a + second * half);
        let given = BTreeMap::from([("b".to_owned(), 3.0)]);
        check(
            &classes(0.0, ClassWeights::Given(given.clone())),
            4.0,
            a + 3.0 * half,
        );
        let with_blank = ClassWeights::Given(BTreeMap::from([(" b".to_owned(), 3.0)]));
        check(&classes(0.0, with_blank), 4.0, a + 3.0 * half);
        let smooth = 0.9 * (a + half) + 0.05 * (a + b + 2.0 * half);
        check(&classes(0.1, ClassWeights::None), 2.0, smooth);
        let both = 0.9 * (a + 3.0 * half) + 0.05 * (a + 3.0 * b + half + 3.0 * half);
        check(&classes(0.1, ClassWeights::Given(given)), 4.0, both);
    }

    #[test]
    fn gradients_are_those_of_autodiff() {
        let device = Device::flex().autodiff();
        let labels = || BatchTarget::Classes(vec![0, 1, 1]);
        let weights = [1.0, 0.25, 2.0];
        for (loss_function, batch_target) in [
            (classes(0.0, ClassWeights::None), labels()),
            (classes(0.2, ClassWeights::None), labels()),
            (classes(0.0, ClassWeights::Balanced), labels()),
            (classes(0.2, ClassWeights::Balanced), labels()),
            (
                LossFunction::NextToken {
                    context: 3,
                    vocabulary: 257,
                },
                BatchTarget::Tokens(vec![7, 0, 255]),
            ),
            (
                LossFunction::Value { std: 1.0 },
                BatchTarget::Values(vec![0.5, -1.0, 2.0]),
            ),
        ] {
            let shape = [3, loss_function.outputs()];
            let values = (0..3 * shape[1]).map(|i| (i as f32).sin()).collect();
            let output = Tensor::<2>::from_data(TensorData::new(values, shape), &device);
            let output = output.require_grad();
            let target = Target::on(&device, &batch_target);
            let loss = loss_function.loss(output.clone(), target, &batch_target, &weights);
            let expected = output.grad(&loss.backward()).unwrap();
            let target = Target::on(&Device::flex(), &batch_target);
            let found = loss_function.gradient(output.clone().inner(), target, &batch_target);
            // As for a model with a loss of its own.
            let target = Target::on(&device, &batch_target);
            let same = with_weighted_gradient(output.clone(), &weights);
            let loss = loss_function.loss(same, target, &batch_target, &[]);
            for found in [
                weighted(found, &weights),
                output.grad(&loss.backward()).unwrap(),
            ] {
                let difference = (found - expected.clone()).abs().max().into_scalar::<f32>();
                assert!(difference < 1e-6, "{loss_function:?}: {difference}");
            }
        }
    }

    #[test]
    fn unknown_classes_are_refused() {
        let loss = LossSpec {
            label_smoothing: 0.0,
            class_weights: ClassWeights::Given(BTreeMap::from([("c".to_owned(), 1.0)])),
        };
        let output = OutputShape::Classes {
            names: vec!["a".into(), "b".into()],
            counts: vec![1, 1],
        };
        let refused = LossFunction::new(&loss, None, &InputShape::Features(1), &output);
        assert!(refused.unwrap_err().contains("\"c\""));
    }
}
