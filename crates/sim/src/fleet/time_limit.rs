//! Wakes the leader when `search.limit.time` is over.

use bonfire_domain::leader::Input;

use super::{FleetEvent, TableFleet};

impl TableFleet {
    pub(super) fn await_time_limit(&mut self) {
        let left_ms = self.cluster.sweeps().next().and_then(|sweep| {
            let limit = sweep.spec.search.as_ref()?.limit.time?;
            limit.0.checked_sub(sweep.running_ms(self.time().wall))
        });
        if let Some(left_ms @ 1..) = left_ms {
            self.queue.after(left_ms, FleetEvent::TimeLimit);
        }
    }

    /// The time of a sweep stands still while all its workers are away, so some may be left.
    pub(super) fn check_time_limit(&mut self) {
        self.inbox.push_back(Input::Tick);
        self.await_time_limit();
    }
}
