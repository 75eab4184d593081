//! Makes an operation of burn's autodiff from two functions on slices: the forward and the backward
//! pass.
//!
//! Tensors are converted to the format of the slices, which is f32 except for products in bf16.
//! Each result is rounded once.

#[cfg(feature = "gpu")]
pub(super) mod gpu;

use std::fmt;
use std::marker::PhantomData;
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
use burn::tensor::{DType, Device, Element, Shape, Tensor, TensorData};
use bytemuck::Pod;

use super::bf16::{round, widen};
use super::vector::{CHUNK, chunk_of_rows, generate, has_vectors};
use crate::device::half::is_half;
use crate::device::is_cpu;

/// Whether the kernels can compute with this tensor.
pub(crate) fn has_kernels<const D: usize>(x: &Tensor<D>) -> bool {
    let has_format = x.dtype() == DType::F32 || is_half(x);
    has_format && !x.dims().contains(&0) && is_cpu(&x.device()) && has_vectors()
}

/// The values of a tensor in row-major order. They are copied only if the tensor stores them in
/// another order.
pub(super) struct Values<T = f32>(FlexTensor, PhantomData<T>);

impl<T: Element + Pod> Values<T> {
    pub fn of(tensor: FlexTensor) -> Values<T> {
        let tensor = convert(tensor, T::dtype());
        let copy = Values::<T>::copy_images(&tensor);
        Values(copy.unwrap_or_else(|| tensor.to_contiguous()), PhantomData)
    }

    /// A row-major copy of images or of a convolution's weights whose dimensions were permuted;
    /// `None` for other tensors. burn would copy them on one thread, and compute the position of
    /// each value.
    fn copy_images(tensor: &FlexTensor) -> Option<FlexTensor> {
        let layout = tensor.layout();
        let values = tensor.storage::<T>();
        let shape: [usize; 4] = layout.shape()[..].try_into().ok()?;
        let strides: Vec<usize> = layout
            .strides()
            .iter()
            .map(|stride| usize::try_from(*stride).ok())
            .collect::<Option<_>>()?;
        let width = shape[3];

        if layout.is_contiguous() || strides[3] <= 1 {
            return None;
        }

        let mut rows = vec![layout.start_offset()];
        for (size, stride) in shape[..3].iter().zip(&strides) {
            rows = rows
                .iter()
                .flat_map(|row| (0..*size).map(move |index| row + index * stride))
                .collect();
        }

        let copy = generate(
            rows.len() * width,
            chunk_of_rows(width),
            |start, copy: &mut [T]| {
                for (copy, row) in copy.chunks_mut(width).zip(&rows[start / width..]) {
                    for (index, value) in copy.iter_mut().enumerate() {
                        *value = values[row + index * strides[3]];
                    }
                }
            },
        );
        Some(FlexTensor::from_data(TensorData::new(copy, shape)))
    }

    /// A tensor of the same shape with the result of `change` for each value, computed on all
    /// threads.
    fn map<U: Element + Pod>(&self, change: impl Fn(T) -> U + Sync) -> FlexTensor {
        let values: &[T] = self;
        let changed = generate(
            values.len(),
            CHUNK,
            #[inline(always)]
            |start, changed: &mut [U]| {
                for (changed, value) in changed.iter_mut().zip(&values[start..]) {
                    *changed = change(*value);
                }
            },
        );
        FlexTensor::from_data(TensorData::new(changed, self.0.shape()))
    }
}

impl<T: Element + Pod> Deref for Values<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        self.0.storage()
    }
}

fn convert(tensor: FlexTensor, format: DType) -> FlexTensor {
    match (tensor.dtype(), format) {
        (DType::F32, DType::BF16) => Values::of(tensor).map(round),
        (DType::BF16, DType::F32) => Values::of(tensor).map(widen),
        _ => Flex::float_cast(tensor, format.into()),
    }
}

/// A result of [`on_tensors`].
pub(super) fn flat<T: Element>(values: Vec<T>) -> FlexTensor {
    let length = values.len();
    FlexTensor::from_data(TensorData::new(values, [length]))
}

/// A view with the second dimension last. For images, its shape is
/// `[rows, height, width, channels]`.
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

/// Runs `forward`, and records the operation if an input is on a device with autodiff. The output
/// has the format of the first input.
///
/// - `forward`: returns the values of the output, and the backward pass. That gets the gradient of
///   the output and which inputs need a gradient, and returns the gradients of at least those.
pub(super) fn operation<const N: usize, const D: usize, B>(
    inputs: [DispatchTensor; N],
    shape: [usize; D],
    forward: impl FnOnce([Values; N]) -> (Vec<f32>, B),
) -> Tensor<D>
where
    B: Fn(&[f32], [bool; N]) -> [Option<Vec<f32>>; N] + Send + Sync + 'static,
{
    let format = inputs[0].dtype();
    on_tensors(inputs, shape, format, |inputs| {
        let (output, backward) = forward(inputs.map(Values::of));
        let backward = move |dy, needs| {
            let gradients = backward(&Values::<f32>::of(dy), needs);
            gradients.map(|gradient| gradient.map(flat))
        };
        (flat(output), backward)
    })
}

/// Like [`operation`], but both passes get the tensors as they are. Their results may have any
/// shape and format: the output gets these here, and each gradient those of its input.
pub(super) fn on_tensors<const N: usize, const D: usize, B>(
    inputs: [DispatchTensor; N],
    shape: [usize; D],
    format: DType,
    forward: impl FnOnce([FlexTensor; N]) -> (FlexTensor, B),
) -> Tensor<D>
where
    B: Fn(FlexTensor, [bool; N]) -> [Option<FlexTensor>; N] + Send + Sync + 'static,
{
    let autodiff = context(&inputs);
    let layouts = inputs
        .each_ref()
        .map(|input| (input.shape(), input.dtype()));
    let inputs = inputs.map(|input| on_cpu(input.kind));
    let (output, backward) = forward(inputs.each_ref().map(primitive));
    let output = fit(output, shape.into(), format);
    let kind = match autodiff {
        DispatchAutodiffContext::Disabled => DispatchTensorKind::Flex(BackendTensor::Float(output)),
        DispatchAutodiffContext::Enabled(_) => {
            let output = record(inputs, output, move |dy, needs| {
                let mut results = backward(dy, needs);
                std::array::from_fn(|input| {
                    let (shape, format) = layouts[input].clone();
                    Some(fit(results[input].take()?, shape, format))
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

fn fit(tensor: FlexTensor, shape: Shape, format: DType) -> FlexTensor {
    if tensor.shape() == shape {
        convert(tensor, format)
    } else {
        convert(Flex::float_reshape(tensor, shape), format)
    }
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
    let prepared =
        Backward::<B, N>::prepare::<NoCheckpointing>(BackwardStep, nodes).compute_bound();
    BackendTensor::Autodiff(match prepared.stateful() {
        OpsKind::Tracked(prepared) => prepared.finish(SavedForBackward(Arc::new(backward)), output),
        OpsKind::UnTracked(prepared) => prepared.finish(output),
    })
}

type BackwardPass<T, const N: usize> = dyn Fn(T, [bool; N]) -> [Option<T>; N] + Send + Sync;

/// What autodiff keeps until the backward pass.
#[derive(Clone)]
struct SavedForBackward<T, const N: usize>(Arc<BackwardPass<T, N>>);

impl<T, const N: usize> fmt::Debug for SavedForBackward<T, N> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a backward pass")
    }
}

#[derive(Debug)]
struct BackwardStep;

impl<B: Backend, const N: usize> Backward<B, N> for BackwardStep {
    type State = SavedForBackward<FloatTensor<B>, N>;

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
