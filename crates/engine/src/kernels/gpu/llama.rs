//! The layers of a Llama block, in f32. Their backward passes keep only their inputs.

use burn::tensor::activation::sigmoid;
use burn::tensor::{Bool, Device, Int, Tensor, TensorData};

use super::softmax::softmax;
use crate::device::ordered::sum_dim;
use crate::kernels::Heads;
use crate::kernels::operation::gpu::{operation, plain};
use crate::numbers::packing::Span;

pub(in crate::kernels) fn rms_norm(weight: Tensor<1>, epsilon: f32, x: Tensor<2>) -> Tensor<2> {
    let shape = x.dims();
    let [width] = weight.dims();
    let runs = [shape[0] * shape[1] / width, width];
    let mean = move |values: Tensor<2>| sum_dim(values, 1).div_scalar(width as f32);
    operation(
        [x.into_dispatch(), weight.into_dispatch()],
        |[x, weight]| {
            let x = plain::<2>(x).reshape(runs);
            let weight = plain::<1>(weight).unsqueeze::<2>();
            let factor = mean(x.clone().square()).add_scalar(epsilon).sqrt().recip();
            let y = x.clone() * factor.clone() * weight.clone();
            let backward = move |dy: Tensor<2>, [_, needs_weight]: [bool; 2]| {
                let dy = dy.reshape(runs);
                let normed = x.clone() * factor.clone();
                let dweight = needs_weight.then(|| sum_dim(dy.clone() * normed.clone(), 0));
                let dnormed = dy * weight.clone();
                let along = mean(dnormed.clone() * normed.clone());
                let dx = (dnormed - normed * along) * factor.clone();
                [
                    Some(dx.reshape(shape).into_dispatch()),
                    dweight.map(|sums| sums.reshape([width]).into_dispatch()),
                ]
            };
            (y.reshape(shape), backward)
        },
    )
}

pub(in crate::kernels) fn swiglu(gate: Tensor<2>, up: Tensor<2>) -> Tensor<2> {
    operation([gate, up].map(Tensor::into_dispatch), |inputs| {
        let [gate, up] = inputs.map(plain::<2>);
        let y = gate.clone() * sigmoid(gate.clone()) * up.clone();
        let backward = move |dy: Tensor<2>, _| {
            let share = sigmoid(gate.clone());
            let slope = (gate.clone() * share.clone().neg().add_scalar(1.0)).add_scalar(1.0);
            let dy = dy * share;
            [dy.clone() * up.clone() * slope, dy * gate.clone()].map(|dx| Some(dx.into_dispatch()))
        };
        (y, backward)
    })
}

/// - `table`: for each token, a head's cosines and then its sines. Shape `[tokens, 1, 2, pairs]`.
pub(in crate::kernels) fn rotate(table: &Tensor<4>, x: Tensor<2>) -> Tensor<2> {
    let shape @ [tokens, width] = x.dims();
    let [.., pairs] = table.dims();
    let halves = |values: Tensor<4>| [0, 1].map(|half| values.clone().narrow(2, half, 1));
    let [cosines, sines] = halves(table.clone());
    let turn = move |x: Tensor<2>, direction: f32| {
        let [first, second] = halves(x.reshape([tokens, width / (2 * pairs), 2, pairs]));
        let sines = sines.clone().mul_scalar(direction);
        let turned = vec![
            first.clone() * cosines.clone() - second.clone() * sines.clone(),
            second * cosines.clone() + first * sines,
        ];
        Tensor::cat(turned, 2).reshape(shape)
    };
    operation([x.into_dispatch()], |[x]| {
        let y = turn(plain(x), 1.0);
        (y, move |dy, _| [Some(turn(dy, -1.0).into_dispatch())])
    })
}

pub(in crate::kernels) fn select_rows(x: Tensor<2>, rows: &[usize]) -> Tensor<2> {
    let indices = TensorData::new(rows.iter().map(|row| *row as i32).collect(), [rows.len()]);
    let indices = Tensor::<1, Int>::from_data(indices, &x.device());
    x.select(0, indices)
}

/// For each token of a pass, which tokens it does not attend to. If the texts have the same length
/// and share nothing, only for those of the first text.
pub(in crate::kernels) fn hidden_keys(
    mut spans: &[Span],
    window: usize,
    device: &Device,
) -> Tensor<2, Bool> {
    let length = spans.first().map_or(0, |span| span.keys.len());
    if spans
        .iter()
        .all(|span| [span.queries.len(), span.keys.len()] == [length; 2])
    {
        spans = &spans[..spans.len().min(1)];
    }
    let tokens = spans.last().map_or(0, |span| span.queries.end);
    let mut is_hidden = vec![true; tokens * tokens];
    for span in spans {
        let first_end = span.keys.len() - span.queries.len() + 1;
        for (end, query) in (first_end..).zip(span.queries.clone()) {
            for key in &span.keys[end.saturating_sub(window)..end] {
                is_hidden[query * tokens + key] = false;
            }
        }
    }
    Tensor::from_data(TensorData::new(is_hidden, [tokens, tokens]), device)
}

/// Computes the scores of all pairs of tokens that [`hidden_keys`] covers, and masks the hidden
/// ones.
pub(in crate::kernels) fn attention(
    tensors: [Tensor<2>; 3],
    heads: Heads,
    is_hidden: &Tensor<2, Bool>,
) -> Tensor<2> {
    let [tokens, _] = is_hidden.dims();
    let Heads { of_keys, width, .. } = heads;
    let texts = tensors[0].dims()[0] / tokens;
    let matrices = texts * of_keys;
    let size = heads.of_queries / of_keys;
    let scale = (width as f32).sqrt().recip();
    // A matrix for each text and head of the keys. That of the queries has several rows for each
    // token.
    let by_head = move |x: Tensor<2>| -> Tensor<3> {
        let rows = x.shape().num_elements() / (matrices * width);
        let heads = x.reshape([texts, tokens, of_keys, rows / tokens * width]);
        heads.swap_dims(1, 2).reshape([matrices, rows, width])
    };
    let by_token = move |x: Tensor<3>| -> Tensor<2> {
        let length = x.dims()[1] / tokens * width;
        let heads = x.reshape([texts, of_keys, tokens, length]).swap_dims(1, 2);
        heads.reshape([texts * tokens, of_keys * length])
    };
    let is_hidden = is_hidden.clone().reshape([1, tokens, 1, tokens]);
    let weights_of = move |queries: &Tensor<3>, keys: &Tensor<3>| -> Tensor<3> {
        let scores = queries.clone().matmul(keys.clone().transpose());
        let shape = [matrices, tokens, size, tokens];
        let scores = scores.reshape(shape).mul_scalar(scale);
        let masked = scores.mask_fill(is_hidden.clone().expand(shape), f32::MIN);
        softmax(masked).reshape([matrices, tokens * size, tokens])
    };

    operation(tensors.map(Tensor::into_dispatch), |inputs| {
        let [queries, keys, values] = inputs.map(plain).map(by_head);
        let y = weights_of(&queries, &keys).matmul(values.clone());
        let backward = move |dy: Tensor<2>, _| {
            let dy = by_head(dy);
            let weights = weights_of(&queries, &keys);
            let dvalues = weights.clone().transpose().matmul(dy.clone());
            let dweights = dy.matmul(values.clone().transpose());
            let mean = sum_dim(dweights.clone() * weights.clone(), 2);
            let dscores = ((dweights - mean) * weights).mul_scalar(scale);
            let dqueries = dscores.clone().matmul(keys.clone());
            let dkeys = dscores.transpose().matmul(queries.clone());
            [dqueries, dkeys, dvalues].map(|dx| Some(by_token(dx).into_dispatch()))
        };
        (by_token(y), backward)
    })
}
