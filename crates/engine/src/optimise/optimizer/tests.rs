//! Compares the optimisers with those of burn.

#![allow(clippy::unwrap_used)]
use burn::module::{Module, Param};
use burn::optim::decay::WeightDecayConfig;
use burn::optim::momentum::MomentumConfig;
use burn::optim::{AdamConfig, AdamWConfig, GradientsParams, ModuleOptimizer, SgdConfig};
use burn::tensor::{Device, Tensor, TensorData};

use super::*;

#[derive(Module, Debug)]
struct One {
    values: Param<Tensor<1>>,
}

/// The layout of [`One`].
fn vector(length: usize) -> [Entry; 1] {
    [Entry {
        path: "values".to_owned(),
        shape: vec![length],
        range: 0..length,
    }]
}

fn spec(kind: OptimizerKind, decay: f64, momentum: f64, nesterov: bool) -> OptimizerSpec {
    OptimizerSpec {
        body_lr: None,
        kind,
        lr: 0.01,
        weight_decay: decay,
        clip_norm: None,
        momentum,
        nesterov,
        betas: [0.9, 0.98],
        eps: 1e-7,
    }
}

fn burn_optimizer(spec: &OptimizerSpec) -> ModuleOptimizer {
    let l2 = (spec.weight_decay != 0.0).then(|| WeightDecayConfig::new(spec.weight_decay as f32));
    let b1 = spec.betas[0] as f32;
    let b2 = spec.betas[1] as f32;
    match spec.kind {
        OptimizerKind::Sgd => {
            let momentum = MomentumConfig::new()
                .with_momentum(spec.momentum)
                .with_dampening(0.0)
                .with_nesterov(spec.nesterov);
            SgdConfig::new()
                .with_momentum((spec.momentum != 0.0).then_some(momentum))
                .with_weight_decay(l2)
                .init()
        }
        OptimizerKind::Adam => AdamConfig::new()
            .with_beta_1(b1)
            .with_beta_2(b2)
            .with_epsilon(spec.eps as f32)
            .with_weight_decay(l2)
            .init(),
        OptimizerKind::Adamw | OptimizerKind::Muon => AdamWConfig::new()
            .with_beta_1(b1)
            .with_beta_2(b2)
            .with_epsilon(spec.eps as f32)
            .with_weight_decay(spec.weight_decay as f32)
            .init(),
    }
}

#[track_caller]
fn check(spec: OptimizerSpec, length: usize) {
    check_steps(spec, length, 12);
}

/// Compares steps of this optimiser with the same steps of burn's. Snapshots of values and states
/// must not change the bits.
/// From the 20th step on, every second unit is idle.
#[track_caller]
fn check_steps(spec: OptimizerSpec, length: usize, steps: usize) -> Optimizer {
    let wave = |seed: usize, i: usize| ((seed * 7919 + i * 31) as f32 * 0.013).sin();
    let values: Vec<f32> = (0..length).map(|i| wave(0, i)).collect();
    let mut block = Block::new(values.clone());
    let device = Device::flex().autodiff();
    let data = TensorData::new(values, [length]);
    let mut module = One {
        values: Param::from_data(data, &device),
    };
    let mut burn = burn_optimizer(&spec);
    let mut optimizer = Optimizer::new(&spec, &vector(length));

    for step in 1..=steps {
        let gradient: Vec<f32> = (0..length)
            .map(|i| {
                if step >= 20 && i % 2 == 1 {
                    0.0
                } else {
                    wave(step, i) * 0.1
                }
            })
            .collect();
        let lr = spec.lr / step as f64;
        let mut grads = GradientsParams::new();
        let data = TensorData::new(gradient.clone(), [length]);
        let tensor = Tensor::<1>::from_data(data, &device.clone().inner());
        grads.register(module.values.id, tensor);
        module = burn.step(lr, module, grads);
        // In turn, a snapshot shares nothing, the values, the states, or both.
        let _values = (step & 1 == 1).then(|| block.share());
        let _states = (step & 2 == 2).then(|| optimizer.share());
        optimizer.step([(block.values_mut(), &gradient[..], lr)].into_iter(), 1.0);
    }

    let expected = module.values.val().into_data();
    let expected = expected.as_slice::<f32>().unwrap();
    let values = block.share();
    let different = values
        .iter()
        .zip(expected)
        .filter(|(a, b)| a.to_bits() != b.to_bits());
    assert_eq!(different.count(), 0, "{spec:?}, {length} values");
    optimizer
}

#[test]
fn idle_units_keep_the_bits_of_burn_without_a_subnormal_state() {
    for kind in [
        OptimizerKind::Sgd,
        OptimizerKind::Adam,
        OptimizerKind::Adamw,
    ] {
        // With these betas, the second moment also gets that small.
        let spec = OptimizerSpec {
            betas: [0.9, 0.95],
            eps: 1e-8,
            ..spec(kind, 0.0, 0.9, false)
        };
        for (name, state) in check_steps(spec, 40, 2_000).share().states {
            let zeros = state[0][0].iter().filter(|value| **value == 0.0);
            assert_eq!(zeros.count(), 20, "{kind:?} {name}");
        }
    }
}

#[test]
fn weight_decay_takes_idle_weights_to_zero_and_the_others_keep_the_bits_of_burn() {
    let spec = OptimizerSpec {
        betas: [0.9, 0.999],
        eps: 1e-8,
        ..spec(OptimizerKind::Adam, 1e-4, 0.0, false)
    };
    let length = 40;
    let device = Device::flex().autodiff();

    // Small weights, whose second moment is soon below eps.
    let values: Vec<f32> = (0..length).map(|i| 1e-5 * (i as f32 + 0.5).sin()).collect();
    let mut block = Block::new(values.clone());
    let mut module = One {
        values: Param::from_data(TensorData::new(values, [length]), &device),
    };
    let mut burn = burn_optimizer(&spec);
    let mut optimizer = Optimizer::new(&spec, &vector(length));
    let mut subnormal_count = 0;

    for step in 1..=2_000 {
        // Every second unit is idle.
        let gradient: Vec<f32> = (0..length)
            .map(|i| (i % 2) as f32 * ((step + i) as f32).sin())
            .collect();
        let mut grads = GradientsParams::new();
        let data = TensorData::new(gradient.clone(), [length]);
        grads.register(
            module.values.id,
            Tensor::<1>::from_data(data, &device.clone().inner()),
        );
        module = burn.step(1e-3, module, grads);
        optimizer.step([(block.values_mut(), &gradient[..], 1e-3)].into_iter(), 1.0);

        let expected = module.values.val().into_data();
        for (found, expected) in block
            .share()
            .iter()
            .zip(expected.as_slice::<f32>().unwrap())
        {
            assert!(!found.is_subnormal(), "step {step}: {found}");
            assert!(
                found == expected || found.abs().max(expected.abs()) < 1e-20,
                "step {step}: {found} is not {expected}"
            );
            subnormal_count += usize::from(expected.is_subnormal());
        }
    }

    assert!(subnormal_count > 0, "burn's weights must get that small");
    assert!(block.share().iter().step_by(2).all(|weight| *weight == 0.0));
}

#[test]
fn sgd_gives_the_same_bits_as_burn() {
    check(spec(OptimizerKind::Sgd, 0.0, 0.0, false), 1_003);
    check(spec(OptimizerKind::Sgd, 0.01, 0.9, false), 1_003);
    check(spec(OptimizerKind::Sgd, 0.01, 0.9, true), 100_003);
    check(spec(OptimizerKind::Sgd, 0.01, 0.0, false), 100_003);
}

#[test]
fn adam_gives_the_same_bits_as_burn() {
    check(spec(OptimizerKind::Adam, 0.0, 0.0, false), 1_003);
    check(spec(OptimizerKind::Adam, 0.01, 0.0, false), 100_003);
}

#[test]
fn adamw_gives_the_same_bits_as_burn() {
    check(spec(OptimizerKind::Adamw, 0.0, 0.0, false), 1_003);
    check(spec(OptimizerKind::Adamw, 0.01, 0.0, false), 100_003);
}
