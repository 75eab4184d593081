//! Muon: Nesterov momentum whose update is orthogonalised, for the hidden matrices of a network.
//! It is `torch.optim.Muon` with `adjust_lr_fn="match_rms_adamw"`, in f32.
//!
//! Source of the scaling: Liu et al. 2025, <https://arxiv.org/abs/2502.16982>.

use bonfire_spec::spec::{OptimizerKind, OptimizerSpec};

use crate::kernels::orthogonalize;
use crate::numbers::blocks::{Block, ValuesMut};
use crate::numbers::flat::{CHUNK, Entry};

pub(crate) const MOMENTUM: f32 = 0.95;
/// The root mean square of an update, divided by the learning rate. That of AdamW is about the
/// same, so one learning rate serves both.
const UPDATE_SIZE: f64 = 0.2;
/// The embeddings and the output layers of the built-in networks.
const OUTER_LAYERS: [&str; 5] = ["tokens", "positions", "embed_tokens", "output", "lm_head"];

/// The rows and columns of a matrix that Muon updates. A convolution has a row for each output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HiddenMatrix(pub [usize; 2]);

impl HiddenMatrix {
    /// `None` if the parameter is not updated by Muon.
    pub fn of(spec: &OptimizerSpec, entry: &Entry) -> Option<HiddenMatrix> {
        let layer = entry.path.split('.').next().unwrap_or_default();
        let is_hidden = entry.shape.len() > 1 && !OUTER_LAYERS.contains(&layer);
        (spec.kind == OptimizerKind::Muon && is_hidden)
            .then(|| HiddenMatrix([entry.shape[0], entry.range.len() / entry.shape[0]]))
    }

    /// The factors of the old weights and of the orthogonal matrix that is subtracted from them.
    pub fn factors(self, spec: &OptimizerSpec, lr: f64) -> [f32; 2] {
        let longer_side = self.0[0].max(self.0[1]) as f64;
        let size = UPDATE_SIZE * longer_side.sqrt();
        [1.0 - lr * spec.weight_decay, lr * size].map(|factor| factor as f32)
    }
}

/// The update of one matrix on the CPU.
pub(super) struct MatrixUpdate<'a> {
    pub matrix: HiddenMatrix,
    /// See [`HiddenMatrix::factors`].
    pub factors: [f32; 2],
    pub values: ValuesMut<'a>,
    pub gradient: &'a [f32],
    pub momentum: &'a mut [Block],
}

impl MatrixUpdate<'_> {
    /// - `scale`: by which the gradient is multiplied.
    pub fn apply(self, scale: f32) {
        let mut direction = Vec::with_capacity(self.gradient.len());
        for (block, gradient) in self.momentum.iter_mut().zip(self.gradient.chunks(CHUNK)) {
            let look_ahead = |(momentum, gradient): (&mut f32, &f32)| {
                let share = gradient * scale * (1.0 - MOMENTUM);
                *momentum = super::optimizer::flushed(*momentum * MOMENTUM + share);
                *momentum * MOMENTUM + share
            };
            direction.extend(block.in_place().iter_mut().zip(gradient).map(look_ahead));
        }

        let [decay, size] = self.factors;
        let mut new = orthogonalize(direction, self.matrix.0[0]);
        let old: &[f32] = match &self.values {
            ValuesMut::InPlace(values) => values,
            ValuesMut::OutOfPlace { from, .. } => from,
        };
        for (new, old) in new.iter_mut().zip(old) {
            *new = old * decay - *new * size;
        }
        self.values.replace(&new);
    }
}
