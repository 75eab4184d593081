//! TPE for several objectives (MOTPE): selects the good trials and their weights. The rest is in
//! `tpe.rs`.
//!
//! The good trials are the first fronts. If a front does not fit completely, its points that
//! together dominate the largest volume are selected. The weight of a point is the volume that it
//! alone dominates.
//!
//! Source: Ozaki et al. 2022, Multiobjective tree-structured Parzen estimator, sections 4.2 and
//! 4.3, <https://doi.org/10.1613/jair.1.13188>; greedy selection as in Bader and Zitzler 2011,
//! HypE, section 3.1.

use super::Context;
use super::history::EvaluatedTrial;
use super::multi_objective::{MultiObjective, ScoredTrial, least_crowded};
use crate::OBJECTIVES_MAX;
use crate::volume::{Losses, volume};

/// The share of good trials, as in the paper.
pub(super) const GOOD_SHARE: f64 = 0.1;
/// Maximum number of trials of a front from which the good ones are selected. The least crowded
/// ones are used.
const CANDIDATES_MAX: usize = 100;
/// How far the reference point lies beyond the worst value of each objective, relative to the range
/// of its values.
const MARGIN: f64 = 0.1;
/// The smallest weight of a good trial, where the mean is 1. A point that equals another one
/// dominates nothing alone, but is still good.
const WEIGHT_MIN: f64 = 0.1;

/// At most `count` good trials, and their weights with a mean of 1.
pub(super) fn good<'a>(context: &Context<'a>, count: usize) -> (Vec<EvaluatedTrial<'a>>, Vec<f64>) {
    let sorted = MultiObjective::sorted(context, count);
    let mut good: Vec<ScoredTrial<'a>> = Vec::new();
    for front in sorted.fronts {
        let room = count - good.len();
        if front.len() <= room {
            good.extend(front);
        } else {
            let front = least_crowded(front, CANDIDATES_MAX, |scored| scored.losses);
            let losses: Vec<Losses> = front.iter().map(|scored| scored.losses).collect();
            let chosen = most_dominating(&scaled(&losses), room);
            good.extend(chosen.into_iter().map(|i| front[i]));
        }
    }
    let losses: Vec<Losses> = good.iter().map(|scored| scored.losses).collect();
    let mut weights = weights(&scaled(&losses));
    let mut trials: Vec<EvaluatedTrial<'a>> = good.into_iter().map(|scored| scored.trial).collect();
    trials.extend(sorted.infeasible);
    weights.resize(trials.len(), 1.0);
    (trials, weights)
}

/// Scales each objective to the range from 0 to 1. It becomes 0 if all values are the same.
fn scaled(losses: &[Losses]) -> Vec<Losses> {
    let mut scaled = losses.to_vec();
    for objective in 0..OBJECTIVES_MAX {
        // Divided by two, so that no difference overflows.
        let half = |losses: &Losses| losses[objective] / 2.0;
        let low = losses.iter().map(half).fold(f64::INFINITY, f64::min);
        let high = losses.iter().map(half).fold(f64::NEG_INFINITY, f64::max);
        for point in &mut scaled {
            point[objective] = match high - low {
                range if range > 0.0 => (half(point) - low) / range,
                _ => 0.0,
            };
        }
    }
    scaled
}

/// The reference point for the volume of scaled losses.
const REFERENCE: Losses = [1.0 + MARGIN; OBJECTIVES_MAX];

/// The indices of `count` points, chosen one at a time: always the one that adds the largest
/// volume, or the first one if there is a tie. The volume that a point adds can only decrease as
/// others are chosen, so most need not be computed again.
fn most_dominating(points: &[Losses], count: usize) -> Vec<usize> {
    let mut chosen: Vec<usize> = Vec::new();
    let mut chosen_points: Vec<Losses> = Vec::new();
    let mut dominated = 0.0;
    // The volume that each point would add, and how many points had been chosen when it was
    // computed.
    let alone = points
        .iter()
        .map(|point| (volume(&[*point], &REFERENCE), 0));
    let mut gains: Vec<(f64, usize)> = alone.collect();
    while chosen.len() < count.min(points.len()) {
        let others = (0..points.len()).filter(|i| !chosen.contains(i));
        let best = others.reduce(|best, i| if gains[i].0 > gains[best].0 { i } else { best });
        let Some(best) = best else { break };
        if gains[best].1 < chosen_points.len() {
            chosen_points.push(points[best]);
            let gain = volume(&chosen_points, &REFERENCE) - dominated;
            chosen_points.pop();
            gains[best] = (gain.min(gains[best].0), chosen_points.len());
        } else {
            chosen.push(best);
            chosen_points.push(points[best]);
            dominated = volume(&chosen_points, &REFERENCE);
        }
    }
    chosen
}

/// The weight of each point: the volume that no other point dominates, scaled to a mean of 1.
fn weights(points: &[Losses]) -> Vec<f64> {
    let total = volume(points, &REFERENCE);
    let alone: Vec<f64> = (0..points.len())
        .map(|i| {
            let others = [&points[..i], &points[i + 1..]].concat();
            (total - volume(&others, &REFERENCE)).max(0.0)
        })
        .collect();
    let mean = alone.iter().sum::<f64>() / alone.len() as f64;
    if mean <= 0.0 {
        return vec![1.0; points.len()];
    }
    let weights = alone.iter().map(|alone| (alone / mean).max(WEIGHT_MIN));
    weights.collect()
}

#[cfg(test)]
mod tests {
    use rand_chacha::rand_core::Rng;

    use super::*;
    use crate::sampler::random::rng;
    use crate::space::unit;

    #[track_caller]
    fn check(points: &[Losses], count: usize, expected: &[usize]) {
        assert_eq!(most_dominating(points, count), expected, "{points:?}");
    }

    #[test]
    fn the_points_that_dominate_most_together_are_chosen() {
        let points = [
            [0.0, 1.0, 0.0],
            [0.1, 0.9, 0.0],
            [0.4, 0.4, 0.0],
            [1.0, 0.0, 0.0],
        ];
        check(&points, 0, &[]);
        check(&points, 1, &[2]);
        check(&points, 9, &[2, 1, 3, 0]);
        check(&[[0.5; 3]; 3], 2, &[0, 1]);
    }

    /// Volumes are only computed again where necessary. This must not change the result.
    #[test]
    fn the_choice_is_greedy() {
        let mut rng = rng(b"test:test:test:1", 3, 0);
        for case in 0..40 {
            let mut point = |_| {
                let mut point = [0.0; OBJECTIVES_MAX];
                point[..1 + case % 2].fill_with(|| unit(rng.next_u64()));
                // No point dominates another.
                point[1 + case % 2] = 1.0 - point.iter().sum::<f64>() / 2.0;
                point
            };
            let points: Vec<Losses> = (0..20).map(&mut point).collect();
            let mut chosen: Vec<usize> = vec![];
            let mut taken: Vec<Losses> = vec![];
            for _ in 0..8 {
                let with = |i: usize| volume(&[&taken[..], &[points[i]]].concat(), &REFERENCE);
                let others = (0..points.len()).filter(|i| !chosen.contains(i));
                let best = others.reduce(|a, b| if with(b) > with(a) + 1e-12 { b } else { a });
                chosen.extend(best);
                taken = chosen.iter().map(|i| points[*i]).collect();
            }
            check(&points, 8, &chosen);
        }
    }

    #[test]
    fn the_weight_is_the_volume_that_only_this_point_dominates() {
        // The points alone dominate 0.4 x 0.1, 0.6 x 0.6 and 0.1 x 0.4.
        let points = [[0.0, 1.0, 0.0], [0.4, 0.4, 0.0], [1.0, 0.0, 0.0]];
        let found = weights(&points);
        let sum = 0.1 * 0.4 + 0.6 * 0.6 + 0.4 * 0.1;
        let expected = [0.04 * 3.0 / sum, 0.36 * 3.0 / sum, 0.04 * 3.0 / sum];
        let near = found.iter().zip(expected);
        assert!(
            near.clone().all(|(a, b)| (a - b).abs() < 1e-9),
            "{found:?} {expected:?}"
        );
        assert_eq!(weights(&[[0.5; 3], [0.5; 3]]), [1.0, 1.0]);
        assert_eq!(weights(&[]), [0.0; 0]);
    }

    #[test]
    fn objectives_are_scaled_by_their_range() {
        let huge = [[-1e308, 5.0, 0.0], [1e308, 5.0, 0.0], [0.0, 5.0, 0.0]];
        assert_eq!(
            scaled(&huge),
            [[0.0, 0.0, 0.0], [1.0, 0.0, 0.0], [0.5, 0.0, 0.0]]
        );
    }
}
