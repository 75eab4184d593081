//! The owner of a sweep: the name of the token that submitted the sweep.

use crate::cluster::Sweep;

impl Sweep {
    /// The owner of the sweep, which never changes. `None` if the sweep was submitted with the
    /// fleet's own token, or by the coordinator itself.
    pub fn owner(&self) -> Option<&str> {
        self.owner.as_deref()
    }

    /// Whether the sweep should be running, but none of its trials has a worker.
    pub fn waits_for_workers(&self) -> bool {
        self.state == crate::cluster::SweepState::Running
            && !self.spec.is_external()
            && self.running().is_empty()
    }
}
