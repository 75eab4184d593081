//! Takes the memory of the gradients out of their tensors, and gives the memory back. Neither
//! copies the values.

use burn::module::{Module, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::Tensor;

use super::{read, tensor_like};

/// The values and the flag of each trained tensor.
pub(super) fn pack(model: &impl Module, gradients: GradientsParams) -> (Vec<Vec<f32>>, Vec<f32>) {
    let mut packer = GradientPacker {
        gradients,
        segments: Vec::new(),
        flags: Vec::new(),
    };
    model.visit(&mut packer);
    (packer.segments, packer.flags)
}

pub(super) fn unpack(
    model: &impl Module,
    segments: Vec<Vec<f32>>,
    flags: &[f32],
) -> GradientsParams {
    let mut unpacker = GradientUnpacker {
        gradients: GradientsParams::new(),
        segments: segments.into_iter().zip(flags),
    };
    model.visit(&mut unpacker);
    unpacker.gradients
}

struct GradientPacker {
    gradients: GradientsParams,
    segments: Vec<Vec<f32>>,
    flags: Vec<f32>,
}

impl ModuleVisitor for GradientPacker {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if !param.is_require_grad() {
            return;
        }
        let gradient = self.gradients.remove::<D>(param.id);
        self.flags.push(f32::from(gradient.is_some()));
        self.segments.push(match gradient {
            Some(gradient) => read(gradient),
            None => vec![0.0; param.lazy_shape().num_elements()],
        });
    }
}

struct GradientUnpacker<I> {
    gradients: GradientsParams,
    segments: I,
}

impl<'a, I: Iterator<Item = (Vec<f32>, &'a f32)>> ModuleVisitor for GradientUnpacker<I> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if param.is_require_grad()
            && let Some((values, flag)) = self.segments.next()
            && *flag != 0.0
        {
            let gradient = tensor_like(&param.val().without_autodiff(), values);
            self.gradients.register(param.id, gradient);
        }
    }
}
