//! Gradient ascent that uses only the signs of derivatives, with a step length for each coordinate.
//!
//! Source: Igel and Huesken 2003, Empirical evaluation of the improved Rprop learning algorithms
//! (iRprop-).

/// The factors for a step length if the derivative keeps its sign, and if the sign changes.
const GROWTH: f64 = 1.2;
const SHRINK: f64 = 0.5;

/// The state of the ascent: the next step length of each coordinate.
#[derive(Clone, Debug)]
pub(super) struct Rprop {
    lengths: Vec<f64>,
    /// The derivatives of the last step.
    last_slopes: Vec<f64>,
    min: f64,
    max: f64,
}

impl Rprop {
    pub(super) fn new(count: usize, first: f64, min: f64, max: f64) -> Rprop {
        Rprop {
            lengths: vec![first; count],
            last_slopes: vec![0.0; count],
            min,
            max,
        }
    }

    /// The step of each coordinate for these derivatives. It is 0 if a derivative is 0, changed its
    /// sign, or is NaN.
    pub(super) fn next(&mut self, mut slopes: Vec<f64>) -> Vec<f64> {
        let mut steps = Vec::with_capacity(slopes.len());
        for (i, slope) in slopes.iter_mut().enumerate() {
            let product = *slope * self.last_slopes[i];
            if product > 0.0 {
                self.lengths[i] = f64::min(self.lengths[i] * GROWTH, self.max);
            } else if product < 0.0 {
                self.lengths[i] = f64::max(self.lengths[i] * SHRINK, self.min);
                *slope = 0.0; // do not move in this step
            }
            let sign = f64::from(i8::from(*slope > 0.0) - i8::from(*slope < 0.0));
            steps.push(sign * self.lengths[i]);
        }
        self.last_slopes = slopes;
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_grow_until_the_slope_turns() {
        let mut rprop = Rprop::new(2, 0.5, 0.1, 0.65);
        assert_eq!(rprop.next(vec![3.0, 0.0]), [0.5, 0.0]);
        assert_eq!(rprop.next(vec![1.0, -2.0]), [0.6, -0.5]);
        assert_eq!(rprop.next(vec![9.0, -1.0]), [0.65, -0.6]);
        // The sign changes: the coordinate stays once, then it goes back with half the step.
        assert_eq!(rprop.next(vec![-1.0, f64::NAN]), [0.0, 0.0]);
        assert_eq!(rprop.next(vec![-1.0, -1.0]), [-0.325, -0.6]);
    }

    #[test]
    fn the_maximum_of_a_parabola_is_found() {
        let mut rprop = Rprop::new(1, 0.5, 1e-6, 2.0);
        let mut x = -7.0;
        for _ in 0..60 {
            x += rprop.next(vec![3.0 - x])[0];
        }
        assert!((x - 3.0).abs() < 1e-4, "{x}");
    }
}
