//! The lifecycle of one job that a pool submits to a cluster such as Slurm, until the job is
//! cleaned up. The job runs one worker, and is also called an allocation.

use super::{ClusterError, JobState};
use crate::id::Now;
use crate::model::version::VERSION;

/// A job that the cluster has not listed for this long counts as gone. One listing is not enough,
/// because a listing may be incomplete.
const UNLISTED_MS_MAX: u64 = 30_000;
/// Time for the worker of a running job to join.
const JOIN_MS_MAX: u64 = 900_000;
/// Time for a lost worker to come back, and for a job to end after its worker has left.
const ABSENT_MS_MAX: u64 = 30_000;
/// A job that still exists this long after it was stopped is stopped again.
const END_MS_MAX: u64 = 300_000;
/// The delay after a failure to stop a job. The delay doubles with each further failure.
const STOP_PAUSE_MS: u64 = 5_000;
const STOP_FAILURES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AllocationPhase {
    /// The cluster has not answered the submission yet.
    Submitting,
    Queued,
    Running,
    MustStop {
        at: Now,
    },
    /// The cluster has not answered the request to stop the job yet.
    Stopping,
    /// The job was stopped, but the cluster may still list the job.
    Stopped,
    Gone,
}

#[derive(Clone, Debug)]
pub(super) struct Allocation {
    pub phase: AllocationPhase,
    /// When the phase began.
    pub since: Now,
    /// Why the job is queued, or why the job cannot be stopped.
    pub reason: Option<String>,
    /// Whether the job's worker has ever joined the fleet.
    pub has_joined: bool,
    /// Whether the job's worker is in the fleet now.
    pub has_worker: bool,
    /// Why the job has produced no worker. The pool takes this value once the job is stopped.
    pub failure: Option<String>,
    /// Whether the cluster has accepted the job, as far as is known.
    was_accepted: bool,
    /// Whether the cluster has said that the job has ended, or that there is no capacity for the
    /// job.
    is_over: bool,
    worker_absent_since: Option<Now>,
    unlisted_since: Option<Now>,
    stop_failures: u32,
}

impl Allocation {
    pub fn new(now: Now, phase: AllocationPhase, has_joined: bool) -> Allocation {
        Allocation {
            phase,
            since: now,
            reason: None,
            has_joined,
            has_worker: false,
            failure: None,
            was_accepted: true,
            is_over: false,
            worker_absent_since: None,
            unlisted_since: None,
            stop_failures: 0,
        }
    }

    /// Whether the cluster has the job, and the pool still wants the job.
    pub fn is_active(&self) -> bool {
        matches!(
            self.phase,
            AllocationPhase::Queued | AllocationPhase::Running
        )
    }

    /// Whether the job's worker is still expected to join.
    pub fn awaits_worker(&self) -> bool {
        !self.has_joined && (self.is_active() || self.phase == AllocationPhase::Submitting)
    }

    /// Whether the job may count against a limit of the cluster.
    pub fn counts_against_limit(&self) -> bool {
        !self.is_over
    }

    pub fn enter(&mut self, now: Now, phase: AllocationPhase) {
        if self.phase != phase {
            self.phase = phase;
            self.since = now;
        }
    }

    pub fn stop(&mut self, now: Now) {
        self.reason = None;
        self.enter(now, AllocationPhase::MustStop { at: now });
    }

    /// Stops the job. This counts as a failure of the pool only if the job's worker has never
    /// joined.
    fn fail(&mut self, now: Now, reason: &str) {
        self.failure = (!self.has_joined).then(|| reason.to_owned());
        self.stop(now);
    }

    /// Fails the job, because its new worker is of a version that gets no trials.
    pub fn refuse_version(&mut self, now: Now, version: &str) {
        if self.is_active() {
            let reason = format!(
                "its worker has bonfire {version}, and needs an upgrade: give the pool's jobs {VERSION}"
            );
            self.fail(now, &reason);
        }
    }

    pub fn started(&mut self, now: Now, result: Result<(), ClusterError>) {
        let error = if self.has_joined { None } else { result.err() };
        self.was_accepted = error.is_none();
        match error {
            None => self.enter(now, AllocationPhase::Queued),
            // Stop the refused job anyway: a part of the job, such as its secret, may exist.
            Some(ClusterError::Full(_)) => {
                self.is_over = true;
                self.stop(now);
            }
            // The next listings will show whether the cluster has the job.
            Some(ClusterError::Busy(error)) => {
                self.reason = Some(error);
                self.enter(now, AllocationPhase::Queued);
            }
            // The cluster may have accepted the job before the answer was lost, so stop the job.
            Some(ClusterError::Broken(error)) => self.fail(now, &error),
        }
    }

    /// Updates the job from a listing. `state` is `None` if the cluster does not list the job.
    pub fn listed(&mut self, now: Now, state: Option<&JobState>) {
        if self.phase == AllocationPhase::Stopped {
            match state {
                _ if state.is_none_or(JobState::is_over) => self.enter(now, AllocationPhase::Gone),
                _ if now.since(self.since) >= END_MS_MAX => self.stop(now),
                _ => {}
            }
        }

        if !self.is_active() {
            return;
        }

        let unlisted_since = self.unlisted_since.unwrap_or(now);
        self.unlisted_since = state.is_none().then_some(unlisted_since);
        self.was_accepted |= state.is_some();
        self.is_over = !self.has_worker && state.is_some_and(JobState::is_over);

        match state {
            // A connected worker is better evidence than a listing.
            _ if self.has_worker => self.enter(now, AllocationPhase::Running),
            Some(JobState::Queued(reason)) => {
                self.reason.clone_from(reason);
                self.enter(now, AllocationPhase::Queued);
            }
            Some(JobState::Running) => {
                self.reason = None;
                self.enter(now, AllocationPhase::Running);
            }
            Some(JobState::Ended) => self.stop(now),
            Some(JobState::Failed(reason)) => self.fail(now, reason),
            Some(JobState::Evicted(eviction)) => self.fail(now, &eviction.reason),
            None if now.since(unlisted_since) < UNLISTED_MS_MAX => {}
            None if self.was_accepted => self.fail(now, "the cluster no longer lists it"),
            None => self.stop(now),
        }
    }

    /// Records whether the job's worker is in the fleet.
    ///
    /// - `is_lost`: the job's worker has disappeared without announcing that it leaves.
    pub fn observe(&mut self, now: Now, has_worker: bool, is_lost: bool, can_list: bool) {
        let has_left = self.has_worker && !has_worker && !is_lost;
        self.has_worker = has_worker;
        self.has_joined |= has_worker;
        self.was_accepted |= has_worker;
        let worker_absent_since = self.worker_absent_since.unwrap_or(now);
        self.worker_absent_since = (self.has_joined && !has_worker).then_some(worker_absent_since);

        if !self.is_active() {
            return;
        }

        let has_begun = self.phase == AllocationPhase::Running || !can_list;
        if has_worker {
            self.reason = None;
            self.enter(now, AllocationPhase::Running);
        } else if self.has_joined {
            if (has_left && !can_list) || now.since(worker_absent_since) >= ABSENT_MS_MAX {
                self.stop(now);
            }
        } else if has_begun && now.since(self.since) >= JOIN_MS_MAX {
            self.fail(now, "its worker has not joined within 15 minutes");
        }
    }

    /// Handles the reply to a request to stop the job. Returns an error message if something went
    /// wrong.
    pub fn stopped(
        &mut self,
        now: Now,
        result: Result<(), String>,
        can_list: bool,
    ) -> Option<String> {
        let error = match result {
            Err(error) if self.was_accepted => error,
            _ => {
                let phase = if can_list && !self.is_over {
                    AllocationPhase::Stopped
                } else {
                    AllocationPhase::Gone
                };
                self.reason = None;
                self.enter(now, phase);
                return None;
            }
        };

        let at = Now(now.0 + (STOP_PAUSE_MS << self.stop_failures));
        self.stop_failures += 1;
        if self.stop_failures >= STOP_FAILURES_MAX {
            self.enter(now, AllocationPhase::Gone);
            return Some(format!(
                "cannot be stopped, and is given up: stop it yourself: {error}"
            ));
        }

        self.enter(now, AllocationPhase::MustStop { at });
        self.reason = Some(format!("cannot be stopped: {error}"));
        self.reason.clone()
    }
}
