//! Pools: asks a cluster for workers when trials wait, and gives back what is not needed. The
//! cluster does the scheduling.
//!
//! A job has one worker. Workers end by themselves when they are idle, so a pool never ends a job
//! whose worker is connected. The caller stores the name of a job before it asks for it. So a new
//! leader knows all jobs, and finds them in the cluster by their names.

mod documents;
mod jobs;
mod limit;
mod offer;
mod plan;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::id::{Digest, Now, WorkerId};
use crate::model::allocation::{JOB_LABEL, JobTime};
use crate::model::capability::Capabilities;
use crate::model::worker::WorkerInfo;
use crate::placement::Load;
use crate::spec::Spec;
pub use documents::{JobDocument, PoolDocument};

pub use offer::Offer;
use state::Pool;

/// What decisions use of the configuration of a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolSettings {
    pub name: String,
    pub kind: &'static str,
    /// Whether the cluster can list its jobs. If not, only their workers show how they are.
    pub can_list: bool,
    pub offer: Offer,
    /// Maximum number of jobs, waiting ones included.
    pub max: usize,
    /// How long a worker stays without work.
    pub idle_ms: u64,
}

/// Waiting trials and present workers.
#[derive(Clone, Debug, Default)]
pub struct PoolSituation {
    /// In the order in which sweeps get slots.
    pub demands: Vec<SweepDemand>,
    pub machines: Vec<Machine>,
    /// The jobs whose workers were lost, and may come back.
    pub lost_jobs: BTreeSet<String>,
}

/// What a sweep could start.
#[derive(Clone, Debug)]
pub struct SweepDemand {
    pub sweep: String,
    pub spec: Arc<Spec>,
    /// Of all its trials together.
    pub members: usize,
    /// Minimum and maximum number of members that start together.
    pub group: (usize, usize),
    /// The time that a trial needs until its work is safe.
    pub save_ms: u64,
}

/// A worker of the fleet.
#[derive(Clone, Debug)]
pub struct Machine {
    pub info: WorkerInfo,
    pub capabilities: Capabilities,
    /// What is taken of it. All slots are, if no trial can start there.
    pub load: Load,
    pub time: Option<JobTime>,
}

impl Machine {
    fn job(&self) -> Option<&str> {
        self.info.labels.get(JOB_LABEL).map(String::as_str)
    }
}

/// What the caller must do for a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Ask the cluster for its jobs. The answer is [`Reply::Listed`].
    List,
    /// Store the name, and then ask the cluster for the job. The answer is [`Reply::Started`].
    Start { job: String },
    /// End the job if it still exists, and remove what it has left. The answer is
    /// [`Reply::Stopped`].
    Stop { job: String, has_failed: bool },
    /// Store that the worker of the job has joined.
    MarkJoined { job: String },
    /// Remove the stored name.
    Forget { job: String },
}

/// The answer to a [`Request`]. Errors are texts for users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Listed(Result<BTreeMap<String, JobState>, ClusterError>),
    Started {
        job: String,
        result: Result<(), ClusterError>,
    },
    /// `last_lines`: the output of a job that has failed.
    Stopped {
        job: String,
        last_lines: String,
        result: Result<(), String>,
    },
}

/// Why a cluster has not done what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// It takes no further job until another one has ended.
    #[error("{0}")]
    Full(String),
    /// It does not answer for now. It may have carried out the request all the same.
    #[error("{0}")]
    Busy(String),
    /// Nothing suggests that waiting helps.
    #[error("{0}")]
    Broken(String),
}

/// What the cluster says about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// With the cluster's reason, if it gives one.
    Queued(Option<String>),
    Running,
    /// It has ended by itself, or was cancelled or preempted.
    Ended,
    Failed(String),
    /// The cluster has ended it for lack of disk or memory, or at its deadline. Its trials get the
    /// reason.
    Evicted(crate::model::allocation::Eviction),
}

impl JobState {
    pub fn is_over(&self) -> bool {
        !matches!(self, JobState::Queued(_) | JobState::Running)
    }
}

/// The result of [`Pools::decide`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolDecision {
    /// Each with the position of its pool.
    pub requests: Vec<(usize, Request)>,
    /// Workers that wait for the other members of a group. They get
    /// [`Order::Stay`](crate::messages::order::Order::Stay).
    pub keep: BTreeSet<WorkerId>,
}

/// All pools of a leader.
#[derive(Clone, Debug)]
pub struct Pools {
    pools: Vec<Pool>,
    seed: u64,
    named: u64,
}

impl Pools {
    /// `seed`: for the names of jobs. It must differ from those of earlier leaders.
    pub fn new(settings: impl IntoIterator<Item = PoolSettings>, seed: u64) -> Pools {
        Pools {
            pools: settings.into_iter().map(Pool::new).collect(),
            seed,
            named: 0,
        }
    }

    /// Takes over a stored job, unless it is known or its pool is not configured.
    pub fn adopt(&mut self, now: Now, job: &str, has_joined: bool) {
        let name = job.rsplit_once('-').map(|(pool, _)| pool);
        let mut pools = self.pools.iter_mut();
        if let Some(pool) = pools.find(|pool| Some(pool.settings.name.as_str()) == name) {
            pool.adopt(now, job, has_joined);
        }
    }

    /// Takes in the answer to a request for the pool at this position. Returns what went wrong, for
    /// the log.
    pub fn receive(&mut self, now: Now, pool: usize, reply: Reply) -> Option<String> {
        self.pools.get_mut(pool)?.receive(now, reply)
    }

    /// Lets the pool with this name ask for jobs again, whatever has failed before.
    pub fn resume(&mut self, name: &str) {
        let pools = self.pools.iter_mut();
        pools
            .filter(|pool| pool.settings.name == name)
            .for_each(Pool::resume);
    }

    /// From now on, ends all jobs and asks for none.
    pub fn release(&mut self) {
        self.pools.iter_mut().for_each(Pool::release);
    }

    /// Decides what to ask for and what to give back. Call this regularly. Never blocks and reads
    /// no clock.
    pub fn decide(&mut self, now: Now, situation: &PoolSituation) -> PoolDecision {
        let machines = situation.machines.iter();
        let by_job: BTreeMap<&str, &Machine> = machines
            .filter_map(|machine| Some((machine.job()?, machine)))
            .collect();
        for pool in &mut self.pools {
            pool.observe(now, situation, &by_job);
        }
        let supplies: Vec<_> = self.pools.iter().map(Pool::supply).collect();
        let plan = plan::decide_jobs(situation, &supplies);
        let mut requests = Vec::new();
        for (index, (pool, wanted)) in self.pools.iter_mut().zip(plan.jobs).enumerate() {
            let new_name = |pool: &str| {
                self.named += 1;
                let bytes = [self.seed.to_le_bytes(), self.named.to_le_bytes()].concat();
                format!("{pool}-{}", &Digest::of(&bytes).hex()[..10])
            };
            let of_pool = pool.act(now, wanted, new_name);
            requests.extend(of_pool.into_iter().map(|request| (index, request)));
        }
        PoolDecision {
            requests,
            keep: plan.keep,
        }
    }

    pub fn documents(&self, now: Now) -> Vec<PoolDocument> {
        self.pools.iter().map(|pool| pool.document(now)).collect()
    }
}
