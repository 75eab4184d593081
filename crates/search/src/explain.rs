//! Explains a suggestion: which algorithm made it, and which result a model predicts for it.

use serde::{Deserialize, Serialize};

use crate::Assignment;

/// A suggestion, and the prediction of a model for it.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    pub number: u32,
    pub parameters: Assignment,
    pub method: Method,
    /// The prediction of a Gaussian process, whichever sampler made the suggestion. `None` if fewer
    /// than ten trials have a value, if all values are the same, or if there are several
    /// objectives.
    pub expected: Option<Expected>,
    /// The trials with a value that are most similar under the Gaussian process, the most similar
    /// first.
    pub neighbours: Vec<Neighbour>,
}

/// The algorithm or list that a suggestion comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    /// A point from `search.start`.
    Start,
    Grid,
    Random,
    /// Points that cover the space evenly.
    Sobol,
    /// TPE with the results of other sweeps (`search.from`).
    From,
    Tpe,
    /// The Gaussian process.
    Gp,
    Cmaes,
    Nsga2,
}

/// A prediction in the unit of the objective.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Expected {
    /// The median, if the trial does not fail.
    pub value: f64,
    /// If the trial does not fail, its result lies between `low` and `high` in about 90 % of all
    /// cases.
    pub low: f64,
    pub high: f64,
    /// The probability, from 0 to 1, that the trial does not fail and is better than the best value
    /// so far.
    pub chance: f64,
    /// The mean improvement. A trial that fails or is not better counts as 0 (Jones, Schonlau and
    /// Welch 1998).
    pub improvement: f64,
}

/// A trial that is similar to a point.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Neighbour {
    pub number: u32,
    /// The correlation of the results under the Gaussian process, from 0 to 1.
    pub likeness: f64,
    pub value: f64,
}
