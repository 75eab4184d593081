//! Makes room for a sweep with `resources.preempt`, by interrupting trials with a lower priority.
//!
//! Trials are only interrupted for trials that exist and can start, and no more of them than necessary. A trial that was interrupted before
//! must first get further, so that it ends even if urgent sweeps keep coming.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::servers::hold_slots;
use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, Sweep, Trial};
use crate::command::Command;
use crate::id::{AttemptId, WallMs};
use crate::placement::{Load, is_server};

/// After an interruption, a built-in model trains until its next checkpoint or for this long, before it can be interrupted again.
const PROTECTED_MS: u64 = 60_000;

/// An attempt that may be interrupted.
struct Victim {
    id: AttemptId,
    /// Its part of the load.
    load: Load,
    is_queued: bool,
    lost_ms: u64,
    priority: i16,
}

impl Leader {
    /// Interrupts the trials whose slots a sweep needs, or first asks its sampler for the trials that would get them.
    ///
    /// - `future`: the load without this sweep's own reservation.
    /// - `load`: gets the slots that the sweep waits for, so that others do not take those that are free first.
    pub(super) fn preempt(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sweep: &Sweep,
        share: Option<usize>,
        mut future: Load,
        load: &mut Load,
    ) -> Vec<Action> {
        let victims = self.find_victims(time, cluster, sweep, &mut future);
        let places = |load: &Load| self.free_slots(cluster, sweep, load).unwrap_or_default();
        let possible = places(&without(&future, &victims)).len();
        let possible = possible.min(self.starts_max(sweep, share));
        let ready = self.ready_trials(time, sweep);
        let wanted = ready.min(possible);
        let chosen = decide_victims(&future, victims, |load| places(load).len() >= wanted);
        for slots in places(&without(&future, &chosen)).into_iter().take(wanted) {
            hold_slots(sweep, load, &slots);
        }
        if self.may_get_slots(time, cluster, sweep) {
            return vec![];
        }
        if chosen.is_empty() {
            let more = possible.saturating_sub(ready.max(sweep.waiting().len()));
            return self.request_trials(sweep, u32::try_from(more).unwrap_or(u32::MAX));
        }
        let by = sweep.id;
        let commands = chosen
            .iter()
            .map(|victim| Command::Preempt { id: victim.id, by });
        let pending = Pending {
            preempts: true,
            ..Pending::default()
        };
        vec![self.propose(commands.collect(), pending)]
    }

    /// The number of trials that only wait for slots.
    fn ready_trials(&self, time: Time, sweep: &Sweep) -> usize {
        let is_ready = |number: &&u32| {
            let start = self.not_before.get(&sweep.id_of(**number));
            start.is_none_or(|start| *start <= time.now)
                && !sweep.promoted_early().contains(*number)
        };
        sweep.waiting().iter().filter(is_ready).count() + usize::from(sweep.next_move().is_some())
    }

    /// Whether something is under way that changes how many slots the sweep lacks.
    fn may_get_slots(&self, time: Time, cluster: &Cluster, sweep: &Sweep) -> bool {
        let changes = |pending: &Pending| {
            let starts = pending.starts.iter().map(|(trial, _)| trial);
            let mut trials = starts.chain(pending.ends.iter().map(|(trial, _)| trial));
            pending.preempts || trials.any(|trial| trial.sweep == sweep.id)
        };
        let is_leaving = |id: &AttemptId| {
            self.is_taken_back(time, *id) && cluster.workers().any(|worker| worker.has_attempt(*id))
        };
        self.pending.values().any(changes) || self.taken_back.keys().any(is_leaving)
    }

    /// The attempts that may be interrupted for a sweep, in the order of preference. Removes those from `future` that end anyway.
    fn find_victims(
        &self,
        time: Time,
        cluster: &Cluster,
        urgent: &Sweep,
        future: &mut Load,
    ) -> Vec<Victim> {
        let mut loads: BTreeMap<AttemptId, Load> = BTreeMap::new();
        for (id, sweep, place) in cluster
            .workers()
            .flat_map(|worker| cluster.places_on(worker))
        {
            loads
                .entry(id.without_member())
                .or_default()
                .add(&sweep.spec, &place);
        }
        let mut victims = Vec::new();
        for (id, load) in loads {
            let mut ends = self.pending.values().flat_map(|pending| &pending.ends);
            let has_ended = ends.any(|(trial, _)| *trial == id.trial);
            let trial = cluster
                .current(id)
                .filter(|trial| trial.stop_request.is_none() && !has_ended);
            let (Some(sweep), Some(trial)) = (cluster.sweep(id.trial.sweep), trial) else {
                future.subtract(&load);
                continue;
            };
            let (priority, is_queued) = (
                sweep.spec.resources.priority,
                cluster.is_queued(sweep, trial),
            );
            if priority < urgent.spec.resources.priority
                && let Some(lost_ms) = decide_loss(time.wall, sweep, trial, is_queued)
            {
                victims.push(Victim {
                    id,
                    load,
                    is_queued,
                    lost_ms,
                    priority,
                });
            }
        }
        victims.sort_by_key(|v| {
            (
                !v.is_queued,
                v.load.slots().len(),
                v.lost_ms,
                v.priority,
                Reverse(v.id),
            )
        });
        victims
    }
}

/// The milliseconds of work that a trial may lose if it is interrupted now; `None` if it must not be interrupted.
fn decide_loss(now: WallMs, sweep: &Sweep, trial: &Trial, is_queued: bool) -> Option<u64> {
    let preemptible = sweep.spec.resources.preemptible;
    if preemptible == Some(false) || is_server(&sweep.spec) {
        return None;
    }
    if is_queued {
        return Some(0);
    }
    let (started, from_step) = (trial.limit_start()?, trial.history.last()?.from_step);
    let saved = trial
        .last_checkpoint()
        .filter(|saved| saved.step > from_step);
    let since = |then: WallMs| now.0.saturating_sub(then.0);
    let is_built_in = sweep.spec.program.is_none();
    let has_got_further = saved.is_some() || (is_built_in && since(started) >= PROTECTED_MS);
    let is_protected = sweep.was_preempted(trial.number) && !has_got_further;
    if is_protected || !(sweep.can_continue(trial) || preemptible == Some(true)) {
        return None;
    }
    // Built-in models save when they are told to. Programs may go back to their last checkpoint.
    Some(match is_built_in {
        true => 0,
        false => since(saved.map_or(started, |saved| saved.written.max(started))),
    })
}

/// Takes victims from the start of the list until the load `is_enough`, and then leaves out those that are not needed for that.
fn decide_victims(
    load: &Load,
    mut victims: Vec<Victim>,
    is_enough: impl Fn(&Load) -> bool,
) -> Vec<Victim> {
    let counts: Vec<usize> = (0..victims.len()).collect();
    let count = counts.partition_point(|count| !is_enough(&without(load, &victims[..*count])));
    victims.truncate(count);
    for index in (0..count).rev() {
        let victim = victims.remove(index);
        if !is_enough(&without(load, &victims)) {
            victims.insert(index, victim);
        }
    }
    victims
}

fn without(load: &Load, victims: &[Victim]) -> Load {
    let mut load = load.clone();
    victims
        .iter()
        .for_each(|victim| load.subtract(&victim.load));
    load
}
