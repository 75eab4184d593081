//! Makes an operation of burn's autodiff from two functions on slices: the forward and the backward pass.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use burn::backend::autodiff::checkpoint::base::Checkpointer;
use burn::backend::autodiff::checkpoint::strategy::NoCheckpointing;
use burn::backend::autodiff::grads::Gradients;
use burn::backend::autodiff::ops::{Backward, Ops, OpsKind};
use burn::backend::flex::FlexTensor;
use burn::backend::tensor::FloatTensor;
use burn::backend::{
    Autodiff, AutodiffBackend, BackendTensor, DispatchAutodiffContext, DispatchTensor,
    DispatchTensorKind, Flex, TensorMetadata,
};
use burn::module::Param;
use burn::tensor::{DType, Shape, Tensor, TensorData};

use super::vector::has_vectors;
use crate::device::is_cpu;

/// Whether the kernels can compute with this tensor.
pub(crate) fn has_kernels<const D: usize>(x: &Tensor<D>) -> bool {
    x.dtype() == DType::F32 && !x.dims().contains(&0) && is_cpu(&x.device()) && has_vectors()
}

/// The values of a tensor in row-major order. They are copied only if the tensor stores them in another order.
pub(super) struct Values(FlexTensor);

impl Deref for Values {
    type Target = [f32];

    fn deref(&self) -> &[f32] {
        self.0.storage()
    }
}

/// A view with the second dimension last. For images, its shape is `[rows, height, width, channels]`.
pub(super) fn channels_last<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    let mut order: [usize; D] = std::array::from_fn(|dimension| dimension);
    order[1..].rotate_left(1);
    x.permute(order)
}

/// The inverse of [`channels_last`].
pub(super) fn channels_first<const D: usize>(x: Tensor<D>) -> Tensor<D> {
    let mut order: [usize; D] = std::array::from_fn(|dimension| dimension);
    order[1..].rotate_right(1);
    x.permute(order)
}

/// The bias of a layer, or zeros.
pub(super) fn bias_or_zeros(bias: Option<&Param<Tensor<1>>>, length: usize) -> Tensor<1> {
    let zeros = || Tensor::zeros([length], &burn::tensor::Device::flex());
    bias.map_or_else(zeros, Param::val)
}

/// Runs `forward`, and records the operation if an input is on a device with autodiff.
///
/// - `forward`: returns the values of the output, and the backward pass. That gets the gradient of the output and which inputs need a
///   gradient, and returns the gradients of at least those.
pub(super) fn operation<const N: usize, const D: usize, B>(
    inputs: [DispatchTensor; N],
    shape: [usize; D],
    forward: impl FnOnce([Values; N]) -> (Vec<f32>, B),
) -> Tensor<D>
where
    B: Fn(&[f32], [bool; N]) -> [Option<Vec<f32>>; N] + Send + Sync + 'static,
{
    let contexts = inputs.iter().map(|input| input.autodiff);
    let autodiff = contexts.fold(DispatchAutodiffContext::Disabled, |a, b| a.merge(b));
    let shapes = inputs.each_ref().map(TensorMetadata::shape);
    let inputs = inputs.map(|input| on_cpu(input.kind));
    let values = inputs.each_ref().map(|input| match input {
        BackendTensor::Autodiff(input) => Values(input.primitive().to_contiguous()),
        input => Values(input.as_float().to_contiguous()),
    });
    let (output, backward) = forward(values);
    let output = tensor(output, shape.into());
    let kind = match autodiff {
        DispatchAutodiffContext::Disabled => DispatchTensorKind::Flex(BackendTensor::Float(output)),
        DispatchAutodiffContext::Enabled(_) => {
            let backward = Arc::new(backward);
            let output = record(inputs, output, Saved { shapes, backward });
            let output = DispatchTensorKind::Flex(BackendTensor::Autodiff(output));
            DispatchTensorKind::Autodiff(Box::new(output))
        }
    };
    Tensor::from_dispatch(DispatchTensor { kind, autodiff })
}

fn on_cpu(kind: DispatchTensorKind) -> BackendTensor<Flex> {
    match kind {
        DispatchTensorKind::Flex(tensor) => tensor,
        DispatchTensorKind::Autodiff(inner) => on_cpu(*inner),
        #[cfg(feature = "gpu")]
        _ => panic!("the input of a layer is on the CPU, but its parameters are on a GPU"),
    }
}

fn tensor(values: Vec<f32>, shape: Shape) -> FlexTensor {
    FlexTensor::from_data(TensorData::new(values, shape))
}

fn record<const N: usize>(
    inputs: [BackendTensor<Flex>; N],
    output: FlexTensor,
    saved: Saved<N>,
) -> FloatTensor<Autodiff<Flex>> {
    let nodes = inputs.map(|input| match input {
        BackendTensor::Autodiff(input) => input.node(),
        input => Autodiff::<Flex>::from_inner(input.float()).node(),
    });
    let prepared = Step.prepare::<NoCheckpointing>(nodes).compute_bound();
    match prepared.stateful() {
        OpsKind::Tracked(prepared) => prepared.finish(saved, output),
        OpsKind::UnTracked(prepared) => prepared.finish(output),
    }
}

type BackwardPass<const N: usize> =
    dyn Fn(&[f32], [bool; N]) -> [Option<Vec<f32>>; N] + Send + Sync;

/// What autodiff keeps until the backward pass.
#[derive(Clone)]
struct Saved<const N: usize> {
    /// Of the inputs.
    shapes: [Shape; N],
    backward: Arc<BackwardPass<N>>,
}

impl<const N: usize> fmt::Debug for Saved<N> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shapes.fmt(formatter)
    }
}

#[derive(Debug)]
struct Step;

impl<const N: usize> Backward<Flex, N> for Step {
    type State = Saved<N>;

    fn backward(self, ops: Ops<Saved<N>, N>, gradients: &mut Gradients, _: &mut Checkpointer) {
        let gradient = Values(gradients.consume::<Flex>(&ops.node).to_contiguous());
        let results = (ops.state.backward)(&gradient, ops.parents.each_ref().map(Option::is_some));
        let inputs = ops.parents.into_iter().zip(ops.state.shapes);
        for ((input, shape), result) in inputs.zip(results) {
            if let (Some(input), Some(result)) = (input, result) {
                gradients.register::<Flex>(input.id, tensor(result, shape));
            }
        }
    }
}
