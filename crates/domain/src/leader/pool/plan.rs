//! Decides how many jobs each pool needs. The plan places the waiting trials first on free slots,
//! then on submitted jobs whose worker has not joined yet, then on new jobs.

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
    /// The number of further jobs that the pool may submit.
    pub room: usize,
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
    /// The number of members that fit on one worker.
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
                // Also keep workers of other numerics classes, because another class may become the
                // largest.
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

/// The pools that can run a sweep's trials, in the order of the configuration. Trials without a GPU
/// use pools with GPUs only if no other pool suits these trials.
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

/// The numerics class with capacity for the most members, and that number of members. The class is
/// `None` for a program, because programs may mix classes.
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

/// How many of these members fit into groups of an allowed size.
fn whole_groups(members: usize, group_size: (usize, usize)) -> usize {
    let (min, max) = group_size;
    match members % max {
        rest if rest < min => members - rest,
        _ => members,
    }
}

impl Coming {
    /// The number of members that could still be placed on this pool.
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

    /// Places up to `wanted` members, adding jobs as needed up to a total of `jobs_max`. Returns
    /// the number of members that were placed.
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
