//! The embedding of bytes.

use burn::nn::Embedding;
use burn::tensor::{Int, Tensor};

use super::operation::{has_kernels, operation};
use super::vector::{CHUNK, chunk_of_rows, generate};

/// `layer.forward(tokens)` for a small table in f32. On a GPU, burn's gradient has one thread for
/// each column, which adds all tokens.
pub(crate) fn byte_embedding(layer: &Embedding, tokens: Tensor<2, Int>) -> Tensor<3> {
    #[cfg(feature = "gpu")]
    {
        let table = layer.weight.val();
        let is_long = tokens.shape().num_elements() > crate::device::ordered::SHORT;
        if is_long && super::gpu::fits(&table) && table.device().is_autodiff() {
            return super::gpu::dense::embedding(table, tokens);
        }
    }

    let table = layer.weight.val();
    let [rows, positions] = tokens.dims();
    let [entries, width] = table.dims();
    if !has_kernels(&table) || rows * positions == 0 {
        return layer.forward(tokens);
    }

    let tokens = tokens.into_data();
    let starts: Vec<usize> = tokens.iter::<i64>().map(|id| id as usize * width).collect();
    operation(
        [table.into_dispatch()],
        [rows, positions, width],
        |[table]| {
            let chunk = chunk_of_rows(width);
            let y = generate(starts.len() * width, chunk, |start, y: &mut [f32]| {
                for (y, entry) in y.chunks_mut(width).zip(&starts[start / width..]) {
                    y.copy_from_slice(&table[*entry..][..width]);
                }
            });
            (y, move |dy: &[f32], _| {
                [Some(table_gradient(dy, &starts, [entries, width]))]
            })
        },
    )
}

/// Each thread has some entries of the table, and adds the gradients of their tokens in the order
/// of the batch.
///
/// - `starts`: for each token, the position of its entry.
fn table_gradient(dy: &[f32], starts: &[usize], [entries, width]: [usize; 2]) -> Vec<f32> {
    // A few neighbouring entries, such as small letters, have most of the tokens.
    let parts = if dy.len() > CHUNK { 16 } else { 1 };
    generate(
        entries * width,
        entries.div_ceil(parts) * width,
        #[inline(always)]
        |first, sums: &mut [f32]| {
            for (start, dy) in starts.iter().zip(dy.chunks(width)) {
                if (first..first + sums.len()).contains(start) {
                    let pairs = sums[start - first..].iter_mut().zip(dy);
                    pairs.for_each(|(sum, dy)| *sum += dy);
                }
            }
        },
    )
}
