//! The layers of a Llama block that work on each token by itself. All tensors have a row for each
//! token.

use burn::tensor::{Device, Tensor, TensorData};

#[cfg(feature = "gpu")]
use super::gpu;
use super::operation::operation;
use super::vector::{CHUNK, chunk_of_rows, column_sums, dot, exp, generate, generate_with};

/// Divides each run of as many values as `weight` has by its root mean square, and multiplies it
/// by `weight`.
///
/// Source: Zhang and Sennrich 2019, <https://arxiv.org/abs/1910.07467>.
pub(crate) fn rms_norm(weight: Tensor<1>, epsilon: f32, x: Tensor<2>) -> Tensor<2> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::llama::rms_norm(weight, epsilon, x);
    }

    let shape = x.dims();
    let [width] = weight.dims();
    let chunk = chunk_of_rows(width);
    operation(
        [x.into_dispatch(), weight.into_dispatch()],
        shape,
        |[x, weight]| {
            let y = generate(
                x.len(),
                chunk,
                #[inline(always)]
                |start, y: &mut [f32]| {
                    for (y, x) in y.chunks_mut(width).zip(x[start..].chunks(width)) {
                        let factor = inverse_rms(x, epsilon);
                        for ((y, x), weight) in y.iter_mut().zip(x).zip(&weight[..]) {
                            *y = x * factor * weight;
                        }
                    }
                },
            );

            let backward = move |dy: &[f32], [_, needs_weight]: [bool; 2]| {
                let (dx, dweights) = generate_with(
                    x.len(),
                    chunk,
                    #[inline(always)]
                    |start, dx: &mut [f32]| {
                        let mut dweight = vec![0.0; if needs_weight { width } else { 0 }];
                        let rows = x[start..].chunks(width).zip(dy[start..].chunks(width));
                        for (dx, (x, dy)) in dx.chunks_mut(width).zip(rows) {
                            let factor = inverse_rms(x, epsilon);
                            for ((dx, dy), weight) in dx.iter_mut().zip(dy).zip(&weight[..]) {
                                *dx = dy * weight * factor;
                            }
                            let along = dot(dx, x) * factor * factor / width as f32;
                            dx.iter_mut().zip(x).for_each(|(dx, x)| *dx -= along * x);
                            for ((dweight, x), dy) in dweight.iter_mut().zip(x).zip(dy) {
                                *dweight += dy * x * factor;
                            }
                        }
                        dweight
                    },
                );
                let dweight =
                    needs_weight.then(|| column_sums(dweights.iter().map(Vec::as_slice), width));
                [Some(dx), dweight]
            };
            (y, backward)
        },
    )
}

#[inline(always)]
fn inverse_rms(x: &[f32], epsilon: f32) -> f32 {
    (dot(x, x) / x.len() as f32 + epsilon).sqrt().recip()
}

/// `silu(gate) * up`.
///
/// Source: Shazeer 2020, <https://arxiv.org/abs/2002.05202>.
pub(crate) fn swiglu(gate: Tensor<2>, up: Tensor<2>) -> Tensor<2> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&gate) {
        return gpu::llama::swiglu(gate, up);
    }

    let shape = gate.dims();
    operation(
        [gate, up].map(Tensor::into_dispatch),
        shape,
        |[gate, up]| {
            let y = of_three(
                [&gate, &up, &up],
                #[inline(always)]
                |gate, up, _| gate * sigmoid(gate) * up,
            );
            let backward = move |dy: &[f32], _| {
                let dgate = of_three(
                    [&gate, &up, dy],
                    #[inline(always)]
                    |gate, up, dy| {
                        let share = sigmoid(gate);
                        dy * up * share * gate.mul_add(1.0 - share, 1.0)
                    },
                );
                let dup = of_three(
                    [&gate, dy, dy],
                    #[inline(always)]
                    |gate, dy, _| gate * sigmoid(gate) * dy,
                );
                [Some(dgate), Some(dup)]
            };
            (y, backward)
        },
    )
}

#[inline(always)]
fn of_three([a, b, c]: [&[f32]; 3], value: impl Fn(f32, f32, f32) -> f32 + Sync) -> Vec<f32> {
    generate(
        a.len(),
        CHUNK,
        #[inline(always)]
        |start, y: &mut [f32]| {
            for (((y, a), b), c) in y
                .iter_mut()
                .zip(&a[start..])
                .zip(&b[start..])
                .zip(&c[start..])
            {
                *y = value(*a, *b, *c);
            }
        },
    )
}

#[inline(always)]
fn sigmoid(x: f32) -> f32 {
    let small = exp(-x.abs());
    (if x < 0.0 { small } else { 1.0 }) / (1.0 + small)
}

/// The angles of rotary positions. In each head, a value of the first half and the one at its place
/// in the second half turn together.
///
/// Source: Su et al. 2021, <https://arxiv.org/abs/2104.09864>.
pub(crate) struct Rotation {
    /// For each token, a head's cosines and then its sines. Shape `[tokens, 1, 2, pairs]`.
    table: Tensor<4>,
}

impl Rotation {
    /// - `frequencies`: one for each pair of a head.
    pub fn new(frequencies: &[f32], positions: &[usize], device: &Device) -> Rotation {
        let of_token = |position: &usize| {
            let position = *position as f32;
            let angles = frequencies
                .iter()
                .map(move |frequency| frequency * position);
            angles.clone().map(libm::cosf).chain(angles.map(libm::sinf))
        };
        let values = positions.iter().flat_map(of_token).collect();
        let table = TensorData::new(values, [positions.len(), 1, 2, frequencies.len()]);
        Rotation {
            table: Tensor::from_data(table, &device.clone().inner()),
        }
    }

    pub fn apply(&self, x: Tensor<2>) -> Tensor<2> {
        #[cfg(feature = "gpu")]
        if gpu::fits(&x) {
            return gpu::llama::rotate(&self.table, x);
        }

        let shape @ [_, width] = x.dims();
        let head = 2 * self.table.dims()[3];
        let inputs = [x.into_dispatch(), self.table.clone().into_dispatch()];
        operation(inputs, shape, |[x, table]| {
            let y = turn(&x, &table, [width, head], 1.0);
            (y, move |dy: &[f32], _| {
                [Some(turn(dy, &table, [width, head], -1.0)), None]
            })
        })
    }
}

/// - `width`, `head`: the number of values of a token, and of one of its heads.
fn turn(x: &[f32], table: &[f32], [width, head]: [usize; 2], direction: f32) -> Vec<f32> {
    generate(
        x.len(),
        chunk_of_rows(width),
        #[inline(always)]
        |start, y: &mut [f32]| {
            for (at, y) in (start..).step_by(head).zip(y.chunks_mut(head)) {
                let (cosines, sines) = table[at / width * head..][..head].split_at(head / 2);
                let (first, second) = x[at..at + head].split_at(head / 2);
                let (new_first, new_second) = y.split_at_mut(head / 2);
                for pair in 0..head / 2 {
                    let sine = direction * sines[pair];
                    new_first[pair] = first[pair] * cosines[pair] - second[pair] * sine;
                    new_second[pair] = second[pair] * cosines[pair] + first[pair] * sine;
                }
            }
        },
    )
}

/// These rows of `x`. A row may be named several times.
pub(crate) fn select_rows(x: Tensor<2>, rows: &[usize]) -> Tensor<2> {
    #[cfg(feature = "gpu")]
    if gpu::fits(&x) {
        return gpu::llama::select_rows(x, rows);
    }

    let [count, width] = x.dims();
    let rows = rows.to_vec();
    operation([x.into_dispatch()], [rows.len(), width], |[x]| {
        let selected: Vec<&[f32]> = rows.iter().map(|row| &x[row * width..][..width]).collect();
        let backward = move |dy: &[f32], _| {
            let mut dx = vec![0.0; count * width];
            for (row, dy) in rows.iter().zip(dy.chunks(width)) {
                dx[row * width..]
                    .iter_mut()
                    .zip(dy)
                    .for_each(|(dx, dy)| *dx += dy);
            }
            [Some(dx)]
        };
        (selected.concat(), backward)
    })
}
