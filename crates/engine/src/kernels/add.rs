//! The sum of two tensors.

use burn::backend::flex::FlexTensor;
use burn::tensor::Tensor;

use super::operation::{Values, channels_first, channels_last, flat, has_kernels, on_tensors};
use super::vector::{CHUNK, generate};

/// `a + b`. burn computes it if their shapes or formats differ.
pub(crate) fn add<const D: usize>(a: Tensor<D>, b: Tensor<D>) -> Tensor<D> {
    let shape = a.dims();
    let format = a.dtype();
    if !has_kernels(&a) || (shape, format) != (b.dims(), b.dtype()) {
        return a + b;
    }
    on_tensors([a, b].map(Tensor::into_dispatch), shape, format, |terms| {
        let [a, b] = terms.map(Values::<f32>::of);
        let sums = generate(
            a.len(),
            CHUNK,
            #[inline(always)]
            |start, sums: &mut [f32]| {
                for ((sum, a), b) in sums.iter_mut().zip(&a[start..]).zip(&b[start..]) {
                    *sum = a + b;
                }
            },
        );
        (flat(sums), |dy: FlexTensor, _| [Some(dy.clone()), Some(dy)])
    })
}

/// The input of both branches of a residual block. burn adds their gradients with vectors only if
/// the branches part where the dimensions have their stored order.
pub(crate) fn branch(images: Tensor<4>) -> [Tensor<4>; 2] {
    if !has_kernels(&images) {
        return [images.clone(), images];
    }
    let stored = channels_last(images);
    [stored.clone(), stored].map(channels_first)
}
