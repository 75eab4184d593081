//! Remembers lost workers for a while, so that users see what has happened, and trials that need
//! these workers wait. A new leader does not know which workers the previous leader has lost.

use crate::cluster::{Cluster, WorkerState};
use crate::id::{Now, WallMs, WorkerId};
use crate::leader::{Leader, Time};
use crate::model::allocation::JOB_LABEL;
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
    #[error("it did not connect after the coordinator had started or taken over: see its log")]
    NeverConnected,
    #[error("its job was killed, or cut off from the coordinator")]
    JobEnded,
    #[error("it was silent, and a drain has ended the wait")]
    GivenUp,
}

#[derive(Clone, Debug, PartialEq)]
pub struct LostWorker {
    pub info: WorkerInfo,
    pub loss: Loss,
    pub at: WallMs,
    since: Now,
}

/// A worker that was lost or has left, and may come back.
#[derive(Clone, Debug)]
pub(in crate::leader) struct AbsentWorker {
    info: WorkerInfo,
    since: Now,
}

impl Leader {
    /// The workers that were lost recently and have not come back, oldest first. Leaves out workers
    /// that have left as planned or were restarted.
    pub fn lost_workers<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = &'a LostWorker> {
        self.lost
            .iter()
            .filter(|lost| cluster.worker(lost.info.worker).is_none())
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

    pub(in crate::leader) fn forget_loss(&mut self, worker: WorkerId) {
        self.lost.retain(|lost| lost.info.worker != worker);
    }

    pub(in crate::leader) fn record_loss(&mut self, time: Time, worker: &WorkerState, loss: Loss) {
        self.forget_loss(worker.id());
        self.record_absent(time, worker.info.clone());
        let is_job = worker.info.labels.contains_key(JOB_LABEL);
        self.lost.push_back(LostWorker {
            info: worker.info.clone(),
            loss: if is_job { Loss::JobEnded } else { loss },
            at: time.wall,
            since: time.now,
        });
        if self.lost.len() > REMEMBERED_MAX {
            self.lost.pop_front();
        }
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
