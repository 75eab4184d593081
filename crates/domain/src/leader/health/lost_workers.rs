//! Remembers lost workers, so that users see what has happened, and trials that need these workers
//! wait. Dead machines are recorded in the log. Of all else here, a new leader knows nothing.

use crate::cluster::{Cluster, WorkerState};
use crate::id::{Now, WorkerId};
use crate::leader::{Leader, Time};
use crate::messages::command::{Admission, Command};
use crate::model::alert::LostWorker;
use crate::model::allocation::JOB_LABEL;
use crate::model::hold::machine_of;
use crate::model::worker::WorkerInfo;

const REMEMBERED_MS: u64 = 3_600_000;
/// For this long, a worker that was lost or has left is expected to come back.
const EXPECTED_BACK_MS: u64 = 24 * 3_600_000;
/// Maximum number of remembered workers. The oldest entries are forgotten first.
const REMEMBERED_MAX: usize = 100;

/// Why a worker was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    #[error("it sent nothing for {} s: check its machine and the network", *ms as f64 / 1e3)]
    Silent { ms: u64 },
    #[error("its connection ended, and it did not come back: see its log, and start it again")]
    Disconnected,
    #[error(
        "it did not connect after the coordinator had started or taken over, so it has died, is cut off, or was stopped while no coordinator answered: see its log"
    )]
    NeverConnected,
    #[error("its job was killed, or cut off from the coordinator")]
    JobEnded,
    #[error("it was silent, and a drain has ended the wait")]
    GivenUp,
}

/// A worker that this leader has lost.
#[derive(Clone, Debug)]
pub(in crate::leader) struct RecentLoss {
    worker: LostWorker,
    since: Now,
    /// Whether users should see the worker, although the log does not record its loss.
    is_listed: bool,
}

/// A worker that was lost or has left, and may come back.
#[derive(Clone, Debug)]
pub(in crate::leader) struct AbsentWorker {
    info: WorkerInfo,
    since: Now,
}

impl Leader {
    /// The dead machines, and then the recent losses that the log does not have, such as those of
    /// pools. Leaves out workers that have left as planned or were restarted.
    pub fn lost_workers<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = &'a LostWorker> {
        let listed = self.lost.iter().filter(|loss| loss.is_listed);
        let recent = listed.map(|loss| &loss.worker);
        let all = cluster.lost_workers().iter().chain(recent);
        all.filter(|lost| cluster.worker(lost.info.worker).is_none())
    }

    /// The workers that were lost or have left, and may come back. Leaves out workers that run as
    /// jobs, because their pools report which workers they can provide.
    pub fn absent_workers<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = &'a WorkerInfo> {
        self.absent
            .iter()
            .map(|worker| &worker.info)
            .filter(|info| cluster.worker(info.worker).is_none())
    }

    pub(in crate::leader) fn record_absent(&mut self, time: Time, info: WorkerInfo) {
        if !info.labels.contains_key(JOB_LABEL) {
            self.absent.retain(|worker| worker.info.name != info.name);
            self.absent.push_back(AbsentWorker {
                info,
                since: time.now,
            });
        }
        if self.absent.len() > REMEMBERED_MAX {
            self.absent.pop_front();
        }
    }

    /// Records that a worker is back. A restarted worker has a new id, but its name or its data
    /// directory identifies the earlier worker.
    pub(in crate::leader) fn record_return(
        &mut self,
        time: Time,
        info: &WorkerInfo,
        replaces: Option<WorkerId>,
    ) {
        let count = self.absent.len();
        self.absent.retain(|earlier| {
            earlier.info.name != info.name && Some(earlier.info.worker) != replaces
        });
        // The worker counts as absent until its join is in the log. Otherwise trials that wait for
        // the worker would take a mix of GPU models in the meantime.
        if self.absent.len() < count || replaces.is_some() {
            self.record_absent(time, info.clone());
        }
    }

    /// The lost worker whose place a new worker with another name takes. The new worker has the
    /// same data directory, or has a new data directory on the same host.
    pub(in crate::leader) fn lost_predecessor(
        &self,
        cluster: &Cluster,
        info: &WorkerInfo,
        replaces: Option<WorkerId>,
    ) -> Option<WorkerId> {
        // A recent loss may not be in the log yet.
        let recent = self.lost.iter().map(|loss| &loss.worker);
        let machines: Vec<&WorkerInfo> = recent
            .chain(cluster.lost_workers())
            .map(|lost| &lost.info)
            .filter(|lost| !lost.labels.contains_key(JOB_LABEL))
            .collect();

        let is_known = cluster.worker(info.worker).is_some()
            || machines.iter().any(|lost| lost.worker == info.worker);
        let is_predecessor = |lost: &&WorkerInfo| match replaces {
            Some(replaced) => lost.worker == replaced,
            None => !is_known && machine_of(lost) == machine_of(info),
        };
        let predecessor = machines.into_iter().find(is_predecessor)?;
        Some(predecessor.worker)
    }

    pub(in crate::leader) fn forget_loss(&mut self, worker: WorkerId) {
        self.lost.retain(|loss| loss.worker.info.worker != worker);
    }

    /// An operator has removed the worker, so no trial waits for the worker any longer.
    pub(in crate::leader) fn forget_worker(&mut self, worker: WorkerId) {
        self.forget_loss(worker);
        self.absent.retain(|absent| absent.info.worker != worker);
    }

    /// Returns the command that records a dead machine, if the worker may be one.
    pub(in crate::leader) fn record_loss(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: &WorkerState,
        loss: Loss,
    ) -> Option<Command> {
        self.forget_loss(worker.id());
        self.record_absent(time, worker.info.clone());
        let is_job = worker.info.labels.contains_key(JOB_LABEL);
        // The worker had handed over all its trials, but this leader has not heard its goodbye.
        let has_left = worker.admission == Admission::Draining && worker.attempts().count() == 0;
        let is_dead = !is_job && !has_left && !self.has_successor(cluster, worker);

        let reason = if is_job { Loss::JobEnded } else { loss }.to_string();
        self.lost.push_back(RecentLoss {
            worker: LostWorker {
                info: worker.info.clone(),
                reason: reason.clone(),
                at: time.wall,
            },
            since: time.now,
            is_listed: is_job,
        });
        if self.lost.len() > REMEMBERED_MAX {
            self.lost.pop_front();
        }

        is_dead.then_some(Command::RecordLoss {
            worker: worker.id(),
            reason,
            at: time.wall,
        })
    }

    /// Whether the machine came back with a new data directory while the leader still waited for
    /// its earlier worker.
    fn has_successor(&self, cluster: &Cluster, worker: &WorkerState) -> bool {
        let last_heard = self.contact(worker.id()).and_then(|c| c.last_heard);
        let mut later = cluster.workers().filter(|w| w.joined > worker.joined);
        later.any(|other| {
            // A host may have several workers with default names. Those that ran at the same time
            // do not replace each other.
            let is_on_same_host = machine_of(&other.info) == machine_of(&worker.info);
            other.info.name == worker.info.name
                || (is_on_same_host && last_heard.is_some_and(|at| other.joined > at))
        })
    }

    pub(in crate::leader) fn forget_old_losses(&mut self, time: Time) {
        self.lost
            .retain(|lost| time.now.since(lost.since) < REMEMBERED_MS);
        self.absent
            .retain(|worker| time.now.since(worker.since) < EXPECTED_BACK_MS);
        self.stranded.retain(|worker, attempts| {
            self.unconfirmed.contains_key(worker)
                || attempts
                    .iter()
                    .any(|attempt| time.now.since(attempt.since) < EXPECTED_BACK_MS)
        });
    }
}
