//! The function with which a coordinator retrains deployed models.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Trains a new version of a deployed model, and starts its rollout.
pub type Retraining = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// Starts retrainings. They read rows and weights, which this crate cannot, so the program around it provides the function.
#[derive(Clone, Debug)]
pub struct Retrainer {
    pub(crate) retrain: fn(PathBuf, String) -> Retraining,
    /// The names of the deployments whose models are being retrained.
    running: Arc<Mutex<BTreeSet<String>>>,
}

impl Retrainer {
    /// `retrain` gets the data directory of the leader, and the name of the deployment.
    pub fn new(retrain: fn(PathBuf, String) -> Retraining) -> Retrainer {
        let running = Arc::default();
        Retrainer { retrain, running }
    }

    pub(crate) fn running(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartialEq for Retrainer {
    fn eq(&self, other: &Retrainer) -> bool {
        Arc::ptr_eq(&self.running, &other.running)
    }
}

impl Eq for Retrainer {}
