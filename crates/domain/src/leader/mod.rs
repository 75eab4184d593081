//! The leader handles heartbeats, timeouts and placement. It changes the replicated state only by
//! proposing commands. The leader's own data is not replicated.
//!
//! `pending` contains the proposals that are not applied yet, so that the leader's decisions take
//! these proposals into account. A new leader starts from the replicated state and finds out from
//! heartbeats which orders the workers have missed.

mod asks;
pub mod deployment;
mod documents;
mod evictions;
mod garbage_collection;
mod groups;
mod health;
mod in_place;
mod input;
pub mod lease;
mod loading;
mod measurements;
mod member_ends;
mod orders;
pub mod placement;
pub mod pool;
mod replicas;
pub mod retraining;
mod scheduler;
mod stalls;
mod stop_reasons;
pub mod suggester;
mod sweep_end;
mod uploads;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub use documents::{HoldDocument, LoadingDocument, RUNNING_MAX};
pub use health::holds::holds;
pub use health::liveness::Contact;
pub use health::lost_workers::Loss;
pub use input::{Action, Answer, Input, Time};
pub use replicas::Review;

use crate::cluster::{Cluster, Sweep};
use crate::id::{AttemptId, Digest, Now, SlotId, SweepId, TrialId, WorkerId};
use crate::messages::command::Command;
use crate::messages::effect::Effect;
use crate::model::place::Place;
use crate::model::worker_timeouts::WorkerTimeouts;
use scheduler::queues::SweepQueues;

/// The leader's limits and timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderConfig {
    pub timeouts: WorkerTimeouts,
    /// Additional time for workers to connect to a new leader, or after an outage.
    pub start_grace_ms: u64,
    /// True if the previous leader's workers have exited, so there is no need to wait for them.
    pub workers_gone: bool,
    /// The delay before a failed or lost trial starts again. The delay doubles with each attempt,
    /// up to `backoff_ms_max`.
    pub backoff_ms: u64,
    pub backoff_ms_max: u64,
    /// Maximum number of blobs that are deleted at a time.
    pub marked_blobs_max: usize,
    /// Maximum number of trials that a sampler is asked for at a time.
    pub suggest_max: u32,
    /// Maximum number of external clients that wait at a time.
    pub asks_max: usize,
    /// Whether the deadlines of external trials are extended by the coordinator's downtime. Turn
    /// this off if clients can report without a coordinator, by opening the data directory.
    pub outages_move_deadlines: bool,
    /// Whether a running trial is preempted for a waiting trial that is ahead of it in the
    /// fair-share order. This only happens right after the running trial has saved a checkpoint.
    pub allows_fair_share_preemption: bool,
    /// A job counts as short if it runs for less than this time. Must not be 0. The other durations
    /// for queue order and reservations are multiples of this time.
    pub short_ms: u64,
    /// Whether a trial that fails early may be retried on another machine. False where a machine
    /// cannot be the cause of a failure.
    pub blames_machines: bool,
}

impl Default for LeaderConfig {
    fn default() -> LeaderConfig {
        LeaderConfig {
            timeouts: WorkerTimeouts::DEFAULT,
            start_grace_ms: 10_000,
            workers_gone: false,
            backoff_ms: 50,
            backoff_ms_max: 30_000,
            marked_blobs_max: 256,
            suggest_max: 256,
            asks_max: 4_096,
            outages_move_deadlines: true,
            allows_fair_share_preemption: false,
            short_ms: 1_800_000,
            blames_machines: true,
        }
    }
}

impl LeaderConfig {
    /// How long a sweep may be overtaken. This applies to a sweep that holds a reservation, and to
    /// a long sweep that its user's short sweeps overtake. The default is one day.
    fn patience_ms(&self) -> u64 {
        self.short_ms.saturating_mul(48)
    }

    /// How long a checkpoint or a start counts as having just happened. The default is 5 s. There
    /// is a minimum, because the log and the sampler always need some time.
    fn just_now_ms(&self) -> u64 {
        (self.short_ms / 360).max(250)
    }
}

/// What a proposal will change when it is applied. The leader's decisions treat these changes as
/// already made.
#[derive(Clone, Debug, Default, PartialEq)]
struct Pending {
    /// Trials that start, and their slots. A trial on several workers has one entry for each
    /// member.
    starts: Vec<(TrialId, Place)>,
    /// Trials whose attempt ends, and the slots that become free.
    ends: Vec<(TrialId, SlotId)>,
    /// Trials that are promoted or replaced by a fork.
    promotes: Vec<TrialId>,
    /// External trials, and the requests to which they are assigned.
    assignments: Vec<(TrialId, u64)>,
    /// The sweep that gets new trials.
    creates: Option<SweepId>,
    /// The sweep that this proposal finishes or stops.
    closes: Option<SweepId>,
    /// The worker that this proposal adds, removes or drains.
    worker: Option<WorkerId>,
    /// Whether this proposal marks blobs for deletion.
    marks_garbage: bool,
    /// Whether this proposal preempts trials.
    preempts: bool,
    /// The blobs that this proposal reports as deleted.
    deleted: Vec<Digest>,
    /// The blobs of the checkpoints that this proposal reports.
    published: Vec<garbage_collection::PublishedBlobs>,
}

/// The leader's in-memory state. See the description of this module.
#[derive(Clone, Debug, Default)]
pub struct Leader {
    config: LeaderConfig,
    next_tag: u64,
    /// The proposals that are not applied yet, by their tags.
    pending: BTreeMap<u64, Pending>,
    contacts: BTreeMap<WorkerId, Contact>,
    /// Until when the fleet counts as having an outage, during which silent workers get more time.
    /// See [`WorkerTimeouts::outage_ms`].
    outage_end: Now,
    /// Whether the last tick was before `outage_end`.
    is_outage: bool,
    /// For each lost worker, the in-place sweeps of which the worker may still be running a trial.
    unconfirmed: BTreeMap<WorkerId, BTreeSet<SweepId>>,
    /// Workers that were lost recently, oldest first.
    lost: VecDeque<health::lost_workers::RecentLoss>,
    /// Workers that were lost or have left, oldest first.
    absent: VecDeque<health::lost_workers::AbsentWorker>,
    /// The attempts that lost workers may still run.
    stranded: BTreeMap<WorkerId, Vec<health::rejoin::Stranded>>,
    health: health::failures::Health,
    /// The sweeps whose sampler was asked for trials that are not created yet.
    suggesting: BTreeSet<SweepId>,
    /// The open sweeps that a scheduling pass has considered, each with whether its sampler uses
    /// results.
    uses_results: BTreeMap<SweepId, bool>,
    sweep_queues: SweepQueues,
    /// Idle slots that are reserved for a trial that needs several slots, each with that trial's
    /// sweep.
    reserved: BTreeMap<SlotId, SweepId>,
    /// The sweep that is first in line for reserved GPUs (key `true`), and for reserved CPU cores
    /// (key `false`).
    reservation_holders: BTreeMap<bool, scheduler::pass::ReservationHolder>,
    /// The attempts that have just saved a checkpoint. Empty unless
    /// `config.allows_fair_share_preemption` is set.
    saves: BTreeMap<AttemptId, scheduler::preemption::Save>,
    /// The trials that were preempted for fair share and have not started again, each with the
    /// sweep that preempted the trial.
    preempted_by: BTreeMap<TrialId, SweepId>,
    /// The earliest time at which a failed or lost trial may start again, or a running trial may
    /// get a new member.
    not_before: BTreeMap<TrialId, Now>,
    stalls: BTreeMap<TrialId, stalls::Stall>,
    attempts_ended_with_job: Vec<evictions::EndedWithJob>,
    claims: BTreeMap<AttemptId, garbage_collection::BlobClaims>,
    /// Whether blobs are being deleted.
    deleting: bool,
    /// Deleted blobs whose deletion report the log did not accept. Nobody can upload these blobs
    /// again until the log accepts the report.
    unreported_deletions: Vec<Digest>,
    /// Requests of waiting external clients, oldest first, each with its sweep.
    asks: Vec<(SweepId, u64)>,
    /// External sweeps whose sampler was asked whether any points are left, each with its number of
    /// trials at that time. The sampler is not asked again until that number changes.
    probed_samplers: BTreeMap<SweepId, u32>,
    /// Attempts and members that were ordered to give back their slot, and when.
    slot_recalls: BTreeMap<AttemptId, Now>,
    /// Attempts that are being stopped because they wait for a disk. Such an attempt cannot save a
    /// checkpoint.
    moving: BTreeSet<AttemptId>,
    /// The sweeps with a time limit whose running trials all wait for a disk, and since when.
    waiting_for_disk: BTreeMap<SweepId, Now>,
    /// Attempts on several workers that have finished training, and only have to evaluate and save.
    finishing: BTreeSet<AttemptId>,
    /// See [`Input::GpuLimits`].
    gpu_limits: BTreeMap<String, u32>,
    pub(crate) measurements: measurements::Measurements,
}

impl Leader {
    /// Called when this node becomes the leader. All workers get time to connect.
    pub fn new(time: Time, config: LeaderConfig, cluster: &Cluster) -> (Leader, Vec<Action>) {
        let mut leader = Leader {
            config,
            unconfirmed: in_place::unconfirmed_sweeps(cluster),
            sweep_queues: SweepQueues::new(config),
            ..Leader::default()
        };
        leader.adopt_stranded(time, cluster);

        let grace = Now(time.now.0.saturating_add(config.start_grace_ms));
        for worker in cluster.workers() {
            leader.contacts.insert(worker.id(), Contact::absent(grace));
        }

        let mut actions = Vec::new();
        if config.workers_gone {
            let removals = cluster
                .workers()
                .map(|worker| leader.lose(time, cluster, worker.id()));
            actions.extend(removals);
        }

        actions.extend(leader.delete_marked(cluster));
        actions.extend(leader.schedule(time, cluster));
        (leader, actions)
    }

    /// Handles one input. Never blocks and reads no clock: the same arguments give the same
    /// actions.
    pub fn step(&mut self, time: Time, cluster: &Cluster, input: Input) -> Vec<Action> {
        match input {
            Input::Tick => {
                let mut actions = self.review_silence(time, cluster);
                self.forget_old_losses(time);
                actions.extend(self.write_measurements(time, cluster));
                actions.extend(self.report_evictions(time, cluster));
                actions.extend(self.review_health(time, cluster));
                actions.extend(self.stop_overdue_sweeps(time, cluster));
                actions.extend(self.mark_garbage(cluster));
                if !self.unreported_deletions.is_empty() {
                    let deleted = std::mem::take(&mut self.unreported_deletions);
                    actions.push(self.report_deleted(deleted));
                }
                actions.extend(self.schedule(time, cluster));
                actions
            }
            Input::Connected { info, status } => self.connected(time, cluster, info, status),
            Input::Heartbeat { worker, status } => {
                self.measurements
                    .add_loads(time, cluster, worker, &status.gpus);
                self.heartbeat(time, cluster, worker, status)
            }
            Input::Progress {
                id,
                progress,
                epochs,
            } => {
                self.measurements.add_epochs(cluster, id, epochs);
                self.measurements.add_progress(cluster, id, progress);
                vec![]
            }
            Input::Events { worker, events } => self.events(time, cluster, worker, events),
            Input::EventWithUnconfirmedBlobs {
                worker,
                sequence,
                event,
            } => self.postpone_event(time, cluster, worker, sequence, event),
            Input::Disconnected { worker } => self.disconnected(time, cluster, worker),
            Input::WorkerEnded { worker } => self
                .confirm_all_ends(time, cluster, worker)
                .into_iter()
                .collect(),
            Input::BlobsMissing {
                worker,
                sequence,
                id,
                chunks,
            } => orders::upload_again(cluster, worker, sequence, id, chunks)
                .into_iter()
                .collect(),
            Input::WorkerRemoved { worker } => {
                self.forget_worker(worker);
                vec![]
            }
            Input::StopWaitingForWorker { worker } => {
                self.give_up(worker);
                vec![]
            }
            Input::Applied { tag, effects } => {
                if let Some(applied) = tag.and_then(|t| self.pending.remove(&t)) {
                    self.release_claims(cluster, &applied.published);
                    if let Some(sweep) = applied.creates {
                        self.suggesting.remove(&sweep);
                    }
                }

                let mut actions = Vec::new();
                for effect in effects {
                    actions.extend(self.handle_effect(time, cluster, effect));
                }
                actions.extend(self.schedule(time, cluster));

                actions
            }
            Input::Dropped { tag } => {
                let dropped = self.pending.remove(&tag).unwrap_or_default();
                if let Some(sweep) = dropped.creates {
                    self.suggesting.remove(&sweep);
                    self.probed_samplers.remove(&sweep);
                }
                self.unreported_deletions.extend(dropped.deleted);
                vec![]
            }
            Input::Suggested {
                sweep,
                first,
                seen,
                parameters,
                exhausted,
            } => {
                let stored_sweep = cluster.sweep(sweep);
                // `next` is the number that the sweep's next trial gets.
                let is_outdated =
                    stored_sweep.is_none_or(|s| s.next != first || s.trials_left() == 0);
                if is_outdated {
                    self.suggesting.remove(&sweep);
                    return self.schedule(time, cluster);
                }

                if parameters.is_empty() && exhausted.is_none() {
                    // The sampler does not know the sweep yet. The leader asks the sampler again on
                    // the next input.
                    self.suggesting.remove(&sweep);
                    self.probed_samplers.remove(&sweep);
                    return vec![];
                }

                if let Some(sweep) = stored_sweep.filter(|s| s.spec.is_external()) {
                    return self.create_for_clients(time, sweep, seen, parameters, exhausted);
                }

                let command = Command::CreateTrials {
                    sweep,
                    first,
                    seen,
                    parameters,
                    exhausted,
                    at: time.wall,
                };
                vec![self.propose(
                    vec![command],
                    Pending {
                        creates: Some(sweep),
                        ..Pending::default()
                    },
                )]
            }
            Input::Asked { sweep, request } => self.ask(time, cluster, sweep, request),
            Input::AskWithdrawn { sweep, request } => {
                self.withdraw_ask(sweep, request);
                vec![]
            }
            Input::BlobClaimed { id, digest } => {
                self.claim_blob(cluster, id, digest);
                vec![]
            }
            Input::BlobsDeleted { chunks } => {
                self.deleting = false;
                vec![self.report_deleted(chunks)]
            }
            Input::JobEvicted { job, eviction } => {
                self.record_eviction(&job, &eviction);
                vec![]
            }
            Input::GpuLimits(limits) => {
                self.gpu_limits = limits;
                vec![]
            }
        }
    }

    /// The maximum number of GPUs that this user's trials may use at a time, if there is a limit.
    pub fn gpu_limit(&self, owner: Option<&str>) -> Option<u32> {
        self.gpu_limits.get(owner?).copied()
    }

    fn propose(&mut self, commands: Vec<Command>, pending: Pending) -> Action {
        self.next_tag += 1;
        self.pending.insert(self.next_tag, pending);
        Action::Propose {
            tag: self.next_tag,
            commands,
        }
    }

    /// Proposes commands that nothing waits for, unless there are none.
    fn propose_if_any(&mut self, commands: Vec<Command>) -> Option<Action> {
        (!commands.is_empty()).then(|| self.propose(commands, Pending::default()))
    }

    /// Returns the starts that are proposed, but not yet applied.
    fn proposed_starts(&self) -> impl Iterator<Item = &(TrialId, Place)> {
        self.pending.values().flat_map(|pending| &pending.starts)
    }

    fn handle_effect(&mut self, time: Time, cluster: &Cluster, effect: Effect) -> Vec<Action> {
        match effect {
            Effect::Start { slot, id } => {
                self.record_start(cluster, id);
                let start = orders::start(cluster, slot, id);
                start.into_iter().collect()
            }
            Effect::Stop { slot, id, save } => {
                let save = save && !self.moving.contains(&id.without_member());
                let worker = slot.worker;
                let order = orders::stop(cluster, id, save);
                vec![Action::Order { worker, order }]
            }
            Effect::Order { worker, order } => vec![Action::Order { worker, order }],
            Effect::MembersChanged { id } => {
                self.delay_joins(time, cluster, id);
                self.connect_members(cluster, id)
            }
            Effect::LastStepTaken { id } => {
                self.finishing.retain(|id| cluster.current(*id).is_some());
                self.finishing.insert(id);
                vec![]
            }
            Effect::TrialReady { trial, tries } => {
                self.back_off(time, cluster, trial, tries);
                vec![]
            }
            Effect::TrialEnded { trial } => {
                self.sweep_queues.usage.record_end(cluster, trial);
                self.health.record_trial_end(cluster, trial);
                self.preempted_by.remove(&trial);
                self.stalls.remove(&trial);
                self.not_before.remove(&trial);
                self.write_measurements(time, cluster).into_iter().collect()
            }
            Effect::TrialAssigned { request, id } => self.answer_assigned(request, id),
            Effect::SweepEnded { sweep } => {
                self.probed_samplers.remove(&sweep);
                vec![]
            }
            Effect::SweepExtended { sweep } => {
                self.probed_samplers.remove(&sweep);
                let workers = cluster.workers();
                workers
                    .flat_map(|worker| orders::raise_limits(cluster, worker))
                    .collect()
            }
            Effect::Suspect { worker, reason } => {
                self.judge_crashes(time, cluster, worker, reason);
                vec![]
            }
            Effect::Reopened { worker, device } => {
                self.health.ledger.forgive(worker, device.as_deref());
                vec![]
            }
            Effect::WorkerLost { worker, .. } => {
                self.record_values_at_loss(cluster, worker);
                self.health.forget(worker);
                self.measurements.forget(worker);
                // A connected worker joins again with its next heartbeat.
                let is_disconnected = |c: &Contact| !c.connected;
                if self.contacts.get(&worker).is_some_and(is_disconnected) {
                    self.contacts.remove(&worker);
                }
                vec![]
            }
            Effect::MarkedForDeletion { chunks } if !chunks.is_empty() => {
                self.deleting = true;
                vec![Action::DeleteBlobs { chunks }]
            }
            _ => vec![],
        }
    }

    /// Decides when a trial may start again after failed or lost attempts.
    fn back_off(&mut self, time: Time, cluster: &Cluster, trial: TrialId, tries: u32) {
        let is_external = |sweep: &Sweep| sweep.spec.is_external();
        let min_wait_ms = self.eviction_wait_ms(cluster, trial);
        if (tries == 0 && min_wait_ms == 0) || cluster.sweep(trial.sweep).is_some_and(is_external) {
            self.not_before.remove(&trial);
            return;
        }

        let doubled = self
            .config
            .backoff_ms
            .saturating_mul(1 << tries.saturating_sub(1).min(16));
        let wait = doubled.min(self.config.backoff_ms_max).max(min_wait_ms);
        self.not_before
            .insert(trial, Now(time.now.0.saturating_add(wait)));
    }
}
