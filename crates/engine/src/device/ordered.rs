//! A sum whose order is fixed. On a GPU, burn's own sum of all values uses atomic additions, so its last digits differ from run to run.

use burn::tensor::Tensor;

use crate::device::is_cpu;

/// The sum of all values, shape `[1]`.
pub(crate) fn sum(values: Tensor<2>) -> Tensor<1> {
    if is_cpu(&values.device()) {
        return values.sum();
    }
    let rows = match values.dims() {
        [_, 1] => values,
        _ => values.sum_dim(1),
    };
    rows.sum_dim(0).reshape([1])
}
