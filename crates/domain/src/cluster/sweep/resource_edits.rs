//! Edits that change the workers or the device of a sweep. The slots of an attempt are derived from
//! the spec, so no attempt may run during such an edit.

use crate::cluster::{Cluster, Sweep};
use crate::id::{Digest, SweepId};
use crate::messages::effect::Refusal;
use crate::model::place::Place;
use crate::placement::{is_place_for, slots_needed};
use crate::spec::Spec;

impl Cluster {
    /// Refuses a spec that changes the workers or the device while an attempt of the sweep has a
    /// slot.
    pub(in crate::cluster) fn check_placement_edit(
        &self,
        sweep: &Sweep,
        spec: &Spec,
    ) -> Result<(), Refusal> {
        let has_attempts = self
            .workers()
            .flat_map(|worker| worker.attempts())
            .any(|(_, id)| id.trial.sweep == sweep.id);
        if !has_attempts || sweep.spec.has_same_placement(spec) {
            return Ok(());
        }
        let problem = format!(
            "workers, memory, device and virtual shards cannot change while a trial runs: pause the sweep (bonfire sweep pause {}), wait until its \
             trials have saved, and try again",
            sweep.name
        );
        Err(Refusal::NotExtended { problem })
    }

    /// Refuses slots that were chosen before an edit and do not fit the edited spec.
    pub(in crate::cluster) fn check_slots_fit(
        &self,
        id: SweepId,
        places: &[Place],
    ) -> Result<(), Refusal> {
        let Some(sweep) = self.sweep(id).filter(|s| s.is_edited()) else {
            return Ok(());
        };

        let resources = &sweep.spec.resources;
        let members = usize::from(resources.min_workers())..=usize::from(resources.workers);
        let has_device = |place: &Place| {
            let first = usize::from(place.first().slot.0);
            self.worker(place.worker).is_some_and(|worker| {
                if place.is_adjacent() {
                    slots_needed(&sweep.spec, &worker.info.slots, first).is_some()
                } else {
                    is_place_for(&sweep.spec, &worker.info, place)
                }
            })
        };

        if members.contains(&places.len()) && places.iter().all(has_device) {
            return Ok(());
        }
        Err(Refusal::SpecChanged)
    }
}

impl Sweep {
    pub(crate) fn is_edited(&self) -> bool {
        self.edit_history.edited.is_some()
    }

    /// The edited spec, if the edit changes where trials run or which checkpoints they keep, and
    /// leaves the search unchanged. An ended sweep accepts such a spec, for trials that are resumed
    /// later.
    pub(in crate::cluster) fn spec_for_later_trials(
        &self,
        before: Digest,
        text: &str,
    ) -> Option<Spec> {
        let spec = self.read_edited_spec(before, text).ok()?;
        let affects_trials =
            !self.spec.has_same_placement(&spec) || self.spec.checkpoint != spec.checkpoint;
        (spec.search == self.spec.search && affects_trials).then_some(spec)
    }

    /// If `spec` changes the virtual shards (the parts into which each batch is split), marks the
    /// trials that have checkpoints as inexact. Their results will no longer be bit-identical to an
    /// uninterrupted run.
    pub(in crate::cluster) fn mark_inexact_if_shards_change(&mut self, spec: &Spec) {
        if self.spec.has_same_shards(spec) {
            return;
        }
        let trained: Vec<u32> = self
            .trials()
            .into_iter()
            .filter(|trial| !trial.checkpoints.is_empty())
            .map(|trial| trial.number)
            .collect();
        for number in trained {
            if let Ok(trial) = self.live_mut(number) {
                trial.exact = false;
            }
        }
    }
}
