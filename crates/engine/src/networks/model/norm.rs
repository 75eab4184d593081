//! Normalisation layers whose running statistics are updated by the trainer.
//!
//! burn's batch normalisation updates its running statistics inside the forward pass. Here a pass
//! returns the batch statistics, so that they can first be summed over virtual shards.

use bonfire_spec::spec::Norm as NormSpec;
use burn::module::{Initializer, Module, Param};
use burn::nn::conv::Conv2d;
use burn::nn::{GroupNorm, GroupNormConfig, LayerNorm, LayerNormConfig};
use burn::tensor::{Device, Tensor};

use crate::device::half::in_f32;
use crate::device::read::read_floats;
use crate::kernels;
use crate::kernels::{Normalization, batch_norm_inference, batch_norm_train, group_norm};
use crate::networks::net::Pass;

/// Added to variances. burn's layers have the same default.
const EPSILON: f64 = 1e-5;

pub(crate) fn layer_norm<const D: usize>(layer: &LayerNorm, x: Tensor<D>) -> Tensor<D> {
    let beta = layer.beta.as_ref().map(Param::val);
    kernels::layer_norm(x, layer.gamma.val(), beta, EPSILON)
}

/// Normalises each channel over the batch (and over positions).
///
/// Source: Ioffe and Szegedy 2015, <https://arxiv.org/abs/1502.03167>. Variances are biased
/// (divided by n), also in the running statistics.
#[derive(Module, Debug)]
pub(crate) struct BatchNorm {
    gamma: Param<Tensor<1>>,
    beta: Param<Tensor<1>>,
    running_mean: Param<Tensor<1>>,
    running_var: Param<Tensor<1>>,
}

impl BatchNorm {
    pub fn new(channels: usize, device: &Device) -> BatchNorm {
        BatchNorm {
            gamma: Initializer::Ones.init([channels], device),
            beta: Initializer::Zeros.init([channels], device),
            running_mean: Initializer::Zeros
                .init([channels], device)
                .set_require_grad(false),
            running_var: Initializer::Ones
                .init([channels], device)
                .set_require_grad(false),
        }
    }

    /// - `x`: shape `[rows, channels, ...]`. The result has the same shape.
    pub fn forward<const D: usize>(&self, x: Tensor<D>, pass: &mut Pass) -> Tensor<D> {
        let [gamma, beta] = [&self.gamma, &self.beta].map(Param::val);
        in_f32(x, |x| {
            if !x.device().is_autodiff() {
                let [mean, var] = [&self.running_mean, &self.running_var].map(Param::val);
                return batch_norm_inference(x, [gamma, beta, mean, var], EPSILON);
            }
            let (y, statistics) = batch_norm_train(x, gamma, beta, EPSILON);
            pass.statistics.extend(statistics);
            y
        })
    }
}

/// The normalisation of a block: at most one of the fields is set.
#[derive(Module, Debug)]
pub(crate) struct Norm {
    batch_norm: Option<BatchNorm>,
    /// Normalises over the features of a row.
    layer_norm: Option<LayerNorm>,
    /// Normalises over the channels and pixels of a row, as layer normalisation for convolutions.
    group_norm: Option<GroupNorm>,
}

impl Norm {
    /// For inputs of shape `[rows, features]`.
    pub fn dense(norm: NormSpec, features: usize, device: &Device) -> Norm {
        Norm {
            batch_norm: (norm == NormSpec::Batch).then(|| BatchNorm::new(features, device)),
            layer_norm: (norm == NormSpec::Layer)
                .then(|| LayerNormConfig::new(features).init(device)),
            group_norm: None,
        }
    }

    /// For inputs of shape `[rows, channels, height, width]`.
    pub fn image(norm: NormSpec, channels: usize, device: &Device) -> Norm {
        Norm {
            batch_norm: (norm == NormSpec::Batch).then(|| BatchNorm::new(channels, device)),
            layer_norm: None,
            group_norm: (norm == NormSpec::Layer)
                .then(|| GroupNormConfig::new(1, channels).init(device)),
        }
    }

    /// This normalisation as a part of a block's kernel. `None` if the kernel cannot compute it.
    pub fn in_block(&self, conv: &Conv2d, is_training: bool) -> Option<Normalization> {
        let Some(norm) = &self.batch_norm else {
            return self.is_none().then(|| Normalization::none(conv));
        };
        let fixed = if is_training {
            None
        } else {
            let deviation = norm.running_var.val().add_scalar(EPSILON).sqrt();
            Some([
                read_floats(norm.running_mean.val()).ok()?,
                read_floats(deviation).ok()?,
            ])
        };
        Some(Normalization {
            gamma: norm.gamma.val(),
            beta: norm.beta.val(),
            fixed,
            epsilon: EPSILON as f32,
        })
    }

    pub fn is_none(&self) -> bool {
        self.batch_norm.is_none() && self.layer_norm.is_none() && self.group_norm.is_none()
    }

    pub fn forward<const D: usize>(&self, mut x: Tensor<D>, pass: &mut Pass) -> Tensor<D> {
        if let Some(norm) = &self.batch_norm {
            x = norm.forward(x, pass);
        }
        if let Some(norm) = &self.layer_norm {
            x = layer_norm(norm, x);
        }
        if let Some(norm) = &self.group_norm {
            x = group_norm(norm, x);
        }
        x
    }
}
