//! Training in half precision: the weights stay in f32, and each pass computes with copies of them
//! in bf16 or f16.
//!
//! A sum in 16 bits stops growing after some hundred terms. burn's reductions add in f32, and so do
//! its matrix products on a GPU. Its convolutions and the gradients of its embeddings do not, so
//! built-in models never run those in 16 bits.
//!
//! Small gradients would become zero in f16, so a pass multiplies the loss by a power of two and
//! divides the gradients by it (loss scaling). If that makes them too large, the pass is repeated
//! with a smaller factor. So unlike with a dynamic scale, a step depends only on the weights and
//! the batch, and no step is skipped.
//!
//! Source: Micikevicius et al. 2018, <https://arxiv.org/abs/1710.03740>.

use bonfire_spec::spec::Precision;
use burn::module::{Module, ModuleMapper, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::{DType, Device, FloatDType, Tensor};

use crate::device::ordered;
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
    if device.supports_dtype(format) {
        Ok(Some(format))
    } else {
        Err(format!(
            "train.precision: this device does not compute in {name}"
        ))
    }
}

/// Which parameters get 16 bits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rounded {
    /// Those of dense layers and convolutions. Embeddings and normalisations stay in f32, as with
    /// PyTorch's autocast.
    Products,
    /// For models of burn's layers, which need the same format for their input and their
    /// parameters.
    All,
}

pub(crate) fn is_half<const D: usize>(x: &Tensor<D>) -> bool {
    matches!(x.dtype(), DType::BF16 | DType::F16)
}

/// `work(x)`. If `x` has 16 bits, it is computed in f32, and only the result is rounded.
pub(crate) fn in_f32<const D: usize>(
    x: Tensor<D>,
    work: impl FnOnce(Tensor<D>) -> Tensor<D>,
) -> Tensor<D> {
    if !is_half(&x) {
        return work(x);
    }
    let format = x.dtype();
    work(x.cast(FloatDType::F32)).cast(format)
}

/// Like [`in_f32`], for a layer of burn whose parameters may have 16 bits too.
pub(crate) fn layer_in_f32<M: Module, const D: usize>(
    layer: &M,
    x: Tensor<D>,
    forward: impl FnOnce(&M, Tensor<D>) -> Tensor<D>,
) -> Tensor<D> {
    if !is_half(&x) {
        return forward(layer, x);
    }
    in_f32(x, |x| forward(&layer.clone().map(&mut Widen), x))
}

struct Widen;

impl ModuleMapper for Widen {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        param.map(|values| values.cast(FloatDType::F32))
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

/// Divides the gradients of a loss that was multiplied by `factor`. Returns `None` if they are too
/// large for the format.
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
        sums: Vec::new(),
    };
    model.visit(&mut divide);
    if divide.sums.is_empty() {
        return Ok(Some(divide.to));
    }
    let sums = read(Tensor::cat(divide.sums, 0))?;
    let is_finite = sums.iter::<f32>().all(f32::is_finite);
    Ok(is_finite.then_some(divide.to))
}

struct Divide {
    from: GradientsParams,
    to: GradientsParams,
    factor: f32,
    /// The sum of the absolute values of each gradient, which is not finite if one of its values is
    /// not.
    sums: Vec<Tensor<1>>,
}

impl ModuleVisitor for Divide {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if let Some(gradient) = self.from.remove::<D>(param.id) {
            let columns = gradient.dims()[D - 1] as i32;
            let rows = gradient.clone().reshape([-1, columns]);
            self.sums.push(ordered::sum(rows.abs()));
            let gradient = gradient.div_scalar(self.factor);
            self.to.register(param.id, gradient);
        }
    }
}
