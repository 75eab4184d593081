//! The replicated state. Every node applies the same commands and gets the same state. A later
//! version must get that state from the same log, too. So strings that are stored in the state,
//! such as the reason of a trial, must not be reworded.
//!
//! `apply` reads no clock and does no I/O. A command that is outdated or not allowed returns
//! [`Effect::Refused`] and never panics. Effects tell the leader what to do after a command;
//! followers ignore the effects.

mod attempt;
mod fleet;
pub mod invariants;
mod pipeline;
mod restore;
mod search;
mod storage;
mod sweep;
mod trial;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use attempt::event_order::EventTiming;
pub use attempt::event_order::POSTPONED_MAX;
pub use attempt::group::MEMBERS_MAX;
pub use attempt::notes::{AttemptGpu, AttemptNote};
pub(crate) use attempt::rejoin::StrandedAttempt;
pub(crate) use fleet::cordoned_gpus::Joining;
pub use fleet::gpu_use::UserGpus;
pub(crate) use fleet::slots_of;
pub use fleet::{Fleet, WorkerState};
pub use pipeline::input_folder;
pub use pipeline::input_request::InputRequest;
pub use pipeline::inputs::{Input, InputWarnings, TrialFiles};
pub use pipeline::succession::HoldEnd;
pub(crate) use search::events::trial_events;
pub use search::imported_trials::{EarlierSweep, SOURCE_TRIALS_MAX};
pub use search::population::Move;
pub use search::standing::{Exclusion, Ranking, Standing};
pub use storage::artifacts::{
    ARTIFACT_NAME_BYTES_MAX, ARTIFACTS_MAX, Artifact, check_artifact_name,
};
pub use storage::blobs::Blobs;
pub use storage::large_outputs::{
    NOT_KEPT_NOTES_MAX, ONLY_FOR_THE_BEST, list_names, not_kept_note,
};
pub use storage::library::Library;
pub use storage::outputs::StoredSet;
pub use storage::prepared_use::UnusedPrepared;
pub use storage::retention::DROPPED;
pub use sweep::audit_log::{AuditEntry, audit_entry_of};
pub use sweep::collection::Revision;
#[cfg(test)]
pub(crate) use sweep::collection::SWEEPS_READ;
pub use sweep::diagnostics::{UNCHECKED_STATE, UNTRAINED_EPOCH, Warning};
pub use sweep::edit::{PlannedEdit, plan_edit};
pub use sweep::packages::PACKAGES_MAX;
pub use sweep::{Sweep, SweepState};
pub use trial::external::INTERMEDIATE_VALUES_MAX;
pub use trial::extra_training::{ExtraTraining, TrainingUnit};
pub(crate) use trial::fork::{check_changes, check_program_parameters};
pub use trial::metrics::{Metrics, TrialMetrics};
pub use trial::repeat;
pub use trial::{ATTEMPTS_KEPT, AttemptRecord, Observation, StopRequest, Trial, TrialState};

use crate::id::{AttemptId, LogIndex, SweepId, TrialId, WorkerId};
use crate::messages::command::{Command, SweepAction, TrialAction};
use crate::messages::effect::{Effect, Refusal};
use crate::model::alert::{LostWorker, SentAlertId};
use crate::model::fault::LostCause;
use crate::model::hold::CordonedGpus;
use crate::model::origin::Origin;
use sweep::collection::Sweeps;

/// The state of the whole fleet. [`crate::stored`] says how to add a field.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// Index of the log entry that is being applied, or was applied last.
    applied: LogIndex,
    sweeps: Sweeps,
    fleet: Fleet,
    library: Library,
    gpu_days: fleet::gpu_days::GpuDays,
    held_steps: BTreeMap<SweepId, pipeline::succession::Hold>,
    /// See [`Command::CheckInputs`].
    checks_inputs: bool,
    /// Oldest first.
    lost_workers: Vec<LostWorker>,
    /// The documents of the alerts, as JSON.
    sent_alerts: BTreeMap<SentAlertId, String>,
    cordoned_gpus: Vec<CordonedGpus>,
}

/// What a command changed, or why it was refused.
pub(crate) type Outcome = Result<Vec<Effect>, Refusal>;

impl Cluster {
    pub fn new() -> Cluster {
        Cluster::default()
    }

    /// Applies a command from the log entry `index`. All commands of one entry have the same index.
    pub fn apply(&mut self, index: LogIndex, command: Command) -> Vec<Effect> {
        match command {
            Command::By { who, command } => self.apply_by(index, who, *command),
            command => self.apply_one(index, command),
        }
    }

    fn apply_one(&mut self, index: LogIndex, command: Command) -> Vec<Effect> {
        debug_assert!(index >= self.applied, "log applied out of order");
        self.applied = index;

        let affected_workers = fleet::gpu_use::affected_workers(&command);
        let delivered_sweep = match &command {
            Command::Deliver { delivery, .. } => Some(delivery.writer.id.trial.sweep),
            _ => None,
        };

        let outcome = match command {
            Command::Join {
                info,
                first_unacknowledged,
                at,
            } => {
                self.forget_losses_of(&info);
                Ok(self.fleet.join(info, first_unacknowledged, at))
            }
            Command::RecordLoss { worker, reason, at } => self.record_loss(worker, reason, at),
            Command::ForgetLoss { worker } => {
                self.forget_loss(worker);
                Ok(vec![])
            }
            Command::RecordAlert { id, alert } => {
                self.record_alert(id, alert);
                Ok(vec![])
            }
            Command::Lose { worker, cause, at } => self.lose(worker, cause, at),
            Command::LoseMembers {
                worker,
                members,
                at,
            } => Ok(self.lose_members(worker, members, LostCause::WorkerGone, at)),
            Command::StrandInPlace { worker } => self.strand_in_place(worker),
            Command::HoldForOwner { sweep } => self.hold_for_owner(sweep),
            Command::InterruptInPlace { id } => {
                self.interrupt_in_place(id);
                Ok(vec![])
            }
            Command::ConfirmEnd { id, worker, at } => {
                Ok(self.confirm_end(id, worker, at).unwrap_or_default())
            }
            Command::Admit {
                worker, admission, ..
            } => self.admit(worker, admission),
            Command::RecordGpuLoads { loads, at } => {
                self.record_gpu_loads(loads, at);
                Ok(vec![])
            }
            Command::RecordProgress(jobs) => {
                self.record_progress(jobs);
                Ok(vec![])
            }
            Command::CheckInputs => {
                self.checks_inputs = true;
                Ok(vec![])
            }
            Command::WarnOfInputs { sweep, warnings } => self.warn_of_inputs(sweep, warnings),
            Command::SubmitSteps {
                steps,
                cancelled,
                at,
            } => self.submit_steps(steps, &cancelled, at),
            Command::ControlStep { sweep, action, at } => self.control_step(sweep, action, at),
            Command::SetStepRows {
                sweep,
                before,
                spec,
                dataset,
            } => self.set_step_rows(sweep, before, &spec, dataset),
            Command::Close(cordon) => Ok(self.add_cordon(cordon)),
            Command::RecordCordonedGpus(gpus) => {
                self.record_cordoned_gpus(gpus);
                Ok(vec![])
            }
            Command::Reopen { worker, device } => self.uncordon(worker, device),
            Command::InheritCordons { from, to, name } => {
                self.move_cordons(from, to, &name);
                Ok(vec![])
            }
            Command::Excuse { id, reason } => {
                self.excuse(id, reason);
                Ok(vec![])
            }
            Command::Evict { id, eviction, at } => {
                Ok(self.record_eviction(id, &eviction, at).unwrap_or_default())
            }
            Command::ResumeAttempt {
                members,
                values,
                at,
            } => match values {
                Some(values) => self.reinstate_attempt(&members, values, at),
                None => self.resume_attempt(&members, at),
            },
            Command::SubmitSweep {
                request,
                name,
                spec,
                dataset,
                origin,
                at,
            } => self.create_sweep(request, name, &spec, dataset, Some(origin), at),
            Command::CreateTrials {
                sweep,
                first,
                seen,
                parameters,
                exhausted,
                ..
            } => self
                .check_not_edited_after(sweep, seen)
                .and_then(|()| self.create_trials(sweep, first, parameters, exhausted)),
            Command::EditSweep {
                sweep,
                before,
                spec,
                reopens,
                at,
                ..
            } => {
                if reopens {
                    self.continue_sweep(sweep, before, &spec, at)
                } else {
                    self.edit(sweep, before, &spec, at)
                }
            }
            Command::Preempt { id, by } => self.preempt(id, by),
            Command::Confirm {
                sweep,
                first,
                candidates,
                repeats,
                with_stages,
            } => self.confirm(sweep, first, candidates, repeats, with_stages),
            Command::StartServer {
                trial,
                name,
                spec,
                at,
            } => self.start_server(trial, &name, &spec, at),
            Command::StopServer { trial, at } => self.stop_server(trial, at),
            Command::Promote { trial, .. } => self.promote(trial),
            Command::PromoteEarly { trial, .. } => self.start_speculation(trial),
            Command::Recall { sweep, at } => self.recall(sweep, at),
            Command::ShiftTimes { by_ms } => {
                self.fleet.gpu_use.shift(by_ms);
                Ok(self.shift_times(by_ms))
            }
            Command::StartAttempt { id, members, at } => self.start_members(id, members, at),
            Command::RecordMlflow { sweep, record } => self.record_mlflow(sweep, record),
            Command::StopClock { sweep, at } => self.stop_clock(sweep, at),
            Command::DiscountTime { sweep, ms, at } => self.discount_time(sweep, ms, at),
            Command::By { command, .. } => Ok(self.apply_one(index, *command)),
            Command::JoinAttempt { id, slot, .. } => self.join_attempt(id, slot),
            Command::Resize { id } => Ok(self.resize(id)),
            Command::Interrupt { id, at } => self.interrupt(id, at),
            Command::FailMember { id, end, at } => self.fail_member(id, end, at),
            Command::Report {
                worker,
                sequence,
                event,
                at,
            } => Ok(self.report(worker, sequence, event, at)),
            Command::PostponeEvent {
                worker,
                sequence,
                attempt,
            } => {
                self.postpone(worker, sequence, attempt);
                Ok(vec![])
            }
            Command::ControlSweep { sweep, action, at } => match action {
                SweepAction::Extend { limits } if limits.trains_longer() => {
                    self.lengthen_sweep(sweep, limits, at)
                }
                action => self.control_sweep(sweep, action, at),
            },
            Command::ControlTrial { trial, action, at } => match action {
                TrialAction::TrainTo { epochs } => self.train_longer(trial, epochs, at),
                action => self.control_trial(trial, action, at),
            },
            Command::WithoutStages(command) => self.apply_without_stages(*command),
            Command::Fork {
                request,
                parent,
                step,
                parameters,
                epochs,
                at,
            } => self.fork(
                request,
                parent.sweep,
                parameters,
                at,
                |sweep, parameters| {
                    sweep.create_fork_with_stages(index, (parent.number, step), parameters, epochs)
                },
            ),
            Command::Finish {
                sweep,
                ending,
                reason,
                at,
            } => self.finish(sweep, ending, reason, at),
            Command::AddDataset { name, manifest, at } => {
                self.library.add_dataset(name, &manifest, at)
            }
            Command::DeleteDataset { name, versions } => self.delete_dataset(&name, &versions),
            Command::DeleteCheckpoint { trial, step, .. } => self.delete_checkpoint(trial, step),
            Command::MarkForDeletion { chunks } => Ok(self.library.blobs.mark_for_deletion(chunks)),
            Command::Deleted { chunks } => {
                self.forget_deleted(&chunks);
                Ok(vec![])
            }
            Command::SealSegment { journal, blob } => self.library.add_segment(journal, blob),
            Command::ReplaceSegment {
                journal,
                before,
                blob,
            } => self.library.replace_segment(journal, before, blob),
            Command::DeletePrepared { keys, newest } => {
                self.delete_prepared(&keys, newest);
                Ok(vec![])
            }
            Command::Give { request, id, at } => self.assign_to_client(request, id, at),
            Command::Tell {
                id,
                report,
                metrics,
                at,
            } => self.record_client_report(id, report, metrics, at),
            Command::ReleaseSlot { worker, id, .. } => {
                Ok(self.fleet.release_slot(worker, id).into_iter().collect())
            }
            Command::Deliver { delivery, at } => self.deliver(*delivery, at),
            Command::AddArtifact {
                trial,
                name,
                blob,
                at,
            } => match self.trial(trial) {
                Some(_) => self.library.attach(trial, name, blob, at),
                None => Err(Refusal::NoSuchTrial),
            },
            Command::Exploit {
                trial,
                number,
                parent,
                step,
                parameters,
                at,
            } => self.exploit(trial, number, (parent, step), parameters, at),
        };
        let effects = outcome.unwrap_or_else(|refusal| vec![Effect::Refused(refusal)]);

        if let Some((workers, at)) = affected_workers {
            for worker in workers {
                self.read_gpu_meter(worker, at);
            }
        }

        let mut effects = self.stop_each_member(effects);
        self.start_ready_steps(&mut effects, delivered_sweep);
        self.pause_unsafe_restarts(&effects);
        self.record_last_events(&effects);
        self.drop_outranked_checkpoints(&effects);
        self.sweeps.pack_finished_trials();
        debug_assert_eq!(
            crate::cluster::invariants::check_touched(self, &effects),
            Ok(())
        );
        effects
    }

    /// Sets `last_event` of each sweep whose sampler gets an event from these effects.
    fn record_last_events(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::SamplerEvent { sweep, .. } = effect
                && let Some(sweep) = self.sweeps.get_mut(*sweep)
            {
                sweep.last_event = self.applied;
            }
        }
    }

    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// How a sweep was submitted, if that was recorded.
    pub fn origin(&self, sweep: SweepId) -> Option<&Origin> {
        self.sweep(sweep)?.origin.as_ref()
    }

    /// Looks up a trial, even a finished trial that was packed to save memory (see
    /// `trial/history.rs`).
    pub fn trial(&self, trial: TrialId) -> Option<std::borrow::Cow<'_, Trial>> {
        self.sweeps.all.get(&trial.sweep)?.trial(trial.number)
    }

    /// The trial of an attempt, if the attempt has neither ended nor been replaced by a newer
    /// attempt.
    pub fn current(&self, id: AttemptId) -> Option<&Trial> {
        let sweep = self.sweeps.all.get(&id.trial.sweep)?;
        let trial = sweep.live_trial(id.trial.number)?;
        trial.is_current(id.attempt).then_some(trial)
    }

    pub fn workers(&self) -> impl Iterator<Item = &WorkerState> {
        self.fleet.workers.values()
    }

    pub fn worker(&self, worker: WorkerId) -> Option<&WorkerState> {
        self.fleet.workers.get(&worker)
    }

    /// Returns the attempts that `worker` has, and none for an unknown worker.
    pub(crate) fn attempts_on(&self, worker: WorkerId) -> impl Iterator<Item = AttemptId> {
        let state = self.worker(worker).into_iter();
        state.flat_map(WorkerState::attempts).map(|(_, id)| id)
    }

    /// The workers, and the attempts on their slots.
    pub fn fleet(&self) -> &Fleet {
        &self.fleet
    }

    /// Datasets, artifacts and other data that is stored in blobs.
    pub fn library(&self) -> &Library {
        &self.library
    }
}
