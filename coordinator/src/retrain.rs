//! Retrains deployed models after an alert, by running `bonfire deployment retrain` as a child process.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::process::Command;

use crate::context::Context;

/// The names of the deployments whose models are being retrained.
fn retraining() -> MutexGuard<'static, BTreeSet<String>> {
    static NAMES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts to retrain the model of a deployment, or continues if that was interrupted. Does nothing if it is already being retrained.
pub(crate) fn start(context: &Context, deployment: &str) {
    let (name, stop) = (deployment.to_owned(), context.stop.clone());
    if !retraining().insert(name.clone()) {
        return;
    }
    let started = std::env::current_exe().and_then(|program| {
        Command::new(program)
            .args(["deployment", "retrain", deployment, "--quiet", "--data"])
            .arg(&*context.data)
            .env_remove("BONFIRE_COORDINATOR")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
    });
    tokio::spawn(async move {
        match started {
            Ok(mut child) => tokio::select! {
                () = stop.cancelled() => {}
                ended = child.wait() => tracing::info!(name, ?ended, "the retraining process has ended"),
            },
            Err(error) => tracing::warn!(name, %error, "cannot start to retrain the model"),
        }
        retraining().remove(&name);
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
