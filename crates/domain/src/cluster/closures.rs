//! The workers and GPUs that users have closed or drained.

use super::{Cluster, Outcome, WorkerState};
use crate::command::Admission;
use crate::effect::{Effect, Refusal};
use crate::hold::Closure;
use crate::id::{AttemptId, Slot, WorkerId};
use crate::placement::Place;

impl Cluster {
    /// Oldest first. Their workers may be away.
    pub fn closures(&self) -> &[Closure] {
        &self.fleet.closures
    }

    /// Whether a member must leave its worker.
    pub(crate) fn is_drained(&self, worker: &WorkerState, id: AttemptId) -> bool {
        let has_member = |closure: &Closure| {
            let mut places = self.places_on(worker);
            places.any(|(other, _, place)| other == id && self.covers(closure, &place))
        };
        let mut own = self.closures().iter().filter(|c| c.worker == worker.id());
        worker.admission == Admission::Draining || own.any(|c| c.drains && has_member(c))
    }

    /// Refuses a start that was proposed before its place was closed.
    pub(super) fn check_open(&self, place: &Place) -> Result<(), Refusal> {
        if self.closures().iter().any(|one| self.covers(one, place)) {
            Err(Refusal::SlotTaken)
        } else {
            Ok(())
        }
    }

    fn covers(&self, closure: &Closure, place: &Place) -> bool {
        let is_covered = |state: &WorkerState| closure.hold().covers(&place.devices(&state.info));
        closure.worker == place.worker && self.worker(place.worker).is_some_and(is_covered)
    }

    pub(super) fn close(&mut self, mut closure: Closure) -> Vec<Effect> {
        let worker = closure.worker;
        let mut leaving: Vec<(Slot, AttemptId)> = Vec::new();
        if let Some(state) = self.worker(worker) {
            // An attempt that waits behind another one has not started yet, and must not start here.
            let runs = |id: AttemptId| self.running_on(state).any(|(other, ..)| other == id);
            for (id, _, place) in self.places_on(state) {
                if self.covers(&closure, &place)
                    && self.current(id).is_some()
                    && (closure.drains || !runs(id))
                {
                    leaving.push((place.first().slot, id));
                }
            }
        }
        let earlier = self.remove_closure(worker, closure.device.as_deref());
        if let Some(earlier) = earlier.filter(|_| closure.reason.is_empty()) {
            closure.reason = earlier.reason;
        }
        self.fleet.closures.push(closure);
        self.evict(worker, &leaving)
    }

    pub(super) fn reopen_worker(&mut self, worker: WorkerId, device: Option<String>) -> Outcome {
        self.remove_closure(worker, device.as_deref());
        let mut effects = if device.is_none() && self.worker(worker).is_some() {
            self.admit(worker, Admission::Open)?
        } else {
            Vec::new()
        };
        effects.push(Effect::Reopened { worker, device });
        Ok(effects)
    }

    pub(super) fn keep_closed(&mut self, from: WorkerId, to: WorkerId, name: &str) {
        for closure in self.fleet.closures.iter_mut().filter(|c| c.worker == from) {
            closure.worker = to;
            closure.name = name.to_owned();
        }
    }

    fn remove_closure(&mut self, worker: WorkerId, device: Option<&str>) -> Option<Closure> {
        let is_same = |one: &Closure| one.worker == worker && one.device.as_deref() == device;
        let at = self.fleet.closures.iter().position(is_same)?;
        Some(self.fleet.closures.remove(at))
    }
}
