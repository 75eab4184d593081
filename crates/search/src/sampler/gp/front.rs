//! Several objectives: one Gaussian process for each, and the point with the largest expected
//! hypervolume improvement.
//!
//! The front is computed from the means of the processes at the trials, so that noise does not
//! count as progress. Running trials are included with their predicted results. The reference point
//! is a tenth of the range beyond the worst of all values, and not only of those on the front: an
//! early front is seldom complete, and points beyond its ends would not count.
//!
//! Source: Emmerich, Deutz and Klinkenberg 2011, Hypervolume-based expected improvement,
//! <https://doi.org/10.1109/CEC.2011.5949880>. The other files name their own sources.

use rand_chacha::rand_core::Rng;

use super::acquire::SearchArea;
use super::boxes::{Boxes, Normal};
use super::failures::FailureModel;
use super::posterior::Posterior;
use super::{Model, Output, acquire, fit_indices};
use crate::Assignment;
use crate::front::FrontScan;
use crate::sampler::Context;
use crate::sampler::history::EvaluatedTrial;
use crate::sampler::multi_objective::{MultiObjective, least_crowded};
use crate::sampler::random::rng;
use crate::space::unit;
use crate::volume::Losses;
use crate::{Goal, OBJECTIVES_MAX};

/// Maximum number of trials with a result that are used, by the number of objectives: half of them
/// are the best, the other half are the newest others. Two or three processes with this many trials
/// take about as long as one process for a single objective.
const TRIALS_MAX: [usize; OBJECTIVES_MAX + 1] = [200, 200, 120, 100];
/// Maximum number of points of the front from which the improvement is computed: the least crowded
/// ones.
const FRONT_MAX: usize = 32;
/// The distance of the reference point from the worst values, relative to their range.
const MARGIN: f64 = 0.1;

/// Fits the model for several objectives.
pub(super) fn model<'a>(context: &Context<'a>) -> Model<'a> {
    let multi_objective = context.multi_objective;
    let failures = FailureModel::of(context);
    let predicted_failures = failures
        .as_ref()
        .map_or(&[][..], FailureModel::predicted_failures);
    let count = TRIALS_MAX[multi_objective.objectives()];
    let predicted_failures = &predicted_failures[..predicted_failures.len().min(count / 4)];
    let mut trials = select(context, count - predicted_failures.len());
    trials.extend_from_slice(predicted_failures);
    let points: Vec<&[f64]> = trials.iter().map(|trial| trial.point).collect();
    let chosen = fit_indices(points.len());
    let acceptable = worst_on_front(context);

    let outputs = (0..multi_objective.objectives()).map(|objective| {
        let loss = |trial: &EvaluatedTrial<'a>| {
            let losses = multi_objective.losses(trial.number);
            Some(losses?[objective])
        };
        let trials: Vec<EvaluatedTrial<'_>> = trials
            .iter()
            .map(|trial| EvaluatedTrial {
                loss: trial.loss.and_then(|_| loss(trial)),
                ..*trial
            })
            .collect();
        Output::new(
            context,
            &points,
            &chosen,
            &trials,
            Some(acceptable[objective]),
        )
    });
    let outputs = outputs.collect();

    Model {
        trials: Vec::new(),
        points,
        outputs,
        failures,
        cost: None,
        region: None,
    }
}

/// The worst loss on the front for each objective. Such a loss is still acceptable, because the
/// trial is better in other objectives.
fn worst_on_front(context: &Context<'_>) -> Losses {
    let mut worst = [f64::NEG_INFINITY; OBJECTIVES_MAX];
    let sorted = MultiObjective::sorted(context, 1);
    for member in sorted.fronts.iter().flatten() {
        for (worst, loss) in worst.iter_mut().zip(member.losses) {
            *worst = worst.max(loss);
        }
    }
    worst
}

/// The trials to use, best first, without failed ones.
fn select<'a>(context: &Context<'a>, count: usize) -> Vec<EvaluatedTrial<'a>> {
    let all = context.history.valued();
    let best = if all <= count { count } else { count / 2 };
    let mut trials = MultiObjective::sorted(context, best).best_first();
    trials.truncate(best);
    let mut numbers: Vec<u32> = trials.iter().map(|trial| trial.number).collect();
    numbers.sort_unstable();
    let is_other = |trial: &EvaluatedTrial<'_>| {
        !trial.has_failed() && numbers.binary_search(&trial.number).is_err()
    };
    let newest = context.history.newest(context.goal).filter(is_other);
    let room = count - trials.len();
    trials.extend(newest.take(room));
    trials
}

/// The new point with the largest expected hypervolume improvement.
///
/// - `tried`: the points of the model, then those of running trials. The posteriors have a mean at
///   each of them.
pub(super) fn suggest(
    context: &Context<'_>,
    posteriors: &[Posterior<'_>],
    failures: Option<&FailureModel<'_>>,
    tried: &[&[f64]],
    number: u32,
    is_new: impl Fn(&Assignment, &[f64]) -> bool,
) -> Option<Assignment> {
    let objectives = posteriors.len();
    let mean = |i: usize| {
        let mut means = [0.0; OBJECTIVES_MAX];
        for (mean, posterior) in means.iter_mut().zip(posteriors) {
            *mean = posterior.means[i] + 0.0;
        }
        means
    };
    let means: Vec<Losses> = (0..tried.len()).map(mean).collect();
    let front = front(&means);
    let losses: Vec<Losses> = front.iter().map(|i| means[*i]).collect();
    let reference = reference(&means, objectives);
    let boxes = Boxes::of(&losses, &reference, objectives);

    let score = |point: &[f64]| {
        let normal = |posterior: &Posterior<'_>| -> Normal {
            let (mean, variance) = posterior.predict(point);
            (mean, libm::sqrt(variance))
        };
        let mut normals = [(0.0, 1.0); OBJECTIVES_MAX];
        for (objective, posterior) in normals.iter_mut().zip(posteriors) {
            *objective = normal(posterior);
        }
        let log = boxes.log_expected_improvement(&normals[..objectives]);
        failures.map_or(log, |failures| log + failures.log_success(point))
    };

    // Climbs start at random points of the front.
    let mut rng = rng(b"bonfire:gp:front", context.seed, u64::from(number));
    let mut starts: Vec<&[f64]> = front.iter().map(|i| tried[*i]).collect();
    let count = acquire::CLIMBS.min(starts.len());
    for i in 0..count {
        let remaining = starts.len() - i;
        starts.swap(i, i + (unit(rng.next_u64()) * remaining as f64) as usize);
    }

    let area = SearchArea {
        starts: &starts[..count],
        region: None,
    };
    acquire::search(context, area, &score, number, is_new)
}

/// The indices of the points on the Pareto front, without duplicates. At most [`FRONT_MAX`].
fn front(points: &[Losses]) -> Vec<usize> {
    let rank = |loss: f64| Goal::Minimize.rank(loss);
    let mut order: Vec<usize> = (0..points.len()).collect();
    order.sort_by_key(|i| points[*i].map(rank));
    order.dedup_by_key(|i| points[*i].map(rank));
    let mut scan = FrontScan::default();
    order.retain(|i| scan.add(points[*i].map(rank)));
    least_crowded(order, FRONT_MAX, |i| points[*i])
}

/// The reference point for the hypervolume. It is 1 for unused objectives.
fn reference(points: &[Losses], objectives: usize) -> Losses {
    let mut reference = [1.0; OBJECTIVES_MAX];
    for (objective, limit) in reference.iter_mut().enumerate().take(objectives) {
        let values = || points.iter().map(|point| point[objective]);
        let best = values().fold(f64::INFINITY, f64::min);
        let worst = values().fold(f64::NEG_INFINITY, f64::max);
        // If all values are the same, any reference beyond them is suitable.
        let range = (worst - best).max(1e-6);
        *limit = worst + MARGIN * range;
    }
    reference
}
