//! A run of CMA-ES: a distribution from its start until it has converged.

use rand_chacha::rand_core::Rng;
use serde::{Deserialize, Serialize};

use super::categories::Categories;
use super::gaussian::{Gaussian, TriedPosition};
use super::learning_rate::AdaptiveRates;
use super::margin::{ValueRange, correct};
use super::members::CmaMember;
use super::restart::{Plan, RecentLosses, Trend};
use super::weights::Weights;
use super::{Context, Layout, is_continuous, is_inactive};
use crate::Range;
use crate::sampler::axes::Axis;
use crate::sampler::history::SortKey;
use crate::sampler::random::rng;
use crate::space::unit;

/// The initial standard deviation of a coordinate, where the range is 1.
const DEVIATION: f64 = 0.15;
/// The largest standard deviation of a coordinate.
const DEVIATION_MAX: f64 = 1.0;
/// A run ends when the search width of all continuous coordinates is below this.
const DEVIATION_MIN: f64 = 1e-11;
/// Minimum number of times per generation that a discrete parameter gets another value than the
/// most likely one: on average, and summed over all discrete parameters.
const OTHER_VALUES: f64 = 1.0;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) plan: Plan,
    /// The distribution of the ordered axes, or `None` if there are none.
    gaussian: Option<Gaussian>,
    categories: Categories,
    /// Used after the run has once made no progress for a long time, which may be due to noise.
    rates: Option<AdaptiveRates>,
    progress: RecentLosses,
    /// The number of trials whose results the run has used.
    pub(super) spent: u64,
    pub(super) generation: u32,
}

impl Run {
    /// Starts at the point `start`, or at a random one.
    ///
    /// - `index`: the number of earlier runs.
    pub(super) fn new(
        context: &Context<'_>,
        layout: &Layout,
        plan: Plan,
        start: Option<&[f64]>,
        index: u32,
    ) -> Run {
        let mut draws = rng(b"bonfire:cma:mean", context.seed, u64::from(index));
        let coordinate = |i: &usize| {
            let random = unit(draws.next_u64());
            match start {
                Some(point) if is_inactive(point[*i]) => 0.5,
                Some(point) => context.axes.all()[*i].position(point[*i]),
                None => random,
            }
        };
        let mean: Vec<f64> = layout.ordered.iter().map(coordinate).collect();
        let n = mean.len();
        let gaussian = (n > 0).then(|| Gaussian::new(mean, DEVIATION * plan.width));
        Run {
            plan,
            gaussian,
            categories: Categories::uniform(layout.categories.iter().map(|(_, count)| *count)),
            rates: None,
            progress: RecentLosses::default(),
            spent: 0,
            generation: 0,
        }
    }

    /// The number of results in a generation: the planned number, or the number of running trials
    /// if that is larger, because these were drawn before the next update.
    pub(super) fn generation_size(&self, context: &Context<'_>) -> usize {
        self.plan.size.max(context.history.pending_count())
    }

    /// The positions on the ordered axes for standard normal numbers, see [`Gaussian::position`].
    pub(super) fn positions(&self, normal: &[f64], factor: f64) -> Vec<f64> {
        let gaussian = self.gaussian.as_ref();
        gaussian.map_or_else(Vec::new, |gaussian| gaussian.position(normal, factor))
    }

    /// The value of the parameter without an order at index `c` of `layout.categories`, for a
    /// uniformly random number in [0, 1).
    pub(super) fn category(&self, c: usize, uniform: f64) -> usize {
        self.categories.value(c, uniform)
    }

    /// Latent values for a point that was not drawn by this run: the middle of each value's
    /// interval, or the middle of the distribution for inactive parameters.
    pub(super) fn latent_of(
        &self,
        context: &Context<'_>,
        layout: &Layout,
        point: &[f64],
    ) -> Vec<f64> {
        let mut latent = vec![0.0; context.axes.len()];
        for (j, i) in layout.ordered.iter().enumerate() {
            latent[*i] = match &self.gaussian {
                Some(gaussian) if is_inactive(point[*i]) => gaussian.mean[j],
                _ => context.axes.all()[*i].position(point[*i]),
            };
        }
        for (c, (i, _)) in layout.categories.iter().enumerate() {
            latent[*i] = if is_inactive(point[*i]) {
                self.category(c, 0.5) as f64
            } else {
                point[*i]
            };
        }
        latent
    }

    /// Updates the distribution with a generation. Returns whether the run has ended.
    pub(super) fn learn(
        &mut self,
        context: &Context<'_>,
        layout: &Layout,
        members: &[(u32, CmaMember)],
    ) -> bool {
        let generation = self.generation;
        self.generation = self.generation.saturating_add(1);
        self.spent += members.len() as u64;
        let mut ranked: Vec<(SortKey, u32, &CmaMember)> = Vec::new();
        for (number, member) in members {
            if let Some(sort_key) = context.history.sort_key(context.goal, *number) {
                ranked.push((sort_key, *number, member));
            }
        }

        ranked.sort_by_key(|(sort_key, number, _)| (*sort_key, *number));
        let losses = ranked
            .iter()
            .filter_map(|(_, number, _)| context.history.loss(context.goal, *number));
        let (best, worst) = losses
            .fold((f64::INFINITY, f64::NEG_INFINITY), |(best, worst), loss| {
                (best.min(loss), worst.max(loss))
            });

        // At least two results are needed to compare them, and not all may be failures.
        let has_value = ranked.first().is_some_and(|first| !first.0.has_failed());
        if ranked.len() >= 2 && has_value {
            let ranked: Vec<(&CmaMember, bool)> = ranked
                .iter()
                .map(|(_, _, member)| {
                    (
                        *member,
                        member.is_drawn_by_run && member.generation == generation,
                    )
                })
                .collect();
            self.update(context, layout, &ranked);
        }

        let n = layout.ordered.len() + layout.categories.len();
        let trend = if best.is_finite() {
            self.progress.add(best, worst, n, members.len())
        } else {
            Trend::Improving
        };
        let has_converged = match trend {
            Trend::Improving => false,
            Trend::Flat => true,
            Trend::Stagnant if self.rates.is_some() => true,
            Trend::Stagnant => {
                self.rates = self.gaussian.as_ref().map(Gaussian::rates);
                self.rates.is_none()
            }
        };

        let out_of_trials = self.plan.trials_max.is_some_and(|max| self.spent >= max);
        has_converged || out_of_trials || self.is_exhausted(context, layout)
    }

    /// - `ranked`: members, best first, and whether each was drawn from the current distribution.
    fn update(&mut self, context: &Context<'_>, layout: &Layout, ranked: &[(&CmaMember, bool)]) {
        let alpha = self.alpha(context, layout, ranked.len());
        let range = |j: usize| &context.space.parameters()[layout.ordered[j]].range;
        let mut weights = Weights::new(layout.categories.len().max(1), ranked.len(), false);
        if let Some(gaussian) = &mut self.gaussian {
            let ordered = |latent: &[f64]| layout.ordered.iter().map(|i| latent[*i]).collect();
            let positions: Vec<Vec<f64>> = ranked
                .iter()
                .map(|(member, _)| ordered(&member.latent))
                .collect();
            let tried: Vec<TriedPosition<'_>> = positions
                .iter()
                .zip(ranked)
                .map(|(position, (_, is_current))| TriedPosition {
                    position,
                    is_current: *is_current,
                })
                .collect();
            gaussian.update(&tried, self.rates.as_mut(), |j| is_continuous(range(j)));

            for j in 0..gaussian.len() {
                if !is_continuous(range(j)) {
                    let axis = &context.axes.all()[layout.ordered[j]];
                    let value_range = value_range_at(axis, range(j), gaussian.mean[j]);
                    let (mean, deviation) =
                        correct(gaussian.mean[j], gaussian.deviation(j), value_range, alpha);
                    gaussian.set(j, mean, deviation);
                }
            }

            gaussian.limit_deviation(DEVIATION_MAX);
            weights = Weights::new(gaussian.len(), ranked.len(), false);
        }

        let values = |(member, _): &(&CmaMember, bool)| {
            let indices = layout.categories.iter();
            indices.map(|(i, _)| member.latent[*i] as usize).collect()
        };
        let values: Vec<Vec<usize>> = ranked.iter().map(values).collect();
        self.categories
            .update(&values, &weights.weights, weights.mu_eff, alpha);
    }

    /// The minimum probability, for each discrete parameter, of a value other than the most likely
    /// one.
    fn alpha(&self, context: &Context<'_>, layout: &Layout, size: usize) -> f64 {
        let parameters = context.space.parameters();
        let is_discrete = |i: &&usize| !is_continuous(&parameters[**i].range);
        let discrete = layout.ordered.iter().filter(is_discrete).count();
        let count = discrete + layout.categories.len();
        (OTHER_VALUES / (size.max(1) * count.max(1)) as f64).min(0.5)
    }

    /// Whether all continuous coordinates have become too narrow to give new points, or the
    /// distribution is degenerate.
    fn is_exhausted(&self, context: &Context<'_>, layout: &Layout) -> bool {
        let Some(gaussian) = &self.gaussian else {
            return false;
        };
        let parameters = context.space.parameters();
        let mut continuous = (0..gaussian.len())
            .filter(|j| is_continuous(&parameters[layout.ordered[*j]].range))
            .peekable();
        let too_narrow = continuous.peek().is_some()
            && continuous.all(|j| gaussian.search_width(j) < DEVIATION_MIN);
        too_narrow || gaussian.is_degenerate()
    }
}

/// The interval of [0, 1] that belongs to the value at a position.
fn value_range_at(axis: &Axis, range: &Range, position: f64) -> ValueRange {
    let position = position.clamp(0.0, 1.0);
    let count = range.cardinality().unwrap_or(1);
    let index = match axis {
        Axis::Continuous => range.index_of(&range.value_at(position)).unwrap_or(0),
        _ => axis.coordinate(position) as u128,
    };
    ValueRange {
        low: (index > 0).then(|| range.interval_start(index)),
        high: (index + 1 < count).then(|| range.interval_start(index + 1)),
    }
}
