//! Restores the state of a worker that returns. A new worker process inherits the cordons of the
//! earlier process, and a process that was declared lost gets back the attempts that it still runs.

use std::collections::BTreeSet;

use crate::cluster::{Cluster, Joining, StrandedAttempt, Sweep, WorkerState};
use crate::id::{AttemptId, Now, WorkerId};
use crate::leader::{Contact, Leader, Time};
use crate::messages::command::Command;
use crate::messages::order::WorkerStatus;
use crate::model::hold::{Cordon, machine_of};
use crate::model::trial_values::ValuesAtLoss;
use crate::model::worker::WorkerInfo;

/// An attempt that a lost worker may still be running. A new leader only knows such attempts for
/// trials that run in place, because these trials cannot start elsewhere.
#[derive(Clone, Debug)]
pub(in crate::leader) struct Stranded {
    attempt: StrandedAttempt,
    pub(in crate::leader) since: Now,
    /// The trial's values when the loss was applied. They are needed to overrule a restart.
    values: Option<ValuesAtLoss>,
}

impl Leader {
    /// The earlier process of a new worker, if that process has cordons. Call this before
    /// [`Leader::record_return`].
    pub(in crate::leader) fn cordoned_predecessor(
        &self,
        cluster: &Cluster,
        info: &WorkerInfo,
        replaces: Option<WorkerId>,
    ) -> Option<WorkerId> {
        if cluster.cordons().is_empty() || cluster.worker(info.worker).is_some() {
            return None;
        }

        let is_disconnected = |id| self.contact(id).is_none_or(|contact| !contact.connected);
        // A machine may have several workers. A new worker only inherits from another worker of its
        // machine if the leader knows neither the new worker nor the process that it replaces.
        let is_known = |id: WorkerId| {
            cluster.worker(id).is_some() || self.absent_workers(cluster).any(|w| w.worker == id)
        };
        let has_known_past = is_known(info.worker) || replaces.is_some_and(is_known);

        // The lower the rank, the more certain it is that a cordon was meant for this worker.
        let rank = |cordon: &Cordon| match cordon.worker {
            id if id == info.worker => Some(0),
            id if Some(id) == replaces => Some(1),
            id if is_disconnected(id) && cordon.name == info.name => Some(2),
            id if is_disconnected(id) && !has_known_past && cordon.machine == machine_of(info) => {
                Some(3)
            }
            _ => None,
        };

        let (_, best) = cluster
            .cordons()
            .iter()
            .filter_map(|cordon| Some((rank(cordon)?, cordon.worker)))
            .min()?;
        (best != info.worker).then_some(best)
    }

    /// Remembers the attempts of a worker that is about to be removed.
    pub(in crate::leader) fn record_stranded(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: &WorkerState,
    ) {
        let mut seen = BTreeSet::new();
        let mut stranded = Vec::new();
        for (_, member) in worker.attempts() {
            let id = member.without_member();
            if seen.insert(id)
                && let Some(attempt) = cluster.stranded_attempt(id, worker.id())
            {
                stranded.push(Stranded {
                    attempt,
                    since: time.now,
                    values: None,
                });
            }
        }
        self.stranded.insert(worker.id(), stranded);
    }

    /// Remembers the values of the trials of a worker that has just been removed. Only now are all
    /// its events applied, and no restart has reported anything yet.
    pub(in crate::leader) fn record_values_at_loss(&mut self, cluster: &Cluster, worker: WorkerId) {
        for stranded in self.stranded.get_mut(&worker).into_iter().flatten() {
            if cluster.can_resume(stranded.attempt.id) {
                stranded.values = cluster.values_at_loss(stranded.attempt.id.trial);
            }
        }
    }

    /// Takes over the stranded attempts that are in the replicated state.
    pub(in crate::leader) fn adopt_stranded(&mut self, time: Time, cluster: &Cluster) {
        for attempt in cluster.sweeps().flat_map(Sweep::resumable_in_place) {
            if let Some((_, place)) = attempt.members.first() {
                let stranded = Stranded {
                    attempt: attempt.clone(),
                    since: time.now,
                    values: None,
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

    /// The attempts that a lost worker still has, and that the state allows the worker to keep.
    fn resumable<'a>(
        &'a self,
        cluster: &'a Cluster,
        worker: WorkerId,
        status: &'a WorkerStatus,
    ) -> impl Iterator<Item = &'a Stranded> {
        let is_resumable = move |attempt: &StrandedAttempt| {
            let mut members = attempt.members.iter();
            members.all(|(member, _)| status.attempts.contains(member))
                && (cluster.can_resume_stranded(attempt) || cluster.can_reinstate_stranded(attempt))
        };
        self.stranded
            .get(&worker)
            .into_iter()
            .flatten()
            .filter(move |stranded| is_resumable(&stranded.attempt))
    }

    /// Removes the attempts that a worker may keep from its status, so that the leader does not
    /// stop them while the worker rejoins.
    pub(in crate::leader) fn hide_resumable(
        &self,
        cluster: &Cluster,
        worker: WorkerId,
        status: &mut WorkerStatus,
    ) {
        let resumable: Vec<AttemptId> = self
            .resumable(cluster, worker, status)
            .map(|stranded| stranded.attempt.id)
            .collect();
        let is_resumable = |id: AttemptId| resumable.contains(&id.without_member());
        status.attempts.retain(|id| !is_resumable(*id));
        status.uploading.retain(|upload| !is_resumable(upload.id));
    }

    /// The commands that follow the `Join` of a worker in its log entry. Forgets the attempts that
    /// lose against a restart, so that they are stopped at once.
    pub(in crate::leader) fn rejoin_commands(
        &mut self,
        time: Time,
        cluster: &Cluster,
        info: &WorkerInfo,
    ) -> Vec<Command> {
        let Some(contact) = self.contact(info.worker) else {
            return vec![];
        };

        let inherit_cordons = |from| Command::InheritCordons {
            from,
            to: info.worker,
            name: info.name.clone(),
        };
        let mut commands: Vec<Command> = contact
            .predecessor
            .map(inherit_cordons)
            .into_iter()
            .collect();
        commands.extend(cluster.cordon_gpus_of(&Joining {
            info,
            predecessor: contact.predecessor,
            is_restart: contact.status.replaces.is_some(),
        }));

        let lost_predecessor = contact.lost_predecessor;
        if let Some(worker) = lost_predecessor {
            commands.push(Command::ForgetLoss { worker });
        }

        let mut losers = BTreeSet::new();
        for stranded in self.resumable(cluster, info.worker, &contact.status) {
            match self.give_back(time, cluster, contact, stranded) {
                Some(command) => commands.push(command),
                None => _ = losers.insert(stranded.attempt.id),
            }
        }

        if let Some(worker) = lost_predecessor {
            self.forget_loss(worker);
        }
        if let Some(all) = self.stranded.get_mut(&info.worker) {
            all.retain(|stranded| !losers.contains(&stranded.attempt.id));
        }
        commands
    }

    /// The command that lets a returning worker keep an attempt. `None` if a restart has won.
    fn give_back(
        &self,
        time: Time,
        cluster: &Cluster,
        contact: &Contact,
        stranded: &Stranded,
    ) -> Option<Command> {
        let attempt = &stranded.attempt;
        let members = attempt.members.clone();
        let at = time.wall;

        // A start that is already proposed is applied before this command.
        let mut starts = self.proposed_starts();
        let can_resume = cluster.can_resume(attempt.id);
        let has_restarted = !can_resume || starts.any(|(trial, _)| *trial == attempt.id.trial);
        if has_restarted
            && self.is_ahead(time, cluster, contact, attempt)
            && let Some(values) = stranded.values.clone()
        {
            return Some(Command::ResumeAttempt {
                members,
                values: Some(values),
                at,
            });
        }

        can_resume.then_some(Command::ResumeAttempt {
            members,
            values: None,
            at,
        })
    }
}
