//! Results of other searches (`search.from`). The trials of each search are ranked and divided into
//! good and bad ones separately, so values are never compared between searches. They may be
//! shifted, scaled or from another dataset.
//!
//! The weight of a search depends on how well it predicts the ranking of the current sweep's
//! trials. It decreases to 0 as the current sweep gets results.
//!
//! Sources: ranks instead of values across searches, Bardenet et al. 2013, Collaborative
//! hyperparameter tuning, section 3, <https://proceedings.mlr.press/v28/bardenet13.html>; a density
//! per search, combined with that of the sweep, Watanabe et al. 2023,
//! <https://arxiv.org/abs/2212.06751>; weights from the pairs of trials in the right order, Feurer
//! et al. 2018 (RGPE), <https://arxiv.org/abs/1802.02219>, section 4.1.

use serde::{Deserialize, Serialize};

use super::Context;
use super::axes::{Axes, INACTIVE, is_inactive};
use super::parzen::Parzen;
use super::tpe::{BAD_BANDWIDTH, GOOD_BANDWIDTH};
use crate::{Assignment, Space};

/// The share of good trials in a search, the same as in the sweep itself.
const GOOD_SHARE: f64 = 0.15;
/// Once the current sweep has this many trials with a value, other searches are ignored.
const IGNORED_FROM: usize = 50;
/// With fewer trials in the current sweep, their ranking says little. Other searches then have
/// their full weight.
const TRUSTED_BELOW: usize = 4;

/// A trial of another search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PriorTrial {
    pub parameters: Assignment,
    /// Its rank among all trials of its search, from 0 for the best to 1.
    pub rank: f64,
}

/// The points of other searches' trials. A parameter that a trial does not have is treated as
/// inactive.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Prior(Vec<SearchPoints>);

/// The points of one search.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SearchPoints {
    good: Vec<Box<[f64]>>,
    bad: Vec<Box<[f64]>>,
}

impl Prior {
    /// Searches that have no usable good trials are left out.
    pub(super) fn new(space: &Space, axes: &Axes, searches: &[Vec<PriorTrial>]) -> Prior {
        let searches = searches.iter().map(|trials| {
            let mut search = SearchPoints::default();
            for trial in trials {
                match point_of(space, axes, &trial.parameters) {
                    Some(point) if trial.rank <= GOOD_SHARE => search.good.push(point),
                    Some(point) => search.bad.push(point),
                    None => {}
                }
            }
            search
        });
        Prior(searches.filter(|search| !search.good.is_empty()).collect())
    }

    /// The searches that help, each with the weight of its trials relative to those of the current
    /// sweep.
    pub(super) fn useful_searches(&self, context: &Context<'_>) -> Vec<(f64, &SearchPoints)> {
        let fade_factor = fade(context.history.valued());
        if self.0.is_empty() || fade_factor == 0.0 {
            return Vec::new();
        }
        let current: Vec<(&[f64], f64)> = context
            .history
            .newest_comparable(context.goal)
            .filter_map(|trial| Some((trial.point, trial.loss?)))
            .take(IGNORED_FROM)
            .collect();
        let weighted = self.0.iter().map(|search| {
            let trust = if current.len() < TRUSTED_BELOW {
                1.0
            } else {
                search.agreement(context.axes, &current).max(0.0)
            };
            (fade_factor * trust, search)
        });
        weighted.filter(|(weight, _)| *weight > 0.0).collect()
    }
}

/// A factor for all weights, which decreases from 1 to 0 as the current sweep gets trials with
/// values.
fn fade(valued: usize) -> f64 {
    IGNORED_FROM.saturating_sub(valued) as f64 / IGNORED_FROM as f64
}

impl SearchPoints {
    pub(super) fn good(&self) -> impl Iterator<Item = &[f64]> {
        self.good.iter().map(|point| &**point)
    }

    pub(super) fn bad(&self) -> impl Iterator<Item = &[f64]> {
        self.bad.iter().map(|point| &**point)
    }

    /// How well the search predicts the ranking of the current sweep's trials: the number of pairs
    /// in the right order minus the number in the wrong order, divided by the number of all pairs
    /// (Kendall's tau). 0 if all losses are equal.
    fn agreement(&self, axes: &Axes, current: &[(&[f64], f64)]) -> f64 {
        let all_inactive = vec![INACTIVE; axes.len()];
        let good: Vec<&[f64]> = self.good().collect();
        let bad: Vec<&[f64]> = self.bad().collect();
        let good_weights = vec![1.0; good.len()];
        let bad_weights = vec![1.0; bad.len()];
        let good_density = Parzen::new(axes, good, good_weights, &all_inactive, GOOD_BANDWIDTH);
        let bad_density = Parzen::new(axes, bad, bad_weights, &all_inactive, BAD_BANDWIDTH);
        let mut scratch = Vec::new();
        let scores: Vec<f64> = current
            .iter()
            .map(|(point, _)| {
                good_density.log_density(point, &mut scratch)
                    - bad_density.log_density(point, &mut scratch)
            })
            .collect();

        let mut in_order = 0_i64;
        let mut pairs = 0_i64;
        for (i, (_, loss)) in current.iter().enumerate() {
            for (j, (_, other)) in current[..i].iter().enumerate() {
                if loss == other {
                    continue;
                }
                pairs += 1;
                let difference = scores[i].total_cmp(&scores[j]) as i64;
                in_order += if loss < other {
                    difference
                } else {
                    -difference
                };
            }
        }

        match pairs {
            0 => 0.0,
            pairs => in_order as f64 / pairs as f64,
        }
    }
}

/// The coordinates of a point of another space, for the parameters that both spaces have. `None` if
/// there are none, or if a value is outside its range in this space.
fn point_of(space: &Space, axes: &Axes, parameters: &Assignment) -> Option<Box<[f64]>> {
    let point = axes.coordinates(space, parameters)?;
    let has_common = point.iter().any(|coordinate| !is_inactive(*coordinate));
    has_common.then_some(point)
}

/// Whether a trial of another search can be used in this space: they have a common parameter, and
/// the values of all common ones are in range.
pub fn is_usable(space: &Space, parameters: &Assignment) -> bool {
    point_of(space, &Axes::of(space), parameters).is_some()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Parameter, Range, Value};

    /// A space of `a`, a number from 0 to 1, and `b`, 1 to 4.
    #[track_caller]
    fn check(pairs: &[(&str, Value)], expected: Option<[f64; 2]>) {
        let real = Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        };
        let integer = Range::Integer {
            min: 1,
            max: 4,
            log: false,
        };
        let parameter = |(name, range): (&str, Range)| Parameter {
            name: name.to_owned(),
            range,
            when: vec![],
        };
        let parameters = [("a", real), ("b", integer)].map(parameter);
        let space = Space::new(parameters.to_vec()).unwrap();
        let pairs = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()));
        let found = point_of(&space, &Axes::of(&space), &pairs.collect());
        assert_eq!(found.as_deref(), expected.as_ref().map(|point| &point[..]));
    }

    #[test]
    fn only_common_parameters_are_used() {
        let int = Value::Int;
        check(
            &[("a", Value::Real(0.25)), ("b", int(3)), ("c", int(9))],
            Some([0.25, 2.0]),
        );
        check(&[("a", int(1))], Some([1.0, INACTIVE]));
        check(&[("b", Value::Real(4.0))], Some([INACTIVE, 3.0]));
        check(&[("c", int(9))], None);
        check(&[], None);
        check(&[("a", Value::Real(0.25)), ("b", int(5))], None);
    }

    #[test]
    fn the_weight_of_other_searches_fades() {
        let fade_factor = [0, 10, 25, 50, 99].map(fade);
        assert_eq!(fade_factor, [1.0, 0.8, 0.5, 0.0, 0.0]);
    }

    /// Checks the agreement of a search whose good trials are near 0.1 with trials at these
    /// positions that have these losses.
    #[track_caller]
    fn check_agreement(current: &[(f64, f64)], expected: f64) {
        let real = Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        };
        let parameter = Parameter {
            name: "a".to_owned(),
            range: real,
            when: vec![],
        };
        let axes = Axes::of(&Space::new(vec![parameter]).unwrap());
        let at = |x: f64| -> Box<[f64]> { Box::new([x]) };
        let search = SearchPoints {
            good: [0.1, 0.12].map(at).to_vec(),
            bad: [0.5, 0.6, 0.8, 0.9].map(at).to_vec(),
        };
        let points: Vec<Box<[f64]>> = current.iter().map(|(x, _)| at(*x)).collect();
        let trials: Vec<(&[f64], f64)> = points
            .iter()
            .zip(current)
            .map(|(point, (_, loss))| (&**point, *loss))
            .collect();
        assert_eq!(search.agreement(&axes, &trials), expected);
    }

    #[test]
    fn agreement_is_the_rank_correlation() {
        check_agreement(&[(0.1, 1.0), (0.3, 2.0), (0.7, 3.0)], 1.0);
        check_agreement(&[(0.1, 3.0), (0.3, 2.0), (0.7, 1.0)], -1.0);
        check_agreement(&[(0.1, 1.0), (0.3, 3.0), (0.7, 2.0)], 1.0 / 3.0);
        check_agreement(&[(0.1, 5.0), (0.3, 5.0)], 0.0);
        check_agreement(&[], 0.0);
    }
}
