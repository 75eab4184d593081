//! The workers and GPUs that users have cordoned or drained.

use crate::cluster::{Cluster, Outcome, WorkerState};
use crate::id::{AttemptId, Slot, WorkerId};
use crate::messages::command::Admission;
use crate::messages::effect::{Effect, Refusal};
use crate::model::hold::Cordon;
use crate::model::place::Place;

impl Cluster {
    /// All cordons, oldest first. The worker of a cordon may be unreachable.
    pub fn cordons(&self) -> &[Cordon] {
        &self.fleet.cordons
    }

    /// The cordon of a whole worker, or of one of its GPUs.
    pub(super) fn cordon(&self, worker: WorkerId, device: Option<&str>) -> Option<&Cordon> {
        let mut cordons = self.cordons().iter();
        cordons.find(|cordon| cordon.worker == worker && cordon.device.as_deref() == device)
    }

    /// Whether a member must leave its worker because of a drain.
    pub(crate) fn is_drained(&self, worker: &WorkerState, id: AttemptId) -> bool {
        let has_member = |cordon: &Cordon| {
            let mut places = self.places_on(worker);
            places.any(|(other, _, place)| other == id && self.covers(cordon, &place))
        };
        let mut cordons = self
            .cordons()
            .iter()
            .filter(|cordon| cordon.worker == worker.id());
        worker.admission == Admission::Draining
            || cordons.any(|cordon| cordon.drains && has_member(cordon))
    }

    /// Refuses a start that was proposed before its slots were cordoned.
    pub(in crate::cluster) fn check_not_cordoned(&self, place: &Place) -> Result<(), Refusal> {
        if self
            .cordons()
            .iter()
            .any(|cordon| self.covers(cordon, place))
        {
            Err(Refusal::SlotTaken)
        } else {
            Ok(())
        }
    }

    fn covers(&self, cordon: &Cordon, place: &Place) -> bool {
        let is_covered = |state: &WorkerState| cordon.hold().covers(&place.devices(&state.info));
        cordon.worker == place.worker && self.worker(place.worker).is_some_and(is_covered)
    }

    pub(in crate::cluster) fn add_cordon(&mut self, mut cordon: Cordon) -> Vec<Effect> {
        let worker = cordon.worker;
        let mut leaving: Vec<(Slot, AttemptId)> = Vec::new();
        if let Some(state) = self.worker(worker) {
            // An attempt that is queued behind another attempt has not started yet, and must not
            // start on a cordoned slot.
            let is_running = |id: AttemptId| self.running_on(state).any(|(other, ..)| other == id);
            for (id, _, place) in self.places_on(state) {
                if self.covers(&cordon, &place)
                    && self.current(id).is_some()
                    && (cordon.drains || !is_running(id))
                {
                    leaving.push((place.first().slot, id));
                }
            }
        }

        let earlier = self.remove_cordon(worker, cordon.device.as_deref());
        if let Some(earlier) = earlier
            && cordon.reason.is_empty()
        {
            cordon.reason = earlier.reason;
        }
        self.fleet.cordons.push(cordon);
        self.evict(worker, &leaving)
    }

    pub(in crate::cluster) fn uncordon(
        &mut self,
        worker: WorkerId,
        device: Option<String>,
    ) -> Outcome {
        self.remove_cordon(worker, device.as_deref());
        let copies = self.forget_cordoned_gpus(worker, device.as_deref());

        let mut effects = if device.is_none() && self.worker(worker).is_some() {
            self.admit(worker, Admission::Open)?
        } else {
            Vec::new()
        };
        effects.push(Effect::Reopened { worker, device });

        for copy in copies {
            effects.extend(self.uncordon(copy.worker, copy.device)?);
        }
        Ok(effects)
    }

    /// Moves the cordons of the worker `from` to the worker `to`, whose name is `name`.
    pub(in crate::cluster) fn move_cordons(&mut self, from: WorkerId, to: WorkerId, name: &str) {
        for cordon in self.fleet.cordons.iter_mut().filter(|c| c.worker == from) {
            cordon.worker = to;
            cordon.name = name.to_owned();
        }
        self.move_cordoned_gpus(from, to);
    }

    fn remove_cordon(&mut self, worker: WorkerId, device: Option<&str>) -> Option<Cordon> {
        let is_same =
            |cordon: &Cordon| cordon.worker == worker && cordon.device.as_deref() == device;
        let index = self.fleet.cordons.iter().position(is_same)?;
        Some(self.fleet.cordons.remove(index))
    }
}
