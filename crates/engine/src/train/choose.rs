//! Chooses the trainer of a network.

#[cfg(feature = "gpu")]
use bonfire_spec::spec::DeviceSpec;
#[cfg(feature = "torch")]
use bonfire_spec::spec::{EngineSpec, ModelSpec, Precision, Spec};
use burn::tensor::Device;

use crate::error::TrainError;
use crate::metrics::loss_function::LossFunction;
use crate::networks::net::Net;
use crate::train::cpu::CpuTrainer;
use crate::train::local::{InnerTrainer, LocalTrainer};
use crate::train::trainer::{GradientTrainer, TrainerConfig};

/// Builds the model with `init`, and the trainer that fits the device and the spec.
pub(crate) fn build_trainer<N: Net + 'static>(
    config: &TrainerConfig<'_>,
    loss_function: LossFunction,
    device: Device,
    init: impl FnOnce(&Device) -> N,
) -> Result<Box<dyn GradientTrainer>, TrainError> {
    #[cfg(feature = "gpu")]
    if matches!(config.device, DeviceSpec::Gpu(_) | DeviceSpec::Cuda(_)) {
        let trainer = crate::train::gpu::GpuTrainer::new(config, loss_function, device, init)?;
        return with_strategy(trainer, config);
    }
    let trainer = CpuTrainer::new(config, loss_function, device, init)?;
    #[cfg(feature = "torch")]
    if uses_torch(config.spec) {
        return Ok(Box::new(crate::train::torch::TorchTrainer::new(
            trainer, config,
        )));
    }
    with_strategy(trainer, config)
}

fn with_strategy(
    trainer: impl InnerTrainer + 'static,
    config: &TrainerConfig<'_>,
) -> Result<Box<dyn GradientTrainer>, TrainError> {
    Ok(match config.spec.train.strategy {
        Some(updates) => Box::new(LocalTrainer::new(trainer, updates, config.steps_per_epoch)?),
        None => Box::new(trainer),
    })
}

/// Whether LibTorch computes the gradients. Only if the spec asks for it, because burn is faster
/// with small models (docs/reference/performance.md).
#[cfg(feature = "torch")]
fn uses_torch(spec: &Spec) -> bool {
    // `torch/net.rs` does not have custom models.
    spec.train.engine == EngineSpec::Torch
        && !matches!(spec.model, ModelSpec::Custom { .. })
        && spec.train.precision == Precision::F32
        && spec.train.strategy.is_none()
}
