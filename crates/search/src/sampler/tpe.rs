//! The tree-structured Parzen estimator (TPE): the next point is the one with the highest ratio of
//! the density of good trials to that of bad ones.
//!
//! Sources: Bergstra et al. 2011, Algorithms for hyper-parameter optimization, section 4; the
//! multivariate form of Falkner et al. 2018 (BOHB), <https://arxiv.org/abs/1807.01774>; settings
//! based on Watanabe 2023, <https://arxiv.org/abs/2304.11127>, and Optuna
//! (<https://doi.org/10.1145/3292500.3330701>), changed where that gave better results on tables of
//! known results.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;

use super::Context;
use super::axes::INACTIVE;
use super::history::EvaluatedTrial;
use super::motpe;
use super::parzen::{Bandwidth, Parzen};
use super::random::rng;
use crate::Assignment;
use crate::space::unit;

/// The share of good trials.
const GOOD_SHARE: f64 = 0.15;
/// Maximum number of good trials.
const GOOD_MAX: usize = 25;
/// Maximum number of bad trials that are used: the newest ones. This limits the cost of a
/// suggestion.
const BAD_MAX: usize = 256;
/// Maximum number of running trials that are used: the newest ones.
const RUNNING_MAX: usize = 128;
/// Number of random points from which the best one is chosen.
const CANDIDATES: usize = 48;
/// Maximum number of rounds of random points to find a new one, without and with requirements on
/// parameters. Requirements may refuse most points.
const ROUNDS: usize = 4;
const ROUNDS_CONSTRAINED: usize = 16;
pub(super) const GOOD_BANDWIDTH: Bandwidth = Bandwidth {
    scale: 0.15,
    inverse_min: 100.0,
    category_floor: 1.0,
};
/// Wider, so that a bad trial also counts against the points near it.
pub(super) const BAD_BANDWIDTH: Bandwidth = Bandwidth {
    scale: 0.3,
    ..GOOD_BANDWIDTH
};

/// The best new point among random ones, or the best of all if none is new.
///
/// At least one trial must have a value, unless there are results of other searches.
pub(super) fn suggest(
    context: &Context<'_>,
    number: u32,
    is_new: impl Fn(&Assignment) -> bool,
) -> Assignment {
    let mut rng = rng(b"bonfire:tpe:0001", context.seed, u64::from(number));
    let (good, mut weights) = good(context);
    let mut bad = bad(context, &good);
    let all_inactive = vec![INACTIVE; context.axes.len()];
    let mut points: Vec<&[f64]> = good.iter().map(|trial| trial.point).collect();
    let mut bad_weights = vec![1.0; bad.len()];

    for (weight, search) in context.prior.useful_searches(context) {
        points.extend(search.good());
        weights.resize(points.len(), weight);
        bad.extend(search.bad());
        bad_weights.resize(bad.len(), weight);
    }

    let good_density = Parzen::new(context.axes, points, weights, &all_inactive, GOOD_BANDWIDTH);
    // With several objectives, other points of the front may be near a bad trial. So it counts only
    // against the points very close to it.
    let bandwidth = if context.multi_objective.is_empty() {
        BAD_BANDWIDTH
    } else {
        GOOD_BANDWIDTH
    };
    let bad_density = Parzen::new(context.axes, bad, bad_weights, &all_inactive, bandwidth);
    let mut scratch = Vec::new();

    // Whether the point is new, its score, and the point.
    let mut best: Option<(bool, f64, Assignment)> = None;
    let rounds = if context.is_constrained {
        ROUNDS_CONSTRAINED
    } else {
        ROUNDS
    };
    for _ in 0..rounds {
        for _ in 0..CANDIDATES {
            let (point, coordinates) = draw(context, &good_density, &mut rng);
            let score = good_density.log_density(&coordinates, &mut scratch)
                - bad_density.log_density(&coordinates, &mut scratch);
            // If a new point has a higher score, this one need not be checked.
            if best.as_ref().is_some_and(|best| best.0 && best.1 >= score) {
                continue;
            }
            let new = is_new(&point);
            if best
                .as_ref()
                .is_none_or(|best| (best.0, best.1) < (new, score))
            {
                best = Some((new, score, point));
            }
        }
        if best.as_ref().is_some_and(|best| best.0) {
            break;
        }
    }

    best.map(|(_, _, point)| point).unwrap_or_default()
}

/// The best trials, best first, and their weights. A failed trial is never good. An infeasible one
/// is only used if there are too few others.
fn good<'a>(context: &Context<'a>) -> (Vec<EvaluatedTrial<'a>>, Vec<f64>) {
    let comparable = context.history.comparable();
    if !context.multi_objective.is_empty() {
        let count = libm::ceil(motpe::GOOD_SHARE * comparable as f64) as usize;
        return motpe::good(context, count.clamp(1, GOOD_MAX));
    }
    let count = libm::ceil(GOOD_SHARE * comparable as f64) as usize;
    let count = count.clamp(1, GOOD_MAX);
    let best = context.history.best(context.goal);
    let valued = best.take_while(|trial| !trial.has_failed());
    let good: Vec<EvaluatedTrial<'a>> = valued.take(count).collect();
    // Better trials have larger weights. Their mean is about 1, the weight of the prior: Watanabe
    // 2023, section 3.2.
    let count = good.len();
    let weights = (0..count).map(|i| 2.0 * (count - i) as f64 / count as f64);
    (good, weights.collect())
}

/// A random point with the density of the good trials, and its coordinates.
fn draw(
    context: &Context<'_>,
    good_density: &Parzen<'_>,
    rng: &mut ChaCha8Rng,
) -> (Assignment, Vec<f64>) {
    let kernel = good_density.select_kernel(unit(rng.next_u64()));
    context
        .axes
        .decode_with_coordinates(context.space, |d| good_density.draw(kernel, d, rng))
}

/// The trials that are not good: the newest ones, and the running ones, as if they had bad results
/// (the constant liar of Ginsbourger et al. 2010). If trials are compared on a rung, those that did
/// not reach it are bad, too. Otherwise the model would continue to suggest points near them.
fn bad<'a>(context: &Context<'a>, good: &[EvaluatedTrial<'_>]) -> Vec<&'a [f64]> {
    let mut numbers: Vec<u32> = good.iter().map(|trial| trial.number).collect();
    numbers.sort_unstable();
    let is_bad = |trial: &EvaluatedTrial<'_>| numbers.binary_search(&trial.number).is_err();
    let newest = context
        .history
        .newest(context.goal)
        .filter(is_bad)
        .take(BAD_MAX);
    let mut bad: Vec<&[f64]> = newest.map(|trial| trial.point).collect();
    let batch = context.batch.iter().rev().map(|point| &**point);
    bad.extend(batch.chain(context.history.pending()).take(RUNNING_MAX));
    bad
}
