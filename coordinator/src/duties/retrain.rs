//! Retrains deployed models after an alert.

use std::path::PathBuf;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::config::retrainer::Retrainer;
use crate::tracking::runs::Runs;

/// The retrainings of one leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Retrainings {
    pub(crate) retrainer: Retrainer,
    /// The data directory.
    pub(crate) data: PathBuf,
    /// Interrupts all of them.
    pub(crate) stop: CancellationToken,
}

impl Retrainings {
    /// Starts to retrain the model of a deployment, or continues if that was interrupted. Does nothing if it is already being retrained.
    pub(crate) fn start(&self, deployment: &str) {
        let name = deployment.to_owned();
        if !self.retrainer.running().insert(name.clone()) {
            return;
        }
        let Retrainings {
            retrainer,
            data,
            stop,
        } = self.clone();
        // It has a thread of its own, because joining feature views may compute for a long time.
        tokio::task::spawn_blocking(move || {
            let retraining = stop.run_until_cancelled((retrainer.retrain)(data, name.clone()));
            if let Some(Err(error)) = Handle::current().block_on(retraining) {
                tracing::warn!(name, error, "cannot retrain the model of a deployment");
            }
            retrainer.running().remove(&name);
        });
    }

    /// Continues retraining that was interrupted by a restart of the coordinator.
    pub(crate) async fn resume(self, runs: Runs) {
        let deployments = runs.read(bonfire_records::deployments).await;
        for deployment in deployments.unwrap_or_default() {
            if !deployment.retraining.is_empty() {
                self.start(&deployment.name);
            }
        }
    }
}
