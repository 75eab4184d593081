//! Layers whose parameters get a gradient from each row of the input.

use burn::tensor::{DType, FloatDType, Int, Tensor, TensorData, module};

use super::as_rows;
use crate::device::half::is_half;
use crate::device::ordered::{parts, sum_dim};
use crate::kernels::blocks;
use crate::kernels::operation::gpu::{operation, plain};

/// The sum for a weight's gradient is split into parts of at least this many rows.
const PART_ROWS: usize = 1_024;
/// Maximum number of values in the results of all parts, unless one has more.
const PARTS_VALUES: usize = 1 << 24;

/// `x * weight + bias`, which all have the same format.
pub(in crate::kernels) fn linear<const D: usize>(
    x: Tensor<D>,
    weight: Tensor<2>,
    bias: Tensor<1>,
) -> Tensor<D> {
    let format = x.dtype();
    let inputs = [
        x.into_dispatch(),
        weight.into_dispatch(),
        bias.into_dispatch(),
    ];
    operation(inputs, |[x, weight, bias]| {
        let x = plain::<D>(x);
        let weight = plain::<2>(weight);
        let y = product(x.clone(), weight.clone(), Some(plain(bias)));
        let backward = move |dy: Tensor<D>, [needs_x, needs_weight, needs_bias]: [bool; 3]| {
            let rows = as_rows(dy.clone());
            let dbias = needs_bias.then(|| column_sums(rows.clone(), format));
            let dweight =
                needs_weight.then(|| weight_gradient(as_rows(x.clone()), rows).cast(format));
            let dx = needs_x.then(|| product(dy, weight.clone().transpose(), None));
            [
                dx.map(Tensor::into_dispatch),
                dweight.map(Tensor::into_dispatch),
                dbias.map(Tensor::into_dispatch),
            ]
        };
        (y, backward)
    })
}

/// `x * matrix + bias` without autodiff.
pub(in crate::kernels) fn product<const D: usize>(
    x: Tensor<D>,
    matrix: Tensor<2>,
    bias: Option<Tensor<1>>,
) -> Tensor<D> {
    // In f32, tall results get the same blocks as square ones.
    if !is_half(&x) {
        return module::linear(x, matrix, bias);
    }
    let [inputs, outputs] = matrix.dims();
    let mut shape = x.dims();
    let rows: usize = shape[..D - 1].iter().product();
    let height = blocks::batch_rows(rows, outputs);
    // A change of shape would keep later operations out of the product's kernel.
    if D > 1 && height == shape[D.saturating_sub(2)] {
        return module::linear(x, matrix, bias);
    }
    shape[D - 1] = outputs;
    module::linear(x.reshape([rows / height, height, inputs]), matrix, bias).reshape(shape)
}

/// Multiplies each column by its factor.
pub(in crate::kernels) fn scale_columns(x: Tensor<2>, factors: Tensor<1>) -> Tensor<2> {
    let inputs = [x.into_dispatch(), factors.into_dispatch()];
    operation(inputs, |[x, factors]| {
        let x = plain::<2>(x);
        let factors = plain::<1>(factors).unsqueeze::<2>();
        let y = x.clone() * factors.clone();
        let backward = move |dy: Tensor<2>, _| {
            let dx = dy.clone() * factors.clone();
            let dfactors = column_sums(dy * x.clone(), factors.dtype());
            [dx.into_dispatch(), dfactors.into_dispatch()].map(Some)
        };
        (y, backward)
    })
}

/// The rows of a table in f32. Its gradient is that of a dense layer whose input is 1 for the token
/// and 0 for all others.
pub(in crate::kernels) fn embedding(table: Tensor<2>, tokens: Tensor<2, Int>) -> Tensor<3> {
    let [entries, _] = table.dims();
    let tokens = tokens.inner();
    operation([table.into_dispatch()], |[table]| {
        let y = module::embedding(plain(table), tokens.clone());
        let backward = move |dy: Tensor<3>, _| {
            let all = TensorData::new((0..entries as i32).collect(), [1, entries]);
            let all = Tensor::<2, Int>::from_data(all, &dy.device());
            let one_hot = tokens.clone().reshape([-1, 1]).equal(all).float();
            [Some(weight_gradient(one_hot, as_rows(dy)).into_dispatch())]
        };
        (y, backward)
    })
}

/// The product of the transposed `x` and `dy`, in f32.
pub(in crate::kernels) fn weight_gradient(x: Tensor<2>, dy: Tensor<2>) -> Tensor<2> {
    let [rows, inputs] = x.dims();
    let [_, outputs] = dy.dims();
    // Batches of the columns of `x` would be copied. The transposed result is wide, and those do
    // not spill.
    if is_half(&x) && blocks::spills(inputs, outputs) {
        return weight_gradient(dy, x).transpose();
    }
    // The result is small, so a single product would keep only a few threads busy.
    let limit = (rows / PART_ROWS).min(PARTS_VALUES / (inputs * outputs));
    let parts = parts(rows, limit);
    if parts == 1 {
        return x.transpose().matmul(dy).cast(FloatDType::F32);
    }
    let x = x.reshape([parts, rows / parts, inputs]).swap_dims(1, 2);
    let products = x.matmul(dy.reshape([parts, rows / parts, outputs]));
    sum_dim(products, 0).reshape([inputs, outputs])
}

/// The sum of each column, rounded to `format` at the end.
pub(in crate::kernels) fn column_sums(values: Tensor<2>, format: DType) -> Tensor<1> {
    let [_, columns] = values.dims();
    sum_dim(values, 0).cast(format).reshape([columns])
}
