//! Restores the state of a worker that returns. A new worker process inherits the cordons of the
//! earlier process, and a process that was declared lost gets back the attempts that it still runs.

use std::collections::BTreeSet;

use crate::cluster::{Cluster, StrandedAttempt, Sweep, WorkerState};
use crate::id::{AttemptId, Now, WorkerId};
use crate::leader::{Leader, Time};
use crate::messages::command::Command;
use crate::messages::order::WorkerStatus;
use crate::model::hold::{Cordon, machine_of};
use crate::model::worker::WorkerInfo;

/// An attempt that a lost worker may still be running. A new leader only knows the stranded
/// attempts of trials that run in place, which cannot start elsewhere instead.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Stranded {
    attempt: StrandedAttempt,
    pub(in crate::leader) since: Now,
}

impl Leader {
    /// The earlier process of a new worker, if that process has cordons. Call this before
    /// [`Leader::record_return`].
    pub(in crate::leader) fn closed_predecessor(
        &self,
        cluster: &Cluster,
        info: &WorkerInfo,
        replaces: Option<WorkerId>,
    ) -> Option<WorkerId> {
        if cluster.cordons().is_empty() || cluster.worker(info.worker).is_some() {
            return None;
        }

        let is_gone = |id| self.contact(id).is_none_or(|contact| !contact.connected);
        // A machine may have several workers. A worker whose own past is known does not inherit
        // from the other workers of its machine.
        let is_known = |id: WorkerId| {
            cluster.worker(id).is_some()
                || self.unreachable_workers(cluster).any(|w| w.worker == id)
        };
        let has_past = is_known(info.worker) || replaces.is_some_and(is_known);

        let rank = |one: &Cordon| match one.worker {
            id if id == info.worker => Some(0),
            id if Some(id) == replaces => Some(1),
            id if is_gone(id) && one.name == info.name => Some(2),
            id if is_gone(id) && !has_past && one.machine == machine_of(info) => Some(3),
            _ => None,
        };

        let cordons = cluster.cordons().iter();
        let ranked = cordons.filter_map(|one| Some((rank(one)?, one.worker)));
        let best = ranked.min().map(|(_, id)| id);
        best.filter(|id| *id != info.worker)
    }

    /// Remembers the attempts of a worker that is about to be removed.
    pub(in crate::leader) fn record_stranded(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: &WorkerState,
    ) {
        let mut seen = BTreeSet::new();
        let stranded = |id: AttemptId| {
            Some(Stranded {
                attempt: cluster.strand(id, worker.id())?,
                since: time.now,
            })
        };
        let ids = worker.attempts().map(|(_, id)| id.without_member());
        let ids = ids.filter(|id| seen.insert(*id));
        self.stranded
            .insert(worker.id(), ids.filter_map(stranded).collect());
    }

    /// Takes over the stranded attempts that are in the replicated state.
    pub(in crate::leader) fn adopt_stranded(&mut self, time: Time, cluster: &Cluster) {
        for attempt in cluster.sweeps().flat_map(Sweep::returnable_in_place) {
            if let Some((_, place)) = attempt.members.first() {
                let stranded = Stranded {
                    attempt: attempt.clone(),
                    since: time.now,
                };
                self.stranded
                    .entry(place.worker)
                    .or_default()
                    .push(stranded);
            }
        }
    }

    /// Whether a worker is lost, and has left attempts behind.
    pub(in crate::leader) fn may_get_attempts_back(
        &self,
        cluster: &Cluster,
        worker: WorkerId,
    ) -> bool {
        let stranded = self.stranded.get(&worker);
        cluster.worker(worker).is_none() && stranded.is_some_and(|all| !all.is_empty())
    }

    /// The attempts that a lost worker may keep, because it still runs them and their trials have
    /// not started elsewhere.
    pub(in crate::leader) fn resumable<'a>(
        &'a self,
        cluster: &'a Cluster,
        worker: WorkerId,
        status: &'a WorkerStatus,
    ) -> impl Iterator<Item = &'a StrandedAttempt> {
        let all = self.stranded.get(&worker).into_iter().flatten();
        all.map(|one| &one.attempt).filter(move |one| {
            cluster.can_give_back(one)
                && one
                    .members
                    .iter()
                    .all(|(member, _)| status.attempts.contains(member))
        })
    }

    /// Removes the attempts that a worker may keep from its status, so that the leader does not
    /// stop them while the worker rejoins.
    pub(in crate::leader) fn hide_resumable(
        &self,
        cluster: &Cluster,
        worker: WorkerId,
        status: &mut WorkerStatus,
    ) {
        let kept: Vec<AttemptId> = self
            .resumable(cluster, worker, status)
            .map(|one| one.id)
            .collect();
        let is_kept = |id: AttemptId| kept.contains(&id.without_member());
        status.attempts.retain(|id| !is_kept(*id));
        status.uploading.retain(|one| !is_kept(one.id));
    }

    /// The commands that follow the `Join` of a worker in its log entry.
    pub(in crate::leader) fn give_back(
        &self,
        time: Time,
        cluster: &Cluster,
        info: &WorkerInfo,
    ) -> Vec<Command> {
        let Some(contact) = self.contact(info.worker) else {
            return vec![];
        };

        let keep_closed = |from| Command::KeepClosed {
            from,
            to: info.worker,
            name: info.name.clone(),
        };
        let resume = |one: &StrandedAttempt| Command::ResumeAttempt {
            members: one.members.clone(),
            at: time.wall,
        };

        let attempts = self.resumable(cluster, info.worker, &contact.status);
        let cordons = contact.predecessor.map(keep_closed).into_iter();
        cordons.chain(attempts.map(resume)).collect()
    }
}
