//! Finds and chooses the places for an attempt. A place is the slots that one member gets on one
//! worker.

use std::cell::{Cell, OnceCell};
use std::vec::IntoIter;

use super::job_time::ms_until_work_is_safe;
use super::servers::ServersPerWorker;
use crate::cluster::{AttemptRecord, Cluster, Sweep, WorkerState};
use crate::id::{AttemptId, WorkerId};
use crate::leader::placement::decide_starts;
use crate::leader::{Leader, Time};
use crate::messages::command::Command;
use crate::model::place::{MemberSlots, Place};
use crate::model::unschedulable::Unschedulable;
use crate::model::worker::WorkerInfo;
use crate::numerics;
use crate::placement::{
    Load, check_fit, has_several_gpus, holds_slots_alone, labels_memory_and_slots, must_mix_models,
    numerics_class,
};
use crate::spec::Spec;

impl Leader {
    /// The load on the slots from all attempts, including proposed attempts.
    pub(in crate::leader) fn load(&self, cluster: &Cluster) -> Load {
        let mut load = Load::new();
        for (_, sweep, place) in cluster
            .workers()
            .flat_map(|worker| cluster.places_on(worker))
        {
            load.add(&sweep.spec, &place);
        }

        for pending in self.pending.values() {
            for (trial, place) in &pending.starts {
                if let Some(sweep) = cluster.sweep(trial.sweep) {
                    load.add(&sweep.spec, place);
                }
            }
            // The next attempt can already be queued behind an ending attempt, unless the ending
            // attempt needs its slots for itself.
            for (trial, slot) in &pending.ends {
                if let Some(sweep) = cluster
                    .sweep(trial.sweep)
                    .filter(|s| !holds_slots_alone(&s.spec))
                {
                    let worker = slot.worker;
                    let slots = vec![slot.slot];
                    load.remove(&sweep.spec, &Place { worker, slots });
                }
            }
        }

        load
    }

    /// Whether attempts can start on a worker now.
    pub(in crate::leader) fn is_reachable(&self, worker: WorkerId) -> bool {
        let contact = self.contacts.get(&worker);
        contact.is_some_and(|c| c.answers() && !c.status.leaving && !c.status.disk_full)
    }

    /// How many members of a sweep's attempts a worker can run at a time, or what the worker lacks.
    pub(in crate::leader) fn check_fit(
        &self,
        sweep: &Sweep,
        worker: &WorkerState,
    ) -> Result<usize, Unschedulable> {
        let info = &worker.info;
        check_fit(&sweep.spec, &info.labels, info.memory, &info.slots)
    }

    /// The places where attempts of this sweep can start now, grouped by attempt, or why there are
    /// none.
    pub(in crate::leader) fn free_slots(
        &self,
        cluster: &Cluster,
        sweep: &Sweep,
        load: &Load,
    ) -> Result<Vec<Vec<Place>>, Unschedulable> {
        let spec = &*sweep.spec;
        if let Some(name) = self.awaited_worker(cluster, spec) {
            return Err(Unschedulable::Away { name });
        }

        let load = &*self.load_with_holds(cluster, sweep, load);
        // Do not queue the first trial of a sweep with a time limit. The limit would already run
        // while that trial waits behind a trial of another sweep.
        let has_time_limit = spec.search.as_ref().is_some_and(|s| s.limit.time.is_some());
        let attempts_max = if has_time_limit && sweep.running().is_empty() {
            1
        } else {
            self.attempts_per_slot(sweep)
        };
        let save_ms = OnceCell::new();
        let lacks_time = Cell::new(false);

        let has_time = |worker: WorkerId| {
            let save_ms = || *save_ms.get_or_init(|| ms_until_work_is_safe(sweep));
            let has_time = self.job_time(worker).is_none_or(|t| t.is_enough(save_ms()));
            lacks_time.set(lacks_time.get() || !has_time);
            has_time
        };

        let reachable = |w: &WorkerState| self.is_reachable(w.id());
        let usable = |w: &WorkerState| reachable(w) && has_time(w.id());
        let find_starts = |usable: &dyn Fn(&WorkerState) -> bool| {
            decide_starts(cluster, spec, load, attempts_max, usable)
        };
        find_starts(&usable).map_err(|reason| {
            if lacks_time.get() && find_starts(&reachable).is_ok() {
                Unschedulable::TooLittleTime
            } else {
                reason
            }
        })
    }

    /// The name of an absent worker that a spec should wait for. A spec waits if the present
    /// workers cannot run it, or could only run it on a mix of GPU models.
    fn awaited_worker(&self, cluster: &Cluster, spec: &Spec) -> Option<String> {
        let fits =
            |info: &&WorkerInfo| check_fit(spec, &info.labels, info.memory, &info.slots).is_ok();
        let awaited = self.absent_workers(cluster).find(fits)?;
        let present = || cluster.workers().map(|worker| &worker.info);

        // If there is no worker at all, that is the simpler reason to report.
        let is_needed = present().next().is_some() && !present().any(|info| fits(&info));
        let avoids_mix = || {
            has_several_gpus(spec)
                && must_mix_models(spec, present().map(labels_memory_and_slots))
                && !must_mix_models(
                    spec,
                    present()
                        .chain(self.absent_workers(cluster))
                        .map(labels_memory_and_slots),
                )
        };
        (is_needed || avoids_mix()).then(|| awaited.name.clone())
    }
}

pub(in crate::leader) fn start_command(id: AttemptId, places: Vec<Place>, time: Time) -> Command {
    let members = if places.iter().all(Place::is_adjacent) {
        places
            .iter()
            .map(Place::first)
            .map(MemberSlots::From)
            .collect()
    } else {
        places.into_iter().map(MemberSlots::Exactly).collect()
    };
    Command::StartAttempt {
        id,
        members,
        at: time.wall,
    }
}

/// Takes the slots for one attempt. Prefers, in this order:
///
/// 1. empty slots,
/// 2. workers on which the trial has not failed repeatedly since its last success,
/// 3. for a server, workers with fewer servers of its deployment,
/// 4. workers in the numerics class in which the trial ran before,
/// 5. workers on which the trial has not failed at all since its last success,
/// 6. the order of `free`, which begins with the fullest machine.
///
/// - `free`: groups of free slots, each enough for one attempt.
/// - `history`: the earlier attempts of the trial.
pub(in crate::leader) fn take_slots(
    cluster: &Cluster,
    spec: &Spec,
    load: &Load,
    free: &mut IntoIter<Vec<Place>>,
    history: &[AttemptRecord],
    servers_per_worker: &ServersPerWorker,
) -> Option<Vec<Place>> {
    if history.is_empty() && servers_per_worker.is_empty() {
        return free.next();
    }

    let failed_on: Vec<&str> = history
        .iter()
        .rev()
        .take_while(|record| record.failed_or_lost())
        .map(|record| record.worker.as_str())
        .collect();
    let mut candidates: Vec<Vec<Place>> = free.collect();
    let rank = |places: &Vec<Place>| {
        let first = places.first()?.first();
        let worker = &cluster.worker(first.worker)?.info;
        let failures = failed_on
            .iter()
            .filter(|name| **name == worker.name)
            .count();
        let class = numerics_class(worker, spec, first.slot);
        let is_other = |last: &AttemptRecord| !numerics::is_same(&class, &last.numerics);
        let is_other_class = history.last().is_some_and(is_other);
        let servers = servers_per_worker.get(&first.worker).copied().unwrap_or(0);
        let repeated_failures = failures.saturating_sub(1);
        Some((
            !load.is_idle(places),
            repeated_failures,
            servers,
            is_other_class,
            failures,
        ))
    };

    let index = (0..candidates.len()).min_by_key(|index| rank(&candidates[*index]))?;
    let taken = candidates.remove(index);
    *free = candidates.into_iter();
    Some(taken)
}
