//! Fills free slots with the trials of one sweep: waiting trials first, then a promotion or fork, then new trials.

use std::collections::BTreeSet;
use std::vec::IntoIter;

use super::groups::awaits_old_members;
use super::servers::{crowding, hold_slots, keeps_slot};
use super::slots::{start_command, take_slots};
use super::{Action, Leader, Pending, Time};
use crate::cluster::{AttemptRecord, Cluster, Move, QUEUE_PER_SLOT, Sweep, WorkerState};
use crate::command::Command;
use crate::id::{Attempt, AttemptId, TrialId};
use crate::placement::{Load, Place, Skip, decide_starts, is_server, takes_several};

/// Slots are given out in two rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// Each sweep gets up to its fair share, if that limits it. It may also reserve slots, and take some from sweeps with lower priority.
    First { share: Option<usize> },
    /// Sweeps get the slots that nobody has taken or reserved.
    Leftover,
}

/// The attempts of a sweep that are about to be proposed, and the slots that are still free.
struct Starts<'a> {
    time: Time,
    cluster: &'a Cluster,
    sweep: &'a Sweep,
    load: &'a mut Load,
    /// Groups of slots, each enough for one attempt.
    free: IntoIter<Vec<Place>>,
    /// Each trial gets the best of all free groups, but this many are left to other sweeps.
    kept: usize,
    commands: Vec<Command>,
    pending: Pending,
}

impl Leader {
    /// Starts trials of a sweep on free slots, and asks its sampler for more.
    ///
    /// # Errors
    /// Why no slot is free for it.
    pub(super) fn fill_slots(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
        round: Round,
        load: &mut Load,
    ) -> Result<Vec<Action>, Skip> {
        let share = match round {
            Round::First { share } => share,
            Round::Leftover => None,
        };
        let starts_max = self.starts_max(sweep, share);
        if starts_max == 0 {
            return Ok(vec![]);
        }
        let free = self.find_slots(cluster, sweep, load)?;
        let capacity = free.len().min(starts_max);
        let mut starts = Starts {
            time,
            cluster,
            sweep,
            load,
            kept: free.len() - capacity,
            free: free.into_iter(),
            commands: Vec::new(),
            pending: Pending::default(),
        };
        let proposed = self.proposed_trials();
        let waiting = self.start_waiting(&mut starts, &proposed, round);
        let is_promoting = self.promote_next(&mut starts, &proposed);
        let left = starts.free.len() - starts.kept;
        let mut actions = Vec::new();
        if !starts.commands.is_empty() {
            actions.push(self.propose(starts.commands, starts.pending));
        } else if waiting == 0 {
            actions.extend(self.take_back(time, cluster, sweep, starts.load));
        }
        if !is_promoting {
            actions.extend(self.ask_sampler(sweep, left, capacity, waiting));
        }
        if round != Round::Leftover && self.starts_max(sweep, None) > 0 {
            self.reserve_for_sampler(cluster, sweep, starts.load, starts.free.take(left));
        }
        Ok(actions)
    }

    /// How many attempts of a sweep may start within `search.limit.parallel` and within its share, if it has one. Counts proposed ones.
    pub(super) fn starts_max(&self, sweep: &Sweep, share: Option<usize>) -> usize {
        let within_share = share.map_or(usize::MAX, |share| self.starts_left(sweep, share));
        if sweep.spec.parallel_max().is_none() {
            return within_share;
        }
        let is_starting =
            |id: &&TrialId| id.sweep == sweep.id && !sweep.running().contains(&id.number);
        let starts = self.pending.values().flat_map(|pending| &pending.starts);
        let starting: BTreeSet<&TrialId> = starts.map(|(id, _)| id).filter(is_starting).collect();
        within_share.min(sweep.parallel_left().saturating_sub(starting.len()))
    }

    /// The free slots, grouped by attempt. If trials may queue, an empty slot takes two at once: one to run, and one to queue.
    fn find_slots(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Result<Vec<Vec<Place>>, Skip> {
        let mut free = self.free_slots(cluster, sweep, load)?;
        if self.may_queue(sweep) {
            let empty = free.iter().filter(|slots| load.is_idle(slots));
            let empty: Vec<Vec<Place>> = empty.cloned().collect();
            free.extend(empty);
        }
        Ok(free)
    }

    /// The slots that a trial of this sweep would reserve; `None` if it can never start. Waiting for a full disk is useless.
    pub(super) fn reservation(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Option<Vec<Place>> {
        let usable = |worker: &WorkerState| !self.is_disk_full(worker.id());
        // The servers of deployed models do not end, so waiting for their slots is useless.
        let mut servers = Load::new();
        for (_, other, place) in cluster
            .workers()
            .flat_map(|worker| cluster.places_on(worker))
        {
            if is_server(&other.spec) {
                servers.add(&other.spec, &place);
            }
        }
        let all = decide_starts(
            cluster,
            self.abilities(),
            &sweep.spec,
            &servers,
            false,
            usable,
        );
        let attempts = |places: &Vec<Place>| -> usize {
            let slots = places.iter().flat_map(Place::slot_ids);
            slots.map(|slot| load.attempts(slot)).sum()
        };
        all.ok()?.into_iter().min_by_key(attempts)
    }

    /// Keeps slots for a trial that needs several: nothing else starts on them. Returns whether this has changed the load; `None` if the
    /// trial can never start.
    pub(super) fn reserve(
        &mut self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &mut Load,
    ) -> Option<bool> {
        let mut has_changed = false;
        let places = self.reservation(cluster, sweep, load)?;
        for slot in places.iter().flat_map(Place::slot_ids) {
            let attempts = load.attempts(slot);
            if attempts < QUEUE_PER_SLOT {
                has_changed = true;
                load.block(slot);
            }
            if attempts == 0 {
                self.reserved.insert(slot, sweep.id);
            }
        }
        Some(has_changed)
    }

    /// Reserves slots for the next trials of the sampler. `free`: those that are left of the sweep's share.
    fn reserve_for_sampler(
        &mut self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &mut Load,
        free: impl Iterator<Item = Vec<Place>>,
    ) {
        if takes_several(&sweep.spec) && sweep.trials_left() > 0 {
            self.reserve(cluster, sweep, load);
        } else {
            let next = free.take(sweep.trials_left() as usize);
            next.flatten().for_each(|place| load.block(place.first()));
        }
    }

    /// The trials whose start or promotion is proposed, but not applied yet.
    pub(super) fn proposed_trials(&self) -> BTreeSet<TrialId> {
        let mut trials = BTreeSet::new();
        for pending in self.pending.values() {
            trials.extend(pending.starts.iter().map(|(trial, _)| *trial));
            trials.extend(&pending.promotes);
        }
        trials
    }

    /// Starts waiting trials until one finds no slots. Returns the number of trials that it has looked at.
    fn start_waiting(
        &self,
        starts: &mut Starts<'_>,
        proposed: &BTreeSet<TrialId>,
        round: Round,
    ) -> u32 {
        let (time, sweep) = (starts.time, starts.sweep);
        let mut waiting = 0;
        let is_regular = |number: &u32| !sweep.promoted_early().contains(number);
        let has_regular = sweep.waiting().iter().any(is_regular);
        for number in sweep.waiting() {
            let id = sweep.id_of(*number);
            if proposed.contains(&id) || (has_regular && !is_regular(number)) {
                continue;
            }
            waiting += 1;
            let later = self.not_before.get(&id).filter(|t| **t > time.now);
            if later.is_some_and(|at| round == Round::Leftover || !keeps_slot(sweep, time, *at)) {
                continue;
            }
            let Some(trial) = sweep.live_trial(*number) else {
                continue;
            };
            if awaits_old_members(starts.cluster, sweep, trial) {
                continue;
            }
            let Some(slots) = starts.take(self, &trial.history) else {
                break;
            };
            let (trial, attempt) = (id, trial.attempt.next());
            match later {
                Some(_) => hold_slots(sweep, starts.load, &slots),
                None => starts.add(AttemptId { trial, attempt }, slots),
            }
        }
        waiting
    }

    /// Promotes or forks one trial; the next move depends on it. Returns whether this or an earlier move is not applied yet.
    fn promote_next(&self, starts: &mut Starts<'_>, proposed: &BTreeSet<TrialId>) -> bool {
        let sweep = starts.sweep;
        if proposed.iter().any(|t| t.sweep == sweep.id)
            && self.pending.values().any(|p| !p.promotes.is_empty())
        {
            return true;
        }
        // A population also compares results that are proposed but not applied yet.
        let has_population = sweep.scheduler().kind().population().is_some();
        let has_end = |p: &Pending| p.ends.iter().any(|(trial, _)| trial.sweep == sweep.id);
        if has_population && self.pending.values().any(has_end) {
            return false;
        }
        let Some(next) = sweep.next_move() else {
            return false;
        };
        let Some(slots) = starts.take(self, history(sweep, &next)) else {
            return false;
        };
        let (command, trial, attempt) = move_command(starts.time, sweep, next);
        starts.pending.promotes.push(trial);
        starts.commands.push(command);
        starts.add(attempt, slots);
        true
    }
}

impl Starts<'_> {
    /// Takes the best free slots for a trial with these earlier attempts.
    fn take(&mut self, leader: &Leader, history: &[AttemptRecord]) -> Option<Vec<Place>> {
        let (cluster, spec) = (self.cluster, &self.sweep.spec);
        let proposed = leader.pending.values().chain([&self.pending]);
        let crowding = crowding(cluster, self.sweep, proposed);
        let others = (history, &crowding);
        take_slots(cluster, spec, self.load, &mut self.free, self.kept, others)
    }

    /// Starts an attempt on these slots, which are added to the load.
    fn add(&mut self, id: AttemptId, slots: Vec<Place>) {
        for place in &slots {
            self.load.add(&self.sweep.spec, place);
            self.pending.starts.push((id.trial, place.clone()));
        }
        self.commands.push(start_command(id, slots, self.time));
    }
}

/// The attempts of the trial from whose checkpoint this move continues.
fn history<'a>(sweep: &'a Sweep, next: &Move) -> &'a [AttemptRecord] {
    let number = match next {
        Move::Promote(promotion) => promotion.number,
        Move::Exploit { parent, .. } => *parent,
    };
    let trial = sweep.live_trial(number);
    trial.map_or(&[], |trial| trial.history.as_slice())
}

/// The command for a move, the trial that it promotes or replaces, and the attempt that follows.
fn move_command(time: Time, sweep: &Sweep, next: Move) -> (Command, TrialId, AttemptId) {
    let at = time.wall;
    match next {
        Move::Promote(promotion) => {
            let trial = sweep.id_of(promotion.number);
            let promoted = sweep.live_trial(promotion.number);
            // A promoted trial always continues with a new attempt, which does not count against `retry`.
            let attempt = promoted.map_or(Attempt::NONE, |trial| trial.attempt).next();
            let id = AttemptId { trial, attempt };
            (Command::Promote { trial, at }, trial, id)
        }
        Move::Exploit {
            number: replaced,
            parent,
            step,
            parameters,
        } => {
            let (trial, number) = (sweep.id_of(replaced), sweep.next);
            let command = Command::Exploit {
                trial,
                number,
                parent,
                step,
                parameters,
                at,
            };
            let id = AttemptId {
                trial: sweep.id_of(number),
                attempt: Attempt::NONE.next(),
            };
            (command, trial, id)
        }
    }
}
