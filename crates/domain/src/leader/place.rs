//! Decides which sweep gets free slots, and asks samplers for the trials that can start.

use bonfire_search::SchedulerKind;

use super::fill::Round;
use super::servers::started_servers;
use super::slots::is_empty;
use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, Sweep, SweepState, WorkerState};
use crate::command::Command;
use crate::id::{AttemptId, SlotId, SweepId, TrialId, WallMs, WorkerId};
use crate::order::Order;
use crate::placement::{Load, Skip, add_load, check_fit, decide_starts, is_server, takes_several};

/// Time after which a trial that waits behind another one may move to an idle slot.
const QUEUED_MS_MAX: u64 = 500;
/// Time after which the order to give back a slot is repeated, in case it was lost.
const REPEAT_ORDER_MS: u64 = 5_000;

impl Leader {
    /// Does everything that is possible now: ends sweeps, starts and promotes trials, and asks for new ones.
    pub(super) fn schedule(&mut self, time: Time, cluster: &Cluster) -> Vec<Action> {
        let mut actions = self.answer_without_trial(cluster);
        let mut open: Vec<&Sweep> = cluster
            .sweeps()
            .filter(|s| !s.state.is_terminal())
            .collect();
        let is_open = |id: &SweepId| open.iter().any(|sweep| sweep.id == *id);
        self.uses_results.retain(|id, _| is_open(id));
        self.last_starts.retain(|id, _| is_open(id));
        self.taken_back
            .retain(|id, _| cluster.current(*id).is_some());
        if open.is_empty() {
            return actions;
        }
        open.sort_by_key(|s| {
            let last_start = self.last_starts.get(&s.id).copied();
            let priority = (-i32::from(s.spec.resources.priority), !is_server(&s.spec));
            (priority, last_start, s.id)
        });
        self.is_contended = open.iter().filter(|sweep| needs_slots(sweep)).count() > 1;
        let shares = open.iter().map(|sweep| fair_share(cluster, sweep, &open));
        let shares: Vec<Option<usize>> = shares.collect();
        let mut load = self.load(cluster);
        for (sweep, share) in open.iter().copied().zip(shares.iter().copied()) {
            let uses_results = self.uses_results.entry(sweep.id);
            uses_results.or_insert_with(|| sampler_uses_results(sweep));
            actions.extend(self.finish_if_over(time, cluster, sweep));
            if sweep.state != SweepState::Running {
                continue;
            }
            if sweep.spec.is_external() {
                actions.extend(self.assign_trials(time, sweep));
            } else {
                let round = Round::First { share };
                actions.extend(self.fill_slots(time, cluster, sweep, round, &mut load));
            }
        }
        // Slots that are left after the fair shares go to any sweep that can use them.
        for (sweep, share) in open.iter().zip(shares) {
            if share.is_some() {
                actions.extend(self.fill_slots(time, cluster, sweep, Round::Leftover, &mut load));
            }
        }
        actions.extend(self.use_idle_slots(time, cluster, &open, &load));
        actions.extend(self.add_member(time, cluster, &open, &load));
        actions
    }

    /// The attempts on each slot, including proposed ones.
    pub(super) fn load(&self, cluster: &Cluster) -> Load {
        let mut load = Load::new();
        let add = |load: &mut Load, trial: &TrialId, slot: SlotId| {
            if let Some(sweep) = cluster.sweep(trial.sweep) {
                add_load(load, &sweep.spec, cluster.worker(slot.worker), slot);
            }
        };
        for worker in cluster.workers() {
            let id = worker.id();
            for (slot, attempt) in worker.attempts() {
                add(&mut load, &attempt.trial, SlotId { worker: id, slot });
            }
        }
        for pending in self.pending.values() {
            for (trial, slot) in &pending.starts {
                add(&mut load, trial, *slot);
            }
            for (_, slot) in &pending.ends {
                let attempts = load.entry(*slot).or_insert(0);
                *attempts = attempts.saturating_sub(1);
            }
        }
        load
    }

    /// Whether trials of this sweep may be queued behind running ones. Only if its sampler does not use results, and no scheduler pauses or
    /// stops trials.
    pub(super) fn may_queue(&self, sweep: &Sweep) -> bool {
        match &sweep.spec.search {
            None => false,
            Some(_) if self.is_contended || takes_several(&sweep.spec) => false,
            Some(_) if is_server(&sweep.spec) => false,
            Some(search) => {
                search.scheduler == SchedulerKind::None && !self.sampler_uses_results(sweep)
            }
        }
    }

    fn sampler_uses_results(&self, sweep: &Sweep) -> bool {
        self.uses_results.get(&sweep.id).copied().unwrap_or(true)
    }

    pub(super) fn is_reachable(&self, worker: WorkerId) -> bool {
        let contact = self.contacts.get(&worker);
        contact.is_some_and(|c| c.connected && !c.status.leaving)
    }

    /// The slots where attempts of this sweep can start now, grouped by attempt, or why there are none.
    pub(super) fn free_slots(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Result<Vec<Vec<SlotId>>, Skip> {
        let reachable = |w: &WorkerState| self.is_reachable(w.id());
        decide_starts(cluster, &sweep.spec, load, self.may_queue(sweep), reachable)
    }

    /// How many attempts of a sweep may start before it has used its share.
    pub(super) fn starts_left(&self, sweep: &Sweep, share: usize) -> usize {
        let starts = self.pending.values().flat_map(|pending| &pending.starts);
        let starting = starts.filter(|(trial, _)| trial.sweep == sweep.id).count();
        let members = usize::from(sweep.spec.resources.workers);
        let used = sweep.running().len() * members + starting;
        // A trial with more members than the share still starts if the sweep has none.
        let starts_min = usize::from(used == 0 && members > share);
        (share.saturating_sub(used) / members).max(starts_min)
    }

    /// Whether an attempt or member was recently ordered to give back its slot.
    pub(super) fn is_taken_back(&self, time: Time, id: AttemptId) -> bool {
        let ordered = self.taken_back.get(&id);
        ordered.is_some_and(|at| time.now.since(*at) < REPEAT_ORDER_MS)
    }

    /// Moves trials that wait behind a long one to idle slots that nothing else needs.
    pub(super) fn take_back(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Vec<Action> {
        if sweep.trials_left() > 0 {
            return vec![];
        }
        let Ok(free) = self.free_slots(cluster, sweep, load) else {
            return vec![];
        };
        let idle = free.iter().filter(|slots| is_empty(load, slots));
        let idle = idle.count();
        let queued = |worker: &WorkerState| {
            let queues = worker.slots.values();
            let next = queues.flat_map(|queue| queue.iter().skip(1)).copied();
            next.map(|attempt| (worker.id(), attempt))
                .collect::<Vec<_>>()
        };
        let mut orders = Vec::new();
        for (worker, id) in cluster.workers().flat_map(queued) {
            if orders.len() == idle {
                break;
            }
            let trial = sweep.live_trial(id.trial.number);
            let since = trial.and_then(|trial| trial.limit_start());
            let has_waited = |since: WallMs| time.wall.0.saturating_sub(since.0) >= QUEUED_MS_MAX;
            let must_move = id.trial.sweep == sweep.id && since.is_some_and(has_waited);
            if must_move && !self.is_taken_back(time, id) {
                self.taken_back.insert(id, time.now);
                let order = Order::TakeBack { id };
                orders.push(Action::Order { worker, order });
            }
        }
        orders
    }

    /// Asks the sampler for as many trials as can start now. If trials may queue, it is asked for more in advance.
    pub(super) fn ask_sampler(
        &mut self,
        sweep: &Sweep,
        free: usize,
        capacity: usize,
        waiting: u32,
    ) -> Vec<Action> {
        let advance = if self.may_queue(sweep) {
            capacity.saturating_mul(2)
        } else {
            0
        };
        let wanted = (free + advance).saturating_sub(waiting as usize) as u32;
        self.request_trials(sweep, wanted)
    }

    /// Asks the sampler for trials, but for no more than the sweep may create. There is one request at a time.
    pub(super) fn request_trials(&mut self, sweep: &Sweep, wanted: u32) -> Vec<Action> {
        let count = wanted.min(sweep.trials_left()).min(self.config.suggest_max);
        // A sampler that uses results waits for those that are proposed but not applied yet.
        let uses_results = self.sampler_uses_results(sweep);
        let must_wait = |p: &Pending| {
            let has_end = || p.ends.iter().any(|(trial, _)| trial.sweep == sweep.id);
            p.creates == Some(sweep.id) || (uses_results && has_end())
        };
        if count == 0 || self.suggesting.contains(&sweep.id) || self.pending.values().any(must_wait)
        {
            return vec![];
        }
        self.suggesting.insert(sweep.id);
        vec![Action::Suggest {
            sweep: sweep.id,
            first: sweep.next,
            count,
            seen: sweep.last_event(),
        }]
    }

    /// Whether the sampler of this sweep is computing suggestions.
    pub fn is_suggesting(&self, sweep: SweepId) -> bool {
        self.suggesting.contains(&sweep)
    }
}

/// Whether trials of a sweep wait for a slot, or further ones can be created or promoted.
pub(super) fn needs_slots(sweep: &Sweep) -> bool {
    sweep.runs_on_workers()
        && (!sweep.waiting().is_empty() || sweep.trials_left() > 0 || sweep.next_move().is_some())
}

/// How many members of attempts a sweep may run, if others of the same priority need slots, too.
fn fair_share(cluster: &Cluster, sweep: &Sweep, open: &[&Sweep]) -> Option<usize> {
    let shares = |other: &&&Sweep| {
        let has_same_priority = other.spec.resources.priority == sweep.spec.resources.priority;
        let is_running = other.runs_on_workers() && !other.running().is_empty();
        has_same_priority && (is_running || needs_slots(other))
    };
    let sharing = open.iter().filter(shares).count();
    if sharing <= 1 || !sweep.runs_on_workers() {
        return None;
    }
    // A member may need several slots, such as all those of a GPU, and some workers may be unsuitable.
    let members_max = |worker: &WorkerState| {
        let info = &worker.info;
        check_fit(&sweep.spec, &info.labels, info.memory, &info.slots).unwrap_or(0)
    };
    let members: usize = cluster.workers().map(members_max).sum();
    Some(members.div_ceil(sharing).max(started_servers(sweep)))
}

/// Whether the sampler of a sweep uses results. False without a sampler.
fn sampler_uses_results(sweep: &Sweep) -> bool {
    let sampler = sweep.spec.sampler();
    sampler.is_some_and(|sampler| sampler.uses_results())
}

pub(super) fn start_command(id: AttemptId, slots: Vec<SlotId>, time: Time) -> Command {
    let at = time.wall;
    match slots[..] {
        [slot] => Command::StartAttempt { id, slot, at },
        _ => Command::StartGroup { id, slots, at },
    }
}
