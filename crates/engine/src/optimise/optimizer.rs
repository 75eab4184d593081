//! SGD, Adam and AdamW, which update slices of parameters in place. The operations and their order
//! are those of burn, so the bits are the same, except that a subnormal state and a vanishing
//! weight are stored as zero.
//!
//! Sources: Loshchilov and Hutter 2019, <https://arxiv.org/abs/1711.05101>; Kingma and Ba 2015,
//! <https://arxiv.org/abs/1412.6980> (reordered as in its section 2, as in burn); Sutskever et al.
//! 2013 for momentum.

use bonfire_spec::spec::{OptimizerKind, OptimizerSpec};

use super::muon::{HiddenMatrix, MatrixUpdate};
use crate::kernels::vectorized;
use crate::numbers::blocks::{Block, SharedValues, ValuesMut, blocks};
use crate::numbers::flat::{CHUNK, Entry, map_chunks};
use crate::numbers::threads;

/// The state of the optimiser for all parameters of a model.
#[derive(Debug)]
pub(crate) struct Optimizer {
    spec: OptimizerSpec,
    /// For each parameter, whether Muon updates it. Its momentum is then in `first`.
    matrices: Vec<Option<HiddenMatrix>>,
    /// Number of steps taken.
    pub steps_taken: u64,
    /// Velocity (sgd with momentum) or first moment (adam, adamw) of each parameter, in the
    /// layout's order. Empty if the optimiser has none.
    pub first: Vec<Vec<Block>>,
    /// Second moment (adam, adamw) of each parameter. Empty if the optimiser has none.
    pub second: Vec<Vec<Block>>,
}

/// The state of the optimiser at the time of a snapshot.
pub(crate) struct SharedState {
    pub steps_taken: u64,
    /// The name of each state in a saved file, and its values for each parameter.
    pub states: Vec<(&'static str, Vec<Vec<SharedValues>>)>,
}

/// The formula of a step and its constants, which are rounded to f32 in the same way as in burn.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    Sgd {
        lr: f32,
        decay: f32,
        /// Momentum, if there is any.
        momentum: Option<f32>,
        nesterov: bool,
        /// In the first step the velocity is the gradient.
        is_first: bool,
    },
    Adam {
        lr: f32,
        decay: f32,
        betas: [f32; 2],
        /// Square root of the second moment's bias correction, divided by that of the first.
        factor: f32,
        eps: f32,
    },
    Adamw {
        lr: f32,
        /// By which the parameters are multiplied: 1 - learning rate * weight decay.
        decay_factor: f32,
        betas: [f32; 2],
        corrections: [f32; 2],
        eps: f32,
    },
}

impl Optimizer {
    pub fn new(spec: &OptimizerSpec, parameters: &[Entry]) -> Optimizer {
        let zeros = |entry: &Entry| blocks(&vec![0.0; entry.range.len()]);
        let state = |name: Option<&str>| match name {
            Some(_) => parameters.iter().map(zeros).collect(),
            None => Vec::new(),
        };
        let [first, second] = state_names(spec).map(state);
        let matrices = parameters.iter().map(|entry| HiddenMatrix::of(spec, entry));
        Optimizer {
            spec: *spec,
            matrices: matrices.collect(),
            steps_taken: 0,
            first,
            second,
        }
    }

    /// Goes back to the state before the first step, in the same memory.
    pub fn reset(&mut self) {
        self.steps_taken = 0;
        let blocks = self.first.iter_mut().chain(&mut self.second).flatten();
        blocks.for_each(|block| block.in_place().fill(0.0));
    }

    /// The names of `first` and `second` in a saved file, or `None` if the optimiser does not have
    /// them.
    pub fn state_names(&self) -> [Option<&'static str>; 2] {
        state_names(&self.spec)
    }

    /// Returns the current state without copying it.
    pub fn share(&self) -> SharedState {
        let share = |blocks: &Vec<Block>| blocks.iter().map(Block::share).collect();
        let [first, second] = self.state_names();
        let states = [(first, &self.first), (second, &self.second)];
        let named = states.into_iter().filter_map(|(name, state)| {
            let shared = state.iter().map(share).collect();
            Some((name?, shared))
        });
        SharedState {
            steps_taken: self.steps_taken,
            states: named.collect(),
        }
    }

    /// Takes a step. The threads share the chunks of all parameters, so that small ones keep them
    /// busy too.
    ///
    /// - `parameters`: the values of each in the layout's order, with a gradient of the same length
    ///   and a learning rate.
    /// - `scale`: by which the gradients are multiplied.
    pub fn step<'v, 'g>(
        &mut self,
        parameters: impl Iterator<Item = (ValuesMut<'v>, &'g [f32], f64)>,
        scale: f32,
    ) {
        self.steps_taken += 1;
        let mut first = self.first.iter_mut();
        let mut second = self.second.iter_mut();
        let mut chunks = Vec::new();
        let mut count = 0;
        let mut matrices = Vec::new();
        for ((values, gradient, lr), matrix) in parameters.zip(&self.matrices) {
            assert_eq!(values.len(), gradient.len());
            let first = first.next();
            let second = second.next();
            if let Some(matrix) = *matrix {
                matrices.push(MatrixUpdate {
                    matrix,
                    factors: matrix.factors(&self.spec, lr),
                    values,
                    gradient,
                    momentum: first.map(Vec::as_mut_slice).unwrap_or_default(),
                });
                continue;
            }

            count += values.len();
            let rule = Rule::new(&self.spec, lr, self.steps_taken);
            let values = values.chunks();
            let first = state_blocks(first, values.len());
            let states = first.zip(state_blocks(second, values.len()));
            let parts = values.into_iter().zip(gradient.chunks(CHUNK)).zip(states);
            for ((values, gradient), (first, second)) in parts {
                chunks.push(UpdateChunk {
                    rule,
                    values,
                    gradient,
                    first,
                    second,
                });
            }
        }
        map_chunks(count, chunks, &|chunk| chunk.update(scale));
        threads::map(matrices.into_iter(), &|matrix| matrix.apply(scale));
    }
}

/// See [`Optimizer::state_names`].
pub(crate) fn state_names(spec: &OptimizerSpec) -> [Option<&'static str>; 2] {
    match spec.kind {
        OptimizerKind::Sgd if spec.momentum == 0.0 => [None, None],
        OptimizerKind::Sgd => [Some("velocity"), None],
        OptimizerKind::Adam | OptimizerKind::Adamw | OptimizerKind::Muon => {
            [Some("moment_1"), Some("moment_2")]
        }
    }
}

impl Rule {
    /// The constants of step number `step`, which is 1 for the first step.
    pub fn new(spec: &OptimizerSpec, lr: f64, step: u64) -> Rule {
        let betas = spec.betas.map(|beta| beta as f32);
        // burn also counts in i32. At the limit both corrections are 1 for any beta below 1.
        let step = i32::try_from(step).unwrap_or(i32::MAX);
        let corrections = betas.map(|beta| 1f32 - beta.powi(step));
        let decay = spec.weight_decay as f32;
        match spec.kind {
            OptimizerKind::Sgd => Rule::Sgd {
                lr: lr as f32,
                decay,
                momentum: (spec.momentum != 0.0).then_some(spec.momentum as f32),
                nesterov: spec.nesterov,
                is_first: step == 1,
            },
            OptimizerKind::Adam => Rule::Adam {
                lr: lr as f32,
                decay,
                betas,
                factor: corrections[1].sqrt() / corrections[0],
                eps: spec.eps as f32 * corrections[1].sqrt(),
            },
            OptimizerKind::Adamw | OptimizerKind::Muon => Rule::Adamw {
                lr: lr as f32,
                decay_factor: (1.0 - lr * f64::from(decay)) as f32,
                betas,
                corrections,
                eps: spec.eps as f32,
            },
        }
    }
}

/// The part that a thread updates at a time: at most [`CHUNK`] values.
struct UpdateChunk<'a> {
    rule: Rule,
    values: ValuesMut<'a>,
    gradient: &'a [f32],
    /// The blocks of the optimiser's states, if it has them.
    first: Option<&'a mut Block>,
    second: Option<&'a mut Block>,
}

impl UpdateChunk<'_> {
    /// Reads and writes each value once, in place or to the other buffer. Copying the values first
    /// would double the cost.
    fn update(self, scale: f32) {
        let UpdateChunk {
            rule,
            values,
            gradient,
            first,
            second,
        } = self;
        let is_shared = [&first, &second]
            .into_iter()
            .flatten()
            .any(|block| block.is_shared());
        let states = [first, second];
        if is_shared {
            let states = states.map(|block| {
                let (from, to) = block.map(Block::out_of_place).unwrap_or_default();
                out_of_place(from, to)
            });
            rule.update(values, gradient, states, scale);
        } else {
            let states =
                states.map(|block| in_place(block.map(Block::in_place).unwrap_or_default()));
            rule.update(values, gradient, states, scale);
        }
    }
}

/// Each old value, with a reference to where the new one is written: the same memory.
fn in_place(values: &mut [f32]) -> impl Iterator<Item = (f32, &mut f32)> {
    values.iter_mut().map(|value| (*value, value))
}

/// Each old value, with a reference to where the new one is written: in `to`.
fn out_of_place<'a>(
    from: &'a [f32],
    to: &'a mut [f32],
) -> impl Iterator<Item = (f32, &'a mut f32)> {
    from.iter().copied().zip(to)
}

/// The blocks of a parameter's state, or `count` times `None` if the optimiser does not have it.
fn state_blocks(
    blocks: Option<&mut Vec<Block>>,
    count: usize,
) -> impl Iterator<Item = Option<&mut Block>> {
    let missing = if blocks.is_some() { 0 } else { count };
    let existing = blocks.into_iter().flatten().map(Some);
    existing.chain(std::iter::repeat_with(|| None).take(missing))
}

impl Rule {
    fn update<'a, S>(self, values: ValuesMut<'_>, g: &[f32], [first, second]: [S; 2], scale: f32)
    where
        S: Iterator<Item = (f32, &'a mut f32)>,
    {
        vectorized(
            #[inline(always)]
            || match values {
                ValuesMut::InPlace(values) => self.apply(in_place(values), g, first, second, scale),
                ValuesMut::OutOfPlace { from, to } => {
                    self.apply(out_of_place(from, to), g, first, second, scale)
                }
            },
        );
    }

    /// Updates the parameters `p` with the gradient `g`. Each old value comes with a reference to
    /// where the new one is written.
    #[inline(always)]
    fn apply<'p, 'a, P, S>(self, p: P, g: &[f32], first: S, second: S, scale: f32)
    where
        P: Iterator<Item = (f32, &'p mut f32)>,
        S: Iterator<Item = (f32, &'a mut f32)>,
    {
        match self {
            Rule::Sgd {
                lr,
                decay,
                momentum: None,
                ..
            } => {
                for ((p, new_p), g) in p.zip(g) {
                    let g = decayed(*g * scale, p, decay);
                    *new_p = flushed_weight(p - g * lr);
                }
            }
            Rule::Sgd {
                lr,
                decay,
                momentum: Some(momentum),
                nesterov,
                is_first,
            } => {
                for (((p, new_p), g), (v, new_v)) in p.zip(g).zip(first) {
                    let g = decayed(*g * scale, p, decay);
                    let v = if is_first { g } else { g + v * momentum };
                    let g = if nesterov { v * momentum + g } else { v };
                    *new_v = flushed(v);
                    *new_p = flushed_weight(p - g * lr);
                }
            }
            Rule::Adam {
                lr,
                decay,
                betas: [b1, b2],
                factor,
                eps,
            } => {
                let f1 = 1.0 - b1;
                let f2 = 1.0 - b2;
                for ((((p, new_p), g), (m, new_m)), (v, new_v)) in p.zip(g).zip(first).zip(second) {
                    let g = decayed(*g * scale, p, decay);
                    let m = m * b1 + g * f1;
                    let v = v * b2 + (g * g) * f2;
                    *new_m = flushed(m);
                    *new_v = flushed(v);
                    *new_p = flushed_weight(p - ((m * factor) / (v.sqrt() + eps)) * lr);
                }
            }
            Rule::Adamw {
                lr,
                decay_factor,
                betas: [b1, b2],
                corrections: [c1, c2],
                eps,
            } => {
                let f1 = 1.0 - b1;
                let f2 = 1.0 - b2;
                for ((((p, new_p), g), (m, new_m)), (v, new_v)) in p.zip(g).zip(first).zip(second) {
                    let g = *g * scale;
                    let m = m * b1 + g * f1;
                    let v = v * b2 + (g * g) * f2;
                    *new_m = flushed(m);
                    *new_v = flushed(v);
                    *new_p = flushed_weight(
                        p * decay_factor - ((m / c1) / ((v / c2).sqrt() + eps)) * lr,
                    );
                }
            }
        }
    }
}

/// The gradient including the L2 penalty. A penalty of zero is skipped, as in burn.
fn decayed(g: f32, p: f32, decay: f32) -> f32 {
    if decay == 0.0 { g } else { p * decay + g }
}

/// Zero for a subnormal number. The state of an idle unit shrinks to such a number and stays there,
/// and many processors need far longer for these numbers. Unlike the processors' flags for
/// flushing, this gives the same bits everywhere.
#[inline(always)]
pub(super) fn flushed(state: f32) -> f32 {
    if state.is_subnormal() { 0.0 } else { state }
}

/// Zero for a weight below 1e-30. Adam's weight decay takes the weights of an idle unit down to
/// subnormal numbers within some thousand steps. The limit is above those numbers, because the
/// weight's products with the decay become subnormal first.
#[inline(always)]
fn flushed_weight(weight: f32) -> f32 {
    if weight.abs() < 1e-30 {
        0.0_f32.copysign(weight)
    } else {
        weight
    }
}

#[cfg(test)]
mod tests;
