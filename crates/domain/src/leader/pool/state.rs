//! The state of one pool: its jobs, its failures, and the rate of its requests to the cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::{Allocation, AllocationPhase};
use super::limit::Limit;
use super::plan::Supply;
use super::{ClusterError, Machine, PoolSettings, PoolSituation, Reply, Request, SweepDemand};
use crate::id::Now;
use crate::leader::pool::{JobDocument, PoolDocument};
use crate::placement::check_fit;

/// Maximum number of submitted jobs whose worker has not joined yet. A pool that already has more
/// workers than this may have as many pending jobs as it has workers.
const PENDING_JOBS_MAX: usize = 32;
/// A queued job is cancelled after nothing has needed the job for this long, or for the pool's idle
/// time if that is shorter.
const SURPLUS_MS_MAX: u64 = 60_000;
/// The usual interval at which a pool lists its jobs.
const LIST_MS: u64 = 30_000;
/// The interval while a job is expected to change.
const LIST_SOON_MS: u64 = 10_000;
/// The shortest interval after the pool was released, while a command waits for the jobs to end.
const LIST_RELEASED_MS: u64 = 2_000;
/// How long after its last change a job without a worker is expected to change again.
const CHANGING_MS: u64 = 30_000;
/// A pool pauses after this many jobs in a row have produced no worker. A pool also gives up on a
/// sweep that this many of its workers cannot run.
const FAILURES_MAX: usize = 3;
/// The length of a pool's first pause. Each further pause is twice as long.
const PAUSE_MS: u64 = 300_000;
const PAUSE_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Debug)]
pub(super) struct Pool {
    pub settings: PoolSettings,
    jobs: BTreeMap<String, Allocation>,
    /// Jobs whose worker has just joined.
    joined: Vec<String>,
    /// When the jobs were last listed, and the result. `None` before the first listing.
    listed: Option<(Now, Result<(), ClusterError>)>,
    is_listing: bool,
    /// Set while the cluster accepts fewer jobs than the pool needs.
    limit: Option<Limit>,
    /// Since when the pool has had more pending jobs than it needs.
    surplus_since: Option<Now>,
    failures: Failures,
    /// The workers that cannot run a sweep, by the name of the sweep.
    incompatible: BTreeMap<String, IncompatibleWorkers>,
    /// Whether the pool is shutting down: it stops its jobs and submits no new ones.
    is_released: bool,
}

/// The jobs that have failed since a worker last joined.
#[derive(Clone, Debug, Default)]
struct Failures {
    count: usize,
    pauses: u32,
    paused_until: Option<Now>,
    last_reason: String,
    last_lines: String,
}

/// Workers that cannot run a sweep, although the pool's configuration says that they can.
#[derive(Clone, Debug, Default)]
struct IncompatibleWorkers {
    jobs: BTreeSet<String>,
    reason: String,
    at: Now,
}

impl Pool {
    pub fn new(settings: PoolSettings) -> Pool {
        Pool {
            listed: (!settings.can_list).then_some((Now(0), Ok(()))),
            settings,
            jobs: BTreeMap::new(),
            joined: Vec::new(),
            is_listing: false,
            limit: None,
            surplus_since: None,
            failures: Failures::default(),
            incompatible: BTreeMap::new(),
            is_released: false,
        }
    }

    pub fn adopt(&mut self, now: Now, job: &str, has_joined: bool) {
        let job = self.jobs.entry(job.to_owned());
        job.or_insert_with(|| Allocation::new(now, AllocationPhase::Queued, has_joined));
    }

    pub fn resume(&mut self) {
        self.failures = Failures::default();
        self.incompatible.clear();
        self.limit = None;
    }

    pub fn release(&mut self) {
        self.is_released = true;
    }

    /// Handles the reply to a request. Returns an error message if something went wrong.
    pub fn receive(&mut self, now: Now, reply: Reply) -> Option<String> {
        match reply {
            Reply::Listed(result) => {
                if let Ok(list) = &result {
                    for (name, job) in &mut self.jobs {
                        job.listed(now, list.get(name));
                    }
                }
                self.is_listing = false;
                self.set_listed(now, result.map(drop))
            }
            Reply::Started { job, result } => {
                self.jobs.get_mut(&job)?.started(now, result.clone());
                self.started(now, result)
            }
            Reply::Stopped {
                job: name,
                last_lines,
                result,
            } => {
                let job = self.jobs.get_mut(&name)?;
                let problem = job.stopped(now, result, self.settings.can_list);
                let Some(failure) = job.failure.take() else {
                    return problem.map(|problem| format!("job {name} {problem}"));
                };
                let reason = format!("job {name} has failed: {failure}");
                let text = format!("{reason}\n{last_lines}").trim_end().to_owned();
                self.failures.add(now, reason, last_lines);
                Some(text)
            }
        }
    }

    /// Records the result of listing the jobs. Returns the error message, unless the previous
    /// result was an error too.
    fn set_listed(&mut self, now: Now, result: Result<(), ClusterError>) -> Option<String> {
        let was_reachable = self.list_error().is_none();
        self.listed = Some((now, result));
        if !was_reachable {
            return None;
        }
        self.list_error().map(ClusterError::to_string)
    }

    fn list_error(&self) -> Option<&ClusterError> {
        let (_, result) = self.listed.as_ref()?;
        result.as_ref().err()
    }

    /// Records what the reply to a job submission says about the cluster. Returns a message if a
    /// new problem blocks the pool.
    fn started(&mut self, now: Now, result: Result<(), ClusterError>) -> Option<String> {
        match result {
            Ok(()) => {
                let accepted = self.count(|job| {
                    job.counts_against_limit() && job.phase != AllocationPhase::Submitting
                });
                self.limit.as_mut()?.raise(accepted);
                None
            }
            Err(ClusterError::Full(refusal)) => {
                let limit = Limit::new(now, self.count(Allocation::counts_against_limit), refusal);
                let reason = limit.reason();
                self.limit.replace(limit).is_none().then_some(reason)
            }
            // The pool submits no more jobs until a listing succeeds.
            Err(busy @ ClusterError::Busy(_)) => self.set_listed(now, Err(busy)),
            // This failure is counted when the job is stopped.
            Err(ClusterError::Broken(_)) => None,
        }
    }

    /// Updates the pool from the fleet's workers. `workers` is keyed by job name.
    pub fn observe(
        &mut self,
        now: Now,
        situation: &PoolSituation,
        workers: &BTreeMap<&str, &Machine>,
    ) {
        let mut own_workers = Vec::new();
        for (name, job) in &mut self.jobs {
            let mut worker = workers.get(name.as_str());
            // A worker that had joined before the upgrade may still have trials to finish.
            if let Some(outdated) =
                worker.take_if(|worker| !job.has_joined && worker.info.needs_upgrade())
            {
                job.refuse_version(now, &outdated.info.version);
            }

            let had_joined = job.has_joined;
            let is_lost = situation.lost_jobs.contains(name);
            job.observe(now, worker.is_some(), is_lost, self.settings.can_list);
            own_workers.extend(worker.copied());
            if job.has_joined && !had_joined {
                self.joined.push(name.clone());
                self.failures = Failures::default();
            }
        }

        if let Some(limit) = &mut self.limit {
            limit.observe(now);
        }
        self.failures.paused_until.take_if(|until| now >= *until);
        self.incompatible
            .retain(|_, mismatch| now.since(mismatch.at) < PAUSE_MS_MAX);

        if !own_workers.is_empty() {
            for demand in &situation.demands {
                self.check_workers(now, demand, &own_workers);
            }
        }
    }

    /// Records a mismatch if none of the pool's workers could ever run the trials of a sweep.
    fn check_workers(&mut self, now: Now, demand: &SweepDemand, workers: &[&Machine]) {
        let reasons = workers
            .iter()
            .map(|worker| Some((worker.job()?, why_incompatible(demand, worker)?)));
        let Some(reasons) = reasons.collect::<Option<Vec<_>>>() else {
            self.incompatible.remove(&demand.sweep);
            return;
        };

        if self.settings.offer.check_fit(&demand.spec).is_err() {
            return;
        }

        let mismatch = self.incompatible.entry(demand.sweep.clone()).or_default();
        for (job, reason) in reasons {
            if mismatch.jobs.len() < FAILURES_MAX && mismatch.jobs.insert(job.to_owned()) {
                mismatch.reason = reason;
                mismatch.at = now;
            }
        }
    }

    /// The sweeps for which the pool submits no more jobs, each with the reason.
    fn unsuitable(&self) -> impl Iterator<Item = (&str, &str)> {
        let enough = FAILURES_MAX.min(self.settings.max);
        self.incompatible
            .iter()
            .filter(move |(_, mismatch)| mismatch.jobs.len() >= enough)
            .map(|(sweep, mismatch)| (sweep.as_str(), mismatch.reason.as_str()))
    }

    fn count(&self, counts: fn(&Allocation) -> bool) -> usize {
        self.jobs.values().filter(|job| counts(job)).count()
    }

    pub fn supply(&self) -> Supply<'_> {
        let is_open = matches!(self.listed, Some((_, Ok(()))))
            && self.failures.paused_until.is_none()
            && !self.is_released;

        let mut submissions_left = self.settings.max.saturating_sub(self.jobs.len());
        // When it is time to probe the cluster's limit, the plan must see the pool's full capacity.
        // Otherwise a group that needs several more jobs would get no job.
        if let Some(limit) = self.limit.as_ref().filter(|limit| !limit.is_due) {
            submissions_left = submissions_left
                .min(limit.submissions_left(self.count(Allocation::counts_against_limit)));
        }

        Supply {
            offer: &self.settings.offer,
            pending_jobs: self.count(Allocation::awaits_worker),
            submissions_left: if is_open { submissions_left } else { 0 },
            unsuitable: self.unsuitable().map(|(sweep, _)| sweep).collect(),
        }
    }

    /// Brings the number of jobs whose worker is still expected closer to `wanted`, and cleans up
    /// after jobs that have ended.
    pub fn act(
        &mut self,
        now: Now,
        wanted: usize,
        mut new_name: impl FnMut(&str) -> String,
    ) -> Vec<Request> {
        let joined = self.joined.drain(..);
        let mut requests: Vec<Request> = joined.map(|job| Request::MarkJoined { job }).collect();
        let pending_jobs = self.count(Allocation::awaits_worker);
        self.cancel_surplus(now, pending_jobs.saturating_sub(wanted));

        // After a pause, a single job tests whether the pool works again.
        let pending_jobs_max = if self.failures.count >= FAILURES_MAX {
            1
        } else {
            PENDING_JOBS_MAX.max(self.count(|job| job.has_worker))
        };

        // Submit nothing while a failure is not counted yet, because that failure may pause the
        // pool.
        let is_failing = self.count(|job| job.failure.is_some()) > 0;
        self.limit
            .take_if(|limit| limit.is_due && wanted <= pending_jobs);
        let submissions_left = match &self.limit {
            _ if is_failing => 0,
            Some(limit) => limit.submissions_left(self.count(Allocation::counts_against_limit)),
            None => usize::MAX,
        };
        for _ in (pending_jobs..wanted.min(pending_jobs_max)).take(submissions_left) {
            let job = new_name(&self.settings.name);
            self.jobs.insert(
                job.clone(),
                Allocation::new(now, AllocationPhase::Submitting, false),
            );
            requests.push(Request::Start { job });
        }

        // The number of tries to stop a job is limited, so do not waste a try on a cluster that
        // does not answer.
        let can_stop =
            self.is_released || !matches!(self.list_error(), Some(ClusterError::Busy(_)));
        self.jobs.retain(|name, job| {
            if self.is_released && job.is_active() {
                job.stop(now);
            }
            match job.phase {
                AllocationPhase::MustStop { at } if now >= at && can_stop => {
                    job.enter(now, AllocationPhase::Stopping);
                    let has_failed = job.failure.is_some();
                    let job = name.clone();
                    requests.push(Request::Stop { job, has_failed });
                }
                AllocationPhase::Gone => {
                    // The failures may have been refusals for lack of capacity, and this job frees
                    // capacity.
                    if job.has_joined {
                        self.failures.paused_until = None;
                    }
                    requests.push(Request::Forget { job: name.clone() });
                }
                _ => {}
            }
            job.phase != AllocationPhase::Gone
        });

        if self.must_list(now) {
            self.is_listing = true;
            requests.push(Request::List);
        }

        requests
    }

    /// Cancels the most recently queued jobs, once there have been too many jobs for a while.
    fn cancel_surplus(&mut self, now: Now, surplus: usize) {
        let since = self.surplus_since.unwrap_or(now);
        self.surplus_since = (surplus > 0).then_some(since);
        if surplus == 0 || now.since(since) < SURPLUS_MS_MAX.min(self.settings.idle_ms) {
            return;
        }

        let mut queued: Vec<&mut Allocation> = self
            .jobs
            .values_mut()
            .filter(|job| job.phase == AllocationPhase::Queued && !job.has_joined)
            .collect();

        queued.sort_by_key(|job| job.since);
        queued
            .into_iter()
            .rev()
            .take(surplus)
            .for_each(|job| job.stop(now));
        self.surplus_since = None;
    }

    /// Whether it is time to list the jobs. Clusters are shared, so a pool polls sparingly: not for
    /// jobs whose worker is connected, and more often only while a change is expected.
    fn must_list(&self, now: Now) -> bool {
        if !self.settings.can_list || self.is_listing {
            return false;
        }
        let Some((at, result)) = &self.listed else {
            return true;
        };

        let interval_ms = |job: &Allocation| match now.since(job.since) {
            ms if self.is_released => Some((ms / 2).clamp(LIST_RELEASED_MS, LIST_SOON_MS)),
            _ if job.has_worker && job.is_active() => None,
            _ if job.has_joined && job.is_active() => Some(LIST_SOON_MS),
            ms if ms <= CHANGING_MS => Some(LIST_SOON_MS),
            _ => Some(LIST_MS),
        };

        let mut intervals = self
            .jobs
            .values()
            .filter_map(interval_ms)
            .chain(result.is_err().then_some(LIST_MS));
        intervals.any(|ms| now.since(*at) >= ms)
    }

    pub fn document(&self, now: Now) -> PoolDocument {
        let settings = &self.settings;
        let failures = &self.failures;
        let failure = (failures.count > 0).then(|| failures.last_reason.clone());
        let (state, reason) = match (self.list_error(), &self.limit) {
            _ if self.listed.is_none() => ("starting", None),
            (Some(ClusterError::Busy(error)), _) => {
                ("busy", Some(format!("waiting for the cluster: {error}")))
            }
            (Some(error), _) => ("unreachable", Some(error.to_string())),
            _ if failures.paused_until.is_some() => ("paused", failure),
            (None, Some(limit)) => ("full", Some(limit.reason())),
            (None, None) => ("ready", failure),
        };

        let job = |(name, job): (&String, &Allocation)| JobDocument {
            job: name.clone(),
            state: match job.phase {
                _ if job.has_worker => "working",
                AllocationPhase::Running if job.awaits_worker() => "starting",
                _ if job.awaits_worker() => "waiting",
                _ => "ending",
            }
            .to_owned(),
            reason: job.reason.clone(),
        };

        PoolDocument {
            pool: settings.name.clone(),
            kind: settings.kind.to_owned(),
            state: state.to_owned(),
            reason,
            paused_seconds: failures
                .paused_until
                .map(|until| until.since(now).div_ceil(1_000)),
            last_lines: failures.last_lines.lines().map(str::to_owned).collect(),
            max: settings.max,
            offers: settings.offer.clone(),
            jobs: self.jobs.iter().map(job).collect(),
            unsuitable: self
                .unsuitable()
                .map(|(sweep, reason)| (sweep.to_owned(), reason.to_owned()))
                .collect(),
        }
    }
}

impl Failures {
    fn add(&mut self, now: Now, reason: String, lines: String) {
        self.count += 1;
        self.last_reason = reason;
        self.last_lines = lines;
        if self.count >= FAILURES_MAX && self.paused_until.is_none() {
            let pause_ms = (PAUSE_MS << self.pauses.min(8)).min(PAUSE_MS_MAX);
            self.paused_until = Some(Now(now.0 + pause_ms));
            self.pauses += 1;
        }
    }
}

/// Why a worker could not run the trials of a sweep even if it were new and idle.
fn why_incompatible(demand: &SweepDemand, worker: &Machine) -> Option<String> {
    let info = &worker.info;
    if let Err(error) = check_fit(&demand.spec, &info.labels, info.memory, &info.slots) {
        return Some(format!("{error}; make the pool's jobs match its offers"));
    }

    let time = worker.time.filter(|time| time.total_ms < demand.save_ms)?;
    Some(format!(
        "a trial saves no checkpoint and needs more than the {} s that a job has for it; give the jobs more time, or save checkpoints",
        time.total_ms / 1_000
    ))
}
