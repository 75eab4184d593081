//! Dense layers whose weights have the shape in which they are published, `[outputs, inputs]`:
//! trained ones, and frozen ones with or without an adapter.

use std::sync::Arc;

use burn::tensor::Tensor;
use bytes::Bytes;

use super::dots::product_by_output;
use super::dropout::DropoutMask;
#[cfg(feature = "gpu")]
use super::gpu;
use super::matmul::{
    Matrix, Number, Weights, add_product_to, product, sum_of_products, sum_rows, with_rows,
};
use super::operation::operation;
use super::panels::DenseMatrix;

/// For up to so many rows, packing the weights takes longer than a product that reads them in
/// place.
const FEW_ROWS_MAX: usize = 32;

/// The values of frozen weights. Those in a file are read where they are, so processes that map the
/// file share them.
#[derive(Clone, Debug)]
pub(crate) enum FrozenValues {
    /// Aligned for that type, as the next one.
    Bf16(Bytes),
    F32(Bytes),
    Converted(Arc<[f32]>),
}

#[derive(Clone, Debug)]
pub(crate) struct FrozenLayer {
    pub values: FrozenValues,
    pub inputs: usize,
    pub bias: Option<Arc<[f32]>>,
}

/// Adds `scale * b * a * x` to the output of a layer.
pub(crate) struct Adapter {
    /// Shape `[rank, inputs]`.
    pub a: Tensor<2>,
    /// Shape `[outputs, rank]`.
    pub b: Tensor<2>,
    pub scale: f32,
    pub dropout: Option<DropoutMask>,
}

/// Whether the bits of a row's result must be the same whatever the other rows are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bits {
    OfRowAlone,
    Any,
}

impl FrozenLayer {
    fn weights(&self) -> Weights<'_> {
        let inputs = self.inputs;
        match &self.values {
            FrozenValues::Bf16(bytes) => {
                Weights::Bf16(DenseMatrix::of(bytemuck::cast_slice(bytes), inputs))
            }
            FrozenValues::F32(bytes) => {
                Weights::F32(DenseMatrix::of(bytemuck::cast_slice(bytes), inputs))
            }
            FrozenValues::Converted(values) => Weights::F32(DenseMatrix::of(values, inputs)),
        }
    }

    fn outputs(&self) -> usize {
        self.weights().depth()
    }

    /// Some rows of the weights, as an embedding reads them.
    pub fn rows(&self, rows: &[usize]) -> Vec<f32> {
        let mut values = Vec::with_capacity(rows.len() * self.inputs);
        for row in rows {
            match self.weights() {
                Weights::F32(weights) => values.extend(weights.stored(*row)),
                Weights::Bf16(weights) => {
                    values.extend(weights.stored(*row).iter().map(|value| value.widen()))
                }
            }
        }
        values
    }

    /// - `further`: a product that is added.
    fn forward(
        &self,
        x: &[f32],
        further: Option<(Matrix<'_>, Weights<'_>)>,
        bits: Bits,
    ) -> Vec<f32> {
        let shape = [x.len() / self.inputs, self.outputs()];
        let bias = self.bias.as_deref();
        if bits == Bits::OfRowAlone || shape[0] > FEW_ROWS_MAX {
            return with_rows(x, self.inputs, |x| {
                let terms: Vec<_> = further
                    .into_iter()
                    .chain([(x, self.weights().transposed())])
                    .collect();
                sum_of_products(shape, &terms, bias)
            });
        }

        let by_output = match self.weights() {
            Weights::F32(weights) => product_by_output(x, weights),
            Weights::Bf16(weights) => product_by_output(x, weights),
        };
        let mut y = sum_of_products(shape, further.as_slice(), bias);
        for (row, y) in y.chunks_mut(shape[1]).enumerate() {
            for (y, terms) in y.iter_mut().zip(by_output.chunks(shape[0])) {
                *y += terms[row];
            }
        }
        y
    }

    /// The gradient of the input. `further` is as for [`FrozenLayer::forward`].
    fn backward(&self, dy: &[f32], further: Option<(Matrix<'_>, Weights<'_>)>) -> Vec<f32> {
        let shape = [dy.len() / self.outputs(), self.inputs];
        with_rows(dy, self.outputs(), |dy| {
            let terms: Vec<_> = further.into_iter().chain([(dy, self.weights())]).collect();
            sum_of_products(shape, &terms, None)
        })
    }
}

/// A layer with frozen weights, which get no gradient.
///
/// - `x`: shape `[rows, inputs]`.
pub(crate) fn frozen_linear(
    layer: &FrozenLayer,
    adapter: Option<Adapter>,
    x: Tensor<2>,
    bits: Bits,
) -> Tensor<2> {
    let shape = [x.dims()[0], layer.outputs()];
    let layer = layer.clone();
    let Some(Adapter {
        a,
        b,
        scale,
        dropout,
    }) = adapter
    else {
        return operation([x.into_dispatch()], shape, |[x]| {
            let y = layer.forward(&x, None, bits);
            (y, move |dy: &[f32], _| [Some(layer.backward(dy, None))])
        });
    };

    let [rank, inputs] = a.dims();
    let scaled = move |mut values: Vec<f32>| {
        values.iter_mut().for_each(|value| *value *= scale);
        values
    };
    operation([x, a, b].map(Tensor::into_dispatch), shape, |[x, a, b]| {
        let dropped = dropout.map(|mask| mask.masked(&x));
        let narrow = with_rows(dropped.as_deref().unwrap_or(&x), inputs, |x| {
            scaled(product(x, DenseMatrix::of_transposed(&a, inputs), None))
        });
        let y = with_rows(&narrow, rank, |narrow| {
            let b = Weights::F32(DenseMatrix::of_transposed(&b, rank));
            layer.forward(&x, Some((narrow, b)), bits)
        });

        let backward = move |dy: &[f32], [needs_x, ..]: [bool; 3]| {
            let (dnarrow, db) = with_rows(dy, shape[1], |dy| {
                let dnarrow = scaled(product(dy, DenseMatrix::of(&b, rank), None));
                (
                    dnarrow,
                    product(dy.transposed(), DenseMatrix::of(&narrow, rank), None),
                )
            });
            let a = DenseMatrix::of(&a, inputs);
            with_rows(&dnarrow, rank, |dnarrow| {
                let dropped = dropout.map(|mask| mask.masked(&x));
                let x = DenseMatrix::of(dropped.as_deref().unwrap_or(&x), inputs);
                let da = product(dnarrow.transposed(), x, None);
                let dx = needs_x.then(|| match dropout {
                    None => layer.backward(dy, Some((dnarrow, Weights::F32(a)))),
                    Some(mask) => {
                        let mut dx = layer.backward(dy, None);
                        let of_adapter = mask.masked(&product(dnarrow, a, None));
                        dx.iter_mut()
                            .zip(of_adapter)
                            .for_each(|(dx, term)| *dx += term);
                        dx
                    }
                });
                [dx, Some(da), Some(db)]
            })
        };
        (y, backward)
    })
}

/// Like [`frozen_linear`], for weights that are trained or on a GPU. All have the same format.
pub(crate) fn tensor_linear(weight: Tensor<2>, bias: Option<Tensor<1>>, x: Tensor<2>) -> Tensor<2> {
    let [outputs, inputs] = weight.dims();
    let shape = [x.dims()[0], outputs];
    let bias =
        bias.unwrap_or_else(|| Tensor::<1>::zeros([outputs], &x.device().inner()).cast(x.dtype()));
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::dense::linear(x, weight.transpose(), bias);
    }

    let tensors = [
        x.into_dispatch(),
        weight.into_dispatch(),
        bias.into_dispatch(),
    ];
    operation(tensors, shape, |[x, weight, bias]| {
        let y = with_rows(&x, inputs, |x| {
            product(x, DenseMatrix::of_transposed(&weight, inputs), Some(&bias))
        });
        let backward = move |dy: &[f32], [_, _, needs_bias]: [bool; 3]| {
            let dbias = needs_bias.then(|| sum_rows(dy, outputs));
            with_rows(dy, outputs, |dy| {
                let dx = product(dy, DenseMatrix::of(&weight, inputs), None);
                let dweight = product(dy.transposed(), DenseMatrix::of(&x, inputs), None);
                [Some(dx), Some(dweight), dbias]
            })
        };
        (y, backward)
    })
}

/// Adds the effect of an [`Adapter`] with these values to the weights of its layer.
pub(crate) fn add_adapter(weights: &mut [f32], a: &[f32], b: &[f32], rank: usize, scale: f32) {
    let b: Vec<f32> = b.iter().map(|value| value * scale).collect();
    with_rows(&b, rank, |b| {
        add_product_to(b, DenseMatrix::of(a, a.len() / rank), weights)
    });
}
