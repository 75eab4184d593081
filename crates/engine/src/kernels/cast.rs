//! Conversions of tensors and models between f32 and 16 bits.

use burn::module::{Module, ModuleMapper, Param};
use burn::tensor::{DType, FloatDType, Tensor};

use super::operation::{has_kernels, on_tensors};
use crate::device::half::Rounded;

/// `x.cast(format)`. Between f32 and bf16, both passes use all threads.
pub(crate) fn cast<const D: usize>(x: Tensor<D>, format: FloatDType) -> Tensor<D> {
    let formats = (x.dtype(), DType::from(format));
    let fits = matches!(
        formats,
        (DType::F32, DType::BF16) | (DType::BF16, DType::F32)
    );
    if !fits || !has_kernels(&x) {
        return x.cast(format);
    }
    let shape = x.dims();
    on_tensors([x.into_dispatch()], shape, formats.1, |[x]| {
        (x, |dy, _| [Some(dy)])
    })
}

/// Converts parameters of a model to another format. Gradients are still those of the original
/// parameters.
pub(crate) fn cast_parameters<M: Module>(model: &M, format: FloatDType, rounded: Rounded) -> M {
    model.clone().map(&mut Cast {
        format,
        rounded,
        is_in_product: false,
    })
}

struct Cast {
    format: FloatDType,
    rounded: Rounded,
    /// Whether the current field is one of a dense layer or a convolution.
    is_in_product: bool,
}

impl ModuleMapper for Cast {
    fn enter_module(&mut self, _name: &str, container: &str) {
        self.is_in_product = matches!(container, "Struct:Linear" | "Struct:Conv2d");
    }

    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        let is_rounded = match self.rounded {
            Rounded::Products => self.is_in_product,
            // A running variance, which has no gradient, may be too large for f16.
            Rounded::All => param.is_require_grad(),
        };
        if is_rounded {
            return param.map(|values| cast(values, self.format));
        }
        param
    }
}
