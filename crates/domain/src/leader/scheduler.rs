//! Decides which trials get which slots. The schedulers that stop weak trials early are in the
//! crate `search`.
//!
//! Sweeps that need slots wait in `queues`. In each `round`, the sweeps take turns in the order of
//! `fair_share`, and `fill` the slots that they get. A trial that does not fit gets a reservation,
//! around which `backfill` lets short trials run. `preempt` interrupts trials.

pub(super) mod backfill;
pub(super) mod demand;
pub(super) mod dispatch;
pub(super) mod fair_share;
pub(super) mod job_time;
pub(super) mod pass;
pub(super) mod pending_reasons;
pub(super) mod preemption;
pub(super) mod queues;
pub(super) mod servers;
pub(super) mod slots;
pub(super) mod speculation;
pub(super) mod sweep_turn;
pub(super) mod usage;
