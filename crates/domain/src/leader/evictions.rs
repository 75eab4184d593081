//! Passes the reason for a job's eviction on to the affected trials. A pool learns the reason only
//! after the worker has gone, so the leader remembers which attempts ended with which job. A new
//! leader does not know the attempts that the previous leader remembered.

use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, Trial};
use crate::id::{AttemptId, Now, TrialId, WorkerId};
use crate::messages::command::Command;
use crate::model::allocation::{Eviction, JOB_LABEL};

/// How long the reason for an eviction may take to arrive. A pool polls the state of a job for 30
/// seconds after the job's worker has gone.
const REASON_MS_MAX: u64 = 45_000;
/// How long the leader remembers a [`CutShort`] attempt. The worker's other trials, or the
/// attempt's other members, may need a long time to save.
const REMEMBERED_MS: u64 = 900_000;

/// An attempt that has ended because its worker's job ended.
#[derive(Clone, Debug)]
pub(super) struct CutShort {
    job: String,
    id: AttemptId,
    since: Now,
    /// Set when the pool has found that the job was evicted.
    eviction: Option<Eviction>,
}

impl Leader {
    /// Records that an attempt ends together with this worker, if the worker runs as a job. Servers
    /// are skipped, because they have their own rules.
    pub(super) fn record_cut_short(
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
        self.cut_short
            .extend(job.filter(|_| is_trial).map(|job| CutShort {
                job: job.clone(),
                id: id.without_member(),
                since: time.now,
                eviction: None,
            }));
    }

    pub(super) fn record_eviction(&mut self, job: &str, eviction: &Eviction) {
        for one in self.cut_short.iter_mut().filter(|one| one.job == job) {
            one.eviction = Some(eviction.clone());
        }
    }

    /// Proposes the known evictions of attempts whose members have all ended.
    pub(super) fn report_evictions(&mut self, time: Time, cluster: &Cluster) -> Option<Action> {
        let mut commands = Vec::new();
        self.cut_short.retain_mut(|one| {
            let Some(eviction) = one.eviction.take_if(|_| cluster.current(one.id).is_none()) else {
                return time.now.since(one.since) < REMEMBERED_MS;
            };
            let id = one.id;
            let at = time.wall;
            commands.push(Command::Evict { id, eviction, at });
            false
        });
        (!commands.is_empty()).then(|| self.propose(commands, Pending::default()))
    }

    /// How long a trial must wait before it starts again. A trial waits if it would have to fail
    /// should its last job turn out to have been evicted.
    pub(super) fn eviction_wait_ms(&self, cluster: &Cluster, id: TrialId) -> u64 {
        let is_at_risk = |trial: &&Trial| {
            let is_last = |one: &CutShort| one.id.trial == id && one.id.attempt == trial.attempt;
            trial.has_no_eviction_left() && self.cut_short.iter().any(is_last)
        };
        let trial = cluster
            .sweep(id.sweep)
            .and_then(|sweep| sweep.live_trial(id.number));
        trial.filter(is_at_risk).map_or(0, |_| REASON_MS_MAX)
    }
}
