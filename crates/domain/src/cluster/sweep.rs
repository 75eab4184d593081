//! A sweep: its spec, its trials and its results.
//!
//! To save memory, finished trials are *packed*: encoded in immutable blocks. A trial that is not
//! packed is *live*, whatever its state. A *repeat* is a trial that runs the parameters of another
//! trial again with a different seed. An *external* trial is run by a client, not by a worker.

pub(super) mod audit_log;
pub(super) mod collection;
pub(super) mod continuation;
pub(super) mod control;
pub(super) mod creation;
pub(super) mod diagnostics;
pub(super) mod edit;
pub(super) mod edit_history;
pub(super) mod extension;
pub(super) mod mlflow;
pub(super) mod owners;
pub(super) mod packages;
pub(super) mod program;
pub(super) mod reopening;
pub(super) mod resource_edits;
pub(super) mod retry;
pub(super) mod servers;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bonfire_search::Scheduler;
use serde::{Deserialize, Serialize};

use super::attempt::fresh_start::EarlierCheckpoints;
use super::attempt::in_place_restart::Interruption;
use super::attempt::notes::AttemptNotes;
use super::attempt::reinstate::Overruled;
use super::pipeline::lineage::Lineage;
use super::pipeline::steps::StepState;
use super::pipeline::succession::Fingerprint;
use super::search::imported_trials::EarlierSweep;
use super::storage::large_outputs::LargeOutputs;
use super::storage::outputs::Outputs;
use super::sweep::audit_log::AuditEntry;
use super::sweep::diagnostics::ProgramDiagnostics;
use super::sweep::edit_history::EditHistory;
use super::sweep::packages::Packages;
use super::trial::history::{History, PACKED_TRIALS, PackedTrials};
use super::trial::metrics::TrialMetrics;
use super::trial::observations::Observed;
use super::trial::stages::TrainingRecords;
use super::trial::{Trial, TrialState};
use crate::id::{AttemptId, Digest, LogIndex, SweepId, TrialId, WallMs};
use crate::messages::effect::Refusal;
use crate::model::encoding::{canonical_spec, compact};
use crate::model::mlflow::MlflowRecord;
use crate::model::origin::Origin;
use crate::model::reason::Reason;
use crate::spec::Spec;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SweepState {
    Running,
    /// No trial starts. Running trials save a checkpoint and free their slots.
    Paused,
    /// No trial starts. Running trials are stopped.
    Stopping {
        cancelled: bool,
        failed: bool,
        reason: String,
    },
    Completed,
    Cancelled,
    Failed,
}

impl SweepState {
    /// The name of the state as users see it in documents.
    pub fn name(&self) -> &'static str {
        match self {
            SweepState::Running | SweepState::Stopping { .. } => "running",
            SweepState::Paused => "paused",
            SweepState::Completed => "completed",
            SweepState::Cancelled => "cancelled",
            SweepState::Failed => "failed",
        }
    }

    pub fn is_terminal(&self) -> bool {
        matches!(
            self,
            SweepState::Completed | SweepState::Cancelled | SweepState::Failed
        )
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sweep {
    pub id: SweepId,
    pub name: String,
    /// The ID of the request that submitted the sweep. A repeated request gets the same sweep.
    pub request: u64,
    /// The name of the token that submitted the sweep. See `owners.rs`.
    pub(crate) owner: Option<Arc<str>>,
    /// How the sweep was submitted. `None` if the coordinator has created the sweep by itself.
    pub(crate) origin: Option<Origin>,
    #[serde(with = "canonical_spec")]
    pub spec: Arc<Spec>,
    /// The spec as it was submitted or last edited. Its digest identifies the spec.
    pub spec_text: Arc<str>,
    pub dataset: Option<Digest>,

    pub state: SweepState,
    pub reason: Option<String>,
    pub started: WallMs,
    pub ended: Option<WallMs>,
    /// When the sweep was last started or resumed; `None` while the sweep does not run.
    pub running_since: Option<WallMs>,
    /// How long the sweep ran before `running_since`. `limit.time` counts only running time.
    pub ran_ms: u64,

    /// The next trial's number, which is also the number of trials so far.
    pub next: u32,
    /// The number of trials that the search has created: sampled trials, and forks within a
    /// population. Forks by users do not count towards `limit.trials`.
    pub sampled: u32,
    /// Why the sampler creates no more trials.
    pub exhausted: Option<Reason>,
    /// The best reported value of the first objective, and the number of the trial that reported
    /// it. Users are shown [`Sweep::best_trial`] instead.
    pub best: Option<(f64, u32)>,
    #[serde(with = "compact")]
    pub(crate) scheduler: Scheduler,
    /// Trials imported from earlier sweeps.
    pub(crate) sources: Arc<[EarlierSweep]>,

    /// The trials that are not packed. Clones of the state share these trials, with copy-on-write.
    #[serde(with = "compact")]
    pub(crate) live: BTreeMap<u32, Arc<Trial>>,
    pub(crate) packed: History,
    /// Number of trials in each state, including packed ones.
    pub(crate) counts: BTreeMap<TrialState, u32>,
    /// Numbers of the pending trials.
    pub(crate) waiting: BTreeSet<u32>,
    /// Numbers of the running trials.
    pub(crate) running: BTreeSet<u32>,
    /// The trial number for each request ID, so that a repeated request gets the same trial. The
    /// entry of a fork is permanent. The entry of an external client lasts only while the client
    /// runs the trial.
    pub(crate) requests: BTreeMap<u64, u32>,
    /// Log index of the last event for the sampler.
    pub(crate) last_event: LogIndex,
    /// Number of finished trials that are not packed yet.
    pub(crate) finished_live: u32,
    /// Trials that train speculatively, before their promotion.
    pub(crate) speculative_trials: BTreeSet<u32>,

    /// For each trial, the metrics that requirements or additional objectives use.
    #[serde(with = "compact")]
    pub(crate) metrics: BTreeMap<u32, TrialMetrics>,
    /// For external trials, the units and times of intermediate values. Clones of the state share
    /// the lists.
    pub(crate) report_times: BTreeMap<u32, Arc<Vec<(u64, WallMs)>>>,
    pub(crate) observed: Observed,
    pub(crate) training: TrainingRecords,
    #[serde(with = "compact")]
    pub(crate) attempt_notes: AttemptNotes,
    /// Keyed by trial number.
    pub(crate) interruptions: BTreeMap<u32, Interruption>,
    pub(crate) overruled: Overruled,
    /// The trials in which a hand-written burn loop has continued from a checkpoint.
    pub(crate) restarted_loops: BTreeSet<u32>,

    pub(crate) outputs: Outputs,
    /// Artifacts above the usual size limit, and notes on files that were not kept.
    pub(crate) large_outputs: LargeOutputs,
    /// Trials whose checkpoints were deleted because of `checkpoint.keep.trials`.
    pub(crate) outranked: BTreeSet<u32>,
    pub(crate) earlier_checkpoints: EarlierCheckpoints,

    /// What workers have found out about the program.
    pub(crate) diagnostics: ProgramDiagnostics,
    pub(crate) packages: Packages,
    /// For each retry that replaced the command: the time of the retry, the previous arguments, and
    /// the groups of those arguments.
    pub(crate) earlier_commands: Vec<(WallMs, Vec<String>, Vec<Range<usize>>)>,
    /// When a retry last replaced any part of the program. The earlier files are not kept.
    pub(crate) program_replaced: Option<WallMs>,

    pub(crate) step: StepState,
    pub(crate) lineage: Lineage,
    pub(crate) fingerprint: Fingerprint,

    /// The record of edits, preemptions and repeats.
    pub(crate) edit_history: EditHistory,
    /// What users have done to the sweep, oldest entry first.
    pub(crate) audit_log: Vec<AuditEntry>,
    pub(crate) mlflow: Option<MlflowRecord>,
}

impl Sweep {
    /// How many trials are in a state.
    pub fn count(&self, state: TrialState) -> u32 {
        self.counts.get(&state).copied().unwrap_or(0)
    }

    pub fn counts(&self) -> &BTreeMap<TrialState, u32> {
        &self.counts
    }

    pub fn trial(&self, number: u32) -> Option<Cow<'_, Trial>> {
        self.live
            .get(&number)
            .map(|trial| Cow::Borrowed(&**trial))
            .or_else(|| self.packed.get(number).map(Cow::Owned))
    }

    /// Trials that are not packed, in ascending order.
    pub fn live(&self) -> impl Iterator<Item = &Trial> {
        self.live.values().map(Arc::as_ref)
    }

    /// Numbers of the trials that wait for a slot or an external client, ascending.
    pub fn waiting(&self) -> &BTreeSet<u32> {
        &self.waiting
    }

    /// Numbers of the trials that train speculatively, before their promotion, because a slot was
    /// idle. The sweep's scheduler treats these trials as waiting at their last rung.
    pub fn speculative_trials(&self) -> &BTreeSet<u32> {
        &self.speculative_trials
    }

    /// Numbers of the trials that have a slot or an external client, ascending.
    pub fn running(&self) -> &BTreeSet<u32> {
        &self.running
    }

    /// Looks up a trial among the trials that are not packed.
    pub fn live_trial(&self, number: u32) -> Option<&Trial> {
        self.live.get(&number).map(Arc::as_ref)
    }

    /// All trials in ascending order.
    pub fn trials(&self) -> Vec<Cow<'_, Trial>> {
        let mut all: BTreeMap<u32, Cow<'_, Trial>> = self
            .packed
            .trials()
            .map(|t| (t.number, Cow::Owned(t)))
            .collect();
        all.extend(self.live.iter().map(|(n, t)| (*n, Cow::Borrowed(&**t))));
        all.into_values().collect()
    }

    pub fn id_of(&self, number: u32) -> TrialId {
        TrialId {
            sweep: self.id,
            number,
        }
    }

    /// The latest attempt of a trial.
    pub fn attempt_of(&self, trial: &Trial) -> AttemptId {
        let attempt = trial.attempt;
        let trial = self.id_of(trial.number);
        AttemptId { trial, attempt }
    }

    /// The name of a trial as users see it, such as `digits-k2f/17`.
    pub fn label_of(&self, number: u32) -> String {
        format!("{}/{}", self.name, number)
    }

    /// The spec with which a trial trains. This is the sweep's spec, with other epochs if the trial
    /// has another length, and with a different seed if the trial is a repeat.
    pub fn spec_of(&self, trial: &Trial) -> Cow<'_, Spec> {
        let epochs = self.planned_epochs(trial);
        let seed = self.own_seed(trial.number);
        if epochs == self.spec.train.epochs && seed.is_none() {
            return Cow::Borrowed(&self.spec);
        }

        let mut spec = Spec::clone(&self.spec);
        spec.train.epochs = epochs;
        spec.train.seed = seed.unwrap_or(spec.train.seed);
        Cow::Owned(spec)
    }

    /// The trials that were imported from earlier sweeps.
    pub fn sources(&self) -> &Arc<[EarlierSweep]> {
        &self.sources
    }

    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    /// How far a trial trains if nothing stops it, in the scheduler's unit.
    pub fn last_target(&self) -> u64 {
        let last_rung = self.scheduler.rungs().last().copied();
        last_rung.unwrap_or_else(|| self.spec.budget())
    }

    /// How many more trials the sampler may create.
    pub fn trials_left(&self) -> u32 {
        if self.exhausted.is_some() || self.state != SweepState::Running {
            return 0;
        }
        let limit = match &self.spec.search {
            None => 1,
            Some(search) => {
                let limit = search.limit.trials.unwrap_or(u32::MAX);
                limit.min(search.scheduler.population().unwrap_or(u32::MAX))
            }
        };
        limit.saturating_sub(self.sampled)
    }

    /// Log index of the last event for the sampler.
    pub fn last_event(&self) -> LogIndex {
        self.last_event
    }

    /// How long the sweep has run, in milliseconds.
    pub fn running_ms(&self, wall: WallMs) -> u64 {
        if self.awaits_steps() {
            return 0;
        }
        let since_start = self
            .running_since
            .map_or(0, |since| wall.0.saturating_sub(since.0));
        self.ran_ms.saturating_add(since_start)
    }

    /// Whether the sweep is running and its trials train on workers.
    pub fn runs_on_workers(&self) -> bool {
        self.state == SweepState::Running && !self.spec.is_external() && !self.awaits_steps()
    }

    /// The trial that a client got for this request ID, if the client still has that trial.
    pub fn trial_of_request(&self, request: u64) -> Option<&Trial> {
        self.live_trial(*self.requests.get(&request)?)
    }

    pub(crate) fn live_mut(&mut self, number: u32) -> Result<&mut Trial, Refusal> {
        if !self.live.contains_key(&number) {
            // A packed trial is about to change, for example because it is resumed. From now on,
            // the unpacked copy takes precedence over the packed copy.
            let trial = self.packed.get(number).ok_or(Refusal::NoSuchTrial)?;
            self.finished_live += u32::from(trial.state.is_terminal());
            self.live.insert(number, Arc::new(trial));
        }
        let trial = self.live.get_mut(&number);
        trial.map(Arc::make_mut).ok_or(Refusal::NoSuchTrial)
    }

    /// Changes the state of a live trial, and updates the counts.
    pub(crate) fn set_state(&mut self, number: u32, next: TrialState) {
        let Some(trial) = self.live.get_mut(&number).map(Arc::make_mut) else {
            return;
        };
        let from = trial.state;
        if from == next {
            return;
        }

        debug_assert!(from.may_become(next), "{from:?} -> {next:?}");
        trial.state = next;
        self.update_queues(number, next);

        if next == TrialState::Running {
            self.interruptions.remove(&number);
        } else if let Some(interruption) = self.interruptions.get_mut(&number) {
            interruption.is_paused = false;
        }

        if next.is_terminal() {
            self.speculative_trials.remove(&number);
            self.edit_history.preempted.remove(&number);
        }

        let count = self.counts.entry(from).or_insert(0);
        *count = count.saturating_sub(1);
        *self.counts.entry(next).or_insert(0) += 1;
        match (from.is_terminal(), next.is_terminal()) {
            (false, true) => self.finished_live += 1,
            (true, false) => self.finished_live = self.finished_live.saturating_sub(1),
            _ => {}
        }
    }

    fn update_queues(&mut self, number: u32, state: TrialState) {
        self.waiting.remove(&number);
        self.running.remove(&number);
        match state {
            TrialState::Pending => self.waiting.insert(number),
            TrialState::Running => self.running.insert(number),
            _ => false,
        };
    }

    pub(crate) fn add_trial(&mut self, trial: Trial) {
        self.update_queues(trial.number, trial.state);
        *self.counts.entry(trial.state).or_insert(0) += 1;
        self.next = self.next.max(trial.number + 1);
        self.live.insert(trial.number, Arc::new(trial));
    }

    /// Packs the finished trials with the lowest numbers, once enough trials have finished or the
    /// sweep has ended. Returns whether any trial was packed, in which case more trials may be left
    /// to pack.
    pub(crate) fn pack_finished_trials(&mut self) -> bool {
        let finished = self.finished_live as usize;
        let should_pack =
            finished >= 2 * PACKED_TRIALS || (self.state.is_terminal() && finished > 0);
        if !should_pack {
            return false;
        }

        let numbers: Vec<u32> = self
            .live
            .values()
            .filter(|t| t.state.is_terminal())
            .map(|t| t.number)
            .take(PACKED_TRIALS)
            .collect();
        let mut trials: Vec<Arc<Trial>> =
            numbers.iter().filter_map(|n| self.live.remove(n)).collect();
        // Clock corrections matter only to a running attempt.
        for trial in trials.iter_mut().filter(|trial| trial.shifted_ms != 0) {
            Arc::make_mut(trial).shifted_ms = 0;
        }

        self.finished_live = self.finished_live.saturating_sub(trials.len() as u32);
        self.packed
            .push(PackedTrials::pack(trials.iter().map(Arc::as_ref)));
        true
    }
}
