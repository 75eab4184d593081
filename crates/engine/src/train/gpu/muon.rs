//! Muon as operations on tensors.

use std::ops::Range;

use bonfire_spec::spec::OptimizerSpec;
use burn::tensor::Tensor;

use super::end_fusion;
use crate::kernels::orthogonalize_tensor;
use crate::numbers::flat::Entry;
use crate::optimise::muon::{HiddenMatrix, MOMENTUM};

/// The flat vectors before a step.
pub(super) struct MuonStep<'a> {
    pub spec: &'a OptimizerSpec,
    pub lr: f64,
    pub weights: Tensor<1>,
    pub gradient: Tensor<1>,
    pub momentum: Tensor<1>,
}

impl MuonStep<'_> {
    /// Replaces the hidden matrices in the weights and in the first state that AdamW has computed.
    pub fn replace_matrices(self, entries: &[Entry], of_adamw: [Tensor<1>; 2]) -> [Tensor<1>; 2] {
        let device = self.weights.device();
        let share = self.gradient.mul_scalar(1.0 - MOMENTUM);
        let momentum = self.momentum.mul_scalar(MOMENTUM) + share.clone();
        let direction = momentum.clone().mul_scalar(MOMENTUM) + share;
        end_fusion(&device);

        let part = |vector: &Tensor<1>, range: &Range<usize>| {
            vector.clone().narrow(0, range.start, range.len())
        };
        let unchanged = |range: Range<usize>| {
            (!range.is_empty()).then(|| of_adamw.each_ref().map(|vector| part(vector, &range)))
        };
        let mut parts = Vec::new();
        let mut done = 0;
        for entry @ Entry { range, .. } in entries {
            let Some(matrix) = HiddenMatrix::of(self.spec, entry) else {
                continue;
            };
            let [decay, size] = matrix.factors(self.spec, self.lr);
            let update = orthogonalize_tensor(part(&direction, range).reshape(matrix.0));
            let update = update.reshape([range.len()]).mul_scalar(size);
            let weights = part(&self.weights, range).mul_scalar(decay) - update;
            parts.extend(unchanged(done..range.start));
            parts.push([weights, part(&momentum, range)]);
            done = range.end;
        }
        parts.extend(unchanged(done..self.weights.dims()[0]));
        end_fusion(&device);

        [0, 1].map(|of| Tensor::cat(parts.iter().map(|both| both[of].clone()).collect(), 0))
    }
}
