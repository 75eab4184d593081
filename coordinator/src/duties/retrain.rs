//! Retrains deployed models after an alert.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::Handle;

use crate::api::context::Context;

/// Trains a new version of a deployed model, and starts its rollout.
pub type Retraining = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// Starts retrainings. They read rows and weights, which this crate cannot, so the program around it provides the function.
#[derive(Clone, Debug)]
pub struct Retrainer {
    retrain: fn(PathBuf, String) -> Retraining,
    /// The names of the deployments whose models are being retrained.
    running: Arc<Mutex<BTreeSet<String>>>,
}

impl Retrainer {
    /// `retrain` gets the data directory of the leader, and the name of the deployment.
    pub fn new(retrain: fn(PathBuf, String) -> Retraining) -> Retrainer {
        let running = Arc::default();
        Retrainer { retrain, running }
    }

    fn running(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialEq for Retrainer {
    fn eq(&self, other: &Retrainer) -> bool {
        Arc::ptr_eq(&self.running, &other.running)
    }
}

impl Eq for Retrainer {}

/// Starts to retrain the model of a deployment, or continues if that was interrupted. Does nothing if it is already being retrained.
pub(crate) fn start(context: &Context, deployment: &str) {
    let (name, data, stop) = (
        deployment.to_owned(),
        context.data.to_path_buf(),
        context.stop.clone(),
    );
    let retrainer = context.retrainer.clone();
    let Some(retrainer) = retrainer.filter(|one| one.running().insert(name.clone())) else {
        return;
    };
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
pub(crate) async fn resume(context: Context) {
    let deployments = context.runs.read(bonfire_records::deployments).await;
    for deployment in deployments.unwrap_or_default() {
        if !deployment.retraining.is_empty() {
            start(&context, &deployment.name);
        }
    }
}
