//! Decides which trials get which slots. The schedulers that stop weak trials early are in the
//! crate `search`.
//!
//! Sweeps that need slots wait in `queues`. In each scheduling `pass`, the sweeps take turns in the
//! order that `fair_share` defines, and `sweep_turn` fills the slots that a sweep gets. A trial
//! that does not fit gets a reservation, and `backfill` lets short trials use the reserved slots in
//! the meantime. `preemption` interrupts running trials to free their slots.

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
