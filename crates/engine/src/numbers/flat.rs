//! Flat vectors of all trainable parameters: the position of each, and the norm.

use std::ops::Range;

use pulp::Arch;

use crate::numbers::threads;

/// Number of values that a thread processes at a time.
pub(crate) const CHUNK: usize = 16_384;

/// A float tensor of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Field names from the model down, joined by dots.
    pub path: String,
    pub shape: Vec<usize>,
    /// Position of its values in the flat vector of all parameters, or of all buffers.
    pub range: Range<usize>,
}

/// All float tensors of a model, in the order in which the model visits them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Trainable parameters, which have a gradient.
    pub parameters: Vec<Entry>,
    /// Running statistics of normalisation layers.
    pub buffers: Vec<Entry>,
}

impl Layout {
    /// Number of values of all parameters: the length of the flat gradient.
    pub fn parameter_count(&self) -> usize {
        self.parameters.last().map_or(0, |entry| entry.range.end)
    }

    /// Number of values of all buffers.
    pub fn buffer_count(&self) -> usize {
        self.buffers.last().map_or(0, |entry| entry.range.end)
    }
}

/// Calls `work` with each chunk of `count` values, on all threads if that is faster.
pub(crate) fn map_chunks<I: Send, T: Send>(
    count: usize,
    chunks: Vec<I>,
    work: &(dyn Fn(I) -> T + Sync),
) -> Vec<T> {
    if count < 4 * CHUNK {
        return chunks.into_iter().map(work).collect();
    }
    threads::map(chunks.into_iter(), work)
}

/// Sum of squares in f64, over fixed chunks in a fixed order, so that it does not depend on the
/// number of threads.
pub(crate) fn sum_of_squares(values: &[f32]) -> f64 {
    sum_of_squares_of_pieces(&[values])
}

/// [`sum_of_squares`] of the values of all pieces, with the same bits as if they were one vector.
pub(crate) fn sum_of_squares_of_pieces(pieces: &[impl AsRef<[f32]>]) -> f64 {
    // A chunk may have parts of several pieces.
    let mut chunks: Vec<Vec<&[f32]>> = Vec::new();
    let mut count = 0;
    for piece in pieces {
        let mut rest = piece.as_ref();
        while !rest.is_empty() {
            let (part, after) = rest.split_at(rest.len().min(CHUNK - count % CHUNK));
            chunks.resize_with(count / CHUNK + 1, Vec::new);
            chunks[count / CHUNK].push(part);
            count += part.len();
            rest = after;
        }
    }

    let squares = map_chunks(count, chunks, &|parts| match parts[..] {
        [whole] => chunk_squares(whole),
        _ => chunk_squares(&parts.concat()),
    });
    squares.iter().sum()
}

fn chunk_squares(chunk: &[f32]) -> f64 {
    const LANES: usize = 16;
    let mut lanes = [0f64; LANES];
    let (groups, rest) = chunk.as_chunks::<LANES>();
    Arch::new().dispatch(
        #[inline(always)]
        || {
            for values in groups {
                for (lane, value) in lanes.iter_mut().zip(values) {
                    *lane += f64::from(*value) * f64::from(*value);
                }
            }
        },
    );
    for (lane, value) in lanes.iter_mut().zip(rest) {
        *lane += f64::from(*value) * f64::from(*value);
    }
    lanes.iter().sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(values: &[f32], expected: f64) {
        let found = sum_of_squares(values);
        assert!((found - expected).abs() <= 1e-12 * expected, "{found}");
    }

    #[test]
    fn sums_of_squares_are_correct() {
        check(&[], 0.0);
        check(&[3.0, 4.0], 25.0);
        check(&[0.5; 100_000], 25_000.0);
        assert!(sum_of_squares(&[1.0, f32::NAN]).is_nan());
    }

    #[test]
    fn pieces_do_not_change_bits() {
        let values: Vec<f32> = (0..200_001).map(|i| (i as f32 * 0.37).sin()).collect();
        for length in [7, CHUNK - 1, CHUNK, CHUNK + 1, 90_000, 300_000] {
            let pieces: Vec<Vec<f32>> = values.chunks(length).map(<[f32]>::to_vec).collect();
            assert_eq!(sum_of_squares_of_pieces(&pieces), sum_of_squares(&values));
        }
    }

    #[test]
    fn threads_do_not_change_bits() {
        let values: Vec<f32> = (0..300_001).map(|i| (i as f32 * 0.37).sin()).collect();
        let sums: Vec<u64> = [1, 2, 3]
            .map(|threads| {
                let pool = rayon::ThreadPoolBuilder::new().num_threads(threads);
                let pool = pool.build().unwrap();
                pool.install(|| sum_of_squares(&values)).to_bits()
            })
            .to_vec();
        assert_eq!(sums, vec![sums[0]; 3]);
    }
}
