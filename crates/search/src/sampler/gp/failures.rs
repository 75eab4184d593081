//! The probability that a trial does not fail. It is learned from the failures so far, like a
//! constraint that is not known in advance.
//!
//! A separate Gaussian process is fitted to the newest trials, with the values 1 for success and -1
//! for failure. The probability of success is that of a value above 0, and the expected improvement
//! is multiplied by it. For each failed trial, the other trials predict whether it fails. If they
//! do, its parameters caused the failure, and it also gets the worst value in the model of the
//! losses. Otherwise that model would be too optimistic near it. If failures do not depend on the
//! parameters, they are not predicted, and do not affect the losses.
//!
//! Sources: Rasmussen and Williams 2006, Gaussian processes for machine learning, section 6.5
//! (least-squares classification) and equation 5.12 (leave-one-out); Gelbart, Snoek and Adams 2014,
//! Bayesian optimization with unknown constraints, equation 6 (the product),
//! <https://arxiv.org/abs/1403.5607>.

use super::fit;
use super::output::standardise;
use super::posterior::Posterior;
use super::{FIT_MAX, Output, TRIALS_MAX};
use crate::sampler::axes::Axes;
use crate::sampler::history::EvaluatedTrial;
use crate::sampler::normal::{log_below, log_below_slope};
use crate::sampler::{Context, evenly};

/// Maximum number of failed trials that get the worst loss: the newest ones.
const PREDICTED_MAX: usize = TRIALS_MAX / 4;

/// The model of failures.
#[derive(Clone, Debug)]
pub(super) struct FailureModel<'a> {
    /// `None` if the covariance is degenerate. Then success is assumed.
    posterior: Option<Posterior<'a>>,
    /// The value 0 on the scale of the process, whose values are standardised.
    zero: f64,
    /// The failed trials whose failure the other trials predict, newest first.
    predicted_failures: Vec<EvaluatedTrial<'a>>,
}

impl<'a> FailureModel<'a> {
    /// Returns `None` if no trial has failed, or if all have.
    pub(super) fn of(context: &Context<'a>) -> Option<FailureModel<'a>> {
        // All trials count, and not only those that can be compared.
        let newest = context.history.newest(context.goal).take(TRIALS_MAX);
        FailureModel::fit(context.axes, &newest.collect::<Vec<_>>())
    }

    /// Fits the process to trials, newest first.
    fn fit(axes: &'a Axes, trials: &[EvaluatedTrial<'a>]) -> Option<FailureModel<'a>> {
        let (failed, others): (Vec<usize>, Vec<usize>) =
            (0..trials.len()).partition(|i| trials[*i].has_failed());
        if failed.is_empty() || others.is_empty() {
            return None;
        }

        let value_of = |trial: &EvaluatedTrial<'_>| if trial.has_failed() { -1.0 } else { 1.0 };
        let mut values: Vec<f64> = trials.iter().map(value_of).collect();
        let (mean, deviation) = standardise(&mut values);
        let zero = -mean / deviation;
        let points: Vec<&[f64]> = trials.iter().map(|trial| trial.point).collect();

        // Half of the trials for the fit have failed, if there are enough of both kinds.
        let failed_for_fit = failed.len().min(FIT_MAX / 2);
        let failed_for_fit = evenly(
            &failed,
            failed_for_fit.max(FIT_MAX.saturating_sub(others.len())),
        );
        let others_for_fit = evenly(&others, FIT_MAX - failed_for_fit.len());
        let chosen = failed_for_fit.iter().chain(&others_for_fit).copied();
        let (fit_points, fit_values): (Vec<&[f64]>, Vec<f64>) =
            chosen.map(|i| (points[i], values[i])).unzip();
        let kernel = fit::fit(axes, &fit_points, &fit_values, fit::NOISE_OF_LABELS);
        let output = Output::measured(values, kernel);
        let posterior = Posterior::new(axes, &points, &output, &[], &[]);
        // The limit is at most 0, so that failures are not predicted only because most trials fail.
        let is_predicted = |i: usize| {
            posterior.as_ref().is_none_or(|posterior| {
                posterior.leave_one_out_mean(i, output.values[i]) < zero.min(0.0)
            })
        };

        let predicted_failures = failed
            .into_iter()
            .filter(|i| is_predicted(*i))
            .take(PREDICTED_MAX)
            .map(|i| trials[i])
            .collect();
        Some(FailureModel {
            posterior,
            zero,
            predicted_failures,
        })
    }

    pub(super) fn predicted_failures(&self) -> &[EvaluatedTrial<'a>] {
        &self.predicted_failures
    }
}

impl FailureModel<'_> {
    /// The logarithm of the probability of success.
    pub(super) fn log_success(&self, point: &[f64]) -> f64 {
        let Some(posterior) = &self.posterior else {
            return 0.0;
        };
        let (mean, variance) = posterior.predict(point);
        log_below((mean - self.zero) / libm::sqrt(variance + posterior.noise))
    }

    /// Same as [`FailureModel::log_success`], with its gradient by the continuous coordinates,
    /// which is 0 on all other axes.
    pub(super) fn log_success_and_gradient(&self, point: &[f64]) -> (f64, Vec<f64>) {
        let Some(posterior) = &self.posterior else {
            return (0.0, vec![0.0; point.len()]);
        };
        posterior.function_and_gradient(point, |mean, variance| {
            let variance = variance + posterior.noise;
            let deviation = libm::sqrt(variance);
            let z = (mean - self.zero) / deviation;
            let by_z = log_below_slope(z);
            let by_variance = -0.5 * by_z * z / variance;
            (log_below(z), by_z / deviation, by_variance)
        })
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::Rng;

    use super::*;
    use crate::sampler::random::rng;
    use crate::{
        Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Scheduler, SchedulerKind,
        Space, Value,
    };

    fn space(dimensions: usize) -> Space {
        let parameter = |d| Parameter {
            name: format!("x{d}"),
            range: Range::Real {
                min: 0.0,
                max: 1.0,
                log: false,
            },
            when: vec![],
        };
        Space::new((0..dimensions).map(parameter).collect()).unwrap()
    }

    /// Points that fill the unit cube evenly.
    ///
    /// Source: Roberts 2018, The unreasonable effectiveness of quasirandom sequences.
    fn points(count: u32, dimensions: usize) -> Vec<Vec<f64>> {
        // The root of x^(d+1) = x + 1.
        let mut root: f64 = 1.5;
        for _ in 0..60 {
            root = libm::pow(1.0 + root, 1.0 / (dimensions as f64 + 1.0));
        }
        let coordinate = |i: u32, d: usize| {
            let x = 0.5 + f64::from(i) * libm::pow(root, -(d as f64 + 1.0));
            x - libm::floor(x)
        };
        let point = |i| (0..dimensions).map(|d| coordinate(i, d)).collect();
        (1..=count).map(point).collect()
    }

    fn trials(
        points: &[Vec<f64>],
        fails: impl Fn(usize, &[f64]) -> bool,
    ) -> Vec<EvaluatedTrial<'_>> {
        let trial = |(i, point): (usize, &'_ Vec<f64>)| EvaluatedTrial {
            number: i as u32,
            point: &points[i],
            loss: (!fails(i, point)).then_some(i as f64),
            violation: None,
        };
        points.iter().enumerate().map(trial).collect()
    }

    fn fails_beyond_line(point: &[f64]) -> bool {
        point[0] + point[1] > 1.1
    }

    #[test]
    fn the_region_that_fails_is_learned() {
        let axes = Axes::of(&space(2));
        let points = points(40, 2);
        let trials = trials(&points, |_, point| fails_beyond_line(point));
        let model = FailureModel::fit(&axes, &trials).unwrap();
        for (at, low, high) in [
            ([0.2, 0.2], 0.97, 1.0),
            ([0.4, 0.4], 0.9, 1.0),
            ([0.7, 0.7], 0.0, 0.1),
            ([0.9, 0.9], 0.0, 0.05),
        ] {
            let chance = libm::exp(model.log_success(&at));
            assert!((low..=high).contains(&chance), "{at:?}: {chance}");
        }
        let failed = trials.iter().filter(|trial| trial.has_failed()).count();
        let predicted = model.predicted_failures();
        assert!(
            10 * predicted.len() >= 9 * failed,
            "{predicted:?} of {failed}"
        );
        assert!(predicted.iter().all(|trial| fails_beyond_line(trial.point)));
    }

    /// The number of failures that the other trials predict, and the number of all failures.
    fn count_predicted(
        count: u32,
        dimensions: usize,
        fails: impl Fn(usize) -> bool,
    ) -> (usize, usize) {
        let axes = Axes::of(&space(dimensions));
        let points = points(count, dimensions);
        let trials = trials(&points, |i, _| fails(i));
        let model = FailureModel::fit(&axes, &trials).unwrap();
        let failed = trials.iter().filter(|trial| trial.has_failed()).count();
        (model.predicted_failures().len(), failed)
    }

    /// Whether trial `i` is selected at random, with a probability of `1 / one_in`.
    fn at_random(i: usize, one_in: u64) -> bool {
        let mut rng = rng(b"test:test:test:1", 3, i as u64);
        rng.next_u64().is_multiple_of(one_in)
    }

    #[test]
    fn failures_without_a_pattern_are_not_predicted() {
        for (count, dimensions) in [(11, 4), (20, 4), (40, 6), (12, 1)] {
            for failing in [0, 5, 10] {
                let found = count_predicted(count, dimensions, |i| i == failing);
                assert_eq!(found, (0, 1), "{failing} of {count} in {dimensions}");
            }
        }
        // A fifth to a quarter of the trials fail, without a pattern.
        for (count, dimensions) in [(60, 2), (60, 6), (100, 4), (150, 6)] {
            let (found, failed) = count_predicted(count, dimensions, |i| (i * i + i / 3) % 9 < 2);
            assert!(5 * failed >= count as usize, "{failed} of {count}");
            assert!(
                5 * found <= failed,
                "{count} in {dimensions}: {found} of {failed}"
            );
        }
    }

    #[test]
    fn most_failures_without_a_pattern_are_not_predicted_even_if_most_trials_fail() {
        let (found, failed) = count_predicted(100, 4, |i| !at_random(i, 3));
        assert!(failed > 55, "{failed}");
        assert!(2 * found <= failed, "{found} of {failed}");
    }

    /// Trials that did not reach the rung of comparison have not failed, so the model must count
    /// them as successes.
    #[test]
    fn trials_below_the_rung_of_comparison_count_as_successes() {
        let min = 1;
        let max = 9;
        let eta = 3;
        let kind = SchedulerKind::Asha { min, max, eta };
        let scheduler = Scheduler::new(kind, Goal::Minimize, max).unwrap();
        let sampler = Sampler::new(SamplerKind::Gp, space(2), Goal::Minimize, 1).unwrap();
        let mut sampler = sampler.with_scheduler(&scheduler).unwrap();

        for (number, point) in (0..).zip(points(200, 2)) {
            let named = point.iter().enumerate();
            let parameters = named
                .map(|(d, x)| (format!("x{d}"), Value::Real(*x)))
                .collect();
            sampler.observe(&Event::Created { number, parameters });
            let value = f64::from(number);
            for at in match number % 20 {
                0 => vec![1, 3, 9],
                _ => vec![1],
            } {
                sampler.observe(&Event::Observed { number, at, value });
            }
            if at_random(number as usize, 10) {
                let ending = Ending::Failed;
                sampler.observe(&Event::Ended { number, ending });
            }
        }

        let context = sampler.context();
        let failed = context.history.evaluated() - context.history.valued();
        let compared = context.history.comparable() - failed;
        assert!(
            (12..30).contains(&failed) && compared <= 10,
            "{failed} {compared}"
        );
        let model = FailureModel::of(&context).unwrap();
        assert!(
            4 * model.predicted_failures().len() <= failed,
            "{:?}",
            model.predicted_failures()
        );

        for at in [[0.2, 0.8], [0.5, 0.5], [0.9, 0.1], [0.3, 0.3], [0.7, 0.6]] {
            let chance = libm::exp(model.log_success(&at));
            assert!((0.75..=1.0).contains(&chance), "{at:?}: {chance}");
        }
    }

    #[test]
    fn there_is_no_model_without_failures_or_without_successes() {
        let axes = Axes::of(&space(2));
        let points = points(12, 2);
        for fails in [true, false] {
            assert!(FailureModel::fit(&axes, &trials(&points, |_, _| fails)).is_none());
        }
        assert!(FailureModel::fit(&axes, &[]).is_none());
    }

    #[test]
    fn the_gradient_is_the_derivative() {
        let axes = Axes::of(&space(2));
        let points = points(30, 2);
        let trials = trials(&points, |_, point| fails_beyond_line(point));
        let model = FailureModel::fit(&axes, &trials).unwrap();
        for at in [[0.3, 0.6], [0.52, 0.61], [0.8, 0.95]] {
            let (chance, gradient) = model.log_success_and_gradient(&at);
            assert_eq!(chance, model.log_success(&at));
            for d in 0..2 {
                let by = |step: f64| {
                    let mut moved = at;
                    moved[d] += step;
                    model.log_success(&moved)
                };
                let numeric = (by(1e-6) - by(-1e-6)) / 2e-6;
                let difference = (gradient[d] - numeric).abs();
                assert!(
                    difference < 1e-5 * numeric.abs().max(1.0),
                    "{at:?}: {gradient:?} {numeric}"
                );
            }
        }
    }

    /// The prediction with one trial left out must equal that of a process without this trial.
    #[test]
    fn leave_one_out_equals_a_process_without_the_trial() {
        let axes = Axes::of(&space(2));
        let points = points(9, 2);
        let points: Vec<&[f64]> = points.iter().map(Vec::as_slice).collect();
        let values: Vec<f64> = (0..9).map(|i| libm::sin(f64::from(i))).collect();
        let kernel = fit::fit(&axes, &points, &values, fit::NOISE);
        let output = |values: &[f64]| Output::measured(values.to_vec(), kernel.clone());
        let all = Posterior::new(&axes, &points, &output(&values), &[], &[]).unwrap();
        for i in 0..9 {
            let mut points = points.clone();
            let mut others = values.clone();
            let point = points.remove(i);
            let value = others.remove(i);
            let without = Posterior::new(&axes, &points, &output(&others), &[], &[]).unwrap();
            let (expected, _) = without.predict(point);
            let found = all.leave_one_out_mean(i, value);
            assert!((found - expected).abs() < 1e-9, "{i}: {found} {expected}");
        }
    }

    #[test]
    fn trials_for_the_fit_are_chosen_evenly() {
        let all: Vec<usize> = (0..100).collect();
        assert_eq!(evenly(&all, 4), [0, 25, 50, 75]);
        assert_eq!(evenly(&all[..3], 4), [0, 1, 2]);
        assert_eq!(evenly(&all, 0), [0; 0]);
    }
}
