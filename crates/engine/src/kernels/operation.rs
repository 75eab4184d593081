//! Makes an operation of burn's autodiff from two functions on slices: the forward and the backward pass.
//!
//! The slices are always f32. Tensors with 16 bits are converted, and each result is rounded once.

#[cfg(feature = "gpu")]
pub(super) mod gpu;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use burn::backend::autodiff::checkpoint::base::Checkpointer;
use burn::backend::autodiff::checkpoint::strategy::NoCheckpointing;
use burn::backend::autodiff::grads::Gradients;
use burn::backend::autodiff::ops::{Backward, Ops, OpsKind};
use burn::backend::flex::FlexTensor;
use burn::backend::ops::FloatTensorOps;
use burn::backend::tensor::FloatTensor;
use burn::backend::{
    Autodiff, AutodiffBackend, Backend, BackendTensor, DispatchAutodiffContext, DispatchTensor,
    DispatchTensorKind, Flex, TensorMetadata,
};
use burn::module::Param;
use burn::tensor::{DType, Device, FloatDType, Shape, Tensor, TensorData};

use super::vector::has_vectors;
use crate::device::half::is_half;
use crate::device::is_cpu;

/// Whether the kernels can compute with this tensor.
pub(crate) fn has_kernels<const D: usize>(x: &Tensor<D>) -> bool {
    let has_format = x.dtype() == DType::F32 || is_half(x);
    has_format && !x.dims().contains(&0) && is_cpu(&x.device()) && has_vectors()
}

/// The values of a tensor in row-major order. They are copied only if the tensor stores them in another order.
pub(super) struct Values(FlexTensor);

impl Values {
    fn of(tensor: FlexTensor) -> Values {
        Values(Flex::float_cast(tensor, FloatDType::F32).to_contiguous())
    }
}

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
pub(super) fn bias_or_zeros(
    bias: Option<&Param<Tensor<1>>>,
    length: usize,
    device: Device,
) -> Tensor<1> {
    let zeros = || Tensor::zeros([length], &device.inner());
    bias.map_or_else(zeros, Param::val)
}

/// Runs `forward`, and records the operation if an input is on a device with autodiff. The output has the format of the first input.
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
    let autodiff = context(&inputs);
    let layouts = inputs
        .each_ref()
        .map(|input| (input.shape(), input.dtype()));
    let inputs = inputs.map(|input| on_cpu(input.kind));
    let (output, backward) = forward(inputs.each_ref().map(|input| Values::of(primitive(input))));
    let output = tensor(output, shape.into(), layouts[0].1);
    let kind = match autodiff {
        DispatchAutodiffContext::Disabled => DispatchTensorKind::Flex(BackendTensor::Float(output)),
        DispatchAutodiffContext::Enabled(_) => {
            let output = record(inputs, output, move |dy, needs| {
                let mut results = backward(&Values::of(dy), needs);
                std::array::from_fn(|input| {
                    let (shape, format) = layouts[input].clone();
                    Some(tensor(results[input].take()?, shape, format))
                })
            });
            DispatchTensorKind::Autodiff(Box::new(DispatchTensorKind::Flex(output)))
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

fn tensor(values: Vec<f32>, shape: Shape, format: DType) -> FlexTensor {
    let tensor = FlexTensor::from_data(TensorData::new(values, shape));
    Flex::float_cast(tensor, format.into())
}

/// Whether an operation on these inputs is recorded.
fn context(inputs: &[DispatchTensor]) -> DispatchAutodiffContext {
    let contexts = inputs.iter().map(|input| input.autodiff);
    contexts.fold(DispatchAutodiffContext::Disabled, |a, b| a.merge(b))
}

/// The tensor without autodiff.
fn primitive<B: Backend>(tensor: &BackendTensor<B>) -> FloatTensor<B> {
    match tensor {
        BackendTensor::Autodiff(tensor) => tensor.primitive().clone(),
        tensor => tensor.as_float().clone(),
    }
}

fn record<B: Backend, const N: usize>(
    inputs: [BackendTensor<B>; N],
    output: FloatTensor<B>,
    backward: impl Fn(FloatTensor<B>, [bool; N]) -> [Option<FloatTensor<B>>; N] + Send + Sync + 'static,
) -> BackendTensor<B> {
    let nodes = inputs.map(|input| match input {
        BackendTensor::Autodiff(input) => input.node(),
        input => Autodiff::<B>::from_inner(input.float()).node(),
    });
    let prepared = Backward::<B, N>::prepare::<NoCheckpointing>(Step, nodes).compute_bound();
    BackendTensor::Autodiff(match prepared.stateful() {
        OpsKind::Tracked(prepared) => prepared.finish(Saved(Arc::new(backward)), output),
        OpsKind::UnTracked(prepared) => prepared.finish(output),
    })
}

type BackwardPass<T, const N: usize> = dyn Fn(T, [bool; N]) -> [Option<T>; N] + Send + Sync;

/// What autodiff keeps until the backward pass.
#[derive(Clone)]
struct Saved<T, const N: usize>(Arc<BackwardPass<T, N>>);

impl<T, const N: usize> fmt::Debug for Saved<T, N> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a backward pass")
    }
}

#[derive(Debug)]
struct Step;

impl<B: Backend, const N: usize> Backward<B, N> for Step {
    type State = Saved<FloatTensor<B>, N>;

    fn backward(self, ops: Ops<Self::State, N>, gradients: &mut Gradients, _: &mut Checkpointer) {
        let needs = ops.parents.each_ref().map(Option::is_some);
        let results = (ops.state.0)(gradients.consume::<B>(&ops.node), needs);
        for (input, result) in ops.parents.into_iter().zip(results) {
            if let (Some(input), Some(result)) = (input, result) {
                gradients.register::<B>(input.id, result);
            }
        }
    }
}
