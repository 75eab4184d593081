//! Samplers, which choose the parameters of the next trials, and schedulers, which stop trials
//! early.
//!
//! Everything here is synchronous and depends only on its arguments: random numbers come from a
//! seed, and history is a list of [`Event`]s. The same events give the same answer on every
//! machine. So this crate uses no clock, file, thread or `HashMap`, depends on no other crate of
//! bonfire, and calls `libm` instead of the C library.
//!
//! - A [`Space`] defines which points may be tried. A [`Sampler`] selects points from it.
//! - A [`Scheduler`] sees the values of running trials and decides which continue, pause, stop or
//!   are promoted.
//!
//! To add a sampler, add a variant of [`SamplerKind`], a file in `sampler/`, and an arm to each
//! `match` on the variants. Schedulers are added in the same way, with [`SchedulerKind`].

mod cohort;
mod curves;
mod event;
mod explain;
mod forecast;
mod front;
mod goal;
mod importance;
mod require;
mod sampler;
mod scheduler;
mod space;
mod value;
mod volume;

#[cfg(test)]
mod properties;

pub use event::{Ending, Event, Suggestion};
pub use explain::{Expected, Explanation, Method, Neighbour};
pub use front::{OBJECTIVES_MAX, front};
pub use goal::Goal;
pub use importance::{
    IMPORTANCE_TRIALS_MIN, Importance, ImportanceError, Importances, PairImportance, importance,
};
pub use require::{
    Feasibility, REQUIREMENTS_MAX, RequireError, RequireProblem, Requirement, Requirements,
};
pub use sampler::{
    PriorTrial, Sampler, SamplerError, SamplerKind, StartError, complete_start, is_usable,
};
pub use scheduler::{
    Bracket, Exploit, Promotion, RungPlan, Scheduler, SchedulerError, SchedulerKind, SlotAction,
    StopReason, Verdict, brackets, explore,
};
pub use space::{
    Bound, Condition, DISTANCE_VALUES_MAX, PARAMETERS_MAX, Parameter, Range, Space, SpaceError,
    SpaceProblem, VALUES_MAX,
};
pub use value::{Assignment, Value};
pub use volume::hypervolume;
