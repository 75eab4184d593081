//! The dead machines, and the alerts that webhooks know. Both outlast a leader.

use std::collections::BTreeMap;

use crate::cluster::{Cluster, Outcome};
use crate::id::{WallMs, WorkerId};
use crate::messages::effect::Refusal;
use crate::model::alert::{LostWorker, SentAlertId};
use crate::model::worker::WorkerInfo;

/// Beyond this number, the oldest lost worker is forgotten.
const LOST_WORKERS_MAX: usize = 1_000;

impl Cluster {
    /// The lost workers that have neither come back nor been removed, oldest first. Workers of
    /// pools are not among them.
    pub fn lost_workers(&self) -> &[LostWorker] {
        &self.lost_workers
    }

    /// The alerts that webhooks have accepted, and whose ends the webhooks do not know yet.
    pub fn sent_alerts(&self) -> &BTreeMap<SentAlertId, String> {
        &self.sent_alerts
    }

    pub(in crate::cluster) fn record_loss(
        &mut self,
        worker: WorkerId,
        reason: String,
        at: WallMs,
    ) -> Outcome {
        let state = self.worker(worker).ok_or(Refusal::NoSuchWorker)?;
        let info = state.info.clone();
        self.forget_losses_of(&info);

        let lost = &mut self.lost_workers;
        lost.push(LostWorker { info, reason, at });
        if lost.len() > LOST_WORKERS_MAX {
            lost.remove(0);
        }
        Ok(vec![])
    }

    pub(in crate::cluster) fn forget_loss(&mut self, worker: WorkerId) {
        let lost = &mut self.lost_workers;
        lost.retain(|lost| lost.info.worker != worker);
    }

    /// Forgets the losses of this worker, and of earlier processes with its name.
    pub(in crate::cluster) fn forget_losses_of(&mut self, info: &WorkerInfo) {
        let lost = &mut self.lost_workers;
        lost.retain(|lost| lost.info.worker != info.worker && lost.info.name != info.name);
    }

    pub(in crate::cluster) fn record_alert(&mut self, id: SentAlertId, alert: Option<String>) {
        match alert {
            Some(alert) => self.sent_alerts.insert(id, alert),
            None => self.sent_alerts.remove(&id),
        };
    }
}
