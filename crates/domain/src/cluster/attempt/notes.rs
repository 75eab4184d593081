//! Extra facts about attempts: their GPUs, and whether a failure is *excused*, so that it does not
//! count against `retry.attempts`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{ATTEMPTS_KEPT, Cluster, Sweep};
use crate::id::{Attempt, AttemptId};
use crate::model::fault::{AttemptEnd, Blame};
use crate::model::place::Place;
use crate::placement::CPU;

/// The notes of each trial, by trial number, oldest note first. Copies of the state share the
/// notes.
pub(crate) type AttemptNotes = BTreeMap<u32, Arc<Vec<AttemptNote>>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptNote {
    attempt: Attempt,
    /// The GPUs of all members.
    pub gpus: Vec<AttemptGpu>,
    /// Why the attempt's failure does not count against `retry.attempts`.
    pub excuse: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptGpu {
    /// The name of the worker.
    pub worker: String,
    pub device: String,
}

impl Sweep {
    pub fn attempt_note(&self, number: u32, attempt: Attempt) -> Option<&AttemptNote> {
        self.attempt_notes
            .get(&number)?
            .iter()
            .find(|note| note.attempt == attempt.without_member())
    }

    pub(in crate::cluster) fn is_excused(&self, number: u32, attempt: Attempt) -> bool {
        let note = self.attempt_note(number, attempt);
        note.is_some_and(|note| note.excuse.is_some())
    }

    fn attempt_note_mut(&mut self, id: AttemptId) -> &mut AttemptNote {
        let attempt = id.attempt.without_member();
        let notes = Arc::make_mut(self.attempt_notes.entry(id.trial.number).or_default());
        notes.retain(|note| note.attempt.0 as usize + ATTEMPTS_KEPT > attempt.0 as usize);
        let index = notes.partition_point(|note| note.attempt < attempt);
        if notes.get(index).is_none_or(|note| note.attempt != attempt) {
            let note = AttemptNote {
                attempt,
                ..AttemptNote::default()
            };
            notes.insert(index, note);
        }
        &mut notes[index]
    }
}

impl Cluster {
    /// Records the GPUs of a new member.
    pub(in crate::cluster) fn note_gpus(&mut self, id: AttemptId, place: &Place) {
        let Some(worker) = self.worker(place.worker).map(|state| &state.info) else {
            return;
        };
        let gpu = |device: &str| AttemptGpu {
            worker: worker.name.clone(),
            device: device.to_owned(),
        };

        let mut gpus: Vec<AttemptGpu> = place
            .devices(worker)
            .into_iter()
            .filter(|device| *device != CPU)
            .map(gpu)
            .collect();
        if !gpus.is_empty()
            && let Ok(sweep) = self.sweep_mut(id.trial.sweep)
        {
            let recorded = &mut sweep.attempt_note_mut(id).gpus;
            gpus.retain(|gpu| !recorded.contains(gpu));
            recorded.extend(gpus);
        }
    }

    /// See [`Command::Excuse`](crate::messages::command::Command::Excuse). Repeating the command
    /// changes nothing.
    pub(in crate::cluster) fn excuse(&mut self, id: AttemptId, reason: String) {
        let number = id.trial.number;
        let attempt = id.attempt.without_member();
        let Some(sweep) = self.sweep(id.trial.sweep) else {
            return;
        };
        let Some(trial) = sweep.live_trial(number) else {
            return;
        };
        let Some(record) = trial.record_of(attempt) else {
            return;
        };
        if trial.state.is_terminal() || sweep.is_excused(number, attempt) {
            return;
        }

        let is_user_fault = match &record.ended {
            Some((_, AttemptEnd::Failed { failure, .. })) => failure.fault().blame == Blame::User,
            _ => false,
        };
        let was_counted = is_user_fault && !trial.is_current(attempt);

        let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
            return;
        };
        sweep.attempt_note_mut(id).excuse = Some(reason);
        if let Ok(trial) = sweep.live_mut(number) {
            trial.faults = trial.faults.saturating_sub(was_counted.into());
        }
    }
}
