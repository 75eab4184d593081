//! Turns images into rows. burn would reorder the channels on one thread.

use burn::tensor::Tensor;

use super::operation::{channels_last, has_kernels, operation};
use super::vector::{chunk_of_rows, generate};

/// `images.flatten(1, 3)`.
pub(crate) fn flatten_images(images: Tensor<4>) -> Tensor<2> {
    if !has_kernels(&images) {
        return images.flatten(1, 3);
    }

    let [rows, channels, height, width] = images.dims();
    let pixels = height * width;
    operation(
        [channels_last(images).into_dispatch()],
        [rows, channels * pixels],
        |[x]| {
            let backward = move |dy: &[f32], _| [Some(transpose_each(dy, channels, pixels))];
            (transpose_each(&x, pixels, channels), backward)
        },
    )
}

/// Transposes each of the row-major matrices in `values`.
fn transpose_each(values: &[f32], rows: usize, columns: usize) -> Vec<f32> {
    let size = rows * columns;
    generate(
        values.len(),
        chunk_of_rows(size),
        |start, results: &mut [f32]| {
            for (result, matrix) in results.chunks_mut(size).zip(values[start..].chunks(size)) {
                for (column, result) in result.chunks_mut(rows).enumerate() {
                    for (value, row) in result.iter_mut().zip(matrix.chunks_exact(columns)) {
                        *value = row[column];
                    }
                }
            }
        },
    )
}
