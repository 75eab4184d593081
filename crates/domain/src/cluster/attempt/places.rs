//! The *place* of each member of an attempt: the slots that the member occupies on one worker.
//!
//! Adjacent slots can be derived from the first slot and the spec. So the state stores the full
//! list only for *scattered* slots, which are not adjacent.

use crate::cluster::{Cluster, Outcome, Sweep, WorkerState};
use crate::id::{AttemptId, Slot, SlotId, TrialId, WallMs};
use crate::messages::effect::Refusal;
use crate::model::place::{MemberSlots, Place};
use crate::placement::slots_needed;

impl Cluster {
    /// The members on a worker, each with its sweep and place. Includes members that are queued
    /// behind another member.
    pub fn places_on<'a>(
        &'a self,
        worker: &'a WorkerState,
    ) -> impl Iterator<Item = (AttemptId, &'a Sweep, Place)> {
        worker.holders().filter_map(move |(slot, id)| {
            let sweep = self.sweep(id.trial.sweep)?;
            Some((id, sweep, place_of(worker, Some(sweep), slot, id)))
        })
    }

    /// The places of all members of an attempt, ordered by member number.
    pub fn places_of(&self, id: AttemptId) -> Vec<Place> {
        let sweep = self.sweep(id.trial.sweep);
        let place = |(id, first): (AttemptId, SlotId)| {
            Some(place_of(self.worker(first.worker)?, sweep, first.slot, id))
        };
        self.fleet
            .members(id)
            .into_iter()
            .filter_map(place)
            .collect()
    }

    /// The place meant by a command that names only the first slot.
    pub(in crate::cluster) fn adjacent_place(&self, trial: TrialId, first: SlotId) -> Place {
        let SlotId { worker, slot } = first;
        let slots = match self.worker(worker) {
            Some(state) => adjacent_slots(state, self.sweep(trial.sweep), slot),
            None => vec![slot],
        };
        Place { worker, slots }
    }

    pub(in crate::cluster) fn start_members(
        &mut self,
        id: AttemptId,
        members: Vec<MemberSlots>,
        at: WallMs,
    ) -> Outcome {
        // Adjacent slots are not stored, so they must match the slots that the spec implies. An
        // edit may have changed the spec.
        let is_outdated = |place: &Place| {
            place.is_adjacent()
                && self.worker(place.worker).is_some()
                && *place != self.adjacent_place(id.trial, place.first())
        };
        let place = |slots| match slots {
            MemberSlots::From(first) => Ok(self.adjacent_place(id.trial, first)),
            MemberSlots::Exactly(place) if is_outdated(&place) => Err(Refusal::SpecChanged),
            MemberSlots::Exactly(place) => Ok(place),
        };

        let places: Result<Vec<Place>, Refusal> = members.into_iter().map(place).collect();
        self.start_attempt(id, &places?, at)
    }

    /// Whether a member on `place` would need a slot that another attempt or member uses. An
    /// attempt may queue behind another attempt only if both have a single slot and a single
    /// member. `places` are the places of all members.
    pub(in crate::cluster) fn overlaps(
        &self,
        worker: &WorkerState,
        trial: TrialId,
        place: &Place,
        places: &[Place],
    ) -> bool {
        let is_single = |sweep: Option<&Sweep>, place: &Place| {
            place.slots.len() == 1 && sweep.is_none_or(|sweep| sweep.spec.resources.workers == 1)
        };
        let may_queue = is_single(self.sweep(trial.sweep), place);
        let is_taken = worker.holders().any(|(first, id)| {
            let sweep = self.sweep(id.trial.sweep);
            let used = place_of(worker, sweep, first, id);
            used.overlaps(place) && !(may_queue && is_single(sweep, &used))
        });

        let mut other_members = places.iter().filter(|other| other.first() != place.first());
        is_taken || other_members.any(|other| other.overlaps(place))
    }
}

fn place_of(worker: &WorkerState, sweep: Option<&Sweep>, first: Slot, id: AttemptId) -> Place {
    let stored = worker.scattered.get(&id).cloned();
    Place {
        worker: worker.id(),
        slots: stored.unwrap_or_else(|| adjacent_slots(worker, sweep, first)),
    }
}

fn adjacent_slots(worker: &WorkerState, sweep: Option<&Sweep>, first: Slot) -> Vec<Slot> {
    let first = usize::from(first.0);
    let count = sweep.and_then(|sweep| slots_needed(&sweep.spec, &worker.info.slots, first));
    let slots = first..first + count.unwrap_or(1);
    slots.map(|slot| Slot(slot as u16)).collect()
}
