//! Causal attention for [packed texts](crate::numbers::packing), with grouped queries. The weights
//! of the attention are not kept: the backward pass computes them again.

use std::ops::Range;
use std::sync::Arc;

use burn::tensor::Tensor;

#[cfg(feature = "gpu")]
use super::gpu;
use super::matmul::{add_product_to, with_rows};
use super::operation::operation;
use super::panels::DenseMatrix;
use super::vector::{dot, exp, map_tasks, maximum, sum};
use crate::numbers::packing::Span;

/// The scores of so many tokens are computed at a time, with the keys up to the last of them.
const QUERIES_TOGETHER: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Heads {
    pub of_queries: usize,
    pub of_keys: usize,
    pub width: usize,
    /// A token attends only to so many tokens, itself included.
    pub window: usize,
}

/// The keys and the values of a layer for all tokens so far, by their places.
#[derive(Clone, Default)]
pub(crate) struct KeptKeys {
    keys: Vec<f32>,
    values: Vec<f32>,
}

/// The attention of one pass, for all layers.
pub(crate) struct PackedAttention {
    heads: Heads,
    spans: Arc<[Span]>,
    /// Is computed once, by the first layer.
    #[cfg(feature = "gpu")]
    is_hidden: std::cell::OnceCell<Tensor<2, burn::tensor::Bool>>,
}

impl PackedAttention {
    pub fn new(heads: Heads, spans: &Arc<[Span]>) -> PackedAttention {
        PackedAttention {
            heads,
            spans: Arc::clone(spans),
            #[cfg(feature = "gpu")]
            is_hidden: std::cell::OnceCell::new(),
        }
    }

    /// - `tensors`: queries, keys and values, with a row for each token and the heads side by side.
    /// - `kept`: gets these keys and values after its own. There is then no backward pass. Only
    ///   for the CPU.
    pub fn apply(&self, tensors: [Tensor<2>; 3], kept: Option<&mut KeptKeys>) -> Tensor<2> {
        let heads = self.heads;
        #[cfg(feature = "gpu")]
        if gpu::fits(&tensors[0]) {
            let device = tensors[0].device().inner();
            let hide = || gpu::llama::hidden_keys(&self.spans, heads.window, &device);
            return gpu::llama::attention(tensors, heads, self.is_hidden.get_or_init(hide));
        }

        let shape = tensors[0].dims();
        let spans = Arc::clone(&self.spans);
        operation(
            tensors.map(Tensor::into_dispatch),
            shape,
            |[queries, keys, values]| {
                let y = match kept {
                    Some(kept) => {
                        kept.keys.extend_from_slice(&keys);
                        kept.values.extend_from_slice(&values);
                        forward(heads, &spans, [&queries, &kept.keys, &kept.values])
                    }
                    None => forward(heads, &spans, [&queries, &keys, &values]),
                };
                (y, move |dy: &[f32], _| {
                    backward(heads, &spans, [&queries, &keys, &values], dy).map(Some)
                })
            },
        )
    }
}

fn forward(heads: Heads, spans: &[Span], inputs: [&[f32]; 3]) -> Vec<f32> {
    let groups = Group::all(heads, spans);
    let parts = map_tasks(
        groups.iter(),
        #[inline(always)]
        |_, group| {
            let [queries, keys, values] = group.gather(inputs);
            let mut y = vec![0.0; queries.len()];
            for block in group.blocks() {
                let weights = group.weights(&block, &queries, &keys);
                let values = DenseMatrix::of(&values[..block.keys * heads.width], heads.width);
                with_rows(&weights, block.keys, |weights| {
                    add_product_to(weights, values, &mut y[block.values])
                });
            }
            y
        },
    );

    let mut y = vec![0.0; inputs[0].len()];
    for (group, part) in groups.iter().zip(parts) {
        add_pieces(&part, group.query_pieces(), &mut y);
    }
    y
}

fn backward(heads: Heads, spans: &[Span], inputs: [&[f32]; 3], dy: &[f32]) -> [Vec<f32>; 3] {
    let width = heads.width;
    let groups = Group::all(heads, spans);
    let parts = map_tasks(
        groups.iter(),
        #[inline(always)]
        |_, group| {
            let [queries, keys, values] = group.gather(inputs);
            let dy = copy_pieces(dy, group.query_pieces());
            let [mut dqueries, mut dkeys, mut dvalues] =
                [&queries, &keys, &values].map(|x| vec![0.0; x.len()]);
            for block in group.blocks() {
                let seen = ..block.keys * width;
                let dy = &dy[block.values.clone()];
                let weights = group.weights(&block, &queries, &keys);
                with_rows(&weights, block.keys, |weights| {
                    add_product_to(
                        weights.transposed(),
                        DenseMatrix::of(dy, width),
                        &mut dvalues[seen],
                    );
                });

                let mut dscores = vec![0.0; weights.len()];
                let values = DenseMatrix::of_transposed(&values[seen], width);
                with_rows(dy, width, |dy| add_product_to(dy, values, &mut dscores));
                for (dscores, weights) in dscores
                    .chunks_mut(block.keys)
                    .zip(weights.chunks(block.keys))
                {
                    let mean = dot(dscores, weights);
                    for (dscore, weight) in dscores.iter_mut().zip(weights) {
                        *dscore = (*dscore - mean) * weight * group.scale;
                    }
                }

                with_rows(&dscores, block.keys, |dscores| {
                    let queries = DenseMatrix::of(&queries[block.values.clone()], width);
                    add_product_to(dscores.transposed(), queries, &mut dkeys[seen]);
                    add_product_to(
                        dscores,
                        DenseMatrix::of(&keys[seen], width),
                        &mut dqueries[block.values],
                    );
                });
            }
            [dqueries, dkeys, dvalues]
        },
    );

    let mut sums = inputs.map(|input| vec![0.0; input.len()]);
    for (group, [dqueries, dkeys, dvalues]) in groups.iter().zip(parts) {
        add_pieces(&dqueries, group.query_pieces(), &mut sums[0]);
        add_pieces(&dkeys, group.key_pieces(), &mut sums[1]);
        add_pieces(&dvalues, group.key_pieces(), &mut sums[2]);
    }
    sums
}

/// One head of the keys of a span, with all heads of queries that read it. One thread computes it.
struct Group<'a> {
    heads: Heads,
    span: &'a Span,
    key_head: usize,
    /// The number of its heads of queries.
    size: usize,
    scale: f32,
}

/// Some consecutive tokens of a group.
struct Block {
    /// Their part of the gathered queries.
    values: Range<usize>,
    /// The position of the first token.
    position: usize,
    /// The number of keys up to the last token.
    keys: usize,
}

impl Group<'_> {
    fn all(heads: Heads, spans: &[Span]) -> Vec<Group<'_>> {
        let of_span = |span| {
            (0..heads.of_keys).map(move |key_head| Group {
                heads,
                span,
                key_head,
                size: heads.of_queries / heads.of_keys,
                scale: (heads.width as f32).sqrt().recip(),
            })
        };
        spans.iter().flat_map(of_span).collect()
    }

    fn query_pieces(&self) -> impl Iterator<Item = Range<usize>> {
        self.pieces(self.span.queries.clone(), self.size * self.heads.width)
    }

    fn key_pieces(&self) -> impl Iterator<Item = Range<usize>> {
        self.pieces(self.span.keys.iter().copied(), self.heads.width)
    }

    fn pieces(
        &self,
        rows: impl Iterator<Item = usize>,
        length: usize,
    ) -> impl Iterator<Item = Range<usize>> {
        rows.map(move |row| {
            let start = (row * self.heads.of_keys + self.key_head) * length;
            start..start + length
        })
    }

    /// Its queries, keys and values as matrices with the width of a head.
    fn gather(&self, [queries, keys, values]: [&[f32]; 3]) -> [Vec<f32>; 3] {
        [
            copy_pieces(queries, self.query_pieces()),
            copy_pieces(keys, self.key_pieces()),
            copy_pieces(values, self.key_pieces()),
        ]
    }

    fn blocks(&self) -> impl Iterator<Item = Block> {
        let tokens = self.span.queries.len();
        let before = self.span.keys.len() - tokens;
        let of_token = self.size * self.heads.width;
        (0..tokens).step_by(QUERIES_TOGETHER).map(move |first| {
            let end = tokens.min(first + QUERIES_TOGETHER);
            Block {
                values: first * of_token..end * of_token,
                position: before + first,
                keys: before + end,
            }
        })
    }

    /// A row for each token and head of the block, with the weight of each key.
    #[inline(always)]
    fn weights(&self, block: &Block, queries: &[f32], keys: &[f32]) -> Vec<f32> {
        let width = self.heads.width;
        let queries = &queries[block.values.clone()];
        let keys = DenseMatrix::of_transposed(&keys[..block.keys * width], width);
        let mut weights = vec![0.0; queries.len() / width * block.keys];
        with_rows(queries, width, |queries| {
            add_product_to(queries, keys, &mut weights)
        });

        for (row, weights) in weights.chunks_mut(block.keys).enumerate() {
            let end = block.position + row / self.size + 1;
            let start = end.saturating_sub(self.heads.window);
            weights[..start].fill(0.0);
            weights[end..].fill(0.0);

            let visible = &mut weights[start..end];
            let largest = maximum(visible);
            for weight in visible.iter_mut() {
                *weight = exp((*weight - largest) * self.scale);
            }
            let factor = sum(visible).recip();
            visible.iter_mut().for_each(|weight| *weight *= factor);
        }
        weights
    }
}

fn copy_pieces(values: &[f32], pieces: impl Iterator<Item = Range<usize>>) -> Vec<f32> {
    let pieces: Vec<&[f32]> = pieces.map(|piece| &values[piece]).collect();
    pieces.concat()
}

fn add_pieces(mut part: &[f32], pieces: impl Iterator<Item = Range<usize>>, sums: &mut [f32]) {
    for piece in pieces {
        let (terms, rest) = part.split_at(piece.len());
        sums[piece]
            .iter_mut()
            .zip(terms)
            .for_each(|(sum, term)| *sum += term);
        part = rest;
    }
}
