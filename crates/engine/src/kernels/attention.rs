//! Self-attention in tiles of 16 queries. The matrix of all scores is never stored: the backward pass computes each tile again.
//!
//! A tile has one line per key and one lane per query. So the softmax needs no sums across a vector, and the tile is already packed as
//! the right side of a product.
//!
//! Source: Dao et al. 2022, <https://arxiv.org/abs/2205.14135>. Here a tile holds all keys, because it takes only 64 bytes for each.

use std::array::from_fn;

use burn::nn::attention::{MultiHeadAttention, generate_autoregressive_mask};
use burn::tensor::{Bool, Tensor};

use super::dropout::DropoutMask;
use super::linear::linear;
use super::matmul::{Matrix, add_product, offsets};
use super::operation::{has_kernels, operation};
use super::panels::{Line, Packed, Panels};
use super::plain_attention::plain_attention;
use super::vector::{LANES, LIGHT_CHUNK, exp, generate, larger, map_tasks};

/// The positions that a query must not attend to.
#[derive(Clone, Copy, Debug)]
pub enum Mask<'a> {
    /// It attends to all.
    None,
    /// Later positions.
    Causal,
    /// Positions that are `true`. Shape `[rows, positions]`.
    Padding(&'a Tensor<2, Bool>),
}

/// The `context` that `layer` computes with `x` as query, key and value. burn computes it with `quiet_softmax`.
///
/// - `x`: shape `[rows, positions, width]`.
pub fn self_attention(layer: &MultiHeadAttention, x: Tensor<3>, mask: Mask<'_>) -> Tensor<3> {
    let ([rows, positions, width], device) = (x.dims(), x.device());
    let fits = !matches!(mask, Mask::Padding(padding) if padding.dims() != [rows, positions]);
    if !has_kernels(&x) || layer.quiet_softmax || !fits {
        let is_hidden = match mask {
            Mask::None => None,
            Mask::Causal => Some(generate_autoregressive_mask(1, positions, &device).unsqueeze()),
            Mask::Padding(padding) => Some(padding.clone().reshape([rows, 1, 1, positions])),
        };
        return plain_attention(layer, x, is_hidden);
    }
    let attention = Attention {
        heads: layer.n_heads,
        width: layer.d_k,
        positions,
        is_causal: matches!(mask, Mask::Causal),
        is_padding: match mask {
            Mask::Padding(padding) => padding.to_data().iter::<bool>().collect(),
            _ => vec![false; rows * positions],
        },
        masked_score: layer.min_float as f32,
        dropout: DropoutMask::draw(&layer.dropout, &device),
        lanes: offsets(LANES, 1),
        lines: offsets(positions, LANES),
        features: offsets(layer.d_k, 1),
        keys: offsets(positions, layer.d_k),
    };
    let inputs = [&layer.query, &layer.key, &layer.value].map(|layer| linear(layer, x.clone()));
    let inputs = inputs.map(Tensor::into_dispatch);
    let context = operation(inputs, [rows, positions, width], |[q, k, v]| {
        let [y] = attention.each_head(
            [&q, &k, &v],
            #[inline(always)]
            |head, inputs| attention.forward(head, inputs),
        );
        let backward = move |dy: &[f32], _| {
            let gradients = attention.each_head(
                [&q, &k, &v, dy],
                #[inline(always)]
                |head, inputs| attention.backward(head, inputs),
            );
            gradients.map(Some)
        };
        (y, backward)
    });
    linear(&layer.output, context)
}

struct Attention {
    heads: usize,
    /// Of a head.
    width: usize,
    positions: usize,
    is_causal: bool,
    /// For each row and position.
    is_padding: Vec<bool>,
    masked_score: f32,
    dropout: Option<DropoutMask>,
    /// The offsets of the columns and the rows in a tile.
    lanes: Vec<usize>,
    lines: Vec<usize>,
    /// The offsets of the columns and the rows in the keys or the values of a head.
    features: Vec<usize>,
    keys: Vec<usize>,
}

/// Up to [`LANES`] queries of a head.
#[derive(Clone, Copy)]
struct Tile {
    /// The index of the head among those of all rows.
    head: usize,
    /// The position of the first query.
    first: usize,
    queries: usize,
    /// Number of keys that these queries can attend to.
    keys: usize,
}

impl Attention {
    /// Calls `work` for each head of each row. Its inputs and outputs have the shape `[positions, width]`.
    #[inline(always)]
    fn each_head<const I: usize, const O: usize>(
        &self,
        inputs: [&[f32]; I],
        work: impl Fn(usize, [Vec<f32>; I]) -> [Vec<f32>; O] + Sync,
    ) -> [Vec<f32>; O] {
        let (width, all) = (self.width, self.heads * self.width);
        let results = map_tasks(
            0..self.is_padding.len() / self.positions * self.heads,
            #[inline(always)]
            |_, head| {
                let start = head / self.heads * self.positions * all + head % self.heads * width;
                let inputs = inputs.map(|input| {
                    let mut values = Vec::with_capacity(self.positions * width);
                    for position in input[start..].chunks(all).take(self.positions) {
                        values.extend_from_slice(&position[..width]);
                    }
                    values
                });
                work(head, inputs)
            },
        );
        from_fn(|output| {
            let row = self.positions * all;
            let chunk = LIGHT_CHUNK.div_ceil(row) * row;
            generate(inputs[0].len(), chunk, |start, values: &mut [f32]| {
                let of_rows = results.chunks(self.heads).skip(start / row);
                for (values, heads) in values.chunks_mut(row).zip(of_rows) {
                    for (values, start) in values.chunks_mut(all).zip(&self.keys) {
                        for (values, head) in values.chunks_mut(width).zip(heads) {
                            values.copy_from_slice(&head[output][*start..][..width]);
                        }
                    }
                }
            })
        })
    }

    fn tiles(&self, head: usize) -> impl Iterator<Item = Tile> {
        (0..self.positions).step_by(LANES).map(move |first| {
            let end = self.positions.min(first + LANES);
            Tile {
                head,
                first,
                queries: end - first,
                keys: if self.is_causal { end } else { self.positions },
            }
        })
    }

    #[inline(always)]
    fn forward(&self, head: usize, [q, k, v]: [Vec<f32>; 3]) -> [Vec<f32>; 1] {
        let mut y = vec![0.0; q.len()];
        for tile in self.tiles(head) {
            let mut weights = self.weights(tile, &q, &k);
            self.drop_out(tile, &mut weights);
            self.sum_over_keys(tile, &v, &weights, &mut y);
        }
        [y]
    }

    #[inline(always)]
    fn backward(&self, head: usize, [q, k, v, dy]: [Vec<f32>; 4]) -> [Vec<f32>; 3] {
        let [mut dq, mut dk, mut dv] = [(); 3].map(|()| vec![0.0; q.len()]);
        let scale = self.scale();
        for tile in self.tiles(head) {
            let mut weights = self.weights(tile, &q, &k);
            // First the gradient of the weights, then that of the scores.
            let mut gradient = self.dot_products(tile, &dy, &v);
            self.drop_out(tile, &mut gradient);
            let mut mean = [0.0; LANES];
            for (gradient, weight) in gradient.lines.iter().zip(&weights.lines) {
                mean = from_fn(|lane| gradient.0[lane].mul_add(weight.0[lane], mean[lane]));
            }
            let lines = gradient.lines.iter_mut().zip(&weights.lines);
            for ((gradient, weight), is_padding) in lines.zip(self.padding_of(tile)) {
                let scale = if *is_padding { 0.0 } else { scale };
                gradient.0 =
                    from_fn(|lane| (gradient.0[lane] - mean[lane]) * weight.0[lane] * scale);
            }
            self.sum_over_keys(tile, &k, &gradient, &mut dq);
            self.sum_over_queries(tile, &q, &gradient, &mut dk);
            self.drop_out(tile, &mut weights);
            self.sum_over_queries(tile, &dy, &weights, &mut dv);
        }
        [dq, dk, dv]
    }

    fn scale(&self) -> f32 {
        1.0 / (self.width as f32).sqrt()
    }

    fn padding_of(&self, tile: Tile) -> &[bool] {
        &self.is_padding[tile.head / self.heads * self.positions..][..tile.keys]
    }

    /// The softmax of the scores.
    #[inline(always)]
    fn weights(&self, tile: Tile, q: &[f32], k: &[f32]) -> Panels {
        let (mut scores, scale) = (self.dot_products(tile, q, k), self.scale());
        let mut largest = [f32::NEG_INFINITY; LANES];
        let lines = scores.lines.iter_mut().zip(self.padding_of(tile));
        for (key, (line, is_padding)) in lines.enumerate() {
            // The key is hidden from so many queries at the start of the tile.
            let hidden = match (*is_padding, self.is_causal) {
                (true, _) => LANES as i32,
                (false, true) => key.saturating_sub(tile.first) as i32,
                (false, false) => 0,
            };
            line.0 = from_fn(|lane| match (lane as i32) < hidden {
                true => self.masked_score,
                false => line.0[lane] * scale,
            });
            largest = from_fn(|lane| larger(largest[lane], line.0[lane]));
        }
        let mut sum = Line::default();
        for line in &mut scores.lines {
            for (score, largest) in line.0.iter_mut().zip(largest) {
                *score = exp(*score - largest);
            }
            sum = sum.plus(*line);
        }
        let factors = sum.0.map(f32::recip);
        for line in &mut scores.lines {
            line.0 = from_fn(|lane| line.0[lane] * factors[lane]);
        }
        scores
    }

    #[inline(always)]
    fn drop_out(&self, tile: Tile, values: &mut Panels) {
        let Some(mask) = self.dropout else { return };
        for (key, line) in values.lines.iter_mut().enumerate() {
            let first = ((tile.head * self.positions + key) * self.positions + tile.first) as u32;
            for (lane, value) in line.0.iter_mut().enumerate() {
                *value *= mask.factor(first.wrapping_add(lane as u32));
            }
        }
    }

    /// The rows of the tile's queries.
    fn rows_of(&self, tile: Tile) -> std::ops::Range<usize> {
        tile.first * self.width..(tile.first + tile.queries) * self.width
    }

    /// The matrix with a row for each key of the tile.
    fn by_key<'a>(&'a self, tile: Tile, values: &'a [f32]) -> Matrix<'a> {
        Matrix {
            values,
            rows: &self.keys[..tile.keys],
            columns: &self.features,
        }
    }

    /// The dot product of each key's row with each query's row.
    fn dot_products(&self, tile: Tile, by_query: &[f32], by_key: &[f32]) -> Panels {
        let mut queries = Panels::of_transposed(&by_query[self.rows_of(tile)], self.width);
        queries.width = LANES;
        let mut lines = vec![Line::default(); tile.keys];
        let output = bytemuck::cast_slice_mut(&mut lines);
        add_product(self.by_key(tile, by_key), &queries, output);
        let width = LANES;
        Panels { lines, width }
    }

    /// Writes the weighted sum of the keys' rows to the row of each query.
    fn sum_over_keys(&self, tile: Tile, by_key: &[f32], weights: &Panels, by_query: &mut [f32]) {
        let mut sums = vec![[0.0; LANES]; self.width];
        let left = self.by_key(tile, by_key).transposed();
        add_product(left, weights, sums.as_flattened_mut());
        for (lane, row) in (0..LANES).zip(by_query[self.rows_of(tile)].chunks_mut(self.width)) {
            row.iter_mut()
                .zip(&sums)
                .for_each(|(to, sum)| *to = sum[lane]);
        }
    }

    /// Adds the weighted sum of the queries' rows to the row of each key.
    fn sum_over_queries(&self, tile: Tile, by_query: &[f32], weights: &Panels, by_key: &mut [f32]) {
        let left = Matrix {
            values: bytemuck::cast_slice(&weights.lines),
            rows: &self.lines[..tile.keys],
            columns: &self.lanes[..tile.queries],
        };
        let right = Panels::of(&by_query[self.rows_of(tile)], self.width);
        add_product(left, &right, &mut by_key[..tile.keys * self.width]);
    }
}
