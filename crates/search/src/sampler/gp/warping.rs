//! Transforms ordered axes so that the function varies equally fast at both ends.
//!
//! The position u in [0, 1] becomes 1 - (1 - u^a)^b, the distribution function of Kumaraswamy. If a
//! is above 1, it stretches the upper end. If b is above 1, it stretches the lower end. With a = b
//! = 1 nothing changes.
//!
//! Source: Snoek, Swersky, Zemel and Adams 2014, Input warping for Bayesian optimization of
//! non-stationary functions, <https://arxiv.org/abs/1402.0929>.

/// Positions are kept this far from both ends, where derivatives would be infinite.
const END: f64 = 1e-6;

/// The logarithms of a and b.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Warping {
    pub(super) a: f64,
    pub(super) b: f64,
}

/// The transformed position and its derivatives.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Warped {
    pub(super) position: f64,
    /// The derivatives by the logarithms of a and b.
    pub(super) by_a: f64,
    pub(super) by_b: f64,
}

impl Warping {
    fn is_identity(self) -> bool {
        self.a == 0.0 && self.b == 0.0
    }

    pub(super) fn position(self, u: f64) -> f64 {
        if self.is_identity() {
            return u;
        }
        self.warped(u).position
    }

    /// The transformed position with its derivatives, for fitting the parameters.
    pub(super) fn warped(self, u: f64) -> Warped {
        let u = u.clamp(END, 1.0 - END);
        let a = libm::exp(self.a);
        let b = libm::exp(self.b);
        let log_u = libm::log(u);
        let power = libm::exp(a * log_u);
        let log_rest = libm::log1p(-power);
        let rest = libm::exp(b * log_rest);
        Warped {
            position: 1.0 - rest,
            // b (1 - u^a)^(b - 1) u^a ln u, times a.
            by_a: a * b * libm::exp((b - 1.0) * log_rest) * power * log_u,
            by_b: -b * rest * log_rest,
        }
    }

    /// The derivative by the position.
    pub(super) fn slope(self, u: f64) -> f64 {
        if self.is_identity() {
            return 1.0;
        }
        let u = u.clamp(END, 1.0 - END);
        let a = libm::exp(self.a);
        let b = libm::exp(self.b);
        let log_u = libm::log(u);
        let log_rest = libm::log1p(-libm::exp(a * log_u));
        libm::exp(self.a + self.b + (a - 1.0) * log_u + (b - 1.0) * log_rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_stay_and_slopes_are_derivatives() {
        for (a, b) in [(0.0, 0.0), (0.7, -0.3), (-0.5, 0.2), (1.0, 1.0)] {
            let warping = Warping { a, b };
            assert!(warping.position(0.0) < 1e-3 && warping.position(1.0) > 1.0 - 1e-3);
            for u in [0.1, 0.5, 0.85] {
                let step = 1e-6;
                let derivative = |low: f64, high: f64| (high - low) / (2.0 * step);
                let warped_position = |a: f64, b: f64, u: f64| Warping { a, b }.warped(u).position;
                let warped = warping.warped(u);
                for (found, numeric) in [
                    (
                        warping.slope(u),
                        derivative(
                            warped_position(a, b, u - step),
                            warped_position(a, b, u + step),
                        ),
                    ),
                    (
                        warped.by_a,
                        derivative(
                            warped_position(a - step, b, u),
                            warped_position(a + step, b, u),
                        ),
                    ),
                    (
                        warped.by_b,
                        derivative(
                            warped_position(a, b - step, u),
                            warped_position(a, b + step, u),
                        ),
                    ),
                ] {
                    assert!((found - numeric).abs() < 1e-7, "{found} {numeric}");
                }
            }
        }
    }
}
