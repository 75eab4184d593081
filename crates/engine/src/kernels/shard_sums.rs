//! The gradient of a dense layer's weights over several virtual shards.
//!
//! A tile of the gradient is computed for one shard after the other, and added along the tree while
//! it is in the first-level cache. So the whole gradient is written once, and not once for each
//! shard.

use std::ops::Range;

use bonfire_collective::additions_after_shards;
use pulp::{Arch, Simd, WithSimd};

use super::lines::Line;
use super::panels::{DenseMatrix, with_panels};
use super::vector::{LANES, generate, unrolled};

/// The rows of a tile. Its sums fit into the registers of each instruction set.
const ROWS: usize = 6;
/// The tiles below each other that use a panel while it is in the cache.
const BAND_TILES: usize = 2;

/// The virtual shards of a complete subtree.
pub(super) struct ShardSums {
    shards: Vec<Shard>,
    /// The rows of all shards.
    rows: usize,
}

struct Shard {
    rows: Range<usize>,
    /// See [`additions_after_shards`].
    additions: usize,
}

impl ShardSums {
    /// - `shards`: the rows of each shard. A shard has at most one block of a product's terms.
    pub fn new(shards: &[Range<usize>]) -> ShardSums {
        let additions = additions_after_shards(shards.len() as u32);
        let shard = |(rows, additions)| Shard { rows, additions };
        ShardSums {
            rows: shards.last().map_or(0, |last| last.end),
            shards: shards.iter().cloned().zip(additions).map(shard).collect(),
        }
    }

    /// The product of the transpose of `x` with `dy`. Both are row-major.
    pub fn weight_gradient(&self, x: &[f32], dy: &[f32]) -> Vec<f32> {
        let inputs = x.len() / self.rows;
        let outputs = dy.len() / self.rows;
        let fill = |panels: &[Line], start: usize, output: &mut [f32]| {
            let first = start / outputs;
            let left = pack_inputs(x, inputs, first..first + output.len() / outputs);
            Arch::new().dispatch(Band {
                sums: self,
                left: &left,
                panels,
                width: outputs,
                output,
            });
        };

        let mut gradient = Vec::new();
        with_panels(DenseMatrix::of(dy, outputs), |panels| {
            let band = BAND_TILES * ROWS * outputs;
            gradient = generate(inputs * outputs, band, |start, output| {
                fill(panels, start, output)
            });
        });
        gradient
    }
}

/// For one tile after the other, the tile's columns of each row of `x`. Zeros fill up the last
/// tile.
fn pack_inputs(x: &[f32], width: usize, columns: Range<usize>) -> Vec<[f32; ROWS]> {
    let mut packed = Vec::with_capacity(BAND_TILES * x.len() / width);
    for first in columns.step_by(ROWS) {
        packed.extend(x.chunks_exact(width).map(|row| {
            let padded = || std::array::from_fn(|at| row.get(first + at).copied().unwrap_or(0.0));
            row[first..].first_chunk().copied().unwrap_or_else(padded)
        }));
    }
    packed
}

/// Some rows of the gradient.
struct Band<'a> {
    sums: &'a ShardSums,
    left: &'a [[f32; ROWS]],
    panels: &'a [Line],
    width: usize,
    output: &'a mut [f32],
}

impl WithSimd for Band<'_> {
    type Output = ();

    #[inline(always)]
    fn with_simd<S: Simd>(self, simd: S) {
        if const { S::F32_LANES == 16 } {
            self.fill::<S, 1>(simd);
        } else if const { S::F32_LANES == 8 } {
            self.fill::<S, 2>(simd);
        } else if const { S::F32_LANES == 4 } {
            self.fill::<S, 4>(simd);
        } else {
            unreachable!("the kernels need vectors");
        }
    }
}

/// A line has `V` vectors.
type Tile<S, const V: usize> = [[<S as Simd>::f32s; V]; ROWS];

impl Band<'_> {
    #[inline(always)]
    fn fill<S: Simd, const V: usize>(self, simd: S) {
        let ShardSums { shards, rows } = self.sums;
        let zero = simd.splat_f32s(0.0);
        // The sums of subtrees that wait for their right sibling.
        let mut stack = vec![[[zero; V]; ROWS]; shards.len().ilog2() as usize + 2];

        for (column, panel) in (0..).step_by(LANES).zip(self.panels.chunks(*rows)) {
            let tiles = self
                .left
                .chunks(*rows)
                .zip(self.output.chunks_mut(ROWS * self.width));
            for (left, output) in tiles {
                let mut depth = 0;
                for shard in shards {
                    let parent = depth - shard.additions;
                    let terms = shard.rows.clone();
                    add_shard(
                        simd,
                        &left[terms.clone()],
                        &panel[terms],
                        &mut stack[parent..=depth],
                    );
                    depth = parent + 1;
                }

                for (output, sums) in output.chunks_mut(self.width).zip(&stack[0]) {
                    let mut line = Line::default();
                    let (vectors, _) = S::as_mut_simd_f32s(&mut line.0);
                    for (vector, sum) in vectors.iter_mut().zip(sums) {
                        // As in any other product, adding to zero turns -0 into 0.
                        *vector = simd.add_f32s(zero, *sum);
                    }
                    line.write_to(&mut output[column..]);
                }
            }
        }
    }
}

/// Computes the tile of a shard, which takes the last place of `stack`. Adds up the tiles of
/// `stack` from right to left, and writes their sum to the first place.
#[inline(always)]
fn add_shard<S: Simd, const V: usize>(
    simd: S,
    left: &[[f32; ROWS]],
    right: &[Line],
    stack: &mut [Tile<S, V>],
) {
    let mut sums = [[simd.splat_f32s(0.0); V]; ROWS];
    for (left, right) in left.iter().zip(right) {
        let right = right.vectors::<S, V>();
        unrolled::<ROWS>(
            #[inline(always)]
            |row| {
                let left = simd.splat_f32s(left[row]);
                for at in 0..V {
                    sums[row][at] = simd.mul_add_f32s(left, right[at], sums[row][at]);
                }
            },
        );
    }

    for sibling in stack[..stack.len() - 1].iter().rev() {
        unrolled::<ROWS>(
            #[inline(always)]
            |row| {
                for at in 0..V {
                    sums[row][at] = simd.add_f32s(sibling[row][at], sums[row][at]);
                }
            },
        );
    }
    unrolled::<ROWS>(
        #[inline(always)]
        |row| stack[0][row] = sums[row],
    );
}
