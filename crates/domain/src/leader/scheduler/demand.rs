//! Tells pools which trials could start if there were more workers.

use std::collections::{BTreeMap, BTreeSet};

use super::fair_share::{Account, Rank, size};
use super::job_time::ms_until_work_is_safe;
use crate::cluster::{Cluster, Sweep, TrialState, WorkerState};
use crate::id::{SlotId, SweepId};
use crate::leader::Leader;
use crate::leader::pool::{Machine, PoolSituation, SweepDemand};
use crate::leader::scheduler::dispatch::queued_attempts;
use crate::messages::command::Admission;
use crate::model::allocation::JOB_LABEL;
use crate::placement::Load;

/// Only this many sweeps at the front of each queue count towards the demand.
const QUEUE_FRONT: usize = 1_024;

impl Leader {
    /// The demand and the machines from which pools make their decisions.
    pub fn situation(&self, cluster: &Cluster) -> PoolSituation {
        let waiting = self.sweep_queues.fronts(QUEUE_FRONT);
        let ranks: BTreeSet<Rank> = waiting.chain(self.sweep_queues.active()).collect();
        let sweeps = ranks.iter().filter_map(|rank| cluster.sweep(rank.sweep));

        let mut queued: BTreeMap<SweepId, usize> = BTreeMap::new();
        for (_, id) in queued_attempts(cluster) {
            *queued.entry(id.trial.sweep).or_default() += 1;
        }

        let mut demands = Vec::new();
        let mut promised = BTreeMap::new();
        for sweep in sweeps.filter(|sweep| sweep.runs_on_workers()) {
            let queued = queued.get(&sweep.id).copied().unwrap_or(0);
            let promised: &mut u64 = promised.entry(Account::of(sweep)).or_default();
            for mut demand in self.demands(cluster, sweep, queued) {
                // More workers do not help beyond the owner's GPU limit.
                let allowed = self.members_allowed(cluster, sweep, *promised);
                let (min_members, _) = demand.group;
                if allowed >= min_members {
                    demand.members = demand.members.min(allowed);
                    *promised = promised.saturating_add(size(&sweep.spec, demand.members));
                    demands.push(demand);
                }
            }
        }

        let mut load = self.load(cluster);
        for slot in self.slots_set_aside(cluster) {
            load.block(slot);
        }

        let lost = self
            .lost_workers(cluster)
            .filter_map(|lost| lost.info.labels.get(JOB_LABEL).cloned());
        PoolSituation {
            demands,
            machines: cluster
                .workers()
                .filter_map(|worker| self.machine(worker, &load))
                .collect(),
            lost_jobs: lost.collect(),
        }
    }

    /// How many more members a sweep could run. There are up to two demands: one for growing the
    /// running trials, and one for the trials that could start.
    ///
    /// - `queued`: the number of the sweep's attempts that are queued behind another attempt on a
    ///   slot. These attempts would move to a free slot.
    fn demands(&self, cluster: &Cluster, sweep: &Sweep, queued: usize) -> Vec<SweepDemand> {
        let resources = &sweep.spec.resources;
        let min = usize::from(resources.min_workers());
        let max = usize::from(resources.workers);
        let demand = |members, group, save_ms| SweepDemand {
            sweep: sweep.name.clone(),
            spec: sweep.spec.clone(),
            members,
            group,
            save_ms,
        };

        let mut demands = Vec::new();
        if min < max {
            let members = sweep
                .running_trials()
                .map(|trial| cluster.fleet().members(sweep.attempt_of(trial)).len());
            let missing = members.map(|members| max.saturating_sub(members)).sum();
            demands.push(demand(missing, (1, 1), 0));
        }

        let starts = self
            .proposed_starts()
            .filter(|(trial, _)| trial.sweep == sweep.id)
            .count();
        let members = (startable_trials(sweep) + queued)
            .saturating_mul(max)
            .saturating_sub(starts);
        if members > 0 {
            demands.push(demand(members, (min, max), ms_until_work_is_safe(sweep)));
        }

        demands.retain(|demand| demand.members > 0);
        demands
    }

    /// Describes a worker for pools; `None` if the worker has no free slot and does not run as a
    /// job. A reconnecting worker counts, because it will soon be either back or removed.
    fn machine(&self, worker: &WorkerState, load: &Load) -> Option<Machine> {
        let status = self
            .contacts
            .get(&worker.id())
            .map(|contact| &contact.status);
        let is_open = worker.admission == Admission::Open
            && status.is_none_or(|status| !status.leaving && !status.disk_full);

        let mut load = load.of_worker(worker.id());
        if !is_open {
            for &slot in worker.slots.keys() {
                let worker = worker.id();
                load.block(SlotId { worker, slot });
            }
        }

        let is_relevant =
            load.has_idle_slot(&worker.info) || worker.info.labels.contains_key(JOB_LABEL);
        is_relevant.then(|| Machine {
            info: worker.info.clone(),
            load,
            time: self.job_time(worker.id()),
        })
    }
}

/// The number of trials that would start if there were enough slots, not counting speculative
/// trials.
fn startable_trials(sweep: &Sweep) -> usize {
    let waiting = sweep
        .waiting()
        .difference(sweep.speculative_trials())
        .count();
    // A move is a promotion, or the replacement of a trial by a fork.
    let moves = match (sweep.next_move(), sweep.scheduler().kind().population()) {
        (None, _) => 0,
        (Some(_), Some(_)) => sweep.count(TrialState::Paused),
        // Each promotion depends on the one before it, so count only one.
        (Some(_), None) => 1,
    };
    (waiting + moves as usize + sweep.trials_left() as usize).min(sweep.parallel_left())
}
