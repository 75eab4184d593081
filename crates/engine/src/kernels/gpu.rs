//! Layers on a GPU, made of burn's operations. Their own backward passes need fewer kernels than
//! autodiff, and split long sums.

pub(super) mod dense;
pub(super) mod gelu;
pub(super) mod llama;
pub(super) mod norm;
pub(super) mod softmax;

use burn::tensor::Tensor;

use crate::device::is_cpu;

/// Whether these layers can compute with this tensor.
pub(super) fn fits<const D: usize>(x: &Tensor<D>) -> bool {
    !is_cpu(&x.device()) && !x.dims().contains(&0)
}

/// A matrix with the last dimension as its columns.
fn as_rows<const D: usize>(x: Tensor<D>) -> Tensor<2> {
    let columns = x.dims()[D - 1];
    let rows = x.shape().num_elements() / columns;
    x.reshape([rows, columns])
}
