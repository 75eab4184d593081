//! The reasons why a scheduler ended a trial, and their texts.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a trial was stopped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StopReason {
    /// Up to `at` units, its best value (`None` if it has none) was worse than the median of the
    /// averages of `trials` completed trials.
    WorseThanMedian {
        at: u64,
        best: Option<f64>,
        median: f64,
        trials: u32,
    },
    /// Worse than trial `best` on their common instances. `p` is the probability of such a
    /// difference by chance.
    WorseThanBest { best: u32, instances: u32, p: f64 },
    /// Up to `at` units, no value was sufficiently better than `best`, which it reached after
    /// `since` units. `None` if it has no value.
    Plateau {
        at: u64,
        best: Option<f64>,
        since: u64,
    },
    /// On the rung after `at` units, its best value (`None` if it has none) was not among the best
    /// `kept` of `trials` trials.
    BelowRung {
        at: u64,
        best: Option<f64>,
        kept: u32,
        trials: u32,
    },
    /// On the rung after `at` units, the forecast of its final value was not among the best `kept`
    /// of `trials` trials, nor close to them.
    Unpromising { at: u64, kept: u32, trials: u32 },
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StopReason::WorseThanMedian {
                at,
                best,
                median,
                trials,
            } => {
                match best {
                    Some(best) => write!(f, "its best value up to {at}, {best}, is worse than ")?,
                    None => write!(f, "it has no valid value up to {at}, which is worse than ")?,
                }
                write!(f, "{median}, the median of {trials} completed trials")
            }
            StopReason::WorseThanBest { best, instances, p } => write!(
                f,
                "it is worse than trial {best} on {instances} common instances (p = {p})"
            ),
            StopReason::Plateau {
                at,
                best: Some(best),
                since,
            } => write!(
                f,
                "it has converged: it reached {best} at {since}, and has not improved enough up to {at}"
            ),
            StopReason::Plateau { at, best: None, .. } => {
                write!(f, "it has no valid value up to {at}")
            }
            StopReason::BelowRung {
                at,
                best,
                kept,
                trials,
            } => {
                match best {
                    Some(best) => write!(f, "its best value up to {at}, {best}, is ")?,
                    None => write!(f, "it has no valid value up to {at}, which is ")?,
                }
                write!(f, "not among the best {kept} of {trials} trials")
            }
            StopReason::Unpromising { at, kept, trials } => write!(
                f,
                "judging by its values up to {at}, it would not end among the best {kept} of {trials} trials"
            ),
        }
    }
}
