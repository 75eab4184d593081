//! One scheduling pass: the waiting trials take turns in the order of [`super::fair_share`].
//!
//! A trial takes free slots if it can. Otherwise it preempts other trials or, failing that,
//! reserves slots. If a trial gets no slots, the pass skips the rest of that trial's queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::vec::IntoIter;

use super::backfill::{ReservedSlots, SlotHolder};
use super::fair_share::{Account, Lines, Position, Rank, size};
use super::queues::Queue;
use super::servers::crowding;
use super::slots::take_slots;
use super::sweep_turn::{Fill, Need};
use crate::cluster::{Cluster, Sweep};
use crate::id::{Now, SweepId, TrialId};
use crate::leader::health::blame::Site;
use crate::leader::{Action, Leader, Pending, Time};
use crate::messages::command::Command;
use crate::model::place::Place;
use crate::model::unschedulable::Unschedulable;
use crate::placement::Load;

/// The most waiting trials for which running trials are preempted at a time. Each waiting trial
/// costs a search in every pass, until its victims have saved a checkpoint.
const PREEMPTIONS_MAX: usize = 32;

/// The sweep that holds the first reservation of GPUs, or the first reservation of CPU cores.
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

/// The sites that a job must avoid, each with whether the job waits for that site's repair.
type ExcludedSites = Vec<(Site, bool)>;

pub(in crate::leader) struct SchedulingPass<'a> {
    pub(in crate::leader) leader: &'a mut Leader,
    pub(in crate::leader) time: Time,
    pub(in crate::leader) cluster: &'a Cluster,
    /// The load on the slots, not counting reservations.
    pub(in crate::leader) load: Load,
    pub(in crate::leader) holders: Vec<SlotHolder<'a>>,
    pub(in crate::leader) kept: Vec<ReservedSlots<'a>>,
    pub(in crate::leader) proposed: BTreeSet<TrialId>,
    pub(in crate::leader) preemptions_left: usize,
    /// The commands that preempt trials.
    pub(in crate::leader) stops: Vec<Command>,
    /// Whether at most one sweep uses workers. A single sweep needs no fair-share order and has no
    /// competitors.
    is_alone: bool,
    lines: Lines,
    /// The sweeps that this pass has added to their users' queues (`lines`).
    offered: BTreeSet<SweepId>,
    blocked: BTreeSet<Arc<Queue>>,
    /// Like `blocked`, but only for those jobs of a queue that exclude the same sites. One bad
    /// machine may leave hundreds of such jobs.
    blocked_jobs: BTreeSet<(Arc<Queue>, ExcludedSites)>,
    /// What this pass has granted to each user. The grant counts towards the user's GPU limit.
    promised: BTreeMap<Account, u64>,
    fills: BTreeMap<Rank, Fill<'a>>,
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
        let (holders, lines) = if is_alone {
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
            kept: Vec::new(),
            preemptions_left: PREEMPTIONS_MAX,
            stops: Vec::new(),
            is_alone,
            lines,
            offered: BTreeSet::new(),
            blocked: BTreeSet::new(),
            blocked_jobs: BTreeSet::new(),
            promised: BTreeMap::new(),
            fills: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    /// Gives turns to the sweeps in `first`, and to the sweeps behind them in their queues. Returns
    /// the actions, and the load including all reserved slots.
    pub(in crate::leader) fn run(mut self, first: &BTreeSet<Rank>) -> (Vec<Action>, Load) {
        let mut overdue = self.overdue_reservations();
        for rank in first.iter().chain(overdue.iter().map(|(rank, _)| rank)) {
            self.offer(*rank);
        }

        while let Some(next) = self.lines.next() {
            // A reservation holder that has waited long enough goes before all other sweeps of its
            // class.
            let due = overdue
                .iter()
                .position(|(rank, _)| rank.class <= next.class());
            let position = match due.map(|at| overdue.remove(at)) {
                Some((rank, account)) => self.lines.position(&account, rank),
                None => next,
            };
            self.take_turn(&position);
        }

        self.update_reservation_holders();
        self.finish()
    }

    /// Adds a sweep to its user's queue, if the sweep needs slots.
    fn offer(&mut self, rank: Rank) {
        let mut next = Some(rank).filter(|rank| self.leader.sweep_queues.is_queued(rank.sweep));
        while let Some(rank) = next.filter(|rank| self.offered.insert(rank.sweep)) {
            self.add_to_line(rank);
            // Proposed starts have moved the sweep back in its user's queue, but not yet in
            // `sweep_queues`. So the sweep behind it there must be offered, too.
            let has_moved = !rank.has_slots && self.lines.held_by(rank.sweep) > 0;
            next = self.leader.sweep_queues.behind(rank).filter(|_| has_moved);
        }
    }

    fn add_to_line(&mut self, rank: Rank) {
        if let Some(sweep) = self.cluster.sweep(rank.sweep) {
            self.leader.note_sampler(sweep);
            let account = Account::of(sweep);
            let recent_use = self.leader.sweep_queues.usage.recent_use(&account);
            self.lines.add(&account, rank, recent_use);
        }
    }

    fn take_turn(&mut self, position: &Position) -> Option<()> {
        // Remove the position from its user's queue, whatever the outcome of the turn.
        self.lines.serve(position, 0);

        let id = position.sweep();
        let sweep_queues = &self.leader.sweep_queues;
        let rank = sweep_queues.rank(id)?;
        let queue = Arc::clone(sweep_queues.queue(id)?);
        if self.blocked.contains(&queue) {
            return None;
        }

        let sweep = self.cluster.sweep(id)?;
        let behind = sweep_queues.behind(rank);
        let job = (Arc::clone(&queue), self.leader.sites_excluded_by_job(sweep));
        if self.blocked_jobs.contains(&job) {
            self.offer(behind?);
            return None;
        }

        let mut fill = self
            .fills
            .remove(&rank)
            .unwrap_or_else(|| Fill::new(self.leader, sweep));
        let turn = self.serve(sweep, position, &mut fill);
        self.fills.insert(rank, fill);

        let size = match turn {
            TurnOutcome::Served(size) => size,
            TurnOutcome::Passed => 0,
            // The next sweep may be able to use the slots that this sweep excludes.
            TurnOutcome::Blocked if self.leader.has_own_holds(id) => {
                self.blocked_jobs.extend((!job.1.is_empty()).then_some(job));
                0
            }
            TurnOutcome::Blocked => {
                self.blocked.insert(queue);
                return None;
            }
        };

        if size > 0 && !self.is_alone {
            self.lines.serve(position, size);
            *self.promised.entry(Account::of(sweep)).or_default() += size;
            self.add_to_line(rank);
        }

        self.offer(behind?);
        Some(())
    }

    fn serve(&mut self, sweep: &'a Sweep, position: &Position, fill: &mut Fill<'a>) -> TurnOutcome {
        let time = self.time;
        let cluster = self.cluster;
        if self.peek(fill).is_none() {
            return TurnOutcome::Passed;
        }

        let Some(allowed) = self.members_allowed(sweep) else {
            return TurnOutcome::Blocked;
        };

        let load = self.load_with(|kept| self.would_delay(sweep, kept));
        let load = load.as_ref().unwrap_or(&self.load);
        let lacks_time = match self.leader.free_slots(cluster, sweep, load) {
            Ok(free) => return self.fill_slots(sweep, position, fill, free, allowed),
            Err(_) if self.is_alone => return TurnOutcome::Blocked,
            Err(Unschedulable::AllBusy { .. } | Unschedulable::TooFew { .. }) => false,
            Err(Unschedulable::TooLittleTime) => true,
            Err(_) => return TurnOutcome::Blocked,
        };

        while matches!(self.peek(fill), Some(Need::Soon(_))) {
            fill.skip();
        }

        if self.peek(fill).is_none() {
            return TurnOutcome::Passed;
        }

        if !lacks_time {
            let removal = self.leader.remove_member(time, cluster, sweep);
            self.actions.extend(removal);
        }

        match self.make_room(sweep, position, fill, allowed) {
            Some(size) => TurnOutcome::Served(size),
            // The trials of the next sweep may need less time.
            None if lacks_time => TurnOutcome::Passed,
            None => {
                self.reserve(sweep, position);
                TurnOutcome::Blocked
            }
        }
    }

    fn peek<'f>(&self, fill: &'f mut Fill<'a>) -> Option<&'f Need<'a>> {
        fill.peek(self.leader, self.time, self.cluster, &self.proposed)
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

        // Block the owner's smaller trials, too. Otherwise they would keep using up the limit and
        // starve this sweep.
        if leader.is_within_limit(sweep) && leader.can_ever_start(self.cluster, sweep) {
            self.promised.insert(account, u64::from(u32::MAX));
        }
        None
    }

    /// How many trials a sweep may start in one turn, if `room` trials fit. A sweep gets at most an
    /// equal share, so that the other sweeps can catch up. One trial per turn would give the same
    /// result, but be slow in a large fleet.
    pub(in crate::leader) fn turn_length(&self, position: &Position, room: usize) -> usize {
        let sweeps = self.leader.sweep_queues.queued_in(position.class());
        (room / sweeps.max(1)).max(1)
    }

    fn fill_slots(
        &mut self,
        sweep: &'a Sweep,
        position: &Position,
        fill: &mut Fill<'a>,
        mut free: Vec<Vec<Place>>,
        mut allowed: usize,
    ) -> TurnOutcome {
        if self.leader.may_queue(sweep) {
            // An empty slot takes two trials at once: one runs, and the other is queued behind it.
            let empty: Vec<Vec<Place>> = free
                .iter()
                .filter(|places| self.load.is_idle(places))
                .cloned()
                .collect();
            free.extend(empty);
        }

        fill.capacity = fill.capacity.max(free.len());
        let cluster = self.cluster;
        let spec = &*sweep.spec;
        let mut left = self.turn_length(position, free.len());
        let mut got = 0;
        let mut free = free.into_iter();

        while let Some(history) = self.peek(fill).map(|need| need.history(sweep))
            && left > 0
            && allowed >= usize::from(spec.resources.min_workers())
        {
            let proposed = self.leader.pending.values().chain([&fill.pending]);
            let crowding = crowding(cluster, sweep, proposed);
            let take = |free: &mut IntoIter<_>| {
                take_slots(cluster, spec, &self.load, free, history, &crowding)
            };

            let exclusions = match self.peek(fill) {
                Some(Need::Start(trial)) => self.leader.exclusions(cluster, sweep, trial.number),
                _ => None,
            };
            let places = match exclusions {
                Some(exclusions) => exclusions.choose(&mut free, take),
                None => take(&mut free),
            };

            // This trial cannot use the remaining slots, but the next trial may.
            if places.is_none() && free.len() > 0 {
                fill.skip();
                continue;
            }

            let Some((mut places, need)) = places.and_then(|on| Some((on, fill.take()?))) else {
                break;
            };
            places.truncate(allowed);
            fill.start(self.time, need, &places);
            for place in &places {
                self.load.add(spec, place);
            }

            left -= 1;
            allowed -= places.len();
            got += size(spec, places.len());
            self.holders.push(SlotHolder {
                sweep,
                places,
                running: None,
                is_leaving: false,
            });
        }

        TurnOutcome::Served(got)
    }

    /// Returns the reservation holders that have waited so long that other sweeps may no longer
    /// overtake them.
    fn overdue_reservations(&mut self) -> Vec<(Rank, Account)> {
        let sweep_queues = &self.leader.sweep_queues;
        let reservation_holders = &mut self.leader.reservation_holders;
        reservation_holders.retain(|_, keeper| sweep_queues.is_queued(keeper.sweep));

        let ids = self
            .leader
            .reservation_holders
            .values()
            .map(|keeper| keeper.sweep);
        let entry = |id| Some((sweep_queues.rank(id)?, Account::of(self.cluster.sweep(id)?)));
        let overdue = ids.filter(|id| self.is_overdue(*id));
        overdue.filter_map(entry).collect()
    }

    pub(in crate::leader) fn is_overdue(&self, sweep: SweepId) -> bool {
        let patience_ms = self.leader.config.patience_ms();
        let mut reservation_holders = self.leader.reservation_holders.values();
        reservation_holders
            .any(|one| one.sweep == sweep && self.time.now.since(one.since) >= patience_ms)
    }

    fn update_reservation_holders(&mut self) {
        for on_gpus in [false, true] {
            let reservations = self.kept.iter().filter(|kept| kept.wait.is_some());
            let mut sweeps = reservations.map(|kept| kept.sweep);
            let first = sweeps.find(|sweep| Account::of(sweep).on_gpus == on_gpus);
            let before = self
                .leader
                .reservation_holders
                .get(&on_gpus)
                .map(|keeper| keeper.sweep);

            if let Some(sweep) = first.map(|sweep| sweep.id).filter(|id| Some(*id) != before) {
                let keeper = ReservationHolder {
                    sweep,
                    since: self.time.now,
                };
                self.leader.reservation_holders.insert(on_gpus, keeper);
            }
        }
    }

    fn finish(mut self) -> (Vec<Action>, Load) {
        for kept in &self.kept {
            let slots = kept.places.iter().flat_map(Place::slot_ids);
            let idle = slots.filter(|slot| self.load.attempts(*slot) == 0);
            let idle = idle.map(|slot| (slot, kept.sweep.id));
            self.leader.reserved.extend(idle);
        }

        let load = self.load_with(|_| true).unwrap_or(self.load);
        for fill in self.fills.into_values() {
            self.actions.extend(fill.finish(self.leader));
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
