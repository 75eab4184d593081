//! Speculation: trials train on idle slots before the scheduler promotes them.
//!
//! To the scheduler, a speculative trial still waits at its rung, so the scheduler decides as if
//! the slots had stayed idle. When the trial is promoted, the trial has already done some or all of
//! the training. When its slot is needed, a speculative trial saves a checkpoint and waits again.

use std::collections::BTreeSet;

use bonfire_search::Promotion;

use crate::cluster::sweep::{Sweep, SweepState};
use crate::cluster::trial::{StopRequest, TrialState};
use crate::cluster::{Cluster, Outcome};
use crate::id::{SweepId, TrialId, WallMs};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;

impl Cluster {
    pub(in crate::cluster) fn start_speculation(&mut self, id: TrialId) -> Outcome {
        let sweep = self.sweep_mut(id.sweep)?;
        let is_sweep_running = sweep.state == SweepState::Running;
        let trial = sweep.live_trial(id.number).ok_or(Refusal::NoSuchTrial)?;
        let state = trial.state;
        let candidates = sweep.speculation_candidates();
        let promotion = if is_sweep_running && state == TrialState::Paused {
            candidates
                .iter()
                .find(|candidate| candidate.number == id.number)
        } else {
            None
        };
        let Some(promotion) = promotion else {
            return Err(Refusal::wrong_state(
                state.name(),
                "train ahead of its promotion",
            ));
        };

        sweep.live_mut(id.number)?.target_epoch = promotion.target;
        sweep.speculative_trials.insert(id.number);
        sweep.set_state(id.number, TrialState::Pending);
        Ok(vec![Effect::TrialReady {
            trial: id,
            tries: 0,
        }])
    }

    /// Tells speculative trials to free their slots.
    pub(in crate::cluster) fn recall(&mut self, id: SweepId, at: WallMs) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        if sweep.state != SweepState::Running {
            return Err(Refusal::wrong_state(sweep.state.name(), "recall trials"));
        }

        sweep.apply_due_promotions();
        let is_search_over = !sweep.has_regular_trials();
        let speculative: Vec<u32> = sweep.speculative_trials.iter().copied().collect();
        let mut effects = Vec::new();
        for number in speculative {
            let trial = TrialId { sweep: id, number };
            effects.extend(self.recall_trial(trial, is_search_over, at)?);
        }
        Ok(effects)
    }

    /// Makes one speculative trial free its slot. If `is_search_over`, the trial can no longer be
    /// promoted, so a running trial is pruned.
    fn recall_trial(&mut self, id: TrialId, is_search_over: bool, at: WallMs) -> Outcome {
        let sweep = self.sweep_mut(id.sweep)?;
        let trial = sweep.live_mut(id.number)?;
        match trial.state {
            TrialState::Running => {
                let stop_request = if is_search_over {
                    trial.reason = Some(Reason::NeverPromoted);
                    let reason = Reason::NeverPromoted.to_string();
                    StopRequest::Prune { reason }
                } else {
                    StopRequest::Yield
                };
                let stop = sweep.stop_attempt(id.number, stop_request);
                Ok(stop.into_iter().collect())
            }
            TrialState::Pending => {
                sweep.reset_target(id.number);
                Ok(self.transition(id, TrialState::Paused, at))
            }
            // The trial is already waiting.
            _ => Ok(vec![]),
        }
    }
}

impl Sweep {
    /// Whether new or regularly promoted trials run or may still start. The results of these trials
    /// may get other trials promoted.
    pub fn has_regular_trials(&self) -> bool {
        let has_regular = |numbers: &BTreeSet<u32>| {
            numbers
                .iter()
                .any(|number| !self.speculative_trials.contains(number))
        };
        has_regular(&self.running)
            || has_regular(&self.waiting)
            || self.trials_left() > 0
            || self.next_move().is_some()
    }

    /// The trials that may train speculatively on an idle slot, best first. A trial is left out if
    /// it has reached its next rung, or if its last speculative attempt failed or was lost.
    pub fn speculation_candidates(&self) -> Vec<Promotion> {
        let will_reach_rung = |number: &u32| {
            let stop_request = self
                .live_trial(*number)
                .and_then(|t| t.stop_request.as_ref());
            !self.speculative_trials.contains(number)
                && matches!(stop_request, None | Some(StopRequest::Yield))
        };
        let expected_at_rungs: Vec<u32> = self
            .running
            .iter()
            .chain(&self.waiting)
            .copied()
            .filter(will_reach_rung)
            .collect();

        let mut candidates = self.scheduler.likely_promotions(&expected_at_rungs);
        candidates.retain(|next| {
            let trial = self.live_trial(next.number);
            trial.is_some_and(|trial| {
                trial.state == TrialState::Paused
                    && trial.epochs() < next.target
                    && (trial.faults, trial.lost) == (0, 0)
                    && !trial.has_failed()
                    && !self.is_paused_in_place(next.number)
            })
        });
        candidates
    }

    /// Whether a trial whose attempt has ended waits at its rung again, instead of changing to the
    /// state `next`. True for speculative trials: their failure counts only if the failure happens
    /// again after the promotion.
    pub(in crate::cluster) fn returns_to_rung(&self, number: u32, next: TrialState) -> bool {
        let trial = self.live_trial(number);
        // A fork must not start from scratch.
        let cannot_continue = trial.is_some_and(|t| t.parent.is_some() && t.checkpoints.is_empty());
        let may_train_again =
            !next.is_terminal() || (next == TrialState::Failed && !cannot_continue);
        may_train_again && self.speculative_trials.contains(&number)
    }

    /// Sets the target of a speculative trial back to its rung. The caller changes the trial's
    /// state.
    pub(in crate::cluster) fn reset_target(&mut self, number: u32) {
        let target = self.scheduler.target(number);
        if let (Some(target), Ok(trial)) = (target, self.live_mut(number)) {
            trial.target_epoch = target;
        }
    }

    /// Promotes the speculative trials that can be promoted now. The trials continue, and the
    /// scheduler gets their results.
    pub(in crate::cluster) fn apply_due_promotions(&mut self) {
        while let Some(number) = self.next_promotable() {
            let target = self.scheduler.promote(number);
            self.apply_promotion(number, target);
        }
    }

    /// The first speculative trial that can be promoted and needs no new slot. Such a trial is
    /// running or pending already, or has reached its next rung.
    fn next_promotable(&self) -> Option<u32> {
        let needs_no_slot = |number: &u32| {
            let trial = self.live_trial(*number);
            trial.is_some_and(|trial| match trial.state {
                TrialState::Running | TrialState::Pending => true,
                _ => {
                    trial.ended_at_target()
                        && Some(trial.target_epoch) != self.scheduler.target(*number)
                }
            })
        };
        self.speculative_trials
            .iter()
            .copied()
            .find(|number| self.scheduler.can_be_promoted(*number) && needs_no_slot(number))
    }

    /// Turns a speculative trial into a promoted trial. `target` is the epoch to which the
    /// scheduler has promoted the trial.
    pub(in crate::cluster) fn apply_promotion(&mut self, number: u32, target: Option<u64>) {
        self.speculative_trials.remove(&number);
        let Some((target, trial)) = target.zip(self.live.get(&number).cloned()) else {
            return;
        };
        if let Ok(trial) = self.live_mut(number) {
            trial.target_epoch = target;
        }
        // The scheduler ignores results that it already has.
        for observation in &trial.observations {
            let event = self.event_of(number, observation);
            self.scheduler.observe(&event);
        }
    }
}
