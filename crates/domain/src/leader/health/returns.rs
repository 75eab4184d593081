//! What a worker gets back when it returns: a new process the closures of the earlier one, and a lost process the attempts that it still
//! runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::{Cluster, StopRequest, WorkerState};
use crate::command::Command;
use crate::hold::{Closure, machine_of};
use crate::id::{AttemptId, Now, WorkerId};
use crate::leader::{Leader, Time};
use crate::order::{WorkerInfo, WorkerStatus};
use crate::placement::Place;

/// An attempt that ran only on a worker that was lost. A new leader does not know it.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Stranded {
    id: AttemptId,
    members: Vec<(AttemptId, Place)>,
    /// The attempt is only given back while these two are unchanged.
    spec: Arc<str>,
    target_epoch: u64,
    pub(in crate::leader) since: Now,
}

impl Leader {
    /// The earlier process of a new worker, if it has closures. Call it before the return is recorded.
    pub(in crate::leader) fn closed_predecessor(
        &self,
        cluster: &Cluster,
        info: &WorkerInfo,
        replaces: Option<WorkerId>,
    ) -> Option<WorkerId> {
        if cluster.closures().is_empty() || cluster.worker(info.worker).is_some() {
            return None;
        }
        let is_gone = |id| self.contact(id).is_none_or(|contact| !contact.connected);
        // A machine may have several workers. One whose past is known has nothing to do with the others.
        let is_known = |id: WorkerId| {
            cluster.worker(id).is_some() || self.away_workers(cluster).any(|w| w.worker == id)
        };
        let has_past = is_known(info.worker) || replaces.is_some_and(is_known);
        let rank = |one: &Closure| match one.worker {
            id if id == info.worker => Some(0),
            id if Some(id) == replaces => Some(1),
            id if is_gone(id) && one.name == info.name => Some(2),
            id if is_gone(id) && !has_past && one.machine == machine_of(info) => Some(3),
            _ => None,
        };
        let closures = cluster.closures().iter();
        let ranked = closures.filter_map(|one| Some((rank(one)?, one.worker)));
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
            let sweep = cluster.sweep(id.trial.sweep)?;
            let trial = cluster.current(id)?;
            let ids = cluster.fleet().members(id).into_iter().map(|(id, _)| id);
            let members: Vec<(AttemptId, Place)> = ids.zip(cluster.places_of(id)).collect();
            let is_whole = members.iter().all(|(_, on)| on.worker == worker.id());
            // A pause or a drain only wants the slot. A member that has ended before may have decided how the attempt ends.
            let may_go_on = matches!(trial.stop_request, None | Some(StopRequest::Yield));
            let is_undecided = may_go_on && trial.history.last()?.ended.is_none();
            (is_whole && is_undecided).then(|| Stranded {
                id,
                members,
                spec: Arc::clone(&sweep.spec_text),
                target_epoch: trial.target_epoch,
                since: time.now,
            })
        };
        let ids = worker.attempts().map(|(_, id)| id.without_member());
        let ids = ids.filter(|id| seen.insert(*id));
        self.stranded
            .insert(worker.id(), ids.filter_map(stranded).collect());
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

    /// The attempts that a lost worker may keep, because it still runs them and their trials have not started elsewhere.
    pub(in crate::leader) fn resumable<'a>(
        &'a self,
        cluster: &'a Cluster,
        worker: WorkerId,
        status: &'a WorkerStatus,
    ) -> impl Iterator<Item = &'a Stranded> {
        let all = self.stranded.get(&worker).into_iter().flatten();
        all.filter(move |one| {
            let (id, mut members) = (one.id.trial, one.members.iter());
            let spec = cluster.sweep(id.sweep).map(|sweep| &sweep.spec_text);
            cluster.can_resume(one.id)
                && spec == Some(&one.spec)
                && cluster.trial(id).map(|trial| trial.target_epoch) == Some(one.target_epoch)
                && members.all(|(member, _)| status.attempts.contains(member))
        })
    }

    /// Leaves the attempts that a worker may keep out of its status, so that they are not stopped while it joins again.
    pub(in crate::leader) fn hide_resumable(
        &self,
        cluster: &Cluster,
        worker: WorkerId,
        status: &mut WorkerStatus,
    ) {
        let kept = self.resumable(cluster, worker, status).map(|one| one.id);
        let kept: Vec<AttemptId> = kept.collect();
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
        let resume = |one: &Stranded| Command::ResumeAttempt {
            members: one.members.clone(),
            at: time.wall,
        };
        let attempts = self.resumable(cluster, info.worker, &contact.status);
        let closures = contact.predecessor.map(keep_closed).into_iter();
        closures.chain(attempts.map(resume)).collect()
    }
}
