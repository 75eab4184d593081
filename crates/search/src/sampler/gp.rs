//! A Gaussian process: the next point is the one with the largest expected improvement.
//!
//! Its cost is limited: of a longer history, [`TRIALS_MAX`] trials are used (the best, and those
//! near the best one), the covariance is fitted to [`FIT_MAX`] of those, and only the newest
//! [`RUNNING_MAX`] running trials count. The model is fitted once for each batch of suggestions,
//! because it depends only on the history, and is not kept afterwards.
//!
//! For running trials, [`FANTASIES`] samples of their possible results are used, so-called
//! fantasies (`posterior.rs`). With several objectives, running trials are assumed to get the
//! predicted results (Ginsbourger et al. 2010, the kriging believer). Failed trials show where
//! others may fail (`failures.rs`), and the times of trials which others are cheap (`cost.rs`).
//!
//! Source: Jones, Schonlau and Welch 1998, Efficient global optimization of expensive black-box
//! functions. The other files name their own sources.

mod acquire;
mod boxes;
mod cost;
mod explain;
mod failures;
mod fit;
mod front;
mod kernel;
mod matrix;
mod output;
mod posterior;
mod region;
mod rprop;
mod warping;

use rand_chacha::rand_core::Rng;

use super::history::EvaluatedTrial;
use super::normal::quantile;
use super::random::rng;
use super::{Context, sobol};
use crate::Assignment;
use acquire::{Improvement, SearchArea};
use cost::CostModel;
pub(super) use explain::explain;
use failures::FailureModel;
use fit::KernelParameters;
use posterior::Posterior;
use region::Region;

/// Maximum number of trials with a result that are used. Of a longer history, half of them are the
/// best trials. The other half are the trials nearest to the best one, among the newest
/// [`NEWEST_MAX`] others.
const TRIALS_MAX: usize = 200;
const NEWEST_MAX: usize = 2_000;
/// Maximum number of trials that are used although they have not reached the rung of comparison,
/// because they were among the worst on a lower rung: the newest ones. They get the worst loss, so
/// that the model does not suggest points near them.
const BAD_MAX: usize = TRIALS_MAX / 4;
/// Maximum number of trials to which the covariance is fitted: half of them are the best, the other
/// half are taken evenly from the others.
const FIT_MAX: usize = 60;
/// Maximum number of running trials that are used: the newest ones.
pub(super) const RUNNING_MAX: usize = 64;

/// Number of samples of the possible results of running trials.
const FANTASIES: u32 = 16;

/// The fitted model, which the suggestions of a batch share.
#[derive(Clone, Debug)]
pub(super) struct Model<'a> {
    /// The trials that are used: those with a result, best first, then the failed ones whose
    /// failure the others predict, then the bad ones from lower rungs. Empty with several
    /// objectives.
    trials: Vec<EvaluatedTrial<'a>>,
    /// The points of these trials.
    points: Vec<&'a [f64]>,
    /// The values and the kernel of each objective.
    outputs: Vec<Output>,
    /// The model of failures, if there are any.
    failures: Option<FailureModel<'a>>,
    /// The model of the times, if the sampler is told them. Only with one objective.
    cost: Option<CostModel<'a>>,
    /// Where to search. With several objectives, everywhere.
    region: Option<Region>,
}

/// The transformed values of one objective at the points, and the parameters of its covariance.
#[derive(Clone, Debug)]
struct Output {
    values: Vec<f64>,
    /// For each value, a variance in addition to the noise of the kernel. It is 0 unless the value
    /// is a forecast.
    variances: Vec<f64>,
    kernel: KernelParameters,
}

impl<'a> Model<'a> {
    /// The model has no points if no trial can be compared yet. [`suggest`] then returns `None`.
    pub(super) fn new(context: &Context<'a>) -> Model<'a> {
        if !context.multi_objective.is_empty() {
            return front::model(context);
        }
        let failures = FailureModel::of(context);
        let predicted_failures = failures
            .as_ref()
            .map_or(&[][..], FailureModel::predicted_failures);
        let bad: Vec<EvaluatedTrial<'a>> = context
            .history
            .bad_on_lower_rungs(context.goal, NEWEST_MAX)
            .take(BAD_MAX)
            .collect();
        let mut trials = select(context, TRIALS_MAX - predicted_failures.len() - bad.len());
        trials.extend_from_slice(predicted_failures);
        trials.extend(bad);
        let points: Vec<&[f64]> = trials.iter().map(|trial| trial.point).collect();
        let chosen = fit_indices(points.len());
        let outputs = vec![Output::new(context, &points, &chosen, &trials, None)];
        Model {
            trials,
            points,
            outputs,
            failures,
            cost: CostModel::of(context),
            region: Region::of(context),
        }
    }
}

impl Output {
    /// - `chosen`: indices of the trials to which the covariance is fitted.
    /// - `acceptable`: with several objectives, a loss that is not bad, see
    ///   [`output::limit_outliers`].
    fn new(
        context: &Context<'_>,
        points: &[&[f64]],
        chosen: &[usize],
        trials: &[EvaluatedTrial<'_>],
        acceptable: Option<f64>,
    ) -> Output {
        let losses = with_penalties(trials);
        let values = match acceptable {
            None => output::warp(&losses),
            Some(acceptable) => output::limit_outliers(&losses, acceptable),
        };
        let fit_points: Vec<&[f64]> = chosen.iter().map(|i| points[*i]).collect();
        let fit_values: Vec<f64> = chosen.iter().map(|i| values[*i]).collect();
        let deviations = trials.iter().map(|t| context.history.deviation(t.number));
        let variances = output::variances(&losses, deviations);
        let fit_variances: Vec<f64> = chosen.iter().map(|i| variances[*i]).collect();
        let axes = context.axes;
        let noise = fit::NOISE;
        let kernel = fit::fit_uncertain(axes, &fit_points, &fit_values, &fit_variances, noise);
        Output {
            values,
            variances,
            kernel,
        }
    }

    /// Values of which none is a forecast.
    fn measured(values: Vec<f64>, kernel: KernelParameters) -> Output {
        Output {
            variances: vec![0.0; values.len()],
            values,
            kernel,
        }
    }
}

/// The new point with the largest expected improvement. `None` if none was found, if the model has
/// no points, or if the covariance is degenerate.
///
/// - `is_new`: whether a trial with these parameters, whose coordinates are also given, would be
///   new.
pub(super) fn suggest(
    context: &Context<'_>,
    model: &Model<'_>,
    number: u32,
    is_new: impl Fn(&Assignment, &[f64]) -> bool,
) -> Option<Assignment> {
    let batch = context.batch.iter().rev().map(|point| &**point);
    let running: Vec<&[f64]> = batch
        .chain(context.history.pending())
        .take(RUNNING_MAX)
        .collect();

    if model.points.is_empty() {
        return None;
    }

    let tried = [&model.points[..], &running].concat();
    let fantasy_draws = match &model.outputs[..] {
        [_] => fantasy_draws(context.seed, number, running.len()),
        _ => Vec::new(),
    };
    let posteriors: Vec<Posterior<'_>> = model
        .outputs
        .iter()
        .map(|output| {
            Posterior::new(
                context.axes,
                &model.points,
                output,
                &running,
                &fantasy_draws,
            )
        })
        .collect::<Option<_>>()?;

    let failures = model.failures.as_ref();
    if let [posterior] = &posteriors[..] {
        let area = SearchArea {
            starts: &model.points[..acquire::CLIMBS.min(model.points.len())],
            region: model.region.as_ref(),
        };
        let acquisition = Improvement {
            posterior,
            failures,
            cost: model.cost.as_ref(),
        };
        return acquire::search(context, area, &acquisition, number, is_new);
    }

    front::suggest(context, &posteriors, failures, &tried, number, is_new)
}

/// Standard normal numbers from which the fantasies are computed: for each fantasy, one for each
/// running trial. They come from Sobol points, so that the numbers of each trial are distributed
/// evenly.
fn fantasy_draws(seed: u64, number: u32, running: usize) -> Vec<Vec<f64>> {
    // "beside", cut to 16 bytes. Another text would change the suggestions for a log (invariant
    // I10).
    let mut rng = rng(b"bonfire:gp:besid", seed, u64::from(number));
    let keys: Vec<u64> = (0..running).map(|_| rng.next_u64()).collect();
    let normal = |(dimension, key): (usize, &u64), sample| {
        let bits = sobol::scrambled(dimension, sample, *key);
        // The argument is never 0 or 1.
        quantile(((bits >> 12) as f64 + 0.5) / (1u64 << 52) as f64)
    };
    let sample = |sample| {
        keys.iter()
            .enumerate()
            .map(|key| normal(key, sample))
            .collect()
    };
    (0..FANTASIES).map(sample).collect()
}

/// A loss for each trial except the failed ones. An infeasible trial gets the worst loss of the
/// feasible ones, plus a penalty that depends on its rank among the infeasible trials and on the
/// range of the other losses.
///
/// Source: Deb 2000, An efficient constraint handling method for genetic algorithms, equation 4
/// (the worst feasible value plus the violation), <https://doi.org/10.1016/S0045-7825(99)00389-8>;
/// by rank, because each metric has its own scale.
fn with_penalties(trials: &[EvaluatedTrial<'_>]) -> Vec<Option<f64>> {
    let losses = || trials.iter().filter_map(|trial| trial.loss);
    let best = losses().fold(f64::INFINITY, f64::min);
    let worst = losses().fold(f64::NEG_INFINITY, f64::max);
    let (worst, range) = match worst - best {
        _ if !worst.is_finite() => (0.0, 1.0),
        range if range > 0.0 && range.is_finite() => (worst, range),
        _ => (worst, worst.abs().max(1.0)),
    };
    let mut violations: Vec<f64> = trials.iter().filter_map(|trial| trial.violation).collect();
    violations.sort_by(f64::total_cmp);
    let penalty = |violation: f64| {
        let rank = violations.partition_point(|other| *other < violation) + 1;
        (worst + range * (rank as f64 / violations.len() as f64)).min(f64::MAX)
    };
    let loss = |trial: &EvaluatedTrial<'_>| trial.loss.or(trial.violation.map(penalty));
    trials.iter().map(loss).collect()
}

/// The trials to use, best first, without failed ones.
fn select<'a>(context: &Context<'a>, count: usize) -> Vec<EvaluatedTrial<'a>> {
    let best = || {
        let best = context.history.best(context.goal);
        best.take_while(|trial| !trial.has_failed())
    };
    if context.history.comparable() <= count {
        return best().collect();
    }

    let mut chosen: Vec<EvaluatedTrial<'a>> = best().take(count / 2).collect();
    let mut numbers: Vec<u32> = chosen.iter().map(|trial| trial.number).collect();
    numbers.sort_unstable();
    let is_other = |trial: &EvaluatedTrial<'_>| {
        !trial.has_failed() && numbers.binary_search(&trial.number).is_err()
    };
    let newest = context
        .history
        .newest_comparable(context.goal)
        .filter(is_other);
    let mut near = nearest(
        context,
        &chosen,
        newest.take(NEWEST_MAX),
        count - chosen.len(),
    );

    let loss = |trial: &EvaluatedTrial<'_>| trial.loss.unwrap_or(f64::INFINITY);
    let violation = |trial: &EvaluatedTrial<'_>| match trial.loss {
        Some(_) => -1.0,
        None => trial.violation.unwrap_or(f64::INFINITY),
    };
    near.sort_by(|a, b| {
        let by_loss = loss(a).total_cmp(&loss(b));
        let by_violation = violation(a).total_cmp(&violation(b));
        by_loss.then(by_violation).then(a.number.cmp(&b.number))
    });
    chosen.extend(near);
    chosen
}

/// At most `count` of `others`: those nearest to the first trial of `chosen`.
fn nearest<'a>(
    context: &Context<'a>,
    chosen: &[EvaluatedTrial<'a>],
    others: impl Iterator<Item = EvaluatedTrial<'a>>,
    count: usize,
) -> Vec<EvaluatedTrial<'a>> {
    let Some(best) = chosen.first() else {
        return others.take(count).collect();
    };
    let squared_distance = |trial: &EvaluatedTrial<'a>| {
        kernel::squared_distance(context.axes, best.point, trial.point)
    };
    let mut others: Vec<(f64, EvaluatedTrial<'a>)> = others
        .map(|trial| (squared_distance(&trial), trial))
        .collect();
    others.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.number.cmp(&b.1.number)));
    others.truncate(count);
    others.into_iter().map(|(_, trial)| trial).collect()
}

/// At most [`FIT_MAX`] of `count` indices: half of them are the first ones, the others are taken
/// evenly from the rest.
fn fit_indices(count: usize) -> Vec<usize> {
    if count <= FIT_MAX {
        return (0..count).collect();
    }
    let head = FIT_MAX / 2;
    let tail = FIT_MAX - head;
    let rest = (0..tail).map(|i| head + i * (count - head) / tail);
    (0..head).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Value};

    /// A sampler for one parameter that has observed trials at these positions, with these values.
    fn search(trials: &[(f64, f64)]) -> Sampler {
        let min = 0.0;
        let max = 1.0;
        let log = false;
        let parameter = Parameter {
            name: "x".into(),
            range: Range::Real { min, max, log },
            when: vec![],
        };
        let space = Space::new(vec![parameter]).unwrap();
        let mut sampler = Sampler::new(SamplerKind::Gp, space, Goal::Minimize, 1).unwrap();
        for (number, (x, value)) in (0..).zip(trials) {
            let parameters = Assignment::from([("x".to_owned(), Value::Real(*x))]);
            let at = 1;
            let value = *value;
            let ending = Ending::Completed;
            sampler.observe(&Event::Created { number, parameters });
            sampler.observe(&Event::Observed { number, at, value });
            sampler.observe(&Event::Ended { number, ending });
        }
        sampler
    }

    #[test]
    fn of_many_trials_the_best_and_those_near_the_best_one_are_used() {
        // Positions and values that are not related.
        let share = |i: u32, by: f64| f64::from(i) * by - libm::floor(f64::from(i) * by);
        let trials: Vec<(f64, f64)> = (0..2_300)
            .map(|i| (share(i, 0.618_033_988), share(i, 0.754_877_666)))
            .collect();
        let sampler = search(&trials);
        let selected = select(&sampler.context(), TRIALS_MAX);
        let found: Vec<u32> = selected.iter().map(|trial| trial.number).collect();

        let mut order: Vec<usize> = (0..trials.len()).collect();
        order.sort_by(|a, b| trials[*a].1.total_cmp(&trials[*b].1));
        let (best, others) = order.split_at(100);
        let mut others = others.to_vec();
        others.sort_unstable();
        let mut near = others.split_off(others.len() - NEWEST_MAX);
        let distance = |i: usize| (trials[i].0 - trials[best[0]].0).abs();
        near.sort_by(|a, b| distance(*a).total_cmp(&distance(*b)));
        near.truncate(100);
        near.sort_by(|a, b| trials[*a].1.total_cmp(&trials[*b].1));
        let expected = best.iter().chain(&near).map(|i| *i as u32);
        assert_eq!(found, expected.collect::<Vec<_>>());

        let few = search(&trials[..TRIALS_MAX]);
        assert_eq!(select(&few.context(), TRIALS_MAX).len(), TRIALS_MAX);
    }

    /// Of the failed trials, only those whose failure the others predict are used, with one
    /// objective and with several.
    #[test]
    fn failures_that_other_trials_do_not_predict_are_ignored() {
        let goals = [Goal::Minimize, Goal::Minimize];
        for goals in [&goals[..1], &goals] {
            let space = search(&[]).space().clone();
            let sampler = Sampler::new(SamplerKind::Gp, space, Goal::Minimize, 1).unwrap();
            let mut sampler = sampler.with_objectives(goals).unwrap();
            let failed = [4, 11, 13, 22, 29, 37];
            for number in 0..40 {
                let x = f64::from(number * 17 % 40) / 40.0;
                let parameters = Assignment::from([("x".to_owned(), Value::Real(x))]);
                sampler.observe(&Event::Created { number, parameters });
                let ending = if failed.contains(&number) {
                    Ending::Failed
                } else {
                    Ending::Completed
                };
                let values = [x, 1.0 - x][..goals.len()].to_vec();
                let at = 1;
                if ending == Ending::Completed {
                    sampler.observe(&Event::ObservedAll { number, at, values });
                }
                sampler.observe(&Event::Ended { number, ending });
            }
            let context = sampler.context();
            let model = Model::new(&context);
            let predicted = model.failures.as_ref().unwrap().predicted_failures().len();
            assert!(predicted <= 1, "{predicted}");
            assert_eq!(model.points.len(), 40 - failed.len() + predicted);
        }
    }

    #[test]
    fn the_fitted_trials_are_the_best_and_some_of_the_others() {
        for count in [0, 1, FIT_MAX, FIT_MAX + 1, TRIALS_MAX] {
            let chosen = fit_indices(count);
            assert_eq!(chosen.len(), count.min(FIT_MAX));
            assert!(chosen.windows(2).all(|pair| pair[0] < pair[1]));
            assert!(chosen.iter().all(|index| *index < count));
        }
    }

    #[track_caller]
    fn check(results: &[(Option<f64>, Option<f64>)], expected: &[Option<f64>]) {
        let trials: Vec<EvaluatedTrial<'_>> = results
            .iter()
            .map(|(loss, violation)| EvaluatedTrial {
                number: 0,
                point: &[],
                loss: *loss,
                violation: *violation,
            })
            .collect();
        assert_eq!(with_penalties(&trials), expected);
    }

    #[test]
    fn infeasible_trials_get_worse_losses_than_feasible_ones() {
        let feasible = |loss| (Some(loss), None);
        let infeasible = |by| (None, Some(by));
        let failed = (None, None);
        let results = [
            feasible(1.0),
            feasible(5.0),
            infeasible(0.1),
            infeasible(9.0),
            infeasible(0.1),
            failed,
        ];
        let found = [1.0, 5.0, 5.0 + 4.0 / 3.0, 9.0, 5.0 + 4.0 / 3.0].map(Some);
        check(&results, &[&found[..], &[None]].concat());
        check(
            &[infeasible(3.0), infeasible(1.0), failed],
            &[Some(1.0), Some(0.5), None],
        );
        check(&[feasible(2.0), infeasible(1.0)], &[Some(2.0), Some(4.0)]);
        check(
            &[feasible(-f64::MAX), feasible(f64::MAX), infeasible(1.0)],
            &[Some(-f64::MAX), Some(f64::MAX), Some(f64::MAX)],
        );
    }
}
