//! Reductions on a GPU whose order only the shapes determine. burn's sum of all values uses atomic
//! additions, so its last digits differ from run to run. Its reductions along a dimension have one
//! thread for each result, which leaves most of a GPU idle if they are long.

use burn::tensor::{FloatDType, Tensor};

use crate::device::is_cpu;

/// Up to this length, a reduction is not worth a second kernel.
pub(crate) const SHORT: usize = 512;
/// Maximum number of values that one thread reduces.
const TERMS_MAX: usize = 4_096;
/// With this many results, one thread for each keeps a GPU busy.
const RESULTS_ENOUGH: usize = 1 << 16;
/// From this length on, burn sums on several threads of a CPU.
const DIVIDED_BY_BURN: usize = 1 << 22;

/// The sum of all values, shape `[1]`.
pub(crate) fn sum(mut values: Tensor<2>) -> Tensor<1> {
    if is_cpu(&values.device()) {
        return sum_on_cpu(values);
    }
    for dim in 0..2 {
        if values.dims()[dim] != 1 {
            values = sum_dim(values, dim);
        }
    }
    values.reshape([1])
}

/// burn divides a very long sum among its threads, and the bits then depend on their number.
fn sum_on_cpu(values: Tensor<2>) -> Tensor<1> {
    if values.shape().num_elements() >= DIVIDED_BY_BURN
        && let Ok(one_thread) = rayon::ThreadPoolBuilder::new().num_threads(1).build()
    {
        return one_thread.install(|| values.sum());
    }
    values.sum()
}

/// `values.sum_dim(dim)` in f32.
pub(crate) fn sum_dim<const D: usize>(values: Tensor<D>, dim: usize) -> Tensor<D> {
    Reduction::Sum.in_stages(values, dim)
}

#[derive(Clone, Copy)]
pub(crate) enum Reduction {
    Sum,
    #[cfg(feature = "gpu")]
    Max,
}

impl Reduction {
    /// The result is in f32. If the dimension is long, a first stage reduces it to about the square
    /// root of its length.
    pub(crate) fn in_stages<const D: usize>(self, values: Tensor<D>, dim: usize) -> Tensor<D> {
        let length = values.dims()[dim];
        let count = values.shape().num_elements();
        let is_wide = length <= TERMS_MAX && count >= length * RESULTS_ENOUGH;
        if length <= SHORT || is_wide {
            return self.at_once(values, dim);
        }
        let mut values = self.shorten(values, dim);
        while values.dims()[dim] > TERMS_MAX {
            values = self.shorten(values, dim);
        }
        self.at_once(values, dim)
    }

    fn at_once<const D: usize>(self, values: Tensor<D>, dim: usize) -> Tensor<D> {
        let values = values.cast(FloatDType::F32);
        match self {
            Reduction::Sum => values.sum_dim(dim),
            #[cfg(feature = "gpu")]
            Reduction::Max => values.max_dim(dim),
        }
    }

    /// Each thread reduces values at equal distances, so that neighbouring threads read
    /// neighbouring values.
    fn shorten<const D: usize>(self, values: Tensor<D>, dim: usize) -> Tensor<D> {
        let mut shape = values.dims();
        let length = shape[dim];
        let limit = length.isqrt().min(TERMS_MAX);
        let terms = parts(length, limit);
        if terms < limit / 4 {
            // No divisor fits. The last few values wait for the next stage.
            let whole = length - length % limit;
            let rest = values.clone().narrow(dim, whole, length - whole);
            let first = self.shorten(values.narrow(dim, 0, whole), dim);
            return Tensor::cat(vec![first, rest.cast(FloatDType::F32)], dim);
        }
        shape[dim] = length / terms;
        let [before, after]: [usize; 2] =
            [&shape[..dim], &shape[dim..]].map(|sizes| sizes.iter().product());
        let results = self.at_once(values.reshape([before, terms, after]), 1);
        results.reshape(shape)
    }
}

/// The largest number of equal parts of `length` that is not above `limit`, or 1.
pub(crate) fn parts(length: usize, limit: usize) -> usize {
    let divides = |parts: &usize| length.is_multiple_of(*parts);
    (1..=limit).rev().find(divides).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use burn::tensor::{Device, TensorData};

    use super::*;

    /// Small integers have exact sums in any order.
    #[test]
    fn stages_add_each_value_once() {
        for length in [1, 512, 513, 521, 529, 768, 1_031, 2 * 1_031, 10_007] {
            let values = (0..6 * length)
                .map(|at: u64| (at * at % 17) as f32)
                .collect();
            let values = TensorData::new(values, [2, length as usize, 3]);
            let values = Tensor::<3>::from_data(values, &Device::flex());
            for dim in 0..3 {
                let values = values.clone().swap_dims(1, dim);
                let expected = values.clone().sum_dim(dim).into_data();
                sum_dim(values, dim).into_data().assert_eq(&expected, true);
            }
        }
    }
}
