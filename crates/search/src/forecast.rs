//! Forecasts the loss that a trial would have after a full training, from its learning curve up to
//! a rung.
//!
//! For each rung, a linear regression predicts how much a trial will still gain, from its loss and
//! from its recent gain. It learns from the trials that went on to the next rung, and their
//! forecasts there are its targets. So the rungs are fitted from the highest to the lowest, and no
//! full training is needed to start. The errors of the regressions say how far early results can be
//! trusted.
//!
//! docs/contributing/decisions/0029 explains how the scheduler `auto` and the samplers use this.

use crate::curves::{Curves, Progress};

/// Without evidence, a trial is expected to gain this share of its recent gain again.
const GAIN_REPEATED: f64 = 0.5;
/// The ridge penalties of the two slopes, in units of the squared spread of a rung: the distance
/// from its best loss to its median one.
const PENALTY_OF_LOSS: f64 = 0.25;
const PENALTY_OF_GAIN: f64 = 0.025;
/// An error of this many spreads is added to those of a regression, so that a fit to few trials
/// does not count as exact.
const PRIOR_ERROR: f64 = 0.5;
/// Differences of losses are limited to this multiple of the distance from the median loss on the
/// first rung to the best loss of all. Otherwise a single diverging trial would determine a
/// regression.
const DIFFERENCE_MAX: f64 = 3.0;

#[derive(Clone, Debug)]
pub(crate) struct Forecast {
    /// One for each rung except the last, where the loss is known.
    rungs: Vec<Regression>,
}

/// What a trial on one rung will still gain.
#[derive(Clone, Copy, Debug, Default)]
struct Regression {
    /// The limits of the inputs, and that of a predicted gain.
    loss_max: f64,
    gain_max: f64,
    /// The line, in addition to [`GAIN_REPEATED`]: a point on it, and its slopes.
    mean: Sample,
    by_loss: f64,
    by_gain: f64,
    /// The sum of the mean squared errors on this rung and all higher ones, without and with
    /// [`PRIOR_ERROR`].
    measured_variance: f64,
    variance: f64,
}

/// A trial that went on to the next rung.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    loss: f64,
    gain: f64,
    /// What it gains up to the end, beyond [`GAIN_REPEATED`].
    further: f64,
}

impl Forecast {
    pub(crate) fn fit(curves: &Curves) -> Forecast {
        let count = curves.targets().len();
        let losses: Vec<Vec<f64>> = (0..count).map(|rung| sorted_losses(curves, rung)).collect();
        let best = losses
            .iter()
            .filter_map(|losses| losses.first().copied())
            .fold(f64::INFINITY, f64::min);
        let first = losses.iter().find_map(|losses| median(losses));
        let gain_max = first.map_or(0.0, |median| DIFFERENCE_MAX * (median - best));
        let mut forecast = Forecast {
            rungs: vec![Regression::default(); count - 1],
        };
        for rung in (0..count - 1).rev() {
            let best = losses[rung].first().copied().unwrap_or(0.0);
            let above = forecast.rungs.get(rung + 1).copied().unwrap_or_default();
            let mut regression = Regression {
                loss_max: best + gain_max,
                gain_max,
                measured_variance: above.measured_variance,
                variance: above.variance,
                ..Regression::default()
            };
            let samples: Vec<Sample> = curves
                .recent(rung + 1)
                .filter_map(|number| {
                    let end = forecast.loss(rung + 1, curves.progress(number, rung + 1)?);
                    Some(regression.sample(curves.progress(number, rung)?, end))
                })
                .collect();
            let spread = median(&losses[rung]).map_or(0.0, |median| median - best);
            regression.fit(&samples, spread);
            forecast.rungs[rung] = regression;
        }

        forecast
    }

    /// The loss after a full training. It is finite, and never worse than the loss so far.
    pub(crate) fn loss(&self, rung: usize, progress: Progress) -> f64 {
        let gain = self.rungs.get(rung).map_or(0.0, |r| r.gain(progress));
        finite_or(progress.loss - gain, progress.loss)
    }

    /// The standard deviation of the errors that forecasts from a rung have had so far.
    pub(crate) fn measured_error(&self, rung: usize) -> f64 {
        let variance = self.rungs.get(rung).map_or(0.0, |r| r.measured_variance);
        finite_or(libm::sqrt(variance), 0.0)
    }

    /// The standard deviation of a forecast from a rung. It is larger than
    /// [`Forecast::measured_error`] while few trials have gone on.
    pub(crate) fn deviation(&self, rung: usize) -> f64 {
        let variance = self.rungs.get(rung).map_or(0.0, |r| r.variance);
        finite_or(libm::sqrt(variance), 0.0)
    }
}

impl Regression {
    /// The limited inputs of a trial, and its gain up to the loss `end`.
    fn sample(&self, progress: Progress, end: f64) -> Sample {
        let gain = progress.gain.min(self.gain_max);
        Sample {
            loss: progress.loss.min(self.loss_max),
            gain,
            further: (progress.loss - end).min(self.gain_max) - GAIN_REPEATED * gain,
        }
    }

    /// Fits the line by ridge regression, and adds its errors to the variances. Without samples
    /// nothing changes.
    fn fit(&mut self, samples: &[Sample], spread: f64) {
        if samples.is_empty() {
            return;
        }

        let count = samples.len() as f64;
        let sum = |of: &dyn Fn(&Sample) -> f64| samples.iter().map(of).sum::<f64>();
        let mean = Sample {
            loss: sum(&|s| s.loss) / count,
            gain: sum(&|s| s.gain) / count,
            further: sum(&|s| s.further) / count,
        };
        let loss = |s: &Sample| s.loss - mean.loss;
        let gain = |s: &Sample| s.gain - mean.gain;
        let further = |s: &Sample| s.further - mean.further;

        // The normal equations: [[a, b], [b, c]] (by_loss, by_gain) = (p, q).
        let a = sum(&|s| loss(s) * loss(s)) + PENALTY_OF_LOSS * spread * spread;
        let b = sum(&|s| loss(s) * gain(s));
        let c = sum(&|s| gain(s) * gain(s)) + PENALTY_OF_GAIN * spread * spread;
        let p = sum(&|s| loss(s) * further(s));
        let q = sum(&|s| gain(s) * further(s));
        // A worse loss may be made up entirely, but never counts as an advantage. A recent gain
        // never counts against a trial.
        let by_loss = finite_or((c * p - b * q) / (a * c - b * b), 0.0).clamp(0.0, 1.0);
        let by_gain = finite_or((q - b * by_loss) / c, 0.0).max(-GAIN_REPEATED);
        let error = |s: &Sample| further(s) - by_loss * loss(s) - by_gain * gain(s);
        let squares = sum(&|s| error(s) * error(s));

        let prior = PRIOR_ERROR * spread;
        self.mean = mean;
        self.by_loss = by_loss;
        self.by_gain = by_gain;
        self.measured_variance += squares / count;
        self.variance += (squares + prior * prior) / count;
    }

    fn gain(&self, progress: Progress) -> f64 {
        let Sample { loss, gain, .. } = self.sample(progress, progress.loss);
        let further = self.mean.further
            + self.by_loss * (loss - self.mean.loss)
            + self.by_gain * (gain - self.mean.gain);
        (GAIN_REPEATED * gain + further).max(0.0).min(self.gain_max)
    }
}

fn sorted_losses(curves: &Curves, rung: usize) -> Vec<f64> {
    let progress = curves.recent(rung).filter_map(|n| curves.progress(n, rung));
    let mut losses: Vec<f64> = progress.map(|progress| progress.loss).collect();
    losses.sort_by(f64::total_cmp);
    losses
}

fn median(sorted: &[f64]) -> Option<f64> {
    sorted.get(sorted.len() / 2).copied()
}

/// Sums of huge losses overflow, and a regression on equal losses divides by zero.
fn finite_or(value: f64, other: f64) -> f64 {
    if value.is_finite() { value } else { other }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Event, Goal};

    /// The forecast after trials with these losses at 1, 2 and 5 units. The rungs are at 2 and 5.
    fn fitted(trials: impl IntoIterator<Item = [f64; 3]>) -> Forecast {
        let mut curves = Curves::new(Goal::Minimize, vec![2, 5]);
        for (number, losses) in (0..).zip(trials) {
            for (at, value) in [1, 2, 5].into_iter().zip(losses) {
                curves.observe(&Event::Observed { number, at, value });
            }
        }
        Forecast::fit(&curves)
    }

    /// 36 trials with the losses 10 to 15 and the gains 0 to 5 on the first rung, and the loss
    /// `end(loss, gain)` on the last.
    fn trials(end: impl Fn(f64, f64) -> f64) -> impl Iterator<Item = [f64; 3]> {
        (0..36).map(move |i| {
            let loss = f64::from(10 + i % 6);
            let gain = f64::from(i / 6);
            [loss + gain, loss, end(loss, gain)]
        })
    }

    #[track_caller]
    fn check(forecast: &Forecast, loss: f64, gain: f64, expected: f64, tolerance: f64) {
        let found = forecast.loss(0, Progress { loss, gain });
        assert!((found - expected).abs() <= tolerance, "{found}");
    }

    #[test]
    fn a_trial_that_still_improves_is_expected_to_overtake_one_that_does_not() {
        let forecast = fitted(trials(|loss, gain| loss - 2.0 * gain));
        check(&forecast, 10.0, 0.0, 10.0, 0.05);
        check(&forecast, 14.0, 4.0, 6.0, 0.05);
        assert!(forecast.measured_error(0) < 0.05);
        assert!(forecast.deviation(0) > forecast.measured_error(0));
    }

    #[test]
    fn early_results_that_say_nothing_give_equal_forecasts_with_large_errors() {
        let forecast = fitted(trials(|loss, gain| 4.0 * ((loss + gain) % 2.0)));
        check(&forecast, 10.0, 0.0, 2.0, 0.1);
        check(&forecast, 15.0, 5.0, 2.0, 0.1);
        assert!((forecast.measured_error(0) - 2.0).abs() < 0.05);
    }

    #[test]
    fn the_last_rung_needs_no_forecast() {
        let forecast = fitted(trials(|loss, _| loss - 1.0));
        let loss = 3.0;
        let gain = 2.0;
        assert_eq!(forecast.loss(1, Progress { loss, gain }), 3.0);
        assert_eq!(forecast.deviation(1), 0.0);
    }

    #[test]
    fn a_diverging_trial_neither_looks_good_nor_spoils_the_forecasts_of_others() {
        let forecast = fitted(trials(|loss, gain| loss - gain).chain([[1e12, 1e9, 1e6]]));
        check(&forecast, 1e9, 1e12, 1e9, 100.0);
        check(&forecast, 12.0, 3.0, 9.0, 1.0);
    }

    #[test]
    fn forecasts_are_finite_for_huge_and_for_equal_losses() {
        let huge = [[f64::MAX, 0.0, -f64::MAX], [f64::MAX, f64::MAX, 1.0]];
        for forecast in [fitted(huge), fitted([[1.0; 3]; 4]), fitted([])] {
            let loss = -f64::MAX;
            let gain = f64::INFINITY;
            assert_eq!(forecast.loss(0, Progress { loss, gain }), loss);
            assert!(forecast.deviation(0).is_finite() && forecast.measured_error(0).is_finite());
        }
    }
}
