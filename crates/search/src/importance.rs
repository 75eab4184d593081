//! Parameter importance: functional analysis of variance with a forest of regression trees.
//!
//! The forest is a function over the whole space that is constant in boxes. So its mean over all
//! other parameters can be computed exactly, for one parameter and for a pair. The variance of that
//! mean is what the parameter explains alone. What a pair explains beyond that is its interaction.
//! Each of the two parameters gets half of it. All importances add up to 1.
//!
//! If a parameter is not active in a trial, each tree draws a random value for it. So it explains
//! nothing in such trials.
//!
//! Sources: Hutter, Hoos and Leyton-Brown 2014, An efficient approach for assessing hyperparameter
//! importance, <https://proceedings.mlr.press/v32/hutter14.html>, Algorithms 1 and 2; halves of
//! interactions as in Owen 2014, Sobol' indices and Shapley value,
//! <https://doi.org/10.1137/130936233>, which is exact if there are no interactions of three.

mod forest;
mod representative;
mod variance;

use itertools::Itertools;
use serde::Serialize;

use crate::sampler::evenly;
use crate::{Assignment, Goal, Parameter, Range, Space};
use forest::{Dimension, Forest};

/// With fewer trials the result would not be reliable.
pub const IMPORTANCE_TRIALS_MIN: usize = 16;
/// Maximum number of trials that are used. If there are more, they are taken at equal intervals in
/// the given order.
const TRIALS_MAX: usize = 2_000;
/// Maximum number of parameters whose interactions are computed: those whose splits reduce the
/// trees' error most.
const INTERACTING_MAX: usize = 16;
/// Losses are capped at `median + CAP * (median - best)`, because it does not matter for a search
/// how bad the bad trials are.
const CAP: f64 = 5.0;

/// The importance of a parameter.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Importance {
    pub parameter: String,
    /// From 0 to 1.
    pub importance: f64,
}

/// The interaction of two parameters: what they explain together beyond what each explains alone.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PairImportance {
    /// In the space's order.
    pub parameters: [String; 2],
    /// From 0 to 1. Half of it is included in the importance of each parameter.
    pub importance: f64,
}

/// The result of the analysis.
#[derive(Clone, Debug, PartialEq)]
pub struct Importances {
    /// All parameters, the most important first. Their importances add up to 1.
    pub parameters: Vec<Importance>,
    /// Pairs with an interaction, the most important first.
    pub pairs: Vec<PairImportance>,
}

/// Why importance cannot be computed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportanceError {
    #[error("this sweep has {found} finished trials with a value; importance needs at least {min}")]
    TooFew { found: usize, min: usize },
    #[error("this sweep has no search parameters")]
    NoParameters,
    #[error("all {trials} finished trials have the same value, so no parameter has an effect")]
    Constant { trials: usize },
    #[error(
        "the differences between the {trials} finished trials look random: no parameter has a measurable effect"
    )]
    Unexplained { trials: usize },
}

/// The importance of each parameter for the values of completed trials. Trials without a finite
/// value, or outside the space, are left out.
///
/// The result depends only on the arguments and their order. It takes about a second for 2,000
/// trials with ten parameters.
///
/// # Errors
/// See [`ImportanceError`].
pub fn importance(
    space: &Space,
    trials: &[(Assignment, f64)],
    goal: Goal,
) -> Result<Importances, ImportanceError> {
    let mut usable: Vec<(&Assignment, f64)> = Vec::new();
    for (point, value) in trials {
        if value.is_finite() && space.contains(point) {
            usable.push((point, goal.loss(*value)));
        }
    }
    let found = usable.len();
    let min = IMPORTANCE_TRIALS_MIN;
    if space.parameters().is_empty() {
        return Err(ImportanceError::NoParameters);
    }
    if found < min {
        return Err(ImportanceError::TooFew { found, min });
    }
    let usable = evenly(&usable, TRIALS_MAX);
    let dimensions: Vec<Dimension> = space
        .parameters()
        .iter()
        .map(|p| dimension(&p.range))
        .collect();
    let rows: Vec<Vec<Option<f64>>> = usable.iter().map(|(point, _)| row(space, point)).collect();
    let losses: Vec<f64> = usable.iter().map(|(_, loss)| *loss).collect();
    let representative = representative::nearest(&dimensions, &rows);
    let Some(losses) = scaled(losses, &representative) else {
        return Err(ImportanceError::Constant { trials: found });
    };
    let forest = Forest::grow(&dimensions, &rows, &losses, &representative);
    importances(space, &forest).ok_or(ImportanceError::Unexplained { trials: found })
}

/// Scales losses to [0, 1], after capping them (see [`CAP`]). `None` if all are the same.
///
/// - `representative`: trials that represent the whole space. A search runs most trials near the
///   best value, so the median of all would be too close to it.
fn scaled(mut losses: Vec<f64>, representative: &[usize]) -> Option<Vec<f64>> {
    let largest = losses.iter().fold(0.0, |a, b| f64::max(a, b.abs()));
    if largest > 0.0 {
        losses.iter_mut().for_each(|loss| *loss /= largest); // so that no difference is infinite
    }
    let best = losses.iter().copied().fold(f64::INFINITY, f64::min);
    let worst = losses.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    let mut sorted: Vec<f64> = representative.iter().map(|i| losses[*i]).collect();
    sorted.sort_by(f64::total_cmp);
    let median = sorted.get(sorted.len() / 2).copied().unwrap_or(worst);
    let limit = if median > best {
        worst.min(median + CAP * (median - best))
    } else {
        worst
    };
    let width = limit - best;
    let scale = |loss: &f64| (loss.min(limit) - best) / width;
    (width > 0.0).then(|| losses.iter().map(scale).collect())
}

fn dimension(range: &Range) -> Dimension {
    match range {
        Range::Choice {
            values,
            ordered: false,
        }
        | Range::ChoiceWithDistances { values, .. } => Dimension::Category {
            count: values.len(),
        },
        _ => Dimension::Numeric,
    }
}

/// For each parameter its position in [0, 1] or the index of its category. `None` if it is not
/// active.
fn row(space: &Space, point: &Assignment) -> Vec<Option<f64>> {
    let coordinate = |parameter: &Parameter| {
        let value = point.get(&parameter.name)?;
        match dimension(&parameter.range) {
            Dimension::Category { .. } => parameter.range.index_of(value).map(|index| index as f64),
            Dimension::Numeric => parameter.range.position_of(value),
        }
    };
    space.parameters().iter().map(coordinate).collect()
}

/// Computes the importances from the forest. `None` if it explains nothing.
fn importances(space: &Space, forest: &Forest) -> Option<Importances> {
    let count = space.parameters().len();
    let alone: Vec<f64> = (0..count).map(|i| variance::of_one(forest, i)).collect();
    let mut candidates: Vec<usize> = (0..count).filter(|i| forest.gains[*i] > 0.0).collect();
    candidates.sort_by(|a, b| forest.gains[*b].total_cmp(&forest.gains[*a]).then(a.cmp(b)));
    candidates.truncate(INTERACTING_MAX);
    candidates.sort_unstable();
    let mut interactions = Vec::new();

    for [i, j] in candidates.into_iter().array_combinations::<2>() {
        let interaction = variance::of_two(forest, i, j) - alone[i] - alone[j];
        interactions.push((i, j, interaction.max(0.0)));
    }

    let total = alone.iter().sum::<f64>() + interactions.iter().map(|(.., v)| v).sum::<f64>();
    if total <= 1e-12 {
        return None;
    }

    let mut variances = alone;
    for (i, j, interaction) in &interactions {
        variances[*i] += interaction / 2.0;
        variances[*j] += interaction / 2.0;
    }

    let name = |i: usize| space.parameters()[i].name.clone();
    let mut parameters: Vec<Importance> = variances
        .iter()
        .enumerate()
        .map(|(i, variance)| Importance {
            parameter: name(i),
            importance: variance / total,
        })
        .collect();
    // stable: ties in the space's order.
    parameters.sort_by(|a, b| b.importance.total_cmp(&a.importance));
    let mut pairs: Vec<PairImportance> = interactions
        .iter()
        .filter(|(.., interaction)| *interaction > 0.0)
        .map(|(i, j, interaction)| PairImportance {
            parameters: [name(*i), name(*j)],
            importance: interaction / total,
        })
        .collect();
    pairs.sort_by(|a, b| b.importance.total_cmp(&a.importance));
    Some(Importances { parameters, pairs })
}

#[cfg(test)]
mod tests;
