//! Self-attention in tiles of 16 queries. The matrix of all scores is never stored: the backward
//! pass computes each tile again.
//!
//! A tile has one line per key and one lane per query. So the softmax needs no sums across a
//! vector.
//!
//! Source: Dao et al. 2022, <https://arxiv.org/abs/2205.14135>. Here a tile holds all keys, because
//! it takes only 64 bytes for each.

mod products;
mod softmax;

use std::array::from_fn;
use std::ops::Range;

use burn::nn::attention::{MultiHeadAttention, generate_autoregressive_mask};
use burn::tensor::{Bool, Tensor};

use super::dropout::DropoutMask;
use super::linear::linear;
use super::lines::{Line, transpose};
use super::operation::{has_kernels, operation};
use super::plain_attention::plain_attention;
use super::vector::{LANES, chunk_of_rows, generate, map_tasks};
use products::{ROWS, add_by_lanes, add_by_lines};
use softmax::{softmax, softmax_gradient};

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

/// The `context` that `layer` computes with `x` as query, key and value. burn computes it with
/// `quiet_softmax`.
///
/// - `x`: shape `[rows, positions, width]`.
pub fn self_attention(layer: &MultiHeadAttention, x: Tensor<3>, mask: Mask<'_>) -> Tensor<3> {
    let [rows, positions, width] = x.dims();
    let device = x.device();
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
    };

    let inputs = [&layer.query, &layer.key, &layer.value]
        .map(|layer| linear(layer, x.clone()))
        .map(Tensor::into_dispatch);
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
}

/// The queries, keys or values of a head, or their gradient. A panel has [`LANES`] features, in one
/// line for each position. The panels follow each other, and zeros fill up the features and the
/// positions to a multiple of [`LANES`].
type Panels = Vec<Line>;

/// Up to [`LANES`] queries of a head.
#[derive(Clone, Copy)]
struct QueryTile {
    /// The index of the head among those of all rows.
    head: usize,
    /// The position of the first query.
    first: usize,
    queries: usize,
    /// Number of keys that these queries can attend to.
    keys: usize,
}

impl Attention {
    /// Calls `work` for each head of each row.
    #[inline(always)]
    fn each_head<const I: usize, const O: usize>(
        &self,
        inputs: [&[f32]; I],
        work: impl Fn(usize, &[Panels; I]) -> [Panels; O] + Sync,
    ) -> [Vec<f32>; O] {
        let row = self.positions * self.heads * self.width;
        let results = map_tasks(
            0..self.is_padding.len() / self.positions * self.heads,
            #[inline(always)]
            |_, head| {
                let start = head / self.heads * row;
                let mut packed = [(); I].map(|()| self.zeros());
                for (panels, input) in packed.iter_mut().zip(inputs) {
                    let input = &input[start..][..row];
                    self.each_line(
                        head % self.heads,
                        #[inline(always)]
                        |line, features| panels[line].read_from(&input[features]),
                    );
                }
                work(head, &packed)
            },
        );

        from_fn(|output| {
            let chunk = chunk_of_rows(row);
            generate(
                inputs[0].len(),
                chunk,
                #[inline(always)]
                |start, values: &mut [f32]| {
                    let of_rows = results.chunks(self.heads).skip(start / row);
                    for (values, heads) in values.chunks_mut(row).zip(of_rows) {
                        for (head, results) in heads.iter().enumerate() {
                            self.each_line(
                                head,
                                #[inline(always)]
                                |line, features| {
                                    results[output][line].write_to(&mut values[features])
                                },
                            );
                        }
                    }
                },
            )
        })
    }

    /// Calls `work` with the index of each line in the [`Panels`] of a head, and with the place of
    /// the line's features in a row of the batch. That row has the shape
    /// `[positions, heads, width]`.
    #[inline(always)]
    fn each_line(&self, head: usize, mut work: impl FnMut(usize, Range<usize>)) {
        for position in 0..self.positions {
            let start = (position * self.heads + head) * self.width;
            for panel in 0..self.width.div_ceil(LANES) {
                let end = start + self.width.min((panel + 1) * LANES);
                work(panel * self.lines() + position, start + panel * LANES..end);
            }
        }
    }

    /// Number of lines in a panel.
    fn lines(&self) -> usize {
        self.positions.next_multiple_of(LANES)
    }

    fn zeros(&self) -> Panels {
        vec![Line::default(); self.width.div_ceil(LANES) * self.lines()]
    }

    fn tiles(&self, head: usize) -> impl Iterator<Item = QueryTile> {
        (0..self.positions).step_by(LANES).map(move |first| {
            let end = self.positions.min(first + LANES);
            QueryTile {
                head,
                first,
                queries: end - first,
                keys: if self.is_causal { end } else { self.positions },
            }
        })
    }

    #[inline(always)]
    fn forward(&self, head: usize, [q, k, v]: &[Panels; 3]) -> [Panels; 1] {
        let mut y = self.zeros();
        for tile in self.tiles(head) {
            let mut weights = self.weights(tile, q, k);
            self.drop_out(tile, &mut weights);
            self.sum_over_keys(tile, v, &weights, &mut y);
        }
        [y]
    }

    #[inline(always)]
    fn backward(&self, head: usize, [q, k, v, dy]: &[Panels; 4]) -> [Panels; 3] {
        let [mut dq, mut dk, mut dv] = [(); 3].map(|()| self.zeros());
        for tile in self.tiles(head) {
            let mut weights = self.weights(tile, q, k);
            // First the gradient of the weights, then that of the scores.
            let mut gradient = self.dot_products(tile, dy, v);
            self.drop_out(tile, &mut gradient);
            softmax_gradient(&mut gradient[..tile.keys], &weights, self.scale());
            // The score of padding is a constant. It has a weight only if all keys are padding.
            for (gradient, is_padding) in gradient.iter_mut().zip(self.padding_of(tile)) {
                if *is_padding {
                    *gradient = Line::default();
                }
            }
            self.sum_over_keys(tile, k, &gradient, &mut dq);
            self.sum_over_queries(tile, q, &gradient, &mut dk);
            self.drop_out(tile, &mut weights);
            self.sum_over_queries(tile, dy, &weights, &mut dv);
        }
        [dq, dk, dv]
    }

    fn scale(&self) -> f32 {
        1.0 / (self.width as f32).sqrt()
    }

    fn padding_of(&self, tile: QueryTile) -> &[bool] {
        &self.is_padding[tile.head / self.heads * self.positions..][..tile.keys]
    }

    /// The softmax of the scores.
    #[inline(always)]
    fn weights(&self, tile: QueryTile, q: &Panels, k: &Panels) -> Vec<Line> {
        let mut scores = self.dot_products(tile, q, k);
        let scale = self.scale();
        for score in bytemuck::cast_slice_mut::<_, f32>(&mut scores) {
            *score *= scale;
        }
        let lines = scores.iter_mut().zip(self.padding_of(tile));
        for (key, (line, is_padding)) in lines.enumerate() {
            // The key is hidden from so many queries at the start of the tile.
            let hidden = match (*is_padding, self.is_causal) {
                (true, _) => LANES,
                (false, true) if key > tile.first => key - tile.first,
                (false, _) => continue,
            };
            line.0[..hidden].fill(self.masked_score);
        }
        softmax(&mut scores[..tile.keys]);
        scores
    }

    #[inline(always)]
    fn drop_out(&self, tile: QueryTile, values: &mut [Line]) {
        let Some(mask) = self.dropout else { return };
        let first = (tile.head * self.positions * self.positions + tile.first) as u32;
        for (index, value) in bytemuck::cast_slice_mut::<_, f32>(values)
            .iter_mut()
            .enumerate()
        {
            let key = index as u32 / LANES as u32;
            let query = index as u32 % LANES as u32;
            let offset = key.wrapping_mul(self.positions as u32).wrapping_add(query);
            *value *= mask.factor(first.wrapping_add(offset));
        }
    }

    /// The dot product of each key's features with each query's features. Lines of zeros fill up
    /// the keys to a multiple of [`ROWS`].
    #[inline(always)]
    fn dot_products(&self, tile: QueryTile, by_query: &Panels, by_key: &Panels) -> Vec<Line> {
        let mut features = vec![[Line::default(); LANES]; self.width.div_ceil(LANES)];
        for (features, panel) in features.iter_mut().zip(by_query.chunks(self.lines())) {
            let queries = &panel[tile.first..][..LANES];
            transpose(from_fn(|query| &queries[query].0), features);
        }
        let mut products = vec![Line::default(); tile.keys.next_multiple_of(ROWS)];
        let features = &features.as_flattened()[..self.width];
        add_by_lines(by_key, self.lines(), features, &mut products);
        products
    }

    /// Adds the weighted sum of the keys' features to those of each query.
    fn sum_over_keys(
        &self,
        tile: QueryTile,
        by_key: &Panels,
        weights: &[Line],
        by_query: &mut Panels,
    ) {
        for (keys, queries) in by_key
            .chunks(self.lines())
            .zip(by_query.chunks_mut(self.lines()))
        {
            add_by_lanes(
                weights,
                &keys[..tile.keys],
                &mut queries[tile.first..][..LANES],
            );
        }
    }

    /// Adds the weighted sum of the queries' features to those of each key.
    fn sum_over_queries(
        &self,
        tile: QueryTile,
        by_query: &Panels,
        weights: &[Line],
        by_key: &mut Panels,
    ) {
        for (queries, keys) in by_query
            .chunks(self.lines())
            .zip(by_key.chunks_mut(self.lines()))
        {
            let queries = &queries[tile.first..][..tile.queries];
            add_by_lines(weights, weights.len(), queries, &mut keys[..weights.len()]);
        }
    }
}
