//! Decides how many jobs each pool needs. The plan places the waiting trials first on free slots,
//! then on submitted jobs whose worker has not joined yet, then on new jobs.

use std::collections::{BTreeMap, BTreeSet};

use super::{Machine, Offer, PoolSituation, SweepDemand};
use crate::id::WorkerId;
use crate::model::allocation::POOL_LABEL;
use crate::model::worker::WorkerInfo;
use crate::placement::{Load, check_fit, reserve_free_places};

/// What a pool can add to the fleet.
#[derive(Clone, Debug)]
pub(super) struct Supply<'a> {
    pub offer: &'a Offer,
    /// Jobs whose workers have not joined yet.
    pub pending_jobs: usize,
    /// The number of further jobs that the pool may submit.
    pub submissions_left: usize,
    /// Sweeps that the pool's workers have turned out to be unable to run.
    pub unsuitable: BTreeSet<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AllocationPlan {
    /// For each pool, the desired number of jobs whose worker has not joined yet.
    pub jobs: Vec<usize>,
    /// Idle pool workers that must stay, because a group needs them.
    pub keep: BTreeSet<WorkerId>,
}

/// A worker with its load, including what the plan has added.
type LoadedWorker<'a> = (&'a Machine, Load);

/// The jobs that the plan uses from one pool, and whose workers have not joined yet.
struct PlannedJobs {
    /// The load of each job that the plan uses.
    jobs: Vec<Load>,
    jobs_max: usize,
}

/// A pool that can run the trials of a sweep.
struct SuitablePool {
    /// The index of the pool.
    pool: usize,
    worker: WorkerInfo,
    /// The number of members that fit on one worker.
    members: usize,
}

pub(super) fn decide_jobs(situation: &PoolSituation, supplies: &[Supply<'_>]) -> AllocationPlan {
    let mut workers: Vec<LoadedWorker<'_>> = situation
        .machines
        .iter()
        .map(|machine| (machine, machine.load.clone()))
        .collect();
    let empty = |supply: &Supply<'_>| PlannedJobs {
        jobs: Vec::new(),
        jobs_max: supply.pending_jobs + supply.submissions_left,
    };
    let mut planned: Vec<PlannedJobs> = supplies.iter().map(empty).collect();
    let mut keep = BTreeSet::new();

    for demand in &situation.demands {
        workers.retain(|(machine, load)| load.has_idle_slot(&machine.info));
        let suitable = suitable_pools(demand, supplies);
        let mut unplaced = demand.members;
        let mut numerics_class = None;
        let (min_members, _) = demand.group;
        // A group of a built-in model must be in one numerics class, and only whole groups start.
        if min_members > 1 {
            let on_workers;
            (numerics_class, on_workers) = largest_class(demand, &workers);
            let on_jobs: usize = suitable
                .iter()
                .map(|pool| planned[pool.pool].capacity_for(demand, pool))
                .sum();
            unplaced = unplaced.min(whole_groups(on_workers + on_jobs, demand.group));
            if unplaced > on_workers {
                // Also keep workers of other numerics classes, because another class may become the
                // largest.
                let needed = workers.iter().filter(|(machine, load)| {
                    machine.job().is_some()
                        && machine.info.labels.contains_key(POOL_LABEL)
                        && place_on_worker(demand, machine, &mut load.clone(), 1) > 0
                });
                keep.extend(needed.map(|(machine, _)| machine.info.worker));
            }
        }

        for (machine, load) in &mut workers {
            if unplaced > 0
                && numerics_class
                    .is_none_or(|numerics_class| numerics_class == machine.info.numerics)
            {
                unplaced -= place_on_worker(demand, machine, load, unplaced);
            }
        }

        for pool in &suitable {
            unplaced -= planned[pool.pool].place_members(
                demand,
                pool,
                unplaced,
                supplies[pool.pool].pending_jobs,
            );
        }

        for pool in &suitable {
            unplaced -= planned[pool.pool].place_members(demand, pool, unplaced, usize::MAX);
        }
    }

    let jobs = planned.iter().map(|pool| pool.jobs.len()).collect();
    AllocationPlan { jobs, keep }
}

/// The pools that can run a sweep's trials, in the order of the configuration. Trials without a GPU
/// use pools with GPUs only if no other pool suits these trials.
fn suitable_pools(demand: &SweepDemand, supplies: &[Supply<'_>]) -> Vec<SuitablePool> {
    let check = |(pool, supply): (usize, &Supply<'_>)| {
        let worker = supply.offer.worker_for(&demand.spec);
        let members = check_fit(&demand.spec, &worker.labels, worker.memory, &worker.slots).ok()?;
        let is_unsuitable = supply.unsuitable.contains(demand.sweep.as_str());
        (!is_unsuitable).then_some(SuitablePool {
            pool,
            worker,
            members,
        })
    };

    let mut suitable: Vec<SuitablePool> = supplies.iter().enumerate().filter_map(check).collect();
    let has_no_gpus = |pool: &SuitablePool| supplies[pool.pool].offer.gpus == 0;
    if suitable.iter().any(has_no_gpus) {
        suitable.retain(has_no_gpus);
    }
    suitable
}

/// Adds up to `unplaced` members to the load of a worker. Returns the number that fit.
fn place_on_worker(
    demand: &SweepDemand,
    machine: &Machine,
    load: &mut Load,
    unplaced: usize,
) -> usize {
    let has_time = machine.time.is_none_or(|t| t.is_enough(demand.save_ms));
    if has_time {
        reserve_free_places(&demand.spec, &machine.info, load, unplaced)
    } else {
        0
    }
}

/// The numerics class with capacity for the most members, and that number of members. The class is
/// `None` for a program, because programs may mix classes.
fn largest_class<'a>(
    demand: &SweepDemand,
    workers: &[LoadedWorker<'a>],
) -> (Option<&'a str>, usize) {
    let mut classes: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    for (machine, load) in workers {
        let numerics_class = demand
            .spec
            .program
            .is_none()
            .then_some(machine.info.numerics.as_str());
        let members = place_on_worker(demand, machine, &mut load.clone(), usize::MAX);
        *classes.entry(numerics_class).or_default() += members;
    }
    let largest = classes.into_iter().max_by_key(|(_, members)| *members);
    largest.unwrap_or_default()
}

/// How many of these members fit into groups of an allowed size.
fn whole_groups(members: usize, group_size: (usize, usize)) -> usize {
    let (min, max) = group_size;
    match members % max {
        rest if rest < min => members - rest,
        _ => members,
    }
}

impl PlannedJobs {
    /// The number of members that could still be placed on this pool.
    fn capacity_for(&self, demand: &SweepDemand, pool: &SuitablePool) -> usize {
        let capacity = |load: &Load| {
            reserve_free_places(&demand.spec, &pool.worker, &mut load.clone(), usize::MAX)
        };
        let on_planned: usize = self.jobs.iter().map(capacity).sum();
        on_planned + (self.jobs_max - self.jobs.len()) * pool.members
    }

    /// Places up to `unplaced` members, adding jobs as needed up to a total of `jobs_max`. Returns
    /// the number of members that were placed.
    fn place_members(
        &mut self,
        demand: &SweepDemand,
        pool: &SuitablePool,
        unplaced: usize,
        jobs_max: usize,
    ) -> usize {
        let mut placed = 0;
        for load in self
            .jobs
            .iter_mut()
            .filter(|load| load.has_idle_slot(&pool.worker))
        {
            if placed < unplaced {
                placed += reserve_free_places(&demand.spec, &pool.worker, load, unplaced - placed);
            }
        }

        while placed < unplaced && self.jobs.len() < jobs_max.min(self.jobs_max) {
            let mut load = Load::new();
            placed += reserve_free_places(&demand.spec, &pool.worker, &mut load, unplaced - placed);
            self.jobs.push(load);
        }
        placed
    }
}
