//! Records in the log what the leader knows about interrupted in-place trials. Such a trial writes
//! into a folder of its user, so it must never run twice at once, or start over on its own files.
//! `cluster/attempt/in_place_restart.rs` uses these records to decide whether such a trial may
//! start again.

use std::collections::{BTreeMap, BTreeSet};

use super::{Action, Leader, Pending, Time};
use crate::cluster::{Cluster, Sweep, SweepState};
use crate::id::{AttemptId, SweepId, WorkerId};
use crate::messages::command::Command;
use crate::messages::order::WorkerStatus;
use crate::model::fault::{AttemptEnd, Blame};

impl Leader {
    /// The command that must come before the removal of a worker that runs in-place trials.
    pub(super) fn guard_in_place_loss(
        &mut self,
        cluster: &Cluster,
        worker: WorkerId,
    ) -> Option<Command> {
        let started = cluster.attempts_on(worker).map(|id| id.trial);
        let starts = self.proposed_starts();
        let proposed = starts
            .filter(|(_, place)| place.worker == worker)
            .map(|(trial, _)| *trial);
        let sweeps: BTreeSet<SweepId> = started
            .chain(proposed)
            .map(|trial| trial.sweep)
            .filter(|id| cluster.sweep(*id).is_some_and(Sweep::restarts_in_place))
            .collect();
        if sweeps.is_empty() {
            return None;
        }

        self.unconfirmed.entry(worker).or_default().extend(sweeps);
        Some(Command::StrandInPlace { worker })
    }

    /// The command that must come before the reported end of a member, if the member's trial would
    /// otherwise restart without a user asking for that.
    ///
    /// - `earlier_commands`: the earlier commands of the log entry.
    pub(super) fn guard_in_place_end(
        &self,
        cluster: &Cluster,
        worker: WorkerId,
        member: AttemptId,
        end: &AttemptEnd,
        earlier_commands: &[Command],
    ) -> Option<Command> {
        let sweep = cluster
            .sweep(member.trial.sweep)
            .filter(|sweep| sweep.restarts_in_place())?;
        let trial = cluster.current(member)?;
        let id = member.without_member();
        let is_excuse = |command: &Command| matches!(command, Command::Excuse { id: other, .. } if *other == id);

        let is_interrupted = match end {
            AttemptEnd::Reached => false,
            // After a pause, the sweep continues only when a user says so.
            AttemptEnd::Yielded | AttemptEnd::Stopped => {
                sweep.state == SweepState::Running
                    && !trial.is_failing()
                    && sweep.would_overwrite(trial)
                    && !trial.is_ending()
            }
            AttemptEnd::Lost(_) => sweep.would_overwrite(trial),
            // A failure may cost the trial its last checkpoint. Only infrastructure failures and
            // excused failures count here: other failures are retried only as often as
            // `retry.attempts` asks.
            AttemptEnd::Failed { failure, .. } => {
                failure.fault().blame == Blame::Infra || earlier_commands.iter().any(is_excuse)
            }
        };

        let is_unstarted = self
            .contact(worker)
            .is_some_and(|contact| contact.status.unstarted.contains(&member));
        (is_interrupted && !is_unstarted).then_some(Command::InterruptInPlace { id })
    }

    /// Confirms the end of the attempts that a heartbeat proves to have ended:
    ///
    /// - the attempts that the sender no longer has, if the sender was declared lost;
    /// - all attempts of the sender's predecessor, because the sender has killed their processes.
    pub(super) fn confirm_ends(
        &mut self,
        time: Time,
        cluster: &Cluster,
        sender: WorkerId,
        status: &WorkerStatus,
    ) -> Option<Action> {
        // If the predecessor still answers, the sender's data directory is only a copy.
        let predecessor = status
            .replaces
            .filter(|id| self.contact(*id).is_none_or(|contact| !contact.answers()));
        let mut commands = Vec::new();

        for worker in predecessor.into_iter().chain([sender]) {
            if self.has_pending_worker_change(worker) {
                continue;
            }
            let Some(sweeps) = self.unconfirmed.get(&worker) else {
                continue;
            };

            let stranded: Vec<AttemptId> = sweeps
                .iter()
                .filter_map(|id| cluster.sweep(*id))
                .flat_map(Sweep::stranded_in_place)
                .filter_map(|(host, id)| (host == worker).then_some(id))
                .collect();
            if stranded.is_empty() {
                self.unconfirmed.remove(&worker);
            }

            let has_ended = |id: &AttemptId| {
                status
                    .attempts
                    .iter()
                    .all(|member| member.without_member() != *id)
            };

            let at = time.wall;
            commands.extend(
                stranded
                    .into_iter()
                    .filter(has_ended)
                    .map(|id| Command::ConfirmEnd { id, worker, at }),
            );
        }

        self.propose_if_any(commands)
    }

    /// Confirms the end of all attempts of a worker that has exited and left no process behind.
    pub(super) fn confirm_all_ends(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
    ) -> Option<Action> {
        let sweeps = self
            .unconfirmed
            .get(&worker)?
            .iter()
            .filter_map(|id| cluster.sweep(*id));
        let stranded = sweeps.flat_map(Sweep::stranded_in_place).map(|(_, id)| id);

        // The worker's removal may be proposed, but not applied yet.
        let running = cluster.attempts_on(worker).map(AttemptId::without_member);

        let commands = stranded
            .chain(running)
            .map(|id| Command::ConfirmEnd {
                id,
                worker,
                at: time.wall,
            })
            .collect();
        Some(self.propose(commands, Pending::default()))
    }
}

/// For each lost worker, the in-place sweeps of which it may still be running a trial.
pub(super) fn unconfirmed_sweeps(cluster: &Cluster) -> BTreeMap<WorkerId, BTreeSet<SweepId>> {
    let mut sweeps = BTreeMap::<WorkerId, BTreeSet<SweepId>>::new();
    for (worker, id) in cluster.sweeps().flat_map(Sweep::stranded_in_place) {
        sweeps.entry(worker).or_default().insert(id.trial.sweep);
    }
    sweeps
}
