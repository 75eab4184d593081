//! Explains what a trial or a sweep is waiting for.

use std::collections::{BTreeMap, BTreeSet};

use super::fair_share::{Account, size};
use crate::cluster::{Cluster, StopRequest, Sweep, SweepState, Trial, TrialState};
use crate::id::{SlotId, SweepId, TrialId, WorkerId};
use crate::leader::{Leader, Time};
use crate::messages::order::Unreachable;
use crate::model::place::Place;
use crate::model::unschedulable::{Busy, Unschedulable};
use crate::placement::Load;

const WHEN_BUSY: &str = "wait, add a worker, or pause another sweep";
const STARTS_SOON: &str = "a slot is free: it starts soon";

impl Leader {
    /// Why a running sweep does not train: its workers have a problem, it downloads or prepares its
    /// data, or it gets no slot.
    pub fn why_sweep(&self, cluster: &Cluster, sweep: &Sweep) -> Option<String> {
        self.why_sweeps(cluster, [sweep]).remove(&sweep.id)
    }

    /// [`Leader::why_sweep`] for many sweeps. Looks for slots only once for each queue.
    pub fn why_sweeps<'a>(
        &self,
        cluster: &Cluster,
        sweeps: impl IntoIterator<Item = &'a Sweep>,
    ) -> BTreeMap<SweepId, String> {
        let mut attempt_reasons = BTreeMap::new();
        let loading = self
            .loading(cluster)
            .into_iter()
            .map(|(loading, _)| (loading.id.trial, loading.to_string()));
        let problems = self.worker_problems(cluster).into_iter();
        for (trial, reason) in problems.chain(loading).chain(behind_other_sweeps(cluster)) {
            attempt_reasons.entry(trial.sweep).or_insert(reason);
        }

        let starts = self.proposed_starts();
        let starting: BTreeSet<SweepId> = starts.map(|(trial, _)| trial.sweep).collect();
        let reservation_holders: BTreeSet<SweepId> = self.reserved.values().copied().collect();
        let load = self.load(cluster);
        let mut reason_cache = BTreeMap::new();

        let mut reasons = BTreeMap::new();
        for sweep in sweeps {
            if sweep.state != SweepState::Running {
                continue;
            }

            let id = sweep.id;
            if let Some(reason) = sweep
                .why_paused_in_place()
                .or_else(|| attempt_reasons.remove(&id))
            {
                reasons.insert(id, reason);
                continue;
            }

            if !self.sweep_queues.is_queued(id)
                || !sweep.running().is_empty()
                || starting.contains(&id)
            {
                continue;
            }

            let key = (
                self.sweep_queues.queue(id),
                self.own_reason_key(&reservation_holders, id),
            );
            let reason = reason_cache
                .entry(key)
                .or_insert_with(|| self.why_no_slot(cluster, sweep, &load));
            if let Some(reason) = reason {
                reasons.insert(id, format!("waits: {reason}"));
            }
        }

        reasons
    }

    /// All sweeps that want more slots, each with the reason why it waits, in the fair-share order
    /// of their next trials.
    pub fn queue(&self, cluster: &Cluster) -> Vec<(SweepId, String)> {
        let (_, mut user_queues) = self.holders(cluster);
        for rank in self.sweep_queues.fronts(usize::MAX) {
            if let Some(account) = cluster.sweep(rank.sweep).map(Account::of) {
                user_queues.add(&account, rank, self.sweep_queues.usage.recent_use(&account));
            }
        }

        let reservation_holders: BTreeSet<SweepId> = self.reserved.values().copied().collect();
        let load = self.load(cluster);
        let mut queue = Vec::new();
        let mut reason_cache = BTreeMap::new();

        while let Some(next) = user_queues.next()
            && let Some(sweep) = cluster.sweep(next.sweep())
        {
            let members = usize::from(sweep.spec.resources.min_workers());
            user_queues.serve(&next, size(&sweep.spec, members));
            let key = (
                self.sweep_queues.queue(sweep.id),
                self.own_reason_key(&reservation_holders, sweep.id),
            );
            let reason = reason_cache
                .entry(key)
                .or_insert_with(|| self.why_no_slot(cluster, sweep, &load))
                .as_deref()
                .unwrap_or(STARTS_SOON);
            queue.push((sweep.id, reason.to_owned()));
        }

        queue
    }

    /// Part of the key under which a reason is cached. The sweeps of a queue share one reason, and
    /// get `None`. A sweep with a reservation or with its own holds gets its `id`.
    fn own_reason_key(
        &self,
        reservation_holders: &BTreeSet<SweepId>,
        id: SweepId,
    ) -> Option<SweepId> {
        (reservation_holders.contains(&id) || self.has_own_holds(id)).then_some(id)
    }

    /// The idle slots that are reserved, each with the sweep that holds the reservation.
    pub fn reserved(&self) -> impl Iterator<Item = (SlotId, SweepId)> + '_ {
        self.reserved.iter().map(|(slot, sweep)| (*slot, *sweep))
    }

    /// The sweeps that have running trials, and the first waiting sweep of each queue.
    pub fn foremost_sweeps(&self) -> BTreeSet<SweepId> {
        self.first_turns().map(|rank| rank.sweep).collect()
    }

    /// Why no trial of a sweep can start now, and what to do about it; `None` if a trial can start.
    pub(in crate::leader) fn why_no_slot(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Option<String> {
        let members = usize::from(sweep.spec.resources.min_workers());
        if let Some((owner, limit)) = sweep.owner().zip(self.gpu_limit(sweep.owner()))
            && self.members_allowed(cluster, sweep, 0) < members
        {
            let remedy = if self.gpu_limit_fits_one_trial(sweep) {
                format!("wait, or pause another sweep of {owner}")
            } else {
                "ask for fewer GPUs, or have the limit raised with bonfire token edit".to_owned()
            };
            return Some(format!(
                "it would exceed the limit of GPUs of {owner}, which is {limit}; {remedy}"
            ));
        }

        let slots = sweep.spec.resources.slots;
        let full_disk = || {
            let mut workers = cluster
                .workers()
                .filter(|worker| self.is_disk_full(worker.id()));
            workers.find_map(|worker| {
                self.check_fit(sweep, worker).ok()?;
                self.why_disk_full(cluster, worker.id())
            })
        };

        let exclusions = self.why_excluded(cluster, sweep);
        let mut hold_reason = self.why_set_aside(cluster, sweep);
        let is_blocked_by_holds = || {
            !self.can_start_without(cluster, sweep, &self.barred_slots(cluster, sweep))
                && self.can_start_without(cluster, sweep, &[])
        };

        let reason = match self.free_slots(cluster, sweep, load) {
            Ok(free) => {
                return self
                    .why_reserved(cluster, sweep, load, &free)
                    .or(exclusions);
            }
            Err(Unschedulable::AllBusy { .. } | Unschedulable::TooFew { .. })
                if hold_reason.is_some() && is_blocked_by_holds() =>
            {
                let holds = hold_reason.take().unwrap_or_default();
                format!("what it needs is set aside: {holds}")
            }
            Err(Unschedulable::AllBusy {
                what: Busy::Slots { .. },
            }) if slots > 1 => {
                format!("it needs {slots} slots of one worker, and some are busy; {WHEN_BUSY}")
            }
            // The slots that the sweep excludes may be idle.
            Err(Unschedulable::AllBusy { .. }) if exclusions.is_some() => {
                "the others are busy".to_owned()
            }
            Err(error @ Unschedulable::AllBusy { .. }) => format!("{error}; {WHEN_BUSY}"),
            Err(error @ Unschedulable::TooFew { .. }) => error.to_string(),
            Err(error @ (Unschedulable::AllDraining | Unschedulable::AllQuarantined { .. })) => {
                hold_reason = None;
                error.to_string()
            }
            // These errors say that no worker fits, which is wrong if a worker fits but has a full
            // disk.
            Err(error) => return Some(full_disk().unwrap_or_else(|| error.to_string())),
        };

        let parts = [exclusions, Some(reason), hold_reason, full_disk()];
        Some(parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }

    /// Names the sweep for which the free slots are reserved; `None` if enough unreserved slots are
    /// left.
    fn why_reserved(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
        free: &[Vec<Place>],
    ) -> Option<String> {
        let other_holder = |slot: &SlotId| self.reserved.get(slot).filter(|id| **id != sweep.id);
        let mut slots = free.iter().flatten().flat_map(Place::slot_ids);
        let name = &cluster
            .sweep(*slots.find_map(|slot| other_holder(&slot))?)?
            .name;
        let mut load = load.clone();
        for slot in self
            .reserved
            .keys()
            .filter(|slot| other_holder(slot).is_some())
        {
            load.block(*slot);
        }
        self.free_slots(cluster, sweep, &load).is_err().then(|| {
            format!(
                "the free slots are kept for a larger trial of {name}; wait, add a worker, or let others go first with bonfire sweep pause {name}"
            )
        })
    }

    /// Names the sweep for which the latest attempt of a trial was preempted.
    pub(in crate::leader) fn why_interrupted(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        trial: &Trial,
    ) -> Option<String> {
        self.preempted_by
            .get(&sweep.id_of(trial.number))
            .and_then(|id| cluster.sweep(*id))
            .map(|preemptor| format!("made way for {} after a save", preemptor.name))
            .or_else(|| sweep.why_preempted(trial))
    }

    /// The trials that are stalled by a problem of their workers, each with the cause and the
    /// remedy.
    fn worker_problems(&self, cluster: &Cluster) -> Vec<(TrialId, String)> {
        let mut problems = Vec::new();
        for worker in cluster.workers() {
            if let Some(reason) = self.why_silent(cluster, worker.id()) {
                problems.extend(worker.attempts().map(|(_, id)| (id.trial, reason.clone())));
            }

            let Some(contact) = self.contact(worker.id()).filter(|c| c.answers()) else {
                continue;
            };
            if let Some(reason) = self.why_disk_full(cluster, worker.id()) {
                problems.extend(worker.attempts().map(|(_, id)| (id.trial, reason.clone())));
            }

            let name = &worker.info.name;
            for Unreachable { id, address, error } in &contact.status.unreachable {
                let reason = format!(
                    "worker {name} cannot reach the worker at {address} ({error}): allow TCP between workers in the firewall \
                     (bonfire worker --ports sets the range), or give each one an --address that the others can reach"
                );
                if cluster.current(*id).is_some() {
                    problems.push((id.trial, reason));
                }
            }
        }
        problems
    }

    /// The cause and the remedy, if the disk of a connected worker cannot be written.
    pub fn why_disk_full(&self, cluster: &Cluster, worker: WorkerId) -> Option<String> {
        let contact = self
            .contact(worker)
            .filter(|c| c.connected && c.status.disk_full)?;
        let name = &cluster.worker(worker)?.info.name;
        let cause = match contact.status.disk_error.as_str() {
            "" => "is full: free some space there".to_owned(),
            error => format!("is full or read-only ({error}): free some space there or repair it"),
        };
        Some(format!(
            "the disk of worker {name} {cause}, then it continues by itself"
        ))
    }

    /// What a trial does or waits for, or why it has ended, with one reason per line.
    pub fn why_trial(&self, time: Time, cluster: &Cluster, id: TrialId) -> Vec<String> {
        let Some(sweep) = cluster.sweep(id.sweep) else {
            return vec!["no such sweep".to_owned()];
        };
        let Some(trial) = sweep.trial(id.number) else {
            return vec!["no such trial".to_owned()];
        };
        if let Some(reason) = sweep.why_trial_paused_in_place(&trial) {
            return vec![reason];
        }

        let mut reasons = Vec::new();
        match trial.state {
            TrialState::Running | TrialState::Pending if sweep.spec.is_external() => {
                if sweep.state == SweepState::Paused {
                    reasons.push("its sweep is paused".to_owned());
                }
                reasons.push(self.why_external(time, sweep, &trial));
            }
            TrialState::Running => {
                let worker = trial.history.last().map_or("", |r| r.worker.as_str());
                let attempt = trial.attempt.0;
                reasons.push(
                    match trial.slot.and_then(|slot| trial_ahead(cluster, slot, id)) {
                        Some(ahead) => {
                            format!("attempt {attempt} waits on {worker} until {ahead} has ended")
                        }
                        None => format!("attempt {attempt} runs on {worker}"),
                    },
                );
                reasons.extend(self.describe_loading(cluster, id));
                reasons.extend(self.describe_upload(cluster, id));
                let problems = self.worker_problems(cluster).into_iter();
                reasons.extend(
                    problems
                        .filter(|(stalled, _)| *stalled == id)
                        .map(|(_, text)| text),
                );
                reasons.dedup(); // a worker may have several members
                if sweep.speculative_trials().contains(&id.number) {
                    let reason = "trains ahead of its promotion, because a slot was idle";
                    reasons.push(reason.to_owned());
                }
                match &trial.stop_request {
                    Some(StopRequest::Prune { reason } | StopRequest::Converge { reason }) => {
                        reasons.push(format!("ends: {reason}"))
                    }
                    Some(StopRequest::Cancel | StopRequest::CancelSaved) => {
                        reasons.push("ends: cancelled".to_owned())
                    }
                    Some(StopRequest::Limit) => {
                        reasons.push("ends: a limit was reached".to_owned())
                    }
                    Some(StopRequest::Yield) if self.moving.contains(&sweep.attempt_of(&trial)) => {
                        reasons.push("moves to another worker".to_owned())
                    }
                    Some(StopRequest::Yield) => {
                        reasons.extend(self.why_interrupted(cluster, sweep, &trial));
                        reasons.push("saves and yields its slot".to_owned())
                    }
                    None => {}
                }
            }
            TrialState::Pending if sweep.state == SweepState::Paused => {
                reasons.push("its sweep is paused".to_owned());
            }
            TrialState::Pending if sweep.parallel_left() == 0 => {
                reasons.extend(self.why_interrupted(cluster, sweep, &trial));
                let max = sweep.spec.parallel_max().unwrap_or(0);
                reasons.push(format!(
                    "waits for another trial of its sweep to end, because search.limit.parallel is {max}; bonfire sweep edit changes that"
                ));
            }
            TrialState::Pending => {
                reasons.extend(self.why_interrupted(cluster, sweep, &trial));
                if let Some(start) = self.not_before.get(&id).filter(|t| **t > time.now) {
                    let ms = start.since(time.now);
                    let last = trial.reason.as_deref().unwrap_or_default().to_owned();
                    reasons.push(format!("starts again in {ms} ms ({last})"));
                }
                let reason = self.why_no_slot(cluster, sweep, &self.load(cluster));
                reasons.push(reason.unwrap_or_else(|| STARTS_SOON.to_owned()));
            }
            TrialState::Paused if trial.epochs() >= trial.target_epoch => {
                let target = trial.target_epoch;
                reasons.push(match sweep.scheduler().kind().population() {
                    Some(_) => format!(
                        "reached the end of its interval at epoch {target}: it will continue, or be replaced by a fork"
                    ),
                    None if sweep.speculative_trials().contains(&id.number) => format!(
                        "trained to epoch {} ahead of its promotion, and waits for it",
                        trial.epochs()
                    ),
                    None => format!("reached rung {target} and waits for a promotion"),
                });
            }
            TrialState::Paused => reasons.push("its sweep is paused".to_owned()),
            terminal => reasons.push(trial.why().unwrap_or_else(|| terminal.name().to_owned())),
        }

        if !trial.state.is_terminal() {
            reasons.extend(sweep.why_paused_by_restore());
        }

        reasons
    }
}

/// Finds the sweeps that train nothing, because their attempts are all queued behind attempts of
/// other sweeps. Returns the queued trials, each with the reason why it waits.
fn behind_other_sweeps(cluster: &Cluster) -> Vec<(TrialId, String)> {
    let queues = || cluster.workers().flat_map(|worker| worker.slots.values());
    let firsts = queues().filter_map(|queue| queue.first());
    let training: BTreeSet<SweepId> = firsts.map(|id| id.trial.sweep).collect();
    let mut reasons = Vec::new();
    for queue in queues() {
        if let [first, next] = queue.as_slice()
            && !training.contains(&next.trial.sweep)
            && let Some(sweep) = cluster.sweep(first.trial.sweep)
        {
            let ahead = sweep.label_of(first.trial.number);
            let reason = format!("waits: its slot is busy until {ahead} has ended; {WHEN_BUSY}");
            reasons.push((next.trial, reason));
        }
    }
    reasons
}

/// The name of the trial that runs on this slot, unless it is the trial `waiting` itself.
fn trial_ahead(cluster: &Cluster, slot: SlotId, waiting: TrialId) -> Option<String> {
    let queue = cluster.worker(slot.worker)?.slots.get(&slot.slot)?;
    let first = queue.first()?.trial;
    let sweep = cluster.sweep(first.sweep)?;
    (first != waiting && queue.iter().any(|id| id.trial == waiting))
        .then(|| sweep.label_of(first.number))
}
