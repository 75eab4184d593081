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
        let urgent = self.sweep(by).ok_or(Refusal::NoSuchSweep)?;
        let by = urgent.name.clone();
        let priority = urgent.spec.resources.priority;
        let may_preempt = urgent.runs_on_workers() && urgent.spec.resources.preempt;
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
            .steering
            .preempted
            .insert(number, Preemption { attempt, by });

        Ok(sweep
            .stop_attempt(number, StopRequest::Yield)
            .into_iter()
            .collect::<Vec<_>>())
    }
}

impl Sweep {
    /// Names the sweep that preempted the trial's latest attempt.
    pub fn why_preempted(&self, trial: &Trial) -> Option<String> {
        let Preemption { attempt, by } = self.steering.preempted.get(&trial.number)?;
        (*attempt == trial.attempt)
            .then(|| format!("interrupted for {by}, which has a higher priority"))
    }

    /// Whether any attempt of a trial was preempted.
    pub fn was_preempted(&self, number: u32) -> bool {
        self.steering.preempted.contains_key(&number)
    }

    /// Whether a trial loses little or no work if it is told to save and end. A program qualifies
    /// if it has saved a checkpoint or declares that it can pause.
    pub fn can_continue(&self, trial: &Trial) -> bool {
        let program = self.spec.program.as_ref();
        program.is_none_or(|program| program.pauses || trial.last_checkpoint().is_some())
    }
}

impl Cluster {
    /// Whether the attempt of a running trial has not started yet, because it is queued behind
    /// another attempt on its slot.
    pub fn is_queued(&self, sweep: &Sweep, trial: &Trial) -> bool {
        let queue = trial
            .slot
            .and_then(|slot| self.worker(slot.worker)?.slots.get(&slot.slot));
        let mut waiting = queue.into_iter().flatten().skip(1);
        waiting.any(|id| id.trial == sweep.id_of(trial.number))
            && queue.is_some_and(|queue| queue[0].trial != sweep.id_of(trial.number))
    }
}
