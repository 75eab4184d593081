//! The folder with the working directory of a trial. It has the same path at each start, because programs write absolute paths into their
//! checkpoints. So only one attempt may have it at a time.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::order::StartOrder;
use tokio::sync::OwnedMutexGuard;

use super::Loader;
use crate::machine::disk::remove_all;
use crate::protocol::spool::guest_lock;

/// Other members that work in the folder are ended within this time, unless their worker hangs.
const GUEST_WAIT_MAX: Duration = Duration::from_secs(60);
const GUEST_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A lock for each folder that an attempt has or waits for.
pub(super) type FolderLocks = Arc<Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>>;

/// Dropping it deletes the folder, and then lets the next attempt have it.
pub struct TrialFolder {
    pub(super) path: PathBuf,
    lock: Option<OwnedMutexGuard<()>>,
}

impl Loader {
    /// Waits while an earlier attempt of the trial still runs here, or uploads its files.
    pub(super) async fn take_folder(&self, order: &StartOrder) -> TrialFolder {
        // Members are counted on this worker, so that the first one has the same path whatever its rank is.
        let is_before = |number: u16| number < order.id.attempt.member();
        let members = order.members.iter();
        let before = members.filter(|m| m.slot.worker == self.host.worker && is_before(m.number));
        // Unlike the id of the trial, its name stays when the fleet is restored.
        let trial = Digest::of(order.label.as_bytes()).short();
        let name = format!("trial-{trial}-{}", before.count());
        let path = self.host.spool.join(name);
        let lock = {
            let mut locks = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(path.clone()).or_default())
        };
        let lock = Some(lock.lock_owned().await);
        TrialFolder { path, lock }
    }
}

impl Drop for TrialFolder {
    fn drop(&mut self) {
        let (path, lock) = (self.path.clone(), self.lock.take());
        // What is left after an error is moved away by the next attempt, or deleted by the next start of the worker.
        let _ = std::thread::Builder::new().spawn(move || {
            wait_for_guests(&path);
            let _ = remove_all(&path);
            drop(lock);
        });
    }
}

/// Their programs would otherwise write into the folder of the next attempt.
fn wait_for_guests(folder: &Path) {
    let Ok(lock) = File::open(guest_lock(folder)) else {
        return;
    };
    let since = Instant::now();
    while matches!(lock.try_lock(), Err(TryLockError::WouldBlock))
        && since.elapsed() < GUEST_WAIT_MAX
    {
        std::thread::sleep(GUEST_CHECK_INTERVAL);
    }
}
