//! The slots that one member of an attempt holds.

use serde::{Deserialize, Serialize};

use super::worker::WorkerInfo;
use crate::id::{Slot, SlotId, WorkerId};

/// The slots of one member of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    pub worker: WorkerId,
    /// In ascending order, and not empty.
    pub slots: Vec<Slot>,
}

/// The slots that the leader has chosen for a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberSlots {
    /// As many adjacent slots as the spec needs, beginning with this one.
    From(SlotId),
    Exactly(Place),
}

impl MemberSlots {
    pub fn first(&self) -> SlotId {
        match self {
            MemberSlots::From(first) => *first,
            MemberSlots::Exactly(place) => place.first(),
        }
    }
}

impl Place {
    /// The slot whose executor runs the member. Trials and messages identify a place by this slot.
    pub fn first(&self) -> SlotId {
        SlotId {
            worker: self.worker,
            slot: self.slots.first().copied().unwrap_or(Slot(0)),
        }
    }

    pub fn slot_ids(&self) -> impl Iterator<Item = SlotId> + '_ {
        let worker = self.worker;
        self.slots.iter().map(move |&slot| SlotId { worker, slot })
    }

    pub fn overlaps(&self, other: &Place) -> bool {
        self.worker == other.worker && self.slots.iter().any(|slot| other.slots.contains(slot))
    }

    /// Whether the slots are consecutive. If so, the first slot and the spec determine the other
    /// slots.
    pub fn is_adjacent(&self) -> bool {
        self.slots
            .is_sorted_by(|a, b| a.0.checked_add(1) == Some(b.0))
    }

    /// The devices of these slots, such as `cuda:1` or `cpu`.
    pub fn devices<'a>(&self, worker: &'a WorkerInfo) -> Vec<&'a str> {
        let mut devices: Vec<&str> = self
            .slots
            .iter()
            .filter_map(|slot| worker.slots.get(usize::from(slot.0)))
            .map(|slot| slot.device.as_str())
            .collect();
        devices.dedup();
        devices
    }
}
