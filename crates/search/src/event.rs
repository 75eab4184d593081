//! The events from which samplers and schedulers learn, and the answers of samplers.

use serde::{Deserialize, Serialize};

use crate::goal::rank_of_violation;
use crate::{Assignment, Goal};

/// How a trial ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ending {
    /// Trained to its end.
    Completed,
    /// Stopped early by a scheduler.
    Pruned,
    /// Out of retries, or its value is NaN.
    Failed,
    /// Stopped by a user.
    Cancelled,
}

/// An event in the history of a sweep, in log order. `number` is the trial's number in its sweep,
/// from 0.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A trial was created. Trials are created in the order of their numbers.
    Created { number: u32, parameters: Assignment },
    /// The objective after `at` units of training. A unit is an epoch or a step, depending on the
    /// sweep.
    Observed { number: u32, at: u64, value: f64 },
    /// The trial has ended. No more events of it follow.
    Ended { number: u32, ending: Ending },
    /// Same as `Observed`, but the trial's metrics do not meet a requirement.
    Violated {
        number: u32,
        at: u64,
        value: f64,
        /// The sum of all violations: above 0, and not NaN.
        violation: f64,
        /// Whether the trial's earlier evaluations count as violations too, because their metrics
        /// were missing and could not be checked.
        before: bool,
    },
    /// Same as `Observed`, for a search with several objectives: the values of all objectives, in
    /// order.
    ObservedAll {
        number: u32,
        at: u64,
        values: Vec<f64>,
    },
    /// A unit of the trial's training takes so many seconds, which are above 0. Only samplers get
    /// this event, and only if they shall prefer cheap trials.
    Timed { number: u32, seconds: f64 },
}

impl Event {
    /// The trial to which the event belongs.
    pub(crate) fn number(&self) -> u32 {
        match self {
            Event::Created { number, .. }
            | Event::Observed { number, .. }
            | Event::Ended { number, .. }
            | Event::Violated { number, .. }
            | Event::Timed { number, .. }
            | Event::ObservedAll { number, .. } => *number,
        }
    }

    /// The units of training at an evaluation, and the rank of its value: smaller is better.
    /// Violations come after all valid results and are ordered by size. With several objectives,
    /// the value of the first one is ranked. `None` for events that are not evaluations.
    pub(crate) fn rank(&self, goal: Goal) -> Option<(u64, u64)> {
        match self {
            Event::Observed { at, value, .. } => Some((*at, goal.rank(*value))),
            Event::Violated { at, violation, .. } => Some((*at, rank_of_violation(*violation))),
            Event::ObservedAll { at, values, .. } => {
                Some((*at, goal.rank(values.first().copied().unwrap_or(f64::NAN))))
            }
            Event::Created { .. } | Event::Ended { .. } | Event::Timed { .. } => None,
        }
    }
}

/// A sampler's answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Suggestion {
    /// The parameters of the next trial.
    Trial(Assignment),
    /// Nothing is left to try.
    Exhausted { reason: String },
}
