//! Brings the reason of an eviction to the trials. A pool learns it only after the worker has gone,
//! so the leader remembers which attempts have ended with which job. A new leader does not know
//! those of the last one.

use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, Trial};
use crate::id::{AttemptId, Now, TrialId, WorkerId};
use crate::messages::command::Command;
use crate::model::allocation::{Eviction, JOB_LABEL};

/// A pool asks for the state of a job for 30 seconds after its worker has gone.
const REASON_MS_MAX: u64 = 45_000;
/// The other trials of a worker, or the other members of an attempt, may need long to save.
const REMEMBERED_MS: u64 = 900_000;

/// An attempt that has ended because the job of a worker did.
#[derive(Clone, Debug)]
pub(super) struct CutShort {
    job: String,
    id: AttemptId,
    since: Now,
    /// Set when the pool has found that the job was evicted.
    eviction: Option<Eviction>,
}

impl Leader {
    /// Notes that an attempt ends together with this worker, if that is a job. Servers have their
    /// own rules.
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

    /// How long a trial must wait before it starts again, because it would fail if its last job
    /// turns out to be evicted.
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
