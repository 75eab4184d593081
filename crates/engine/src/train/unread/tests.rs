//! The CPU stands in for the GPU. The answer is that of an evaluation of the same outputs.
#![allow(clippy::unwrap_used)]

use burn::tensor::{Device, TensorData};

use super::*;
use crate::metrics::OwnMetric;
use crate::metrics::loss_function::LossFunction;
use crate::train::device_sums::DeviceSums;

const FIRST_OUTPUT: &[OwnMetric] = &[("first", |output, target| f64::from(output[0] * target))];

fn models() -> Vec<ModelInfo> {
    let classes = LossFunction::Classes {
        classes: 3,
        smoothing: 0.1,
        weights: Some(vec![1.0, 5.0, 0.5]),
        positive: None,
    };
    let with_custom_metric = ModelInfo {
        custom_metrics: FIRST_OUTPUT,
        ..ModelInfo::without_tensors(classes.clone())
    };
    let value = LossFunction::Value { std: 2.0 };
    let text = LossFunction::NextToken {
        context: 2,
        vocabulary: 257,
    };
    let built_in = [classes, value, text].map(ModelInfo::without_tensors);
    built_in.into_iter().chain([with_custom_metric]).collect()
}

/// Passes differ in their outputs and in their number of rows.
fn pass(model: &ModelInfo, number: usize, has_custom_loss: bool) -> PassOutput {
    let device = Device::flex();
    let function = &model.loss_function;
    let targets = (1 + number % 4) * function.targets_per_row();
    let ids = (0..targets).map(|row| ((row + number / 2) % 3) as i32);
    let batch_target = match function {
        LossFunction::Classes { .. } => BatchTarget::Classes(ids.collect()),
        LossFunction::Value { .. } => BatchTarget::Values(ids.map(|id| id as f32).collect()),
        LossFunction::NextToken { .. } => BatchTarget::Tokens(ids.collect()),
    };
    let weighted_rows = if model.counts_outputs() { targets } else { 0 };
    let shape = [targets, function.outputs()];
    let outputs = (0..targets * shape[1]).map(|index| ((index * index + number) as f32).sin());
    PassOutput {
        output: Tensor::from_data(TensorData::new(outputs.collect(), shape), &device),
        target: Target::on(&device, &batch_target),
        custom_loss: has_custom_loss.then(|| Tensor::from_floats([number as f32], &device)),
        batch_target,
        weights: (0..weighted_rows).map(|row| 0.5 + row as f32).collect(),
    }
}

#[track_caller]
fn check(model: &ModelInfo, has_custom_loss: bool) {
    let function = &model.loss_function;
    let mut unread = UnreadPasses::default();
    let mut on_cpu = ShardGradient::default();
    let mut tally = model.empty_tally();
    let mut loss = 0.0;
    for number in 0..150 {
        let pass = pass(model, number, has_custom_loss);
        let predictions = function.read_predictions(pass.output.clone(), pass.target.clone());
        let target = &pass.batch_target;
        model.count(
            &mut tally,
            None,
            &predictions.unwrap(),
            target,
            &pass.weights,
        );
        let of_pass = pass.custom_loss.clone().unwrap_or(pass.task_loss(model));
        loss += f64::from(of_pass.into_scalar::<f32>());
        on_cpu.weight += function.weight(target);
        on_cpu.samples += 1 + number as u64 % 4;

        pass.clone().count(None, model, &mut on_cpu).unwrap();
        unread.push(pass);
        unread.shrink(model);
    }
    assert_eq!((unread.summaries.len(), unread.passes.len()), (2, 22));

    let is_close = |found: f64, expected: f64| (found / expected - 1.0).abs() < 1e-5;
    let expected = model.metrics_of(&tally);
    for report in [
        unread.read(model).unwrap(),
        on_cpu.report(model, false, 0.0, 0.0),
    ] {
        assert_eq!(report.samples, on_cpu.samples);
        assert!(is_close(report.loss.unwrap(), loss / on_cpu.weight));
        let found = model.metrics_of(&report.tally);
        assert_eq!(found.len(), expected.len());
        for (found, expected) in found.iter().zip(&expected) {
            assert!(is_close(found.1, expected.1), "{found:?}, {expected:?}");
        }
    }
}

#[test]
fn passes_that_are_read_later_have_the_metrics_of_all_their_rows() {
    for model in models() {
        check(&model, false);
        check(&model, true);
    }
}

#[test]
fn a_sum_for_other_workers_has_its_counts_and_its_gradient() {
    let model = &models()[0];
    let mut sum = ShardGradient {
        on_device: Some(DeviceSums {
            gradient: Tensor::from_floats([1.0, 2.0, 3.0, 0.0], &Device::flex()),
            parameters: 3,
            statistics: Some(Tensor::from_floats([4.0], &Device::flex())),
            first_chunk: Vec::new(),
        }),
        ..ShardGradient::default()
    };
    sum.unread.push(pass(model, 7, true));
    sum.count_for_exchange(model).unwrap();

    assert_eq!((sum.loss, sum.tally[1]), (7.0, 0.5 + 1.5 + 2.5 + 3.5));
    let sums = sum.on_device.unwrap();
    assert_eq!(sums.first_chunk, [1.0, 2.0, 3.0]);
    assert_eq!(sums.read(0..4).unwrap(), [1.0, 2.0, 3.0, 4.0]);
}
