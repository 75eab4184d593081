//! The state of searches: the ranking, repeats with other seeds, speculation, populations and
//! imported trials.

pub(super) mod confirmation;
pub(super) mod events;
pub(super) mod imported_trials;
pub(super) mod pareto_front;
pub(super) mod population;
mod replay;
pub(super) mod speculation;
pub(super) mod standing;
mod time_limit;
