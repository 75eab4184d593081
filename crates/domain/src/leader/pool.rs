//! A pool asks an external cluster, such as Slurm or Kubernetes, for workers when trials wait, and
//! cancels the jobs that are not needed. In this module, "the cluster" is that external cluster.
//!
//! Each job runs one worker. Workers exit by themselves when they are idle, so a pool never stops a
//! job whose worker is connected. The caller stores the name of a job before it submits the job. So
//! a new leader knows all jobs, and finds them in the cluster by name.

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
use crate::model::worker::WorkerInfo;
use crate::placement::Load;
use crate::spec::Spec;
pub use documents::{JobDocument, PoolDocument};

pub use offer::Offer;
use state::Pool;

/// The part of a pool's configuration that the pool's decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolSettings {
    pub name: String,
    pub kind: &'static str,
    /// Whether the cluster can list its jobs. If not, only a job's worker shows the state of the
    /// job.
    pub can_list: bool,
    pub offer: Offer,
    /// Maximum number of jobs, including queued jobs.
    pub max: usize,
    /// How long an idle worker waits for work before it exits.
    pub idle_ms: u64,
}

/// The input of the pools' decisions: the waiting trials and the current workers.
#[derive(Clone, Debug, Default)]
pub struct PoolSituation {
    /// What each sweep could start, in the order in which sweeps get slots.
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
    /// The number of members of all the trials that the sweep could start.
    pub members: usize,
    /// Minimum and maximum number of members that start together.
    pub group: (usize, usize),
    /// The time that a trial needs until its work is saved.
    pub save_ms: u64,
}

/// A worker of the fleet.
#[derive(Clone, Debug)]
pub struct Machine {
    pub info: WorkerInfo,
    /// The worker's resources that are in use. If no trial can start on the worker, all slots count
    /// as in use.
    pub load: Load,
    /// The time limit of the worker's job, if there is one.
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
    /// Store the job's name, and then submit the job to the cluster. The answer is
    /// [`Reply::Started`].
    Start { job: String },
    /// Stop the job if it still exists, and remove whatever the job has left behind. The answer is
    /// [`Reply::Stopped`].
    Stop { job: String, has_failed: bool },
    /// Store that the worker of the job has joined.
    MarkJoined { job: String },
    /// Remove the job's stored name.
    Forget { job: String },
}

/// The answer to a [`Request`]. The errors are messages for users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Listed(Result<BTreeMap<String, JobState>, ClusterError>),
    Started {
        job: String,
        result: Result<(), ClusterError>,
    },
    /// `last_lines` is the end of the job's output, if the job has failed.
    Stopped {
        job: String,
        last_lines: String,
        result: Result<(), String>,
    },
}

/// Why a request to a cluster has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The cluster accepts no further job until another job has ended.
    #[error("{0}")]
    Full(String),
    /// The cluster does not answer for now, but may still have carried out the request.
    #[error("{0}")]
    Busy(String),
    /// Any other error: nothing suggests that waiting helps.
    #[error("{0}")]
    Broken(String),
}

/// What the cluster says about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobState {
    /// The job is queued, with the cluster's reason if the cluster gives one.
    Queued(Option<String>),
    Running,
    /// The job has ended by itself, or was cancelled or preempted.
    Ended,
    Failed(String),
    /// The cluster has ended the job for lack of disk or memory, or at the job's deadline. The
    /// reason is passed on to the job's trials.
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
    /// The requests for the caller, each with the index of its pool.
    pub requests: Vec<(usize, Request)>,
    /// Idle workers that must not exit, because they wait for the other members of a group. These
    /// workers get [`Order::Stay`](crate::messages::order::Order::Stay).
    pub keep: BTreeSet<WorkerId>,
}

/// All pools of a leader.
#[derive(Clone, Debug)]
pub struct Pools {
    pools: Vec<Pool>,
    seed: u64,
    /// The number of job names that have been generated.
    names_generated: u64,
}

impl Pools {
    /// Job names are derived from `seed`, which must differ from the seeds of earlier leaders.
    pub fn new(settings: impl IntoIterator<Item = PoolSettings>, seed: u64) -> Pools {
        Pools {
            pools: settings.into_iter().map(Pool::new).collect(),
            seed,
            names_generated: 0,
        }
    }

    /// Takes over a job whose name an earlier leader has stored. Does nothing if the job is already
    /// known, or its pool is not configured.
    pub fn adopt(&mut self, now: Now, job: &str, has_joined: bool) {
        let name = job.rsplit_once('-').map(|(pool, _)| pool);
        if let Some(pool) = self
            .pools
            .iter_mut()
            .find(|pool| Some(pool.settings.name.as_str()) == name)
        {
            pool.adopt(now, job, has_joined);
        }
    }

    /// Handles the reply to a request of the pool with this index. Returns an error message for the
    /// log, if something went wrong.
    pub fn receive(&mut self, now: Now, pool: usize, reply: Reply) -> Option<String> {
        self.pools.get_mut(pool)?.receive(now, reply)
    }

    /// Lets the pool with this name submit jobs again, regardless of earlier failures.
    pub fn resume(&mut self, name: &str) {
        self.pools
            .iter_mut()
            .filter(|pool| pool.settings.name == name)
            .for_each(Pool::resume);
    }

    /// From now on, all pools stop their jobs and submit no new jobs.
    pub fn release(&mut self) {
        self.pools.iter_mut().for_each(Pool::release);
    }

    /// Decides which jobs to submit and which jobs to stop. Call this regularly. Never blocks and
    /// reads no clock.
    pub fn decide(&mut self, now: Now, situation: &PoolSituation) -> PoolDecision {
        let by_job: BTreeMap<&str, &Machine> = situation
            .machines
            .iter()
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
                self.names_generated += 1;
                let bytes = [self.seed.to_le_bytes(), self.names_generated.to_le_bytes()].concat();
                format!("{pool}-{}", &Digest::of(&bytes).hex()[..10])
            };
            let pool_requests = pool.act(now, wanted, new_name);
            requests.extend(pool_requests.into_iter().map(|request| (index, request)));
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
