//! Sums whose order is fixed. On a GPU, burn's own sum of all values uses atomic additions, so its last digits differ from run to run.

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

/// The sum of each column. A GPU has one thread for each result of a sum, so long columns are added in two stages.
#[cfg(feature = "gpu")]
pub(crate) fn column_sums(mut values: Tensor<2>) -> Tensor<1> {
    /// Shorter columns are not worth a second kernel.
    const ROWS_MIN: usize = 1_024;
    let [rows, columns] = values.dims();
    if rows > ROWS_MIN {
        let parts = parts(rows, rows.isqrt());
        let first = values.reshape([rows / parts, parts * columns]).sum_dim(0);
        values = first.reshape([parts, columns]);
    }
    values.sum_dim(0).reshape([columns])
}

/// The largest number of equal parts of `length` that is not above `limit`, or 1.
#[cfg(feature = "gpu")]
pub(crate) fn parts(length: usize, limit: usize) -> usize {
    let divides = |parts: &usize| length.is_multiple_of(*parts);
    (1..=limit).rev().find(divides).unwrap_or(1)
}
