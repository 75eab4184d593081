//! Decides how many jobs each pool needs: places the waiting trials on free slots, then on jobs
//! that are under way, then on new jobs.

use std::collections::{BTreeMap, BTreeSet};

use super::{Machine, Offer, PoolSituation, SweepDemand};
use crate::id::WorkerId;
use crate::model::allocation::POOL_LABEL;
use crate::model::capability::Capabilities;
use crate::model::worker::WorkerInfo;
use crate::placement::{Load, check_fit, take_free};

/// What a pool can add to the fleet.
#[derive(Clone, Debug)]
pub(super) struct Supply<'a> {
    pub offer: &'a Offer,
    /// Jobs whose workers have not joined yet.
    pub under_way: usize,
    /// Further jobs that it may ask for.
    pub room: usize,
    /// Sweeps that its workers have turned out not to suit.
    pub unsuitable: BTreeSet<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AllocationPlan {
    /// For each pool, the jobs that should be under way.
    pub jobs: Vec<usize>,
    /// Idle workers of pools that a group needs.
    pub keep: BTreeSet<WorkerId>,
}

/// A worker with its load, including what the plan has added.
type Present<'a> = (&'a Machine, Load);

/// The workers that a pool will get.
struct Coming {
    /// The load of each job that the plan uses.
    jobs: Vec<Load>,
    jobs_max: usize,
}

/// A pool that can run the trials of a sweep.
struct Suitable {
    pool: usize,
    worker: WorkerInfo,
    /// The members that fit on one worker.
    members: usize,
}

pub(super) fn decide_jobs(situation: &PoolSituation, supplies: &[Supply<'_>]) -> AllocationPlan {
    let machines = situation.machines.iter();
    let mut present: Vec<Present<'_>> = machines.map(|m| (m, m.load.clone())).collect();
    let empty = |supply: &Supply<'_>| Coming {
        jobs: Vec::new(),
        jobs_max: supply.under_way + supply.room,
    };
    let mut coming: Vec<Coming> = supplies.iter().map(empty).collect();
    let mut keep = BTreeSet::new();

    for demand in &situation.demands {
        present.retain(|(machine, load)| load.has_idle_slot(&machine.info));
        let suitable = suitable_pools(demand, supplies);
        let mut wanted = demand.members;
        let mut class = None;
        if demand.group.0 > 1 {
            let here;
            (class, here) = largest_class(demand, &present);
            let later = suitable
                .iter()
                .map(|pool| coming[pool.pool].room_for(demand, pool));
            wanted = wanted.min(whole_groups(here + later.sum::<usize>(), demand.group));
            if wanted > here {
                // Also those of another class: it may become the largest one.
                let needed = present.iter().filter(|(machine, load)| {
                    machine.job().is_some()
                        && machine.info.labels.contains_key(POOL_LABEL)
                        && take_present(demand, machine, &mut load.clone(), 1) > 0
                });
                keep.extend(needed.map(|(machine, _)| machine.info.worker));
            }
        }

        for (machine, load) in &mut present {
            if wanted > 0 && class.is_none_or(|class| class == machine.info.numerics) {
                wanted -= take_present(demand, machine, load, wanted);
            }
        }

        for pool in &suitable {
            wanted -= coming[pool.pool].take(demand, pool, wanted, supplies[pool.pool].under_way);
        }

        for pool in &suitable {
            wanted -= coming[pool.pool].take(demand, pool, wanted, usize::MAX);
        }
    }

    let jobs = coming.iter().map(|pool| pool.jobs.len()).collect();
    AllocationPlan { jobs, keep }
}

/// In the order of the configuration. Trials without a GPU only use pools with GPUs if no other one
/// suits them.
fn suitable_pools(demand: &SweepDemand, supplies: &[Supply<'_>]) -> Vec<Suitable> {
    let check = |(pool, supply): (usize, &Supply<'_>)| {
        let worker = supply.offer.worker_for(&demand.spec);
        let members = check_fit(&demand.spec, &worker.labels, worker.memory, &worker.slots).ok()?;
        let is_unsuitable = supply.unsuitable.contains(demand.sweep.as_str());
        (!is_unsuitable).then_some(Suitable {
            pool,
            worker,
            members,
        })
    };
    let mut suitable: Vec<Suitable> = supplies.iter().enumerate().filter_map(check).collect();
    let has_no_gpus = |pool: &Suitable| supplies[pool.pool].offer.gpus == 0;
    if suitable.iter().any(has_no_gpus) {
        suitable.retain(has_no_gpus);
    }
    suitable
}

fn take_present(demand: &SweepDemand, machine: &Machine, load: &mut Load, wanted: usize) -> usize {
    let has_time = machine.time.is_none_or(|t| t.is_enough(demand.save_ms));
    if has_time {
        take_free(
            &demand.spec,
            &machine.info,
            machine.capabilities,
            load,
            wanted,
        )
    } else {
        0
    }
}

/// The numerics class with room for the most members, and their number. Programs may mix classes,
/// so they have none.
fn largest_class<'a>(demand: &SweepDemand, present: &[Present<'a>]) -> (Option<&'a str>, usize) {
    let mut classes: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    for (machine, load) in present {
        let class = demand
            .spec
            .program
            .is_none()
            .then_some(machine.info.numerics.as_str());
        let members = take_present(demand, machine, &mut load.clone(), usize::MAX);
        *classes.entry(class).or_default() += members;
    }
    let largest = classes.into_iter().max_by_key(|(_, members)| *members);
    largest.unwrap_or_default()
}

/// How many of these members can be part of a group.
fn whole_groups(members: usize, group_size: (usize, usize)) -> usize {
    let (min, max) = group_size;
    match members % max {
        rest if rest < min => members - rest,
        _ => members,
    }
}

impl Coming {
    /// The members that could still be placed.
    fn room_for(&self, demand: &SweepDemand, pool: &Suitable) -> usize {
        let room = |load: &Load| {
            take_free(
                &demand.spec,
                &pool.worker,
                Capabilities::ALL,
                &mut load.clone(),
                usize::MAX,
            )
        };
        let on_planned: usize = self.jobs.iter().map(room).sum();
        on_planned + (self.jobs_max - self.jobs.len()) * pool.members
    }

    /// Places up to `wanted` members, and adds jobs until there are `jobs_max`. Returns the number
    /// of members that have a place.
    fn take(
        &mut self,
        demand: &SweepDemand,
        pool: &Suitable,
        wanted: usize,
        jobs_max: usize,
    ) -> usize {
        let mut taken = 0;
        for load in self
            .jobs
            .iter_mut()
            .filter(|load| load.has_idle_slot(&pool.worker))
        {
            if taken < wanted {
                taken += take_free(
                    &demand.spec,
                    &pool.worker,
                    Capabilities::ALL,
                    load,
                    wanted - taken,
                );
            }
        }
        while taken < wanted && self.jobs.len() < jobs_max.min(self.jobs_max) {
            let mut load = Load::new();
            taken += take_free(
                &demand.spec,
                &pool.worker,
                Capabilities::ALL,
                &mut load,
                wanted - taken,
            );
            self.jobs.push(load);
        }
        taken
    }
}
