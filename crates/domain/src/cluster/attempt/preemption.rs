//! Preempts trials for sweeps with a higher priority. `leader/scheduler/preemption.rs` chooses the
//! trials to preempt.

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Outcome, StopRequest, Sweep, Trial};
use crate::id::{Attempt, AttemptId, SweepId};
use crate::messages::effect::Refusal;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cluster) struct Preemption {
    attempt: Attempt,
    /// Name of the sweep that needed the slots.
    by: String,
}

impl Cluster {
    pub(in crate::cluster) fn preempt(&mut self, id: AttemptId, by: SweepId) -> Outcome {
        let preemptor = self.sweep(by).ok_or(Refusal::NoSuchSweep)?;
        let by = preemptor.name.clone();
        let priority = preemptor.spec.resources.priority;
        let may_preempt = preemptor.runs_on_workers() && preemptor.spec.resources.preempt;
        let is_running = self.current(id).is_some_and(|t| t.stop_request.is_none());

        let sweep = self.sweep_mut(id.trial.sweep)?;
        let resources = &sweep.spec.resources;
        // Either sweep may have been edited since the scheduling pass.
        let may_yield = resources.priority < priority && resources.preemptible != Some(false);
        if !(may_preempt && may_yield && is_running) {
            return Ok(vec![]);
        }

        let number = id.trial.number;
        let attempt = id.attempt.without_member();
        sweep
            .edit_history
            .preempted
            .insert(number, Preemption { attempt, by });

        let stop = sweep.stop_attempt(number, StopRequest::Yield);
        Ok(stop.into_iter().collect())
    }
}

impl Sweep {
    /// Names the sweep that preempted the trial's latest attempt.
    pub fn why_preempted(&self, trial: &Trial) -> Option<String> {
        let Preemption { attempt, by } = self.edit_history.preempted.get(&trial.number)?;
        (*attempt == trial.attempt)
            .then(|| format!("interrupted for {by}, which has a higher priority"))
    }

    /// Whether any attempt of a trial was preempted.
    pub fn was_preempted(&self, number: u32) -> bool {
        self.edit_history.preempted.contains_key(&number)
    }

    /// Whether a trial loses little or no work if it is told to save and end. A program qualifies
    /// if it has a checkpoint to resume from, or declares that it can pause.
    pub fn can_continue(&self, trial: &Trial) -> bool {
        let program = self.spec.program.as_ref();
        program.is_none_or(|program| program.pauses || self.resumable_checkpoint(trial).is_some())
    }
}

impl Cluster {
    /// Whether the attempt of a running trial has not started yet, because it is queued behind
    /// another attempt on its slot.
    pub fn is_queued(&self, sweep: &Sweep, trial: &Trial) -> bool {
        let queue = trial
            .slot
            .and_then(|slot| self.worker(slot.worker)?.slots.get(&slot.slot));
        let id = sweep.id_of(trial.number);
        queue.is_some_and(|queue| {
            queue.iter().skip(1).any(|queued| queued.trial == id) && queue[0].trial != id
        })
    }
}
