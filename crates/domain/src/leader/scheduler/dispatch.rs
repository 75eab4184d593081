//! Decides what sweeps do next, and asks samplers for the trials that can start.

use std::collections::BTreeSet;

use bonfire_search::SchedulerKind;

use super::fair_share::Rank;
use super::pass::SchedulingPass;
use crate::cluster::{Cluster, Sweep, SweepState, TrialState};
use crate::id::{AttemptId, SweepId, WallMs, WorkerId};
use crate::leader::{Action, Leader, Pending, Time};
use crate::messages::order::Order;
use crate::model::fault::AttemptEnd;
use crate::placement::{Load, QUEUE_PER_SLOT, needs_more_than_one_slot, reuses_slots};

/// Time after which a trial that is queued behind another trial may move to an idle slot.
const QUEUED_MS_MAX: u64 = 500;
/// See [`has_brief_trials`].
const BRIEF_MS_MAX: u64 = 50;
const BRIEF_TRIALS_MIN: u32 = 16;
/// Time after which the order to give back a slot is repeated, in case the order was lost.
const REPEAT_ORDER_MS: u64 = 5_000;

impl Leader {
    /// Does everything that is possible now: ends sweeps, starts and promotes trials, and asks
    /// samplers for new trials.
    pub(in crate::leader) fn schedule(&mut self, time: Time, cluster: &Cluster) -> Vec<Action> {
        let mut actions = self.answer_without_trial(cluster);
        self.update_sweep_queues(time, cluster);
        self.forget_old_saves(time);
        self.slot_recalls
            .retain(|id, _| cluster.current(*id).is_some());
        self.moving.retain(|id| cluster.current(*id).is_some());
        self.reserved.clear();

        let with_waiting_clients = self
            .asks
            .iter()
            .filter_map(|(id, _)| self.sweep_queues.rank(*id));
        let turns: BTreeSet<Rank> = self.first_turns().chain(with_waiting_clients).collect();
        if turns.is_empty() {
            return actions;
        }

        let load = self.load(cluster);
        let with_queued_attempts: BTreeSet<SweepId> = queued_attempts(cluster)
            .map(|(_, id)| id.trial.sweep)
            .collect();
        let sweeps: Vec<&Sweep> = turns
            .iter()
            .filter_map(|rank| cluster.sweep(rank.sweep))
            .collect();
        for &sweep in &sweeps {
            self.cache_uses_results(sweep);
            actions.extend(self.finish_if_over(time, cluster, sweep));
            if sweep.state == SweepState::Running && sweep.spec.is_external() {
                actions.extend(self.assign_trials(time, sweep));
            } else if sweep.state == SweepState::Running && with_queued_attempts.contains(&sweep.id)
            {
                actions.extend(self.move_queued_attempts(time, cluster, sweep, &load));
            }
        }

        let needs_slots = self.sweep_queues.heads().next().is_some();
        let (starts, load) = if needs_slots {
            SchedulingPass::new(self, time, cluster, load).run(&turns)
        } else {
            (vec![], load)
        };

        actions.extend(starts);
        actions.extend(self.move_from_full_disk(time, cluster, &load));
        actions.extend(self.use_idle_slots(time, cluster, &sweeps, &load));
        actions.extend(self.add_member(time, cluster, &sweeps, &load));
        actions
    }

    pub(in crate::leader) fn update_sweep_queues(&mut self, time: Time, cluster: &Cluster) {
        for ended in self.sweep_queues.update(time, cluster) {
            self.uses_results.remove(&ended);
        }
    }

    /// Notes that an attempt has started.
    pub(in crate::leader) fn record_start(&mut self, cluster: &Cluster, id: AttemptId) {
        let sweep = id.trial.sweep;
        self.reservation_holders
            .retain(|_, holder| holder.sweep != sweep);
        self.preempted_by.remove(&id.trial);

        let previous_attempt = cluster
            .current(id)
            .and_then(|trial| trial.history.iter().nth_back(1));
        let was_interrupted = previous_attempt
            .is_some_and(|record| matches!(record.ended, Some((_, AttemptEnd::Yielded))));
        // A trial that continues after an interruption has had its turn already.
        if !was_interrupted {
            self.sweep_queues.record_turn(sweep, cluster.applied());
        }
    }

    /// The sweeps that always get a turn: the active sweeps, and the first sweep of each queue. A
    /// sweep may appear twice.
    pub(in crate::leader) fn first_turns(&self) -> impl Iterator<Item = Rank> + '_ {
        self.sweep_queues.active().chain(self.sweep_queues.heads())
    }

    /// Whether trials of this sweep may be queued on a slot behind running trials.
    ///
    /// The sweep's sampler must not use results, and no scheduler may pause or stop its trials.
    /// Queueing is off while several sweeps need slots, because a slot with a queue never becomes
    /// free for another sweep.
    pub(in crate::leader) fn may_queue(&self, sweep: &Sweep) -> bool {
        match &sweep.spec.search {
            None => false,
            Some(_)
                if self.sweep_queues.is_contended() || needs_more_than_one_slot(&sweep.spec) =>
            {
                false
            }
            // A worker that runs as a job may end before a queued trial gets to run.
            Some(_) if self.contacts.values().any(|contact| contact.is_job) => false,
            Some(_) if sweep.spec.is_server() || reuses_slots(&sweep.spec) => false,
            // If the worker were lost, nobody would know whether a queued trial had already started
            // in its folder.
            Some(_) if sweep.spec.runs_in_place() => false,
            Some(search) => {
                search.scheduler == SchedulerKind::None && !self.sampler_uses_results(sweep)
            }
        }
    }

    /// How many attempts of this sweep a slot may have.
    pub(in crate::leader) fn attempts_per_slot(&self, sweep: &Sweep) -> usize {
        if !self.may_queue(sweep) {
            1
        } else if has_brief_trials(sweep) {
            QUEUE_PER_SLOT
        } else {
            2
        }
    }

    fn sampler_uses_results(&self, sweep: &Sweep) -> bool {
        self.uses_results.get(&sweep.id).copied().unwrap_or(true)
    }

    pub(in crate::leader) fn cache_uses_results(&mut self, sweep: &Sweep) {
        let uses_results = self.uses_results.entry(sweep.id);
        uses_results.or_insert_with(|| sampler_uses_results(sweep));
    }

    /// Whether an attempt or member was recently ordered to give back its slot.
    pub(in crate::leader) fn is_slot_recalled(&self, time: Time, id: AttemptId) -> bool {
        let ordered = self.slot_recalls.get(&id);
        ordered.is_some_and(|at| time.now.since(*at) < REPEAT_ORDER_MS)
    }

    /// Orders workers to give back attempts that are queued behind a long trial, so that their
    /// trials can start on idle slots.
    fn move_queued_attempts(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Vec<Action> {
        if sweep.trials_left() > 0 || !sweep.waiting().is_empty() {
            return vec![];
        }
        let Ok(free) = self.free_slots(cluster, sweep, load) else {
            return vec![];
        };

        let idle = free.iter().filter(|slots| load.is_idle(slots)).count();
        // Attempts that are already moving will take idle slots, even if they belong to other
        // sweeps.
        let moving = queued_attempts(cluster)
            .filter(|(_, id)| self.is_slot_recalled(time, *id))
            .count();

        let mut orders = Vec::new();
        for (worker, id) in queued_attempts(cluster) {
            if moving + orders.len() >= idle {
                break;
            }
            let trial = sweep.live_trial(id.trial.number);
            let since = trial.and_then(|trial| trial.limit_start());
            let has_waited = |since: WallMs| time.wall.0.saturating_sub(since.0) >= QUEUED_MS_MAX;
            let must_move = id.trial.sweep == sweep.id && since.is_some_and(has_waited);
            if must_move && !self.is_slot_recalled(time, id) {
                self.slot_recalls.insert(id, time.now);
                let order = Order::TakeBack { id };
                orders.push(Action::Order { worker, order });
            }
        }

        orders
    }

    /// Asks the sampler for trials, but for no more than the sweep may create. A sweep has at most
    /// one request in flight.
    pub(in crate::leader) fn request_trials(&mut self, sweep: &Sweep, wanted: u32) -> Vec<Action> {
        let count = wanted.min(sweep.trials_left()).min(self.config.suggest_max);
        // A sampler that uses results waits for the results that are proposed but not applied yet.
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

/// Whether trials of a sweep wait for a slot, or more trials can be created or promoted.
pub(in crate::leader) fn needs_slots(sweep: &Sweep) -> bool {
    sweep.runs_on_workers()
        && sweep.parallel_left() > 0
        && (!sweep.waiting().is_empty() || sweep.trials_left() > 0 || sweep.next_move().is_some())
}

/// Whether a trial takes hardly longer than storing its result and ordering the next one. With one
/// queued trial, its slot would then be idle for much of the time.
fn has_brief_trials(sweep: &Sweep) -> bool {
    let completed = sweep.count(TrialState::Completed);
    if completed < BRIEF_TRIALS_MIN {
        return false;
    }

    let mut running = sweep.running_trials();
    let newest_start = running.next_back().and_then(|trial| trial.history.last());
    let elapsed_ms = newest_start.map_or(0, |last| last.started.0.saturating_sub(sweep.started.0));
    // By Little's law, this is the mean time from the order of a trial to its result.
    let mean_ms = elapsed_ms * sweep.running().len() as u64 / u64::from(completed);
    newest_start.is_some() && mean_ms < BRIEF_MS_MAX
}

/// The attempts that are queued behind another attempt on their slot, each with its worker.
pub(super) fn queued_attempts(cluster: &Cluster) -> impl Iterator<Item = (WorkerId, AttemptId)> {
    cluster.workers().flat_map(|worker| {
        let queued = worker.slots.values().flat_map(|queue| queue.iter().skip(1));
        queued.map(move |id| (worker.id(), *id))
    })
}

/// Whether the sampler of a sweep uses results. False without a sampler.
fn sampler_uses_results(sweep: &Sweep) -> bool {
    let sampler = sweep.spec.sampler();
    sampler.is_some_and(|sampler| sampler.uses_results())
}
