//! Training in half precision: the weights stay in f32, and each pass computes with copies of them in bf16 or f16.
//!
//! Small gradients would become zero in f16, so a pass multiplies the loss by a power of two and divides the gradients by it (loss
//! scaling). If that makes them too large, the pass is repeated with a smaller factor. So unlike with a dynamic scale, a step depends only
//! on the weights and the batch, and no step is skipped.
//!
//! Source: Micikevicius et al. 2018, <https://arxiv.org/abs/1710.03740>.

use bonfire_spec::spec::Precision;
use burn::module::{Module, ModuleMapper, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::{Device, FloatDType, Tensor};

use crate::device::read::read;
use crate::error::TrainError;

/// The number format of the computation, or `None` for f32.
///
/// # Errors
/// The device does not support it.
pub(crate) fn format(precision: Precision, device: &Device) -> Result<Option<FloatDType>, String> {
    let (format, name) = match precision {
        Precision::F32 => return Ok(None),
        Precision::Bf16 => (FloatDType::BF16, "bf16"),
        Precision::F16 => (FloatDType::F16, "f16"),
    };
    match device.supports_dtype(format) {
        true => Ok(Some(format)),
        false => Err(format!(
            "train.precision: this device does not compute in {name}"
        )),
    }
}

/// Converts the parameters of a model to another format. Gradients are still those of the original parameters.
pub(crate) fn cast<M: Module>(model: &M, format: FloatDType) -> M {
    model.clone().map(&mut Cast(format))
}

struct Cast(FloatDType);

impl ModuleMapper for Cast {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        match param.is_require_grad() {
            true => param.map(|values| values.cast(self.0)),
            false => param, // a running variance may be too large for f16
        }
    }
}

/// Factors for the loss, in the order in which they are tried.
///
/// - `targets`: the number of targets in the batch.
pub(crate) fn factors(format: FloatDType, targets: usize) -> impl Iterator<Item = f32> {
    // The loss and the gradients are sums over the targets.
    let first = (65_536 / targets.max(1)).clamp(1, 1_024).ilog2() as i32;
    let (first, last) = match format {
        FloatDType::F16 => (first, -12),
        _ => (0, 0),
    };
    (last..=first)
        .rev()
        .step_by(4)
        .map(|power| 2f32.powi(power))
}

/// Divides the gradients of a loss that was multiplied by `factor`. Returns `None` if they are too large for the format.
///
/// # Errors
/// [`TrainError::Backend`] if the device cannot be read.
pub(crate) fn divide<M: Module>(
    gradients: GradientsParams,
    model: &M,
    factor: f32,
) -> Result<Option<GradientsParams>, TrainError> {
    let mut divide = Divide {
        from: gradients,
        to: GradientsParams::new(),
        factor,
        means: Vec::new(),
    };
    model.visit(&mut divide);
    if divide.means.is_empty() {
        return Ok(Some(divide.to));
    }
    let means = read(Tensor::cat(divide.means, 0))?;
    let is_finite = means.iter::<f32>().all(f32::is_finite);
    Ok(is_finite.then_some(divide.to))
}

struct Divide {
    from: GradientsParams,
    to: GradientsParams,
    factor: f32,
    /// The mean absolute value of each gradient, which is not finite if one of its values is not.
    means: Vec<Tensor<1>>,
}

impl ModuleVisitor for Divide {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if let Some(gradient) = self.from.remove::<D>(param.id) {
            self.means.push(gradient.clone().abs().mean());
            let gradient = gradient.div_scalar(self.factor);
            self.to.register(param.id, gradient);
        }
    }
}
