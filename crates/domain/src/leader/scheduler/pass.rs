//! One scheduling pass: the waiting trials take turns in the order of [`super::fair_share`].
//!
//! A trial takes free slots if it can. Otherwise it preempts other trials or, failing that,
//! reserves slots. If a trial gets no slots, the pass skips the rest of that trial's queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::vec::IntoIter;

use super::backfill::{ReservedSlots, SlotHolder};
use super::fair_share::{Account, Position, Rank, UserQueues, size};
use super::queues::Queue;
use super::servers::servers_per_worker;
use super::slots::take_slots;
use super::sweep_turn::{Need, SweepPlan};
use crate::cluster::{Cluster, Sweep};
use crate::id::{Now, SweepId, TrialId};
use crate::leader::health::holds::ExcludedSite;
use crate::leader::{Action, Leader, Pending, Time};
use crate::messages::command::Command;
use crate::model::place::Place;
use crate::model::unschedulable::Unschedulable;
use crate::placement::Load;

/// The most waiting trials for which running trials are preempted at a time. Each waiting trial
/// costs a search in every pass, until its victims have saved a checkpoint.
const PREEMPTIONS_MAX: usize = 32;

/// The sweep that is first in line for reserved slots. GPUs and CPU cores each have one such sweep.
#[derive(Clone, Copy, Debug)]
pub(in crate::leader) struct ReservationHolder {
    pub(in crate::leader) sweep: SweepId,
    since: Now,
}

/// How the turn of a sweep has ended.
enum TurnOutcome {
    /// The sweep's trials have got slots, or will get them. The value is their total [`size`].
    Served(u64),
    /// The sweep has taken no slots, but the next sweep in its queue might.
    Passed,
    Blocked,
}

/// Identifies the jobs of a queue that must avoid the same workers or GPUs, after failing there.
/// These jobs fit the same slots.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobGroup {
    queue: Arc<Queue>,
    excluded_sites: Vec<ExcludedSite>,
}

pub(in crate::leader) struct SchedulingPass<'a> {
    pub(in crate::leader) leader: &'a mut Leader,
    pub(in crate::leader) time: Time,
    pub(in crate::leader) cluster: &'a Cluster,
    /// The load on the slots, not counting reservations.
    pub(in crate::leader) load: Load,
    pub(in crate::leader) holders: Vec<SlotHolder<'a>>,
    pub(in crate::leader) reservations: Vec<ReservedSlots<'a>>,
    /// The trials whose start or promotion is proposed, but not applied yet.
    pub(in crate::leader) proposed: BTreeSet<TrialId>,
    pub(in crate::leader) preemptions_left: usize,
    /// The commands that preempt trials.
    pub(in crate::leader) stops: Vec<Command>,
    /// Whether at most one sweep uses workers. A single sweep needs no fair-share order and has no
    /// competitors.
    is_alone: bool,
    user_queues: UserQueues,
    /// The sweeps that this pass has added to their users' queues (`user_queues`).
    enqueued_sweeps: BTreeSet<SweepId>,
    /// The queues in which a sweep has got no slots. This pass skips their remaining sweeps.
    blocked_queues: BTreeSet<Arc<Queue>>,
    /// Like `blocked_queues`, but only for those jobs of a queue that exclude the same sites. One
    /// bad machine may leave hundreds of such jobs.
    blocked_jobs: BTreeSet<JobGroup>,
    /// What this pass has granted to each user. The grant counts towards the user's GPU limit.
    promised: BTreeMap<Account, u64>,
    plans: BTreeMap<Rank, SweepPlan<'a>>,
    actions: Vec<Action>,
}

impl<'a> SchedulingPass<'a> {
    pub(in crate::leader) fn new(
        leader: &'a mut Leader,
        time: Time,
        cluster: &'a Cluster,
        load: Load,
    ) -> SchedulingPass<'a> {
        let is_alone = leader.sweep_queues.on_workers() <= 1;
        let (holders, user_queues) = if is_alone {
            Default::default()
        } else {
            leader.holders(cluster)
        };
        SchedulingPass {
            proposed: leader.proposed_trials(),
            leader,
            time,
            cluster,
            load,
            holders,
            reservations: Vec::new(),
            preemptions_left: PREEMPTIONS_MAX,
            stops: Vec::new(),
            is_alone,
            user_queues,
            enqueued_sweeps: BTreeSet::new(),
            blocked_queues: BTreeSet::new(),
            blocked_jobs: BTreeSet::new(),
            promised: BTreeMap::new(),
            plans: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    /// Gives turns to the sweeps in `first`, and to the sweeps behind them in their queues. Returns
    /// the actions, and the load including all reserved slots.
    pub(in crate::leader) fn run(mut self, first: &BTreeSet<Rank>) -> (Vec<Action>, Load) {
        let mut overdue = self.overdue_reservations();
        for rank in first.iter().chain(overdue.iter().map(|(rank, _)| rank)) {
            self.enqueue_sweep(*rank);
        }

        while let Some(next) = self.user_queues.next() {
            // A reservation holder that has waited long enough goes before all other sweeps of its
            // priority class.
            let overdue_index = overdue
                .iter()
                .position(|(rank, _)| rank.class <= next.class());
            let position = match overdue_index.map(|index| overdue.remove(index)) {
                Some((rank, account)) => self.user_queues.position(&account, rank),
                None => next,
            };
            self.take_turn(&position);
        }

        self.update_reservation_holders();
        self.finish()
    }

    /// Adds a sweep to its user's queue, if the sweep needs slots.
    fn enqueue_sweep(&mut self, mut rank: Rank) {
        if !self.leader.sweep_queues.is_queued(rank.sweep) {
            return;
        }

        while self.enqueued_sweeps.insert(rank.sweep) {
            self.add_to_user_queue(rank);

            // A sweep with proposed starts moves back in its user's queue. `sweep_queues` does not
            // know of these starts yet. So the sweep behind it there may now be first, and must be
            // offered, too.
            let has_moved = !rank.has_slots && self.user_queues.held_by(rank.sweep) > 0;
            match self.leader.sweep_queues.behind(rank) {
                Some(next_rank) if has_moved => rank = next_rank,
                _ => break,
            }
        }
    }

    fn add_to_user_queue(&mut self, rank: Rank) {
        if let Some(sweep) = self.cluster.sweep(rank.sweep) {
            self.leader.cache_uses_results(sweep);
            let account = Account::of(sweep);
            let recent_use = self.leader.sweep_queues.usage.recent_use(&account);
            self.user_queues.add(&account, rank, recent_use);
        }
    }

    fn take_turn(&mut self, position: &Position) {
        // Remove the position from its user's queue, whatever the outcome of the turn.
        self.user_queues.serve(position, 0);

        let id = position.sweep();
        let sweep_queues = &self.leader.sweep_queues;
        let (Some(rank), Some(queue)) = (sweep_queues.rank(id), sweep_queues.queue(id)) else {
            return;
        };
        let queue = Arc::clone(queue);
        if self.blocked_queues.contains(&queue) {
            return;
        }
        let Some(sweep) = self.cluster.sweep(id) else {
            return;
        };

        let next_in_queue = sweep_queues.behind(rank);
        let job_group = JobGroup {
            queue: Arc::clone(&queue),
            excluded_sites: self.leader.sites_excluded_by_job(sweep),
        };
        if self.blocked_jobs.contains(&job_group) {
            if let Some(next_rank) = next_in_queue {
                self.enqueue_sweep(next_rank);
            }
            return;
        }

        let mut plan = self
            .plans
            .remove(&rank)
            .unwrap_or_else(|| SweepPlan::new(self.leader, sweep));
        let outcome = self.serve(sweep, position, &mut plan);
        self.plans.insert(rank, plan);

        let size = match outcome {
            TurnOutcome::Served(size) => size,
            TurnOutcome::Passed => 0,
            // Only this sweep is kept from some slots, so the next sweep may be able to use them.
            TurnOutcome::Blocked if self.leader.has_own_holds(id) => {
                if !job_group.excluded_sites.is_empty() {
                    self.blocked_jobs.insert(job_group);
                }
                0
            }
            TurnOutcome::Blocked => {
                self.blocked_queues.insert(queue);
                return;
            }
        };

        if size > 0 && !self.is_alone {
            self.user_queues.serve(position, size);
            *self.promised.entry(Account::of(sweep)).or_default() += size;
            self.add_to_user_queue(rank);
        }

        if let Some(next_rank) = next_in_queue {
            self.enqueue_sweep(next_rank);
        }
    }

    fn serve(
        &mut self,
        sweep: &'a Sweep,
        position: &Position,
        plan: &mut SweepPlan<'a>,
    ) -> TurnOutcome {
        let time = self.time;
        let cluster = self.cluster;
        if self.peek(plan).is_none() {
            return TurnOutcome::Passed;
        }

        let Some(allowed) = self.members_allowed(sweep) else {
            return TurnOutcome::Blocked;
        };

        let load = self.load_with(|reservation| self.would_delay(sweep, reservation));
        let load = load.as_ref().unwrap_or(&self.load);
        let lacks_time = match self.leader.free_slots(cluster, sweep, load) {
            Ok(free) => return self.fill_slots(sweep, position, plan, free, allowed),
            Err(_) if self.is_alone => return TurnOutcome::Blocked,
            Err(Unschedulable::AllBusy { .. } | Unschedulable::TooFew { .. }) => false,
            Err(Unschedulable::TooLittleTime) => true,
            Err(_) => return TurnOutcome::Blocked,
        };

        // Trials that cannot start yet neither preempt nor reserve.
        while matches!(self.peek(plan), Some(Need::Soon(_))) {
            plan.skip();
        }

        if self.peek(plan).is_none() {
            return TurnOutcome::Passed;
        }

        if !lacks_time {
            let removal = self.leader.remove_member(time, cluster, sweep);
            self.actions.extend(removal);
        }

        match self.reserve_by_preemption(sweep, position, plan, allowed) {
            Some(size) => TurnOutcome::Served(size),
            // The trials of the next sweep may need less time.
            None if lacks_time => TurnOutcome::Passed,
            None => {
                self.reserve(sweep, position);
                TurnOutcome::Blocked
            }
        }
    }

    fn peek<'f>(&self, plan: &'f mut SweepPlan<'a>) -> Option<&'f Need<'a>> {
        plan.peek(self.leader, self.time, self.cluster, &self.proposed)
    }

    /// How many members the owner's GPU limit still allows a sweep; `None` if that is too few for
    /// one trial.
    fn members_allowed(&mut self, sweep: &Sweep) -> Option<usize> {
        let leader = &*self.leader;
        let account = Account::of(sweep);
        let promised = self.promised.get(&account).copied().unwrap_or(0);
        let allowed = leader.members_allowed(self.cluster, sweep, promised);
        if allowed >= usize::from(sweep.spec.resources.min_workers()) {
            return Some(allowed);
        }

        // Block the owner's smaller trials, too, by counting the whole limit as promised. Otherwise
        // they would keep using up the limit and starve this sweep.
        if leader.gpu_limit_fits_one_trial(sweep) && leader.can_ever_start(self.cluster, sweep) {
            self.promised.insert(account, u64::from(u32::MAX));
        }
        None
    }

    /// How many trials a sweep may start in one turn, if `capacity` trials fit. A sweep gets at
    /// most an equal share, so that the other sweeps can catch up. One trial per turn would give
    /// the same result, but be slow in a large fleet.
    pub(in crate::leader) fn turn_length(&self, position: &Position, capacity: usize) -> usize {
        let sweeps = self.leader.sweep_queues.queued_in(position.class());
        (capacity / sweeps.max(1)).max(1)
    }

    fn fill_slots(
        &mut self,
        sweep: &'a Sweep,
        position: &Position,
        plan: &mut SweepPlan<'a>,
        mut free: Vec<Vec<Place>>,
        mut allowed: usize,
    ) -> TurnOutcome {
        // A slot takes several trials at once: one runs, and the others are queued behind it.
        let attempts_max = self.leader.attempts_per_slot(sweep);
        let slots = free.len();
        for taken in 1..attempts_max {
            let has_room = |places: &&Vec<Place>| {
                let mut attempts = places.iter().map(|place| self.load.attempts(place.first()));
                attempts.all(|attempts| attempts + taken < attempts_max)
            };
            let with_room: Vec<_> = free[..slots].iter().filter(has_room).cloned().collect();
            free.extend(with_room);
        }

        plan.capacity = plan.capacity.max(free.len());
        let cluster = self.cluster;
        let spec = &*sweep.spec;
        let mut starts_left = self.turn_length(position, free.len());
        let mut served_size = 0;
        let mut free = free.into_iter();

        while let Some(history) = self.peek(plan).map(|need| need.history(sweep))
            && starts_left > 0
            && allowed >= usize::from(spec.resources.min_workers())
        {
            let proposed = self.leader.pending.values().chain([&plan.pending]);
            let servers_per_worker = servers_per_worker(cluster, sweep, proposed);
            let take = |free: &mut IntoIter<_>| {
                take_slots(
                    cluster,
                    spec,
                    &self.load,
                    free,
                    history,
                    &servers_per_worker,
                )
            };

            let exclusions = match self.peek(plan) {
                Some(Need::Start(trial)) => self.leader.exclusions(cluster, sweep, trial.number),
                _ => None,
            };
            let places = match exclusions {
                Some(exclusions) => exclusions.choose(&mut free, take),
                None => take(&mut free),
            };

            // This trial cannot use the remaining slots, but the next trial may.
            if places.is_none() && free.len() > 0 {
                plan.skip();
                continue;
            }

            let Some(mut places) = places else {
                break;
            };
            let Some(need) = plan.take() else {
                break;
            };

            places.truncate(allowed);
            plan.start(self.time, need, &places);
            for place in &places {
                self.load.add(spec, place);
            }

            starts_left -= 1;
            allowed -= places.len();
            served_size += size(spec, places.len());
            self.holders.push(SlotHolder {
                sweep,
                places,
                running: None,
                is_leaving: false,
            });
        }

        TurnOutcome::Served(served_size)
    }

    /// Returns the reservation holders that have waited so long that other sweeps may no longer
    /// overtake them.
    fn overdue_reservations(&mut self) -> Vec<(Rank, Account)> {
        let sweep_queues = &self.leader.sweep_queues;
        self.leader
            .reservation_holders
            .retain(|_, holder| sweep_queues.is_queued(holder.sweep));

        self.leader
            .reservation_holders
            .values()
            .map(|holder| holder.sweep)
            .filter(|id| self.is_overdue(*id))
            .filter_map(|id| Some((sweep_queues.rank(id)?, Account::of(self.cluster.sweep(id)?))))
            .collect()
    }

    pub(in crate::leader) fn is_overdue(&self, sweep: SweepId) -> bool {
        let patience_ms = self.leader.config.patience_ms();
        self.leader
            .reservation_holders
            .values()
            .any(|holder| holder.sweep == sweep && self.time.now.since(holder.since) >= patience_ms)
    }

    fn update_reservation_holders(&mut self) {
        for on_gpus in [false, true] {
            let first = self
                .reservations
                .iter()
                .filter(|reservation| reservation.wait.is_some())
                .map(|reservation| reservation.sweep)
                .find(|sweep| Account::of(sweep).on_gpus == on_gpus);
            let previous = self
                .leader
                .reservation_holders
                .get(&on_gpus)
                .map(|holder| holder.sweep);

            if let Some(sweep) = first
                && Some(sweep.id) != previous
            {
                let holder = ReservationHolder {
                    sweep: sweep.id,
                    since: self.time.now,
                };
                self.leader.reservation_holders.insert(on_gpus, holder);
            }
        }
    }

    fn finish(mut self) -> (Vec<Action>, Load) {
        for reservation in &self.reservations {
            let idle = reservation
                .places
                .iter()
                .flat_map(Place::slot_ids)
                .filter(|slot| self.load.attempts(*slot) == 0)
                .map(|slot| (slot, reservation.sweep.id));
            self.leader.reserved.extend(idle);
        }

        let load = self.load_with(|_| true).unwrap_or(self.load);
        for plan in self.plans.into_values() {
            self.actions.extend(plan.finish(self.leader));
        }

        if !self.stops.is_empty() {
            let pending = Pending {
                preempts: true,
                ..Pending::default()
            };
            self.actions.push(self.leader.propose(self.stops, pending));
        }

        (self.actions, load)
    }
}
