//! Decides which trials get which slots. The schedulers that stop weak trials early are in the crate `search`.
//!
//! Sweeps that need slots wait in `queues`. In each `round`, the sweeps take turns in the order of `fair_share`, and `fill` the slots that
//! they get. A trial that does not fit gets a reservation, around which `backfill` lets short trials run. `preempt` interrupts trials.

pub(super) mod backfill;
pub(super) mod demand;
pub(super) mod early;
pub(super) mod fair_share;
pub(super) mod fill;
pub(super) mod job_time;
pub(super) mod place;
pub(super) mod preempt;
pub(super) mod queues;
pub(super) mod round;
pub(super) mod servers;
pub(super) mod slots;
pub(super) mod usage;
pub(super) mod why;
