//! Tells trials why the cluster has evicted the job in which their worker ran. A pool learns the
//! reason only after the worker has gone, so the leader remembers which attempts ended with which
//! job. A new leader does not know the attempts that the previous leader remembered.

use super::{Action, Leader, Time};
use crate::cluster::{Cluster, Trial};
use crate::id::{AttemptId, Now, TrialId, WorkerId};
use crate::messages::command::Command;
use crate::model::allocation::{Eviction, JOB_LABEL};

/// How long the reason for an eviction may take to arrive. A pool polls the state of a job for 30
/// seconds after the job's worker has gone.
const REASON_MS_MAX: u64 = 45_000;
/// How long the leader remembers an [`EndedWithJob`]. The worker's other trials, or the
/// attempt's other members, may need a long time to save.
const REMEMBERED_MS: u64 = 900_000;

/// An attempt that has ended because its worker's job ended.
#[derive(Clone, Debug)]
pub(super) struct EndedWithJob {
    job: String,
    id: AttemptId,
    since: Now,
    /// Set when the pool has found that the job was evicted.
    eviction: Option<Eviction>,
}

impl Leader {
    /// Records that an attempt ends together with this worker, if the worker runs as a job. Servers
    /// are skipped, because they have their own rules.
    pub(super) fn record_end_with_job(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        id: AttemptId,
    ) {
        let job = cluster
            .worker(worker)
            .and_then(|state| state.info.labels.get(JOB_LABEL));
        let is_trial = cluster
            .sweep(id.trial.sweep)
            .is_some_and(|sweep| !sweep.spec.is_server());
        if is_trial && let Some(job) = job {
            self.attempts_ended_with_job.push(EndedWithJob {
                job: job.clone(),
                id: id.without_member(),
                since: time.now,
                eviction: None,
            });
        }
    }

    pub(super) fn record_eviction(&mut self, job: &str, eviction: &Eviction) {
        for attempt in self
            .attempts_ended_with_job
            .iter_mut()
            .filter(|attempt| attempt.job == job)
        {
            attempt.eviction = Some(eviction.clone());
        }
    }

    /// Proposes the known evictions of attempts whose members have all ended.
    pub(super) fn report_evictions(&mut self, time: Time, cluster: &Cluster) -> Option<Action> {
        let mut commands = Vec::new();
        self.attempts_ended_with_job.retain_mut(|attempt| {
            let Some(eviction) = attempt
                .eviction
                .take_if(|_| cluster.current(attempt.id).is_none())
            else {
                return time.now.since(attempt.since) < REMEMBERED_MS;
            };
            let id = attempt.id;
            let at = time.wall;
            commands.push(Command::Evict { id, eviction, at });
            false
        });
        self.propose_if_any(commands)
    }

    /// How long a trial must wait before it starts again. Its last job may still turn out to have
    /// been evicted. If that eviction would fail the trial, the trial waits for the pool's answer.
    pub(super) fn eviction_wait_ms(&self, cluster: &Cluster, id: TrialId) -> u64 {
        let is_at_risk = |trial: &&Trial| {
            let is_last = |attempt: &EndedWithJob| {
                attempt.id.trial == id && attempt.id.attempt == trial.attempt
            };
            let sweep = cluster.sweep(id.sweep);
            let resumable_step = sweep.map_or(0, |sweep| sweep.resumable_step(trial));
            trial.may_fail_at_next_eviction(resumable_step)
                && self.attempts_ended_with_job.iter().any(is_last)
        };
        let trial = cluster
            .sweep(id.sweep)
            .and_then(|sweep| sweep.live_trial(id.number));
        if trial.as_ref().is_some_and(is_at_risk) {
            REASON_MS_MAX
        } else {
            0
        }
    }
}
