//! A cluster in virtual time, with the real replicated state, leader, pools, sessions and lifetimes
//! of workers. A tick is one second.

use std::collections::{BTreeMap, VecDeque};

use bonfire_domain::cluster::Sweep;
use bonfire_domain::leader::pool::{ClusterError, JobState, PoolSettings, Pools, Reply, Request};
use bonfire_domain::leader::{Action, Input, Time};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::messages::order::Order;
use bonfire_domain::session::SessionInput;
use bonfire_domain::view::PoolDocument;
use bonfire_domain::{
    Cluster, Leader, LeaderConfig, LogIndex, Now, Suggester, SweepId, TrialId, WallMs, WorkerId,
    spec,
};

use super::workers::Worker;

pub const SECOND: u64 = 1_000;
pub const MINUTE: u64 = 60_000;

/// How the cluster and the trials behave.
pub struct Behaviour {
    /// Number of jobs that can run at a time.
    pub nodes: usize,
    /// From the start of a job until its worker connects. This time is paid.
    pub boot_ms: u64,
    pub limit_ms: Option<u64>,
    /// How jobs end when they have booted, instead of starting a worker.
    pub early_end: Option<JobState>,
    /// The version of the workers that jobs start.
    pub version: String,
    pub lists_nothing: bool,
    /// How many jobs may wait or run, and the kind of error for a further one.
    pub jobs_max: usize,
    pub refusal: fn(String) -> ClusterError,
    /// Whether requests time out. New jobs are accepted all the same if there is room.
    pub is_silent: bool,
    /// The time of a trial, by its number.
    pub trial_ms: fn(u32) -> u64,
    /// Whether trials save when they are told to end.
    pub saves: bool,
}

pub struct ClusterAllocation {
    pub state: JobState,
    started: u64,
    pub worker: Option<Worker>,
}

/// Times of all jobs together.
#[derive(Debug, Default)]
pub struct Totals {
    pub paid_ms: u64,
    pub busy_ms: u64,
    /// Workers that have ended for lack of work.
    pub idle_ends: u64,
    pub workers_max: usize,
    pub queued_max: usize,
    /// When each job was asked for.
    pub starts: Vec<u64>,
    /// Jobs that were stopped while they waited or ran.
    pub cancels: usize,
    pub refusals: usize,
    /// When the jobs were listed.
    pub lists: Vec<u64>,
}

pub struct World {
    pub now: u64,
    pub behaviour: Behaviour,
    pub jobs: BTreeMap<String, ClusterAllocation>,
    /// The stored jobs, each with whether its worker has joined.
    pub stored: BTreeMap<String, bool>,
    pub cluster: Cluster,
    pub totals: Totals,
    /// `None` while no coordinator runs.
    pub leader: Option<(Leader, Pools)>,
    pub settings: PoolSettings,
    suggester: Suggester,
    pub inbox: VecDeque<Input>,
    /// The leader learns of these before anything else.
    applied: VecDeque<Input>,
    pub job_of: BTreeMap<WorkerId, String>,
    /// What is left of the trials that have saved.
    pub left_ms: BTreeMap<TrialId, u64>,
}

impl World {
    pub fn new(settings: PoolSettings, behaviour: Behaviour) -> World {
        let mut world = World {
            now: 0,
            behaviour,
            jobs: BTreeMap::new(),
            stored: BTreeMap::new(),
            cluster: Cluster::new(),
            totals: Totals::default(),
            leader: None,
            settings,
            suggester: Suggester::new(),
            inbox: VecDeque::new(),
            applied: VecDeque::new(),
            job_of: BTreeMap::new(),
            left_ms: BTreeMap::new(),
        };
        world.start_leader();
        world.pass(2 * SECOND);
        world
    }

    fn time(&self) -> Time {
        Time {
            now: Now(self.now),
            wall: WallMs(self.now),
        }
    }

    pub fn kill_leader(&mut self) {
        self.leader = None;
        self.inbox.clear();
        for name in self.with_workers() {
            self.step_worker(&name, SessionInput::Disconnected);
        }
    }

    /// The new leader only has the replicated state and the stored jobs.
    pub fn start_leader(&mut self) {
        // A worker is alive as long as it is connected, so that fewer heartbeats suffice.
        let config = LeaderConfig {
            timeouts: bonfire_domain::model::worker_timeouts::WorkerTimeouts::WITHOUT_HEARTBEATS,
            ..LeaderConfig::default()
        };
        let (leader, actions) = Leader::new(self.time(), config, &self.cluster);
        let mut pools = Pools::new([self.settings.clone()], self.now);
        for (job, has_joined) in &self.stored {
            pools.adopt(Now(self.now), job, *has_joined);
        }
        self.leader = Some((leader, pools));
        self.suggester.rebuild(&self.cluster);
        actions.into_iter().for_each(|action| self.perform(action));
        self.with_workers()
            .iter()
            .for_each(|name| self.connect(name));
    }

    /// Submits a program with this number of trials. `more`: further lines of its spec.
    pub fn submit(&mut self, trials: u32, more: &str) -> SweepId {
        self.submit_with_limit(&format!("trials: {trials}"), more)
    }

    pub fn submit_with_limit(&mut self, limit: &str, more: &str) -> SweepId {
        let text = format!(
            "kind: sweep\nversion: 1\nname: s\ncommand: [train]\nretry: {{ attempts: 1, lost: 0 }}\n{more}\nsearch:\n  objective: {{ metric: loss, goal: minimize }}\n  \
             sampler: {{ kind: random }}\n  scheduler: {{ kind: none }}\n  limit: {{ {limit} }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}"
        );
        let spec = spec::check(text.as_bytes(), &[]).unwrap();
        let number = self.cluster.sweeps().count() as u64;
        let name = format!("s{number}");
        let at = WallMs(self.now);
        self.apply(
            None,
            vec![Command::SubmitSweep {
                request: number + 1,
                name,
                spec: spec.canonical(),
                dataset: None,
                origin: Default::default(),
                at,
            }],
        );
        self.cluster.sweeps().last().unwrap().id
    }

    pub fn sweep(&self, id: SweepId) -> &Sweep {
        self.cluster.sweep(id).unwrap()
    }

    pub fn pools(&mut self) -> &mut Pools {
        &mut self.leader.as_mut().unwrap().1
    }

    pub fn document(&mut self) -> PoolDocument {
        let now = Now(self.now);
        self.pools().documents(now).remove(0)
    }

    /// The jobs that wait or run.
    pub fn live_jobs(&self) -> usize {
        let is_live =
            |job: &&ClusterAllocation| matches!(job.state, JobState::Queued(_) | JobState::Running);
        self.jobs.values().filter(is_live).count()
    }

    pub fn with_workers(&self) -> Vec<String> {
        let jobs = self.jobs.iter().filter(|(_, job)| job.worker.is_some());
        jobs.map(|(name, _)| name.clone()).collect()
    }

    /// Ends a job. If it has a worker, that has no time to save.
    pub fn end_job(&mut self, name: &str, state: JobState) {
        let Some(job) = self.jobs.get_mut(name) else {
            return;
        };
        job.state = state;
        if let Some(Worker { info, .. }) = job.worker.take() {
            self.inbox.push_back(Input::Disconnected {
                worker: info.worker,
            });
        }
    }

    pub fn pass(&mut self, ms: u64) {
        (0..ms / SECOND).for_each(|_| self.tick());
    }

    /// Runs until all sweeps have ended and nothing is left of the jobs.
    #[track_caller]
    pub fn finish(&mut self, limit_ms: u64) {
        let end = self.now + limit_ms;
        while self
            .cluster
            .sweeps()
            .any(|sweep| !sweep.state.is_terminal())
            || self.live_jobs() + self.stored.len() > 0
        {
            assert!(self.now < end, "{:?}", self.document());
            self.tick();
        }
    }

    fn tick(&mut self) {
        self.now += SECOND;
        self.run_cluster();
        let working = self.with_workers();
        self.totals.workers_max = self.totals.workers_max.max(working.len());
        working.iter().for_each(|name| self.run_worker(name));
        self.inbox.push_back(Input::Tick);
        self.deliver();
        self.run_pools();
        assert!(self.live_jobs() <= self.settings.max);
    }

    fn run_cluster(&mut self) {
        let mut running = self
            .jobs
            .values()
            .filter(|job| job.state == JobState::Running)
            .count();
        self.totals.paid_ms += running as u64 * SECOND;
        let mut booted = Vec::new();
        let mut queued = 0;
        for (name, job) in &mut self.jobs {
            match job.state {
                JobState::Queued(_) if running < self.behaviour.nodes => {
                    job.state = JobState::Running;
                    job.started = self.now;
                    running += 1;
                }
                JobState::Queued(_) => queued += 1,
                JobState::Running if self.now == job.started + self.behaviour.boot_ms => {
                    booted.push(name.clone())
                }
                _ => {}
            }
        }
        self.totals.queued_max = self.totals.queued_max.max(queued);
        for name in booted {
            match self.behaviour.early_end.clone() {
                Some(state) => self.end_job(&name, state),
                None => self.start_worker(&name),
            }
        }
    }

    fn deliver(&mut self) {
        let time = self.time();
        let mut steps = 0;
        while let Some(input) = self.applied.pop_front().or_else(|| self.inbox.pop_front()) {
            steps += 1;
            assert!(
                steps < 50_000,
                "the leader does not come to rest: {input:?}"
            );

            let actions = self
                .leader
                .as_mut()
                .map(|(leader, _)| leader.step(time, &self.cluster, input));
            actions
                .into_iter()
                .flatten()
                .for_each(|action| self.perform(action));
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Propose { tag, commands } => self.apply(Some(tag), commands),
            Action::Order { worker, order } => {
                self.step_worker(&self.job_of[&worker].clone(), SessionInput::Order(order))
            }
            Action::Suggest {
                sweep,
                first,
                count,
                seen,
            } => {
                let (parameters, exhausted) = self.suggester.suggest(sweep, first, count);
                self.inbox.push_back(Input::Suggested {
                    sweep,
                    first,
                    seen,
                    parameters,
                    exhausted,
                });
            }
            _ => {}
        }
    }

    pub fn apply(&mut self, tag: Option<u64>, commands: Vec<Command>) {
        let index = LogIndex(self.cluster.applied().0 + 1);
        let effects: Vec<Effect> = commands
            .into_iter()
            .flat_map(|command| self.cluster.apply(index, command))
            .collect();
        for effect in &effects {
            match effect {
                Effect::SweepCreated { .. } => self.suggester.rebuild(&self.cluster),
                Effect::SamplerEvent { sweep, event } => self.suggester.learn(*sweep, index, event),
                _ => {}
            }
        }
        self.applied.push_back(Input::Applied { tag, effects });
    }

    fn run_pools(&mut self) {
        let now = Now(self.now);
        let Some((leader, pools)) = &mut self.leader else {
            return;
        };
        let decision = pools.decide(now, &leader.situation(&self.cluster));
        for worker in decision.keep {
            self.perform(Action::Order {
                worker,
                order: Order::Stay,
            });
        }
        for (pool, request) in decision.requests {
            if let Some(reply) = self.answer(request) {
                self.pools().receive(now, pool, reply);
            }
        }
    }

    fn answer(&mut self, request: Request) -> Option<Reply> {
        let silence = self.behaviour.is_silent.then(|| "timed out".to_owned());
        match request {
            Request::List => {
                self.totals.lists.push(self.now);
                if let Some(error) = silence {
                    return Some(Reply::Listed(Err(ClusterError::Busy(error))));
                }
                let jobs = self.jobs.iter().filter(|_| !self.behaviour.lists_nothing);
                return Some(Reply::Listed(Ok(jobs
                    .map(|(name, job)| (name.clone(), job.state.clone()))
                    .collect())));
            }
            Request::Start { job } if self.live_jobs() >= self.behaviour.jobs_max => {
                self.stored.insert(job.clone(), false);
                self.totals.refusals += 1;
                let refusal = (self.behaviour.refusal)("too many jobs".to_owned());
                let result = Err(silence.map_or(refusal, ClusterError::Busy));
                return Some(Reply::Started { job, result });
            }
            Request::Start { job } => {
                let state = JobState::Queued(Some("Resources".to_owned()));
                self.stored.insert(job.clone(), false);
                self.jobs.insert(
                    job.clone(),
                    ClusterAllocation {
                        state,
                        started: 0,
                        worker: None,
                    },
                );
                self.totals.starts.push(self.now);
                return Some(Reply::Started {
                    job,
                    result: silence.map(ClusterError::Busy).map_or(Ok(()), Err),
                });
            }
            Request::Stop { job, .. } if silence.is_some() => {
                return Some(Reply::Stopped {
                    job,
                    last_lines: String::new(),
                    result: silence.map_or(Ok(()), Err),
                });
            }
            Request::Stop { job, has_failed } => {
                let live = self.live_jobs();
                assert!(
                    self.worker(&job).is_none_or(|worker| worker.is_of_no_use()),
                    "{job} is stopped although its worker runs"
                );
                self.end_job(&job, JobState::Ended);
                self.jobs.remove(&job);
                self.totals.cancels += live - self.live_jobs();
                let last_lines = if has_failed { "bonfire: not found" } else { "" }.to_owned();
                return Some(Reply::Stopped {
                    job,
                    last_lines,
                    result: Ok(()),
                });
            }
            Request::MarkJoined { job } => self.stored.insert(job, true),
            Request::Forget { job } => self.stored.remove(&job),
        };

        None
    }
}
