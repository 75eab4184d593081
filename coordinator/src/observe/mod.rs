//! What a coordinator knows about itself: the time, its problems and its counters.

pub(crate) mod clock;
pub(crate) mod health;
pub(crate) mod metrics;
