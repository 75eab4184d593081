//! The optimisers as operations on tensors.

use burn::tensor::Tensor;

use crate::optimise::optimizer::Rule;

impl Rule {
    /// Returns the new parameters, computed with the same formula as on the CPU. The bits may
    /// differ.
    ///
    /// - `p`, `g`: parameters and gradient.
    /// - `states`: first and second state of the optimiser, which are updated.
    pub(super) fn step(
        self,
        p: Tensor<1>,
        g: Tensor<1>,
        states: &mut [Option<Tensor<1>>; 2],
    ) -> Tensor<1> {
        let decayed = |g: Tensor<1>, decay: f32| {
            if decay == 0.0 {
                g
            } else {
                p.clone().mul_scalar(decay) + g
            }
        };

        let mut moments = |g: &Tensor<1>, betas: [f32; 2]| {
            let new = [g.clone(), g.clone().square()];
            let mut new = new.into_iter().zip(betas).zip(states.iter_mut());
            let mut next = || {
                let ((new, beta), state) = new.next()?;
                let old = state.take()?.mul_scalar(beta);
                let sum = old + new.mul_scalar(1.0 - beta);
                *state = Some(sum.clone());
                Some(sum)
            };
            (next(), next())
        };

        match self {
            Rule::Sgd {
                lr,
                decay,
                momentum,
                nesterov,
                is_first,
            } => {
                let mut g = decayed(g, decay);
                if let Some(momentum) = momentum {
                    let velocity = states[0].take().filter(|_| !is_first);
                    let v = match velocity {
                        Some(v) => v.mul_scalar(momentum) + g.clone(),
                        None => g.clone(),
                    };
                    g = if nesterov {
                        v.clone().mul_scalar(momentum) + g
                    } else {
                        v.clone()
                    };
                    states[0] = Some(v);
                }
                p - g.mul_scalar(lr)
            }
            Rule::Adam {
                lr,
                decay,
                betas,
                factor,
                eps,
            } => {
                let g = decayed(g, decay);
                let (Some(m), Some(v)) = moments(&g, betas) else {
                    return p;
                };
                p - m.mul_scalar(factor * lr) / (v.sqrt() + eps)
            }
            Rule::Adamw {
                lr,
                decay_factor,
                betas,
                corrections: [c1, c2],
                eps,
            } => {
                let (Some(m), Some(v)) = moments(&g, betas) else {
                    return p;
                };
                let change = m.div_scalar(c1) / (v.div_scalar(c2).sqrt() + eps);
                p.mul_scalar(decay_factor) - change.mul_scalar(lr)
            }
        }
    }
}
