//! Records which sweeps are sent to an MLflow server.

use crate::cluster::{Cluster, Outcome, Sweep};
use crate::id::{Digest, SweepId};
use crate::model::mlflow::MlflowRecord;

impl Sweep {
    /// `None` if the sweep was never meant for an MLflow server.
    pub fn mlflow(&self) -> Option<&MlflowRecord> {
        self.mlflow.as_ref()
    }

    /// A digest that changes whenever the sweep gets other results. `None` while the sweep runs.
    ///
    /// - `report_batches`: how many batches of metrics the sweep's trials have reported. The last
    ///   batch of a trial may arrive after the trial's end.
    pub fn results_revision(&self, report_batches: u64) -> Option<Digest> {
        if self.state.name() == "running" || !self.running.is_empty() {
            return None;
        }

        let progress = (self.next, self.last_event, &self.counts, report_batches);
        let parts = (self.state.name(), self.ended, &self.spec_text, progress);
        let bytes = postcard::to_vec(&parts).expect("plain data can be written to a vector");
        Some(Digest::of(&bytes))
    }
}

impl Cluster {
    pub(in crate::cluster) fn record_mlflow(
        &mut self,
        id: SweepId,
        record: MlflowRecord,
    ) -> Outcome {
        self.sweep_mut(id)?.mlflow = Some(record);
        Ok(vec![])
    }
}
