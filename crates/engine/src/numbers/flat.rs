//! Flat vectors of all trainable parameters: the position of each, and the norm.

use std::ops::Range;

use pulp::Arch;
use rayon::prelude::*;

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

    /// Number of values of each parameter.
    pub fn parameter_lengths(&self) -> impl Iterator<Item = usize> + Clone {
        self.parameters.iter().map(|entry| entry.range.len())
    }

    /// Number of values of all buffers.
    pub fn buffer_count(&self) -> usize {
        self.buffers.last().map_or(0, |entry| entry.range.end)
    }
}

/// Whether a loop over `count` values is faster on several threads.
pub(crate) fn is_worth_threads(count: usize) -> bool {
    count >= 4 * CHUNK && rayon::current_num_threads() > 1
}

/// Sum of squares in f64, over fixed chunks in a fixed order, so that it does not depend on the number of threads.
pub(crate) fn sum_of_squares(values: &[f32]) -> f64 {
    if is_worth_threads(values.len()) {
        let parts: Vec<f64> = values.par_chunks(CHUNK).map(chunk_squares).collect();
        parts.iter().sum()
    } else {
        values.chunks(CHUNK).map(chunk_squares).sum()
    }
}

/// [`sum_of_squares`] of the values of all pieces, with the same bits as if they were one vector.
pub(crate) fn sum_of_squares_of_pieces(pieces: &[Vec<f32>]) -> f64 {
    let mut squares: Vec<f64> = Vec::new();
    // A chunk that has begun in an earlier piece.
    let mut open: Vec<f32> = Vec::new();
    for piece in pieces {
        let missing = (CHUNK - open.len()) % CHUNK;
        let (start, rest) = piece.split_at(missing.min(piece.len()));
        open.extend_from_slice(start);
        if open.len() == CHUNK {
            squares.push(chunk_squares(&open));
            open.clear();
        }
        let (whole, end) = rest.split_at(rest.len() / CHUNK * CHUNK);
        if is_worth_threads(whole.len()) {
            squares.par_extend(whole.par_chunks(CHUNK).map(chunk_squares));
        } else {
            squares.extend(whole.chunks(CHUNK).map(chunk_squares));
        }
        open.extend_from_slice(end);
    }
    squares.extend(open.chunks(CHUNK).map(chunk_squares));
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
