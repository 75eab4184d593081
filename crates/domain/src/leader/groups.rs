//! Manages attempts that run on several workers: tells the members each other's addresses, adds
//! members on idle slots, and takes those slots back.
//!
//! A built-in model gains and loses members while it trains. A program has to restart from its
//! checkpoint instead.

use std::collections::BTreeSet;

use super::scheduler::dispatch::needs_slots;
use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, MEMBERS_MAX, Sweep, Trial, WorkerState};
use crate::id::{AttemptId, SlotId, WorkerId};
use crate::leader::placement::{can_use, decide_joins};
use crate::messages::command::Command;
use crate::messages::order::{Listening, Order, Peer, WorkerStatus};
use crate::placement::Load;

impl Leader {
    /// Connects the members of each attempt that has a listening member on this worker.
    pub(super) fn connect_ready(&self, cluster: &Cluster, status: &WorkerStatus) -> Vec<Action> {
        let attempts: BTreeSet<AttemptId> = status
            .listening
            .iter()
            .map(|member| member.id.without_member())
            .collect();
        attempts
            .into_iter()
            .flat_map(|id| self.connect_members(cluster, id))
            .collect()
    }

    /// Sends each member of an attempt the addresses of all members. This happens once all members
    /// are ready, and again whenever the members change.
    pub(super) fn connect_members(&self, cluster: &Cluster, id: AttemptId) -> Vec<Action> {
        if cluster.current(id).is_none() {
            return vec![];
        }

        let members = cluster.fleet().members(id);
        let find_listening = |(id, slot): &(AttemptId, SlotId)| {
            let contact = self.contacts.get(&slot.worker)?;
            let member = contact
                .status
                .listening
                .iter()
                .find(|member| member.id == *id)?;
            Some((slot.worker, member))
        };
        let ready: Option<Vec<(WorkerId, &Listening)>> =
            members.iter().map(find_listening).collect();
        let Some(ready) = ready else {
            return vec![]; // a member is not ready
        };

        let peer = |(_, member): &(WorkerId, &Listening)| Peer {
            number: member.id.attempt.member(),
            address: member.address.clone(),
        };
        let peers: Vec<Peer> = ready.iter().map(peer).collect();
        let knows_all = |member: &Listening| {
            let numbers = peers.iter().map(|peer| peer.number);
            member.known_members.iter().copied().eq(numbers)
        };
        let outdated = ready.iter().filter(|(_, member)| !knows_all(member));

        let order = |(worker, member): &(WorkerId, &Listening)| Action::Order {
            worker: *worker,
            order: Order::Meet {
                id: member.id,
                peers: peers.clone(),
            },
        };
        outdated.map(order).collect()
    }

    /// Decides when an attempt that has lost a member may get a new member. The delay grows with
    /// the number of members replaced so far. Otherwise a member that always fails, for example for
    /// lack of memory, would keep the other members from training.
    pub(super) fn delay_joins(&mut self, time: Time, cluster: &Cluster, id: AttemptId) {
        let last = cluster.current(id).and_then(|trial| trial.history.last());
        if let (Some(sweep), Some(last)) = (cluster.sweep(id.trial.sweep), last) {
            let joined = last.attempt.member() + 1;
            let replaced = joined.saturating_sub(sweep.spec.resources.workers);
            self.back_off(time, cluster, id.trial, replaced.into());
        }
    }

    /// Adds a member to an attempt that can use one more worker, on an idle slot that no other
    /// trial waits for.
    ///
    /// - `sweeps`: the sweeps that the scheduling pass has considered, including the first sweep of
    ///   each queue.
    pub(super) fn add_member(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweeps: &[&Sweep],
        load: &Load,
    ) -> Option<Action> {
        if !self.pending.is_empty() {
            return None;
        }

        // Some trials cannot start, because the fleet or their owner's limit is too small for them.
        let can_start = |sweep: &Sweep| {
            self.can_ever_start(cluster, sweep)
                && self.members_allowed(cluster, sweep, 0)
                    >= usize::from(sweep.spec.resources.min_workers())
        };

        let is_needed = |slot: &SlotId| {
            let mut waiting = sweeps.iter().filter(|sweep| needs_slots(sweep));
            waiting.any(|sweep| can_use(cluster, &sweep.spec, *slot) && can_start(sweep))
        };

        let can_grow = |sweep: &&Sweep| {
            let resources = &sweep.spec.resources;
            sweep.runs_on_workers()
                && resources.min_workers() < resources.workers
                && self.members_allowed(cluster, sweep, 0) > 0
        };
        let growable: Vec<&Sweep> = sweeps.iter().copied().filter(can_grow).collect();
        for sweep in growable {
            let members_max = usize::from(sweep.spec.resources.workers);
            for number in sweep.running() {
                let trial = sweep.live_trial(*number)?;
                let id = sweep.attempt_of(trial);
                let members = cluster.fleet().members(id);
                if members.len() >= members_max {
                    continue;
                }

                let Some((_, first)) = members.first() else {
                    continue;
                };

                // The members of an attempt are all of one release.
                if cluster
                    .worker(first.worker)
                    .is_some_and(|worker| worker.info.needs_upgrade())
                {
                    continue;
                }

                let not_before = self.not_before.get(&id.trial);
                let last_member = trial.history.last()?.attempt.member();
                if not_before.is_some_and(|start| *start > time.now)
                    || last_member + 1 >= MEMBERS_MAX
                {
                    continue;
                }

                // A trial that has reached its target only has to save.
                if trial.stop_request.is_some() || trial.epochs() >= trial.target_epoch {
                    continue;
                }

                if !can_resize(sweep, trial, members.len())
                    || self.finishing.contains(&id)
                    || trial.is_failing()
                {
                    continue;
                }

                let has_time = |id| self.job_time(id).is_none_or(|time| time.is_enough(0));
                let reachable = |w: &WorkerState| self.is_reachable(w.id()) && has_time(w.id());
                let free = decide_joins(
                    cluster,
                    &sweep.spec,
                    &self.load_with_holds(cluster, sweep, load),
                    *first,
                    reachable,
                );

                if let Some(place) = free.into_iter().find(|place| !is_needed(&place.first())) {
                    if sweep.spec.program.is_some() {
                        return Some(
                            self.propose(vec![Command::Resize { id }], Pending::default()),
                        );
                    }

                    // A member of a built-in model has one slot or one GPU, so its slots are
                    // adjacent.
                    let slot = place.first();
                    let at = time.wall;
                    let command = Command::JoinAttempt { id, slot, at };
                    let pending = Pending {
                        starts: vec![(id.trial, place)],
                        ..Pending::default()
                    };
                    return Some(self.propose(vec![command], pending));
                }
            }
        }

        None
    }

    /// Frees a slot that this sweep could use, by taking the slot from a lower-priority trial that
    /// can continue with one member less.
    pub(super) fn remove_member(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
    ) -> Option<Action> {
        let priority = sweep.spec.resources.priority;
        let can_shrink = |donor: &&Sweep| {
            let resources = &donor.spec.resources;
            resources.priority < priority && resources.min_workers() < resources.workers
        };
        let active = self
            .sweep_queues
            .active()
            .filter_map(|rank| cluster.sweep(rank.sweep));
        let mut donors: Vec<&Sweep> = active.filter(can_shrink).collect();
        if donors.is_empty() || !self.can_ever_start(cluster, sweep) {
            return None;
        }

        donors.sort_by_key(|donor| donor.id);
        let barred = self.barred_slots(cluster, sweep);
        for donor in donors {
            let members_min = usize::from(donor.spec.resources.min_workers());
            for number in donor.running() {
                let trial = donor.live_trial(*number)?;
                let id = donor.attempt_of(trial);
                let members = cluster.fleet().members(id);
                if members.len() <= members_min {
                    continue;
                }

                let last = members
                    .iter()
                    .filter(|(_, slot)| !barred.contains(slot))
                    .rfind(|(_, slot)| can_use(cluster, &sweep.spec, *slot));
                let Some((last, slot)) = last else {
                    continue;
                };

                let is_program = donor.spec.program.is_some();
                if self.is_slot_recalled(time, *last)
                    || (is_program && trial.stop_request.is_some())
                {
                    return None; // a slot will soon be free
                }
                if !can_resize(donor, trial, members.len()) {
                    continue;
                }

                self.slot_recalls.insert(*last, time.now);
                if is_program {
                    return Some(self.propose(vec![Command::Resize { id }], Pending::default()));
                }

                let id = *last;
                let save = false;
                return Some(Action::Order {
                    worker: slot.worker,
                    order: Order::Stop { id, save },
                });
            }
        }

        None
    }
}

/// Whether the number of members may change now. A resize restarts a program, so two rules apply:
///
/// 1. The program must have saved a checkpoint since its start. That way a program makes progress
///    between two restarts, and a program that never saves is not restarted.
/// 2. The program must not be finishing. A program may end before its target, so the only sign of
///    finishing is that a member has ended.
///
/// - `members`: the number of members that still run.
fn can_resize(sweep: &Sweep, trial: &Trial, members: usize) -> bool {
    let last = sweep.resumable_checkpoint(trial);
    let has_saved = last.is_some_and(|saved| saved.attempt == trial.attempt);
    let record = trial.history.last();
    let is_finishing = record.is_some_and(|record| members <= usize::from(record.attempt.member()));
    sweep.spec.program.is_none() || (has_saved && !is_finishing)
}

/// Whether a program with a variable number of members should wait for its last attempt to free its
/// slots. Without the wait, the program would start with fewer members.
pub(super) fn awaits_old_members(cluster: &Cluster, sweep: &Sweep, trial: &Trial) -> bool {
    let resources = &sweep.spec.resources;
    sweep.spec.program.is_some()
        && resources.min_workers() < resources.workers
        && !cluster.fleet().members(sweep.attempt_of(trial)).is_empty()
}
