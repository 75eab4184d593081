//! The built-in models. Field names are paths in saved weights, so renaming a field changes the
//! format.

mod cnn;
mod mlp;
mod norm;
mod transformer;

pub(crate) use cnn::CnnConfig;
pub(crate) use mlp::MlpConfig;
pub(crate) use transformer::{Transformer, TransformerConfig, TransformerRole};

use bonfire_spec::spec::Activation;
use burn::tensor::Tensor;
use burn::tensor::activation::{silu, tanh};

use crate::device::half::in_f32;
use crate::kernels::{gelu, relu_of_sum};

/// An activation function as a field of a module. It has no parameters, so it does not appear in
/// saved weights.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActivationLayer(pub Activation);

impl Default for ActivationLayer {
    fn default() -> ActivationLayer {
        ActivationLayer(Activation::Relu)
    }
}

impl ActivationLayer {
    /// Whether a larger input never gives a smaller output.
    pub fn is_monotonic(self) -> bool {
        matches!(self.0, Activation::Relu | Activation::Tanh)
    }

    pub fn forward<const D: usize>(self, x: Tensor<D>) -> Tensor<D> {
        match self.0 {
            Activation::Relu => relu_of_sum([x]),
            Activation::Gelu => gelu(x),
            Activation::Tanh => in_f32(x, tanh),
            Activation::Silu => in_f32(x, silu),
        }
    }
}
