//! Makes an operation of burn's autodiff on a GPU from two functions on tensors.

use burn::backend::tensor::FloatTensor;
use burn::backend::{
    BackendTensor, Cube, DispatchAutodiffContext, DispatchTensor, DispatchTensorKind,
};
use burn::tensor::Tensor;

use super::{context, primitive, record};

/// Like [`super::operation`]. Both passes compute with tensors without autodiff, which [`plain`]
/// makes from the inputs. Each gradient must have the shape and the format of its input.
pub(in crate::kernels) fn operation<const N: usize, const D: usize, B>(
    inputs: [DispatchTensor; N],
    forward: impl FnOnce([FloatTensor<Cube>; N]) -> (Tensor<D>, B),
) -> Tensor<D>
where
    B: Fn(Tensor<D>, [bool; N]) -> [Option<DispatchTensor>; N] + Send + Sync + 'static,
{
    let autodiff = context(&inputs);
    let inputs = inputs.map(|input| on_gpu(input.kind));
    let (output, backward) = forward(inputs.each_ref().map(primitive));
    if autodiff == DispatchAutodiffContext::Disabled {
        return output;
    }
    let float = |tensor: DispatchTensor| on_gpu(tensor.kind).float();
    let output = record(inputs, float(output.into_dispatch()), move |dy, needs| {
        backward(plain(dy), needs).map(|gradient| gradient.map(float))
    });
    let kind = DispatchTensorKind::Autodiff(Box::new(DispatchTensorKind::Cube(output)));
    Tensor::from_dispatch(DispatchTensor { kind, autodiff })
}

pub(in crate::kernels) fn plain<const D: usize>(tensor: FloatTensor<Cube>) -> Tensor<D> {
    Tensor::from_dispatch(DispatchTensor {
        kind: DispatchTensorKind::Cube(BackendTensor::Float(tensor)),
        autodiff: DispatchAutodiffContext::Disabled,
    })
}

fn on_gpu(kind: DispatchTensorKind) -> BackendTensor<Cube> {
    match kind {
        DispatchTensorKind::Cube(tensor) => tensor,
        DispatchTensorKind::Autodiff(inner) => on_gpu(*inner),
        _ => panic!("the input of a layer is on a GPU, but its parameters are on the CPU"),
    }
}
