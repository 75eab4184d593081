//! Remembers lost workers for a while, so that users see what has happened. A new leader does not know those of the last one.

use super::{Leader, Time};
use crate::cluster::{Cluster, WorkerState};
use crate::id::{Now, WallMs, WorkerId};
use crate::job::JOB_LABEL;
use crate::order::WorkerInfo;

const REMEMBERED_MS: u64 = 3_600_000;
/// Maximum number of remembered workers. The oldest ones are forgotten.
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
}

#[derive(Clone, Debug, PartialEq)]
pub struct LostWorker {
    pub info: WorkerInfo,
    pub loss: Loss,
    pub at: WallMs,
    since: Now,
}

impl Leader {
    /// The workers that were lost recently and have not come back, oldest first. Not those that have left as planned, or were
    /// started again.
    pub fn lost_workers<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = &'a LostWorker> {
        let lost = self.lost.iter();
        lost.filter(|lost| cluster.worker(lost.info.worker).is_none())
    }

    pub(super) fn forget_loss(&mut self, worker: WorkerId) {
        self.lost.retain(|lost| lost.info.worker != worker);
    }

    pub(super) fn record_loss(&mut self, time: Time, worker: &WorkerState, loss: Loss) {
        self.forget_loss(worker.id());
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

    pub(super) fn forget_old_losses(&mut self, time: Time) {
        self.lost
            .retain(|lost| time.now.since(lost.since) < REMEMBERED_MS);
    }
}
