//! Converts between the tensors of a model and flat vectors on a GPU.

use burn::module::{Module, ModuleMapper, ModuleVisitor, Param};
use burn::optim::GradientsParams;
use burn::tensor::{Device, Tensor, TensorData};

use super::end_fusion;

/// Vectors of parameters are padded with zeros to a multiple of this length. A GPU can then use a
/// part of a vector without a copy, if the part begins and ends at a multiple of 128.
pub(super) const ROW: usize = 1_024;

/// Copies values to the device.
pub(super) fn upload(values: Vec<f32>, device: &Device) -> Tensor<1> {
    let shape = [values.len()];
    Tensor::from_data(TensorData::new(values, shape), device)
}

/// Like [`upload`], with padding.
pub(super) fn upload_padded(mut values: Vec<f32>, device: &Device) -> Tensor<1> {
    values.resize(values.len().next_multiple_of(ROW), 0.0);
    upload(values, device)
}

/// The gradients of all parameters as one vector, with padding.
pub(super) fn gradient<M: Module>(
    module: &M,
    gradients: GradientsParams,
    device: &Device,
) -> Tensor<1> {
    let mut flatten = Flatten {
        gradients,
        device,
        parts: Vec::new(),
    };
    module.visit(&mut flatten);
    let mut parts = flatten.parts;
    let length: usize = parts.iter().map(|part| part.dims()[0]).sum();
    let padding = length.next_multiple_of(ROW) - length;
    parts.extend((padding > 0).then(|| Tensor::zeros([padding], device)));
    end_fusion(device); // burn copies all parts with one kernel only if they are already computed
    Tensor::cat(parts, 0)
}

struct Flatten<'a> {
    gradients: GradientsParams,
    device: &'a Device,
    parts: Vec<Tensor<1>>,
}

impl ModuleVisitor for Flatten<'_> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if !param.is_require_grad() {
            return;
        }
        let length = param.lazy_shape().num_elements();
        // A parameter that does not affect the loss has no gradient.
        self.parts.push(match self.gradients.remove::<D>(param.id) {
            Some(values) => values.reshape([length]),
            None => Tensor::zeros([length], self.device),
        });
    }
}

/// Which tensors of a model a vector contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Parameters,
    /// The running statistics of normalisation layers.
    Buffers,
}

/// Replaces the tensors of one kind by the parts of a vector.
pub(super) fn replace<M: Module>(module: M, kind: Kind, values: &Tensor<1>) -> M {
    module.map(&mut Replace {
        is_parameter: kind == Kind::Parameters,
        values,
        offset: 0,
    })
}

struct Replace<'a> {
    is_parameter: bool,
    values: &'a Tensor<1>,
    /// Position of the next tensor in the vector.
    offset: usize,
}

impl ModuleMapper for Replace<'_> {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        if param.is_require_grad() != self.is_parameter {
            return param;
        }
        let (id, old, mapper) = param.consume();
        let shape = old.shape();
        let length = shape.num_elements();
        let new = self.values.clone().narrow(0, self.offset, length);
        self.offset += length;
        let new = Tensor::<D>::from_inner(new.reshape(shape));
        Param::from_mapped_value(id, new.set_require_grad(self.is_parameter), mapper)
    }
}
