//! Reservations and backfill. The scheduler reserves slots for a trial that does not fit yet, so
//! that smaller trials cannot starve it.
//!
//! In the meantime, reserved slots run other trials that will end before the slots are needed.

use std::collections::BTreeMap;

use super::fair_share::{Account, Class, Position, Running, UserQueues, size};
use super::pass::SchedulingPass;
use crate::cluster::{Cluster, Sweep, Trial, WorkerState};
use crate::id::{AttemptId, SlotId, TrialId, WallMs};
use crate::leader::placement::{can_use, decide_starts};
use crate::leader::{Leader, Pending};
use crate::model::place::Place;
use crate::placement::{CPU, Load, holds_slots_alone, needs_more_than_one_slot};

/// The assumed duration of an attempt without `limits.time`, as a multiple of the length of a short
/// job. By default that is three weeks.
const NO_LIMIT_FACTOR: u64 = 1_008;

/// An attempt that has slots, or is about to get them.
pub(in crate::leader) struct SlotHolder<'a> {
    pub(in crate::leader) sweep: &'a Sweep,
    pub(in crate::leader) places: Vec<Place>,
    /// The trial and its position; `None` unless the attempt runs and has not been told to stop.
    pub(in crate::leader) running: Option<(&'a Trial, Position)>,
    /// Whether the attempt ends soon, or has been chosen for preemption.
    pub(in crate::leader) is_leaving: bool,
}

/// Slots that a waiting trial will get.
pub(in crate::leader) struct ReservedSlots<'a> {
    pub(in crate::leader) sweep: &'a Sweep,
    pub(in crate::leader) places: Vec<Place>,
    /// `None` if the attempts on these slots are already leaving.
    pub(in crate::leader) wait: Option<Wait>,
}

/// What a reservation knows about the attempts that still occupy its slots. Once the reservation is
/// overdue, other trials may only backfill the slots if they end by `until`.
#[derive(Clone, Copy)]
pub(in crate::leader) struct Wait {
    /// When the last of these attempts reaches its time limit.
    until: WallMs,
    /// One of these attempts is a long job that is not near its time limit.
    seems_long: bool,
    /// All these attempts have only just got their slots, because they were ahead in the fair-share
    /// order.
    is_overtaken: bool,
}

impl Leader {
    /// The attempts that have slots, including proposed attempts, and their users' queues.
    pub(in crate::leader) fn holders<'a>(
        &self,
        cluster: &'a Cluster,
    ) -> (Vec<SlotHolder<'a>>, UserQueues) {
        let mut attempts: BTreeMap<AttemptId, (&Sweep, Vec<Place>)> = BTreeMap::new();
        for (id, sweep, place) in cluster.workers().flat_map(|w| cluster.places_on(w)) {
            let (_, places) = attempts
                .entry(id.without_member())
                .or_insert((sweep, Vec::new()));
            places.push(place);
        }

        let mut starts: BTreeMap<TrialId, Vec<Place>> = BTreeMap::new();
        for (trial, place) in self.proposed_starts() {
            starts.entry(*trial).or_default().push(place.clone());
        }

        let mut holders = Vec::new();
        let mut running = Vec::new();
        let mut trials = Vec::new();
        let mut add =
            |sweep: &'a Sweep, places: Vec<Place>, trial: Option<&'a Trial>, is_staying: bool| {
                if is_staying && let Some(rank) = self.sweep_queues.rank(sweep.id) {
                    running.push(Running {
                        account: Account::of(sweep),
                        rank,
                        is_movable: trial.is_some_and(|trial| self.is_preemptible(sweep, trial)),
                        size: size(&sweep.spec, places.len()),
                    });
                    trials.push((holders.len(), trial));
                }
                holders.push(SlotHolder {
                    sweep,
                    places,
                    running: None,
                    is_leaving: !is_staying,
                });
            };

        for (id, (sweep, places)) in attempts {
            let ends = |p: &Pending| p.ends.iter().any(|(trial, _)| *trial == id.trial);
            let has_ended = self.pending.values().any(ends);
            // An ended attempt no longer counts in the load if the next attempt may be queued
            // behind it.
            if !has_ended || holds_slots_alone(&sweep.spec) {
                let trial = cluster
                    .current(id)
                    .filter(|trial| trial.stop_request.is_none() && !has_ended);
                add(sweep, places, trial, trial.is_some());
            }
        }

        for (id, places) in starts {
            if let Some(sweep) = cluster.sweep(id.sweep) {
                // A start that was just applied may still be among the proposed starts. It must not
                // count twice.
                add(sweep, places, None, !sweep.running().contains(&id.number));
            }
        }

        let (user_queues, positions) = UserQueues::new(&running);
        for ((index, trial), position) in trials.into_iter().zip(positions) {
            holders[index].running = trial.map(|trial| (trial, position));
        }

        (holders, user_queues)
    }

    /// Whether a trial of this sweep could start if all other trials ended. Servers keep their
    /// slots because they do not end. Workers with a full disk are left out, because waiting for
    /// them is useless.
    pub(in crate::leader) fn can_ever_start(&self, cluster: &Cluster, sweep: &Sweep) -> bool {
        self.can_start_without(cluster, sweep, &self.unusable_slots(cluster))
    }

    /// Like [`Leader::can_ever_start`], but only the slots in `barred` count as unusable.
    pub(in crate::leader) fn can_start_without(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        barred: &[SlotId],
    ) -> bool {
        let mut load = Load::new();
        for slot in barred {
            load.block(*slot);
        }
        for (_, other, place) in cluster.workers().flat_map(|w| cluster.places_on(w)) {
            if other.spec.is_server() {
                load.add(&other.spec, &place);
            }
        }

        let usable = |worker: &WorkerState| !self.is_disk_full(worker.id());
        let spec = &sweep.spec;
        decide_starts(cluster, spec, &load, 1, usable).is_ok()
    }
}

impl<'a> SchedulingPass<'a> {
    /// The load plus the reservations that `counts` selects; `None` if it selects none.
    pub(in crate::leader) fn load_with(
        &self,
        counts: impl Fn(&ReservedSlots<'a>) -> bool,
    ) -> Option<Load> {
        let mut load = None;
        for reservation in self
            .reservations
            .iter()
            .filter(|reservation| counts(reservation))
        {
            let load = load.get_or_insert_with(|| self.load.clone());
            for place in &reservation.places {
                load.add(&reservation.sweep.spec, place);
            }
        }
        load
    }

    /// Whether a trial of this sweep would delay the trial that holds a reservation.
    pub(in crate::leader) fn would_delay(
        &self,
        sweep: &Sweep,
        reservation: &ReservedSlots<'_>,
    ) -> bool {
        let Some(wait) = reservation.wait else {
            return true;
        };

        let usage = &self.leader.sweep_queues.usage;
        let recent_use = |sweep: &Sweep| usage.recent_use(&Account::of(sweep));
        // If the reservation was just overtaken, users with less recent usage may take all its
        // slots. If they got only one slot at a time, the other reserved slots would idle, and
        // these users would never catch up.
        if wait.is_overtaken
            && Class::of(&sweep.spec) == Class::of(&reservation.sweep.spec)
            && recent_use(sweep) < recent_use(reservation.sweep)
        {
            return false;
        }

        let now = self.time.wall.0;
        let limit = sweep.spec.limits.time;
        let ends_in_time = limit.is_some_and(|limit| now.saturating_add(limit.0) <= wait.until.0);
        // Most jobs have no useful time limit, so guess whether the sweep is short. The guess is
        // only trusted while the reservation waits for a long job, so that short jobs alone cannot
        // keep the slots busy.
        let seems_to_end_in_time = wait.seems_long && usage.seems_short(sweep);
        sweep.spec.is_server() || !(ends_in_time || seems_to_end_in_time)
    }

    /// Reserves for a trial the slots that will be free first, going by time limits.
    ///
    /// Only the first trial in the fair-share order gets a reservation, because each further
    /// reservation would leave more slots idle. The exception is a trial that cannot use any of the
    /// slots that are already reserved.
    pub(in crate::leader) fn reserve(&mut self, sweep: &'a Sweep, position: &Position) {
        let mut reserved = self
            .reservations
            .iter()
            .filter(|reservation| reservation.wait.is_some())
            .flat_map(|reservation| &reservation.places);
        if !needs_more_than_one_slot(&sweep.spec)
            || reserved.any(|place| self.can_use(sweep, place.first()))
        {
            return;
        }

        let load = self.load_with(|_| true);
        let load = load.as_ref().unwrap_or(&self.load);
        if !self.has_idle_slot(sweep, load) {
            return; // there is nothing to reserve yet
        }

        let mut ends: Vec<(WallMs, usize)> = self
            .holders
            .iter()
            .enumerate()
            .filter_map(|(index, holder)| Some((self.end_of(holder, position)?, index)))
            .collect();
        ends.sort_unstable();

        let candidates = ends.iter().map(|(_, index)| *index).collect();
        let (chosen, mut groups) = self.choose_leaving_holders(sweep, load, candidates, 1);
        let Some(places) = groups.pop() else {
            return;
        };
        ends.retain(|(_, index)| chosen.contains(index));
        let Some(&(until, _)) = ends.last() else {
            return;
        };

        let now = self.time.wall.0;
        let short_ms = self.leader.config.short_ms;
        let is_long = |(end, index): &(WallMs, usize)| {
            let ran_ms = now.saturating_sub(self.start_of(&self.holders[*index]).0);
            ran_ms >= short_ms && end.0.saturating_sub(now) >= short_ms
        };

        let starts = chosen
            .iter()
            .map(|index| &self.holders[*index])
            .filter(|holder| !holder.is_leaving)
            .map(|holder| self.start_of(holder).0);
        let is_recent = |start: u64| now.saturating_sub(start) < self.leader.config.just_now_ms();
        let may_be_overtaken = !self.is_overdue(sweep.id);
        let wait = Some(Wait {
            until,
            seems_long: may_be_overtaken && ends.iter().any(is_long),
            is_overtaken: may_be_overtaken && starts.min().is_some_and(is_recent),
        });

        self.reservations.push(ReservedSlots {
            sweep,
            places,
            wait,
        });
    }

    fn can_use(&self, sweep: &Sweep, slot: SlotId) -> bool {
        can_use(self.cluster, &sweep.spec, slot)
    }

    fn has_idle_slot(&self, sweep: &Sweep, load: &Load) -> bool {
        let on_gpus = Account::of(sweep).on_gpus;
        let load = self.leader.load_with_holds(self.cluster, sweep, load);
        self.cluster.workers().any(|state| {
            let mut slots = state.slots.keys().zip(&state.info.slots);
            slots.any(|(&slot, info)| {
                let worker = state.id();
                let slot = SlotId { worker, slot };
                (info.device != CPU) == on_gpus
                    && load.attempts(slot) == 0
                    && self.can_use(sweep, slot)
            })
        })
    }

    fn start_of(&self, holder: &SlotHolder<'_>) -> WallMs {
        holder
            .running
            .as_ref()
            .and_then(|(trial, _)| trial.limit_start())
            .unwrap_or(self.time.wall)
    }

    /// The latest time at which a waiting trial can have the slots of an attempt; `None` if the
    /// attempt is a server.
    fn end_of(&self, holder: &SlotHolder<'_>, waiting: &Position) -> Option<WallMs> {
        let running = holder.running.as_ref();
        if holder.is_leaving || running.is_some_and(|(_, position)| position.yields_to(waiting)) {
            return Some(self.time.wall);
        }
        let spec = &holder.sweep.spec;
        let no_limit = self.leader.config.short_ms.saturating_mul(NO_LIMIT_FACTOR);
        let limit_ms = spec.limits.time.map_or(no_limit, |limit| limit.0);
        (!spec.is_server()).then(|| WallMs(self.start_of(holder).0.saturating_add(limit_ms)))
    }

    /// Where trials of a sweep could start if some holders released their slots. `leaving` has
    /// their indices in `self.holders`.
    pub(in crate::leader) fn places_without(
        &self,
        sweep: &Sweep,
        load: &Load,
        leaving: &[usize],
    ) -> Vec<Vec<Place>> {
        let mut load = load.clone();
        for holder in leaving.iter().map(|index| &self.holders[*index]) {
            for place in &holder.places {
                load.remove(&holder.sweep.spec, place);
            }
        }
        self.leader
            .free_slots(self.cluster, sweep, &load)
            .unwrap_or_default()
    }

    /// Chooses the holders that must leave so that `count` trials fit. Takes holders from the start
    /// of `leaving` until the trials fit, and then drops the holders that are not needed. Returns
    /// the chosen holders and the places of the trials. Both lists are empty if even all of
    /// `leaving` is not enough.
    pub(in crate::leader) fn choose_leaving_holders(
        &self,
        sweep: &Sweep,
        load: &Load,
        mut leaving: Vec<usize>,
        count: usize,
    ) -> (Vec<usize>, Vec<Vec<Place>>) {
        let places = |leaving: &[usize]| {
            let mut groups = self.places_without(sweep, load, leaving);
            groups.truncate(count);
            (groups.len() == count).then_some(groups)
        };
        let Some(mut groups) = places(&leaving) else {
            return (vec![], vec![]);
        };

        // Binary search for the shortest prefix of `leaving` that is enough.
        let mut lower_bound = 0;
        while lower_bound < leaving.len() {
            let middle = usize::midpoint(lower_bound, leaving.len());
            match places(&leaving[..middle]) {
                Some(new_groups) => {
                    groups = new_groups;
                    leaving.truncate(middle);
                }
                None => lower_bound = middle + 1,
            }
        }

        // Most holders are on workers that the trials do not use, and need not be tried one by one.
        let is_used = |held: &Place| {
            groups
                .iter()
                .flatten()
                .any(|place| place.worker == held.worker)
        };
        leaving.retain(|index| self.holders[*index].places.iter().any(is_used));

        // The last holder is needed, or a shorter list would have been enough.
        for offset in (0..leaving.len().saturating_sub(1)).rev() {
            if !self.holders[leaving[offset]].is_leaving {
                let index = leaving.remove(offset);
                match places(&leaving) {
                    Some(new_groups) => groups = new_groups,
                    None => leaving.insert(offset, index),
                }
            }
        }

        (leaving, groups)
    }
}
