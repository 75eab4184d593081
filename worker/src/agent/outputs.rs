//! Manages outputs: the files that programs have written. An output is deleted only if the fleet
//! has stored it, a person has asked for its deletion, or its trial has lost in a search. All other
//! outputs stay on this worker.
//!
//! `list` finds the outputs, `selection` decides what happens to each file, and `store` uploads the
//! selected files. These steps produce the proofs (see `permission`) that `AttemptFolders::delete`
//! requires. `retained_folders` repeats the steps for files that have stayed on the worker, and for
//! files that `recovery` finds after a crash.
//!
//! A *delivery* is the message that tells the coordinator which outputs were uploaded, and which
//! were not. A *record* is a file that says which attempt has written a folder.

mod calls;
mod details;
mod folder;
mod full_disk;
mod links;
mod list;
mod permission;
mod recovery;
mod retained_folders;
mod selection;
mod store;
mod unstored_checkpoints;
mod upload;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::model::outputs::{Delivery, Writer, WriterStatus};
use bonfire_launch::secrets::secrets_of;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot, watch};
use tokio_util::task::TaskTracker;

pub(super) use self::calls::request_policy;
pub use self::folder::{AttemptFolders, OutputRecord};
pub use self::full_disk::FullDiskCause;
use self::permission::{DeletionPermits, Permission};
pub use self::recovery::{
    TRIAL_PREFIX, delete_outputs_of_sweep, hand_over_outputs, own_trial_folder, tidy_folder,
};
use bonfire_runtime::machine;
use bonfire_runtime::protocol::spool::packed_checkpoints;

use self::store::FolderStoreTask;
use self::upload::RefusedFile;
use super::blobs::fetcher::{BlobFetcher, FetchError};
use crate::config::WorkerConfig;

/// How long to wait for the attempt's other members that work in the same folder. They are stopped
/// within this time, unless their worker hangs.
const OTHER_MEMBERS_WAIT_MAX: Duration = Duration::from_secs(60);
const OTHER_MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Storing is retried because it can fail temporarily. The coordinator refuses a delivery while it
/// is deleting an identical blob. It also refuses an upload while another member is still writing
/// the file.
const STORE_TRIES_MAX: u32 = 3;

/// Stores the outputs of programs in the fleet, and manages the outputs that stay in one data
/// folder. Cheap to clone.
#[derive(Clone)]
pub struct OutputStorage {
    pub fetcher: BlobFetcher,
    data_folder: PathBuf,
    /// The name of the worker's machine.
    machine: String,
    /// Whether the worker exits when it is idle, so that its disk may disappear.
    is_temporary: bool,
    /// See [`OutputRecord::fleet`].
    fleet: String,
    /// See [`OutputRecord::seal`].
    seal_key: Digest,
    belongs_to_account: bool,
    last_full_disk: full_disk::LastFullDisk,
    last_tries: Arc<Mutex<retained_folders::StoreTriesByFolder>>,
    is_storing: Arc<AtomicBool>,
    /// See [`OutputStorage::space_alert`].
    space_alert: watch::Sender<Option<String>>,
    deletions: TaskTracker,
}

/// The folder of a running attempt. Dropping this value deletes nothing, and frees the path for the
/// trial's next attempt.
pub struct LockedTrialFolder {
    pub folder: AttemptFolders,
    pub lock: Option<OwnedMutexGuard<()>>,
}

/// The result of storing an attempt's outputs, which the worker reports with the attempt's end.
#[derive(Default)]
pub struct OutputReport {
    /// Lines for the trial's log.
    pub messages: Vec<String>,
    /// Notes about the outputs that could not be delivered to the coordinator.
    pub undelivered: Vec<String>,
    /// Set if the program has failed on a full disk.
    pub full_disk_cause: Option<FullDiskCause>,
    has_failed: bool,
}

impl OutputStorage {
    /// `spool`: the absolute path of the parent of the attempts' folders.
    pub fn new(config: &WorkerConfig, spool: &Path, fetcher: BlobFetcher) -> OutputStorage {
        OutputStorage {
            fetcher,
            data_folder: spool.parent().unwrap_or(spool).to_owned(),
            machine: machine::host_name()
                .or(config.name.clone())
                .unwrap_or_default(),
            is_temporary: config.idle.is_some(),
            fleet: Digest::of(format!("outputs {}", config.token.expose()).as_bytes()).hex(),
            last_full_disk: Default::default(),
            seal_key: Digest::of(format!("seals {}", config.token.expose()).as_bytes()),
            belongs_to_account: false,
            last_tries: Arc::default(),
            is_storing: Arc::default(),
            space_alert: watch::Sender::new(None),
            deletions: TaskTracker::new(),
        }
    }

    /// Returns a copy of this storage that manages the data folder of a user account.
    pub fn of_account(&self, data_folder: PathBuf, fetcher: BlobFetcher) -> OutputStorage {
        OutputStorage {
            data_folder,
            fetcher,
            belongs_to_account: true,
            last_tries: Arc::default(),
            is_storing: Arc::default(),
            space_alert: watch::Sender::new(None),
            ..self.clone()
        }
    }

    /// The value for [`OutputRecord::seal`]. `None` outside the folder of a user account.
    fn seal(&self, Writer { id, trial, .. }: &Writer) -> Option<String> {
        if !self.belongs_to_account {
            return None;
        }
        let text = serde_json::json!([id, trial]).to_string();
        Some(blake3::keyed_hash(&self.seal_key.0, text.as_bytes()).to_string())
    }

    /// Creates the record of an attempt that has not ended yet. `spool` is the attempt's folder.
    pub fn record(
        &self,
        writer: Writer,
        spool: &Path,
        keep: Option<Vec<String>>,
        secrets: Vec<String>,
    ) -> OutputRecord {
        OutputRecord {
            seal: self.seal(&writer),
            writer: Some(writer),
            spool: list::name_of(spool),
            fleet: self.fleet.clone(),
            keep,
            secret_values: digest_of_secrets(&secrets),
            secrets,
            is_cut_short: true,
            ..OutputRecord::default()
        }
    }

    /// Stores the outputs of a program that has ended, and frees the path of its folder.
    ///
    /// - `error`: how the program has failed, if it has.
    /// - `acknowledged`: fires when the coordinator has received the attempt's events. The output
    ///   policy depends on the values and checkpoints in those events.
    pub async fn end(
        self,
        trial_folder: LockedTrialFolder,
        error: Option<String>,
        acknowledged: oneshot::Receiver<()>,
    ) -> OutputReport {
        let LockedTrialFolder { mut folder, lock } = trial_folder;
        let scanned = folder.clone();
        let last_full_disk = self.last_full_disk.clone();
        let FolderScan {
            full_disk_cause,
            is_empty,
        } = blocking(move || scan(scanned, error, &last_full_disk)).await;

        let (permits, report) = if is_empty || acknowledged.await.is_err() {
            (DeletionPermits::none(), OutputReport::default())
        } else {
            self.store_folder(&mut folder).await
        };

        // Wait for the other members in the background. They may be told to stop only after this
        // attempt's end is reported, so a report that waited for them would block them.
        let has_other_members = folder.has_other_members();
        let (moved, has_moved) = oneshot::channel::<()>();
        self.deletions.spawn_blocking(move || {
            let started = Instant::now();
            while folder.has_other_members() && started.elapsed() < OTHER_MEMBERS_WAIT_MAX {
                std::thread::sleep(OTHER_MEMBERS_POLL_INTERVAL);
            }
            let trash = delete(&folder, &permits);
            drop((lock, moved));
            folder::empty_trash(trash);
        });

        if !has_other_members && !is_empty {
            // Wait until the retained files are moved aside, because the notes to the user name
            // the new paths.
            let _ = has_moved.await;
        }

        OutputReport {
            full_disk_cause,
            ..report
        }
    }

    /// Stores the files that the fleet accepts. Returns which files may be deleted.
    async fn store_folder(&self, folder: &mut AttemptFolders) -> (DeletionPermits, OutputReport) {
        let writer = match &folder.record.writer {
            Some(writer) if self.seal(writer) == folder.record.seal => writer.clone(),
            _ => return (DeletionPermits::none(), OutputReport::default()),
        };

        let mut task = FolderStoreTask {
            outputs: self,
            folder,
            writer,
            permits: DeletionPermits::none(),
            messages: Vec::new(),
            has_delivered_part: false,
        };
        let mut result = self.try_to_store(&mut task).await;
        for _ in 1..STORE_TRIES_MAX {
            if result.is_err() {
                result = self.try_to_store(&mut task).await;
            }
        }

        let mut report = OutputReport::default();
        if let Err(error) = result {
            let reason = format!("the worker tries again after this error: {error}");
            let refused: Vec<_> = task
                .undecided()
                .await
                .into_iter()
                .map(|file| RefusedFile {
                    file,
                    reason: reason.clone(),
                })
                .collect();
            let delivery = Delivery {
                left: task.notes_on(&refused),
                ..Delivery::new(task.writer.clone())
            };
            if calls::deliver(&self.fetcher, &delivery).await.is_err() {
                report.undelivered.clone_from(&delivery.left);
            }
            task.messages = delivery.left;
            report.has_failed = true;
        }

        report.messages = task.messages;
        (task.permits, report)
    }

    async fn try_to_store(&self, task: &mut FolderStoreTask<'_>) -> Result<(), FetchError> {
        let policy = calls::request_policy(&self.fetcher, &task.writer, 0).await?;
        let deleted = Permission::by_deletion(task.folder.record.fleet == self.fleet);
        match (policy.standing.clone(), deleted) {
            (WriterStatus::Known(facts), _) => task.store(policy, &facts).await?,
            (WriterStatus::SweepDeleted, Some(permission)) => {
                task.permits = DeletionPermits::Everything(permission)
            }
            // This fleet has none of the attempt's checkpoints, so their files count as outputs.
            (WriterStatus::SweepDeleted | WriterStatus::Unknown, _) => {
                task.folder.record.is_cut_short = true
            }
        }
        Ok(())
    }
}

impl LockedTrialFolder {
    /// Moves aside any files that an earlier attempt has left in the trial's folder, and writes the
    /// record. Must be called before the program starts.
    pub async fn prepare(self) -> io::Result<LockedTrialFolder> {
        blocking(move || {
            if let Some(parent) = self.folder.trial.parent() {
                std::fs::create_dir_all(parent)?;
            }
            recovery::set_aside_leftovers(&self.folder.trial)?;
            self.folder.write_record().map(|()| self)
        })
        .await
    }
}

/// The state of an attempt's folders when its program has ended.
struct FolderScan {
    full_disk_cause: Option<FullDiskCause>,
    /// Whether there is nothing to store.
    is_empty: bool,
}

/// Examines the folders of a program that has ended. `error`: how the program has failed, if it
/// has. Does blocking I/O.
fn scan(
    mut folder: AttemptFolders,
    error: Option<String>,
    last_full_disk: &full_disk::LastFullDisk,
) -> FolderScan {
    let full_disk_cause = error.and_then(|error| last_full_disk.find_cause(&folder, &error));

    // Only the coordinator knows whether later steps need files that came with a step's code.
    let is_empty = !folder.record.is_step
        && packed_checkpoints(&folder.spool).is_empty()
        && folder.rank_parts().is_empty()
        && folder.list().is_empty()
        && folder.links().is_empty();
    if !is_empty {
        // Update the record so that, after a crash during the upload, the user is told that the
        // program had finished. If the write fails, the earlier record is safe too.
        folder.record.is_cut_short = true;
        let _ = folder.write_record();
    }

    FolderScan {
        full_disk_cause,
        is_empty,
    }
}

/// Calls [`AttemptFolders::delete`], and logs any error. The trial's next attempt or the worker's
/// next start tries again.
fn delete(folder: &AttemptFolders, permits: &DeletionPermits) -> Vec<PathBuf> {
    folder.delete(permits).unwrap_or_else(|error| {
        tracing::warn!(path = %folder.trial.display(), %error, "cannot move the files of a trial; they stay where they are");
        Vec::new()
    })
}

/// A digest with which a later worker checks that it has the same secret values. The digest is
/// short on purpose, so that nobody can use it to confirm a guessed secret.
fn digest_of_secrets(names: &[String]) -> String {
    Digest::of(secrets_of(names).join("\n").as_bytes()).hex()[..6].to_owned()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}
