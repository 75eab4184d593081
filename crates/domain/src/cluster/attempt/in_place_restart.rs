//! A trial that runs in place, in the user's own folder, restarts only when a restart is safe (I24,
//! decision 0047).
//!
//! Attempt numbers let the coordinator ignore the events of an old attempt, but cannot stop that
//! attempt from writing to the user's folder. So an interrupted trial is paused while its old copy
//! may still run on a lost worker (the attempt is *stranded*). It is also paused if a restart would
//! begin from scratch and overwrite the trial's weights. Only the owner can override the pause.

use std::collections::BTreeMap;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Outcome, StrandedAttempt, Sweep, SweepState, Trial, TrialState};
use crate::id::{AttemptId, SweepId, TrialId, WallMs, WorkerId};
use crate::messages::command::SweepAction;
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::{AWAITS_OWNER, PAUSED_IN_PLACE, RESTORED_IN_PLACE};
use crate::spec::Program;

/// What is known about the interruption of an in-place trial's latest attempt. The next start
/// removes this record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Interruption {
    /// The lost workers on which the attempt may still run, with their names.
    stranded_on: BTreeMap<WorkerId, String>,
    /// Lets any later leader give the attempt back to its worker.
    attempt: Option<StrandedAttempt>,
    /// Whether the owner has asked for a restart since the interruption.
    is_restart_wanted: bool,
    /// Whether the trial is paused because of this interruption, rather than at a rung or with its
    /// sweep.
    pub is_paused: bool,
}

impl Cluster {
    /// See [`Command::StrandInPlace`](crate::messages::command::Command::StrandInPlace).
    pub(in crate::cluster) fn strand_in_place(&mut self, worker: WorkerId) -> Outcome {
        let state = self.worker(worker).ok_or(Refusal::NoSuchWorker)?;
        let name = state.info.name.clone();
        let members: Vec<AttemptId> = state.holders().map(|(_, id)| id).collect();
        // If a member is only uploading, its program has already ended.
        for (_, id) in state.uploading.clone() {
            self.interrupt_in_place(id);
        }

        for id in members {
            let attempt = self.stranded_attempt(id.without_member(), worker);
            if let Some(interruption) = self.interrupt_in_place(id) {
                interruption.attempt = attempt;
                interruption.stranded_on.insert(worker, name.clone());
            }
        }
        Ok(vec![])
    }

    pub(in crate::cluster) fn interrupt_in_place(
        &mut self,
        id: AttemptId,
    ) -> Option<&mut Interruption> {
        self.current(id)?;
        let sweep = self.sweep_mut(id.trial.sweep).ok()?;
        if !sweep.restarts_in_place() {
            return None;
        }
        let interruptions = &mut sweep.interruptions;
        Some(interruptions.entry(id.trial.number).or_default())
    }

    /// See [`Command::HoldForOwner`](crate::messages::command::Command::HoldForOwner).
    pub(in crate::cluster) fn hold_for_owner(&mut self, id: SweepId) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        for number in sweep.overwritten_by_resume() {
            // A trial that is still stopping is judged when its attempt ends, because the trial
            // may yet save a checkpoint.
            let trial = sweep.live_mut(number)?;
            if trial.state == TrialState::Paused {
                trial.reason = Some("somebody other than its owner has resumed its sweep".into());
                sweep.interruptions.entry(number).or_default();
            }
        }
        Ok(vec![])
    }

    /// See [`Command::ConfirmEnd`](crate::messages::command::Command::ConfirmEnd).
    pub(in crate::cluster) fn confirm_end(
        &mut self,
        id: AttemptId,
        worker: WorkerId,
        at: WallMs,
    ) -> Option<Vec<Effect>> {
        if self.trial(id.trial)?.attempt != id.attempt {
            return None;
        }

        let sweep = self.sweep_mut(id.trial.sweep).ok()?;
        let interruption = sweep.interruptions.get_mut(&id.trial.number)?;
        interruption.stranded_on.remove(&worker)?;
        interruption.attempt = None;
        // If the restart is still unsafe for another reason, the trial is paused again.
        interruption
            .is_paused
            .then(|| self.transition(id.trial, TrialState::Pending, at))
    }

    /// Pauses the trials that a command has made ready but that must not start. Every transition
    /// back to `pending` passes through this method.
    pub(in crate::cluster) fn pause_unsafe_restarts(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::TrialReady {
                trial: TrialId { sweep, number },
                ..
            } = *effect
                && self
                    .sweep(sweep)
                    .is_some_and(|sweep| sweep.must_pause(number))
                && let Ok(sweep) = self.sweep_mut(sweep)
            {
                sweep.set_state(number, TrialState::Paused);
                let interruption = sweep.interruptions.entry(number).or_default();
                interruption.is_paused = true;
            }
        }
    }

    /// Pauses the open in-place sweeps after a restore. Since the backup was taken, any trial of
    /// such a sweep may have run on any worker, even a trial that the backup does not contain.
    pub(in crate::cluster) fn pause_in_place_sweeps_after_restore(&mut self, at: WallMs) {
        let is_open =
            |sweep: &&Sweep| matches!(sweep.state, SweepState::Running | SweepState::Paused);
        let ids: Vec<SweepId> = self
            .sweeps()
            .filter(is_open)
            .filter(|sweep| sweep.spec.runs_in_place())
            .map(|sweep| sweep.id)
            .collect();
        for id in ids {
            if self.control_sweep(id, SweepAction::Pause, at).is_ok()
                && let Ok(sweep) = self.sweep_mut(id)
            {
                sweep.reason = Some(format!("{RESTORED_IN_PLACE} {}", sweep.name));
            }
        }
    }
}

impl Sweep {
    /// Whether the sweep's trials run in place and can restart. An interactive job never restarts.
    pub(crate) fn restarts_in_place(&self) -> bool {
        self.spec.runs_in_place() && self.spec.program.iter().all(|program| !program.console)
    }

    /// Whether a new attempt would start from scratch in the folder of an earlier attempt, although
    /// the spec does not ask for that.
    pub(crate) fn would_overwrite(&self, trial: &Trial) -> bool {
        trial.checkpoints.is_empty() && !self.spec.may_start_over()
    }

    /// The trials that resuming this sweep would begin again over their own files.
    pub fn overwritten_by_resume(&self) -> Vec<u32> {
        if self.state != SweepState::Paused || !self.restarts_in_place() {
            return vec![];
        }

        self.live()
            .filter(|trial| matches!(trial.state, TrialState::Running | TrialState::Paused))
            .filter(|trial| self.would_overwrite(trial))
            .map(|trial| trial.number)
            .collect()
    }

    fn must_pause(&self, number: u32) -> bool {
        let Some(trial) = self.live_trial(number) else {
            return false;
        };
        let Some(interruption) = self.interruptions.get(&number) else {
            return false;
        };
        let may_still_run = !interruption.stranded_on.is_empty();
        let needs_consent = self.would_overwrite(trial) && !interruption.is_restart_wanted;
        trial.state == TrialState::Pending && (may_still_run || needs_consent)
    }

    /// Allows a restart because the owner resumes the trial. If the trial is paused, its reason has
    /// warned the owner that an old copy may still run, so the trial may start at once. The owner
    /// of an ended trial has seen no warning, so that trial still waits for the old copy to end.
    pub(in crate::cluster) fn allow_restart(&mut self, number: u32) {
        if self.is_paused_in_place(number) {
            self.interruptions.remove(&number);
        } else if let Some(interruption) = self.interruptions.get_mut(&number) {
            interruption.is_restart_wanted = true;
        }
    }

    pub(in crate::cluster) fn is_paused_in_place(&self, number: u32) -> bool {
        self.interruptions
            .get(&number)
            .is_some_and(|interruption| interruption.is_paused)
    }

    fn paused_in_place(&self) -> impl Iterator<Item = (&u32, &Interruption)> {
        self.interruptions
            .iter()
            .filter(|(_, interruption)| interruption.is_paused)
    }

    /// The number of trials that keep the sweep from ending.
    pub(crate) fn unfinished_count(&self) -> usize {
        self.running.len() + self.waiting.len() + self.paused_in_place().count()
    }

    /// The attempts that lost workers may still run.
    pub(crate) fn stranded_in_place(&self) -> impl Iterator<Item = (WorkerId, AttemptId)> {
        self.interruptions
            .iter()
            .flat_map(move |(number, interruption)| {
                let workers = interruption.stranded_on.keys();
                workers.filter_map(move |worker| {
                    Some((*worker, self.attempt_of(self.trial(*number)?.as_ref())))
                })
            })
    }

    pub(crate) fn resumable_in_place(&self) -> impl Iterator<Item = &StrandedAttempt> {
        self.interruptions
            .values()
            .flat_map(|interruption| &interruption.attempt)
    }

    /// Why a new sweep must not run the program `new`: a lost worker may still run the same job for
    /// this sweep. Even cancelling this sweep does not help, because the worker gets no orders.
    pub fn why_still_writing(&self, new: &Program) -> Option<String> {
        let (number, worker) = self
            .interruptions
            .iter()
            .find_map(|(number, interruption)| {
                Some((number, interruption.stranded_on.values().next()?))
            })?;
        let old = self.spec.program.as_ref()?;
        // With `{trial}` in its command, each job has its own files.
        let is_same_job = old.here.as_ref()?.folder == new.here.as_ref()?.folder
            && old.command == new.command
            && old.why_only_one_trial(false).is_some();

        let label = self.label_of(*number);
        (is_same_job || old.shares_checkpoints_with(new)).then(|| {
            format!(
                "{label} may still run on the lost worker {worker}, and would write to the same files: wait until that worker is back. \
                 If you are sure that the job has ended there, use bonfire trial resume {label}, or cancel and delete that sweep"
            )
        })
    }

    /// The reason to show for a sweep that has a paused in-place trial.
    pub(crate) fn why_paused_in_place(&self) -> Option<String> {
        let (number, _) = self.paused_in_place().next()?;
        let reason = self.why_trial_paused_in_place(self.live_trial(*number)?)?;
        let awaiting_owner = self
            .paused_in_place()
            .filter(|(_, interruption)| interruption.stranded_on.is_empty())
            .count();
        let is_stuck = awaiting_owner == self.unfinished_count()
            && self.trials_left() == 0
            && self.next_move().is_none();
        let prefix = if is_stuck { AWAITS_OWNER } else { "" };
        Some(format!("{prefix}trial {number} is {reason}"))
    }

    /// Why in-place trials are paused although no old copy of them runs, so that only the owner can
    /// end the pause.
    pub(crate) fn why_awaits_consent(&self) -> Option<String> {
        let mut paused = self.paused_in_place();
        let (number, _) = paused.find(|(_, interruption)| interruption.stranded_on.is_empty())?;
        let reason = self.why_trial_paused_in_place(self.live_trial(*number)?)?;
        Some(format!("trial {number} is {reason}"))
    }

    pub(crate) fn why_trial_paused_in_place(&self, trial: &Trial) -> Option<String> {
        let interruption = self
            .interruptions
            .get(&trial.number)
            .filter(|interruption| interruption.is_paused)?;
        let mut reason = PAUSED_IN_PLACE.to_owned();

        if interruption.stranded_on.is_empty() {
            let last = trial.history.last()?;
            let cause = trial
                .reason
                .as_deref()
                .unwrap_or("its worker was stopped or drained, or its slot was needed");
            reason += &format!("the job was interrupted on {} ({cause}). ", last.worker);
        } else {
            reason += &format!(
                "the job may still run on the lost worker {}, and two copies would write to the same files. \
                 Wait until that worker is back, or make sure that the job has ended there. ",
                interruption.stranded_on.values().join(" and ")
            );
        }

        if self.would_overwrite(trial) {
            reason +=
                "bonfire has no checkpoint of the job, so a new start may overwrite its results. ";
        }

        Some(format!(
            "{reason}To start it again: bonfire trial resume {}",
            self.label_of(trial.number)
        ))
    }

    pub(crate) fn why_paused_by_restore(&self) -> Option<String> {
        self.reason
            .clone()
            .filter(|reason| reason.starts_with(RESTORED_IN_PLACE))
    }
}
