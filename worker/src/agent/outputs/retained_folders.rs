//! Polls the folders that are *set aside*: those with outputs that have stayed on the worker after
//! their attempt. Stores each file as soon as the fleet accepts it, and deletes what may be
//! deleted. Names the remaining outputs before they fill the disk.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bonfire_domain::cluster::list_names;
use bonfire_domain::model::outputs::{OutputPolicy, WriterStatus};
use bonfire_runtime::machine::clock;
use bonfire_store::disk_bytes;

use super::calls::request_policy;
use super::folder::{AttemptFolders, SET_ASIDE_FOLDER, empty_trash};
use super::list::{name_of, walk};
use super::permission::{DeletionPermits, Permission};
use super::{OutputStorage, blocking};

/// The pause between two polls. Each folder lengthens the pause, since each folder costs the
/// coordinator a call.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const POLL_INTERVAL_PER_FOLDER: Duration = Duration::from_millis(200);
/// The time after which a failed upload is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// A disk is running out of space if less than a tenth of it is free, or less than ten times the
/// size of the unstored outputs.
const LOW_SPACE_FACTOR: u64 = 10;

/// The last try to store each folder. Reading a folder can be slow, so a folder is read again only
/// if the result may differ.
pub(super) type StoreTriesByFolder = BTreeMap<PathBuf, LastStoreTry>;

/// The worker's last try to store a folder.
pub(super) struct LastStoreTry {
    /// The coordinator's policy at the time of the try.
    policy: Option<OutputPolicy>,
    /// `None` unless the try has failed.
    failed_at: Option<Instant>,
    /// Set if the fleet has not taken all files.
    unstored: Option<UnstoredOutputs>,
}

/// The outputs in one folder that exist nowhere else.
struct UnstoredOutputs {
    /// The name of the trial, or else of the folder.
    name: String,
    bytes: u64,
}

impl LastStoreTry {
    fn is_outdated(&self, policy: Option<&OutputPolicy>) -> bool {
        let has_changed = match (&self.policy, policy) {
            // The free space changes constantly, so only a clear increase counts as a change.
            (Some(old), Some(new)) => {
                let gain = new.room_bytes.saturating_sub(old.room_bytes);
                gain > old.room_bytes / 20
                    || (&old.standing, old.bytes_max) != (&new.standing, new.bytes_max)
            }
            (old, new) => old.is_some() != new.is_some(),
        };
        has_changed
            || self
                .failed_at
                .is_some_and(|failed_at| failed_at.elapsed() >= RETRY_DELAY)
    }
}

impl OutputStorage {
    /// Polls the folders that are set aside. Never returns.
    pub async fn poll_forever(self) {
        loop {
            let folder_count = self.poll_folders().await;
            tokio::time::sleep(POLL_INTERVAL + POLL_INTERVAL_PER_FOLDER * folder_count).await;
        }
    }

    /// Whether files that were set aside are being stored right now.
    pub fn is_busy(&self) -> bool {
        self.is_storing.load(Ordering::Relaxed)
    }

    /// Names the outputs that exist only in this data folder, if its disk is running out of space.
    pub fn space_alert(&self) -> Option<String> {
        self.space_alert.borrow().clone()
    }

    /// Polls one last time before the worker exits. Gives up after `stall_timeout` without
    /// progress.
    pub async fn finish(&self, stall_timeout: Duration) {
        self.deletions.close();
        let mut last_poll = std::pin::pin!(async {
            self.deletions.wait().await;
            self.poll_folders().await
        });
        loop {
            let sent = self.fetcher.sent_bytes.load(Ordering::Relaxed);
            if tokio::time::timeout(stall_timeout, &mut last_poll)
                .await
                .is_ok()
                || self.fetcher.sent_bytes.load(Ordering::Relaxed) == sent
            {
                return;
            }
        }
    }

    /// Polls each folder once, and returns the number of folders.
    async fn poll_folders(&self) -> u32 {
        let mut last_tries = self.last_tries.lock().await;
        let data_folder = self.data_folder.clone();
        let mut previous_tries = std::mem::take(&mut *last_tries);
        for folder in blocking(move || AttemptFolders::all_aside(&data_folder)).await {
            let path = folder.aside.clone();
            let last_try = self.poll_folder(folder, previous_tries.remove(&path)).await;
            last_tries.insert(path, last_try);
        }

        let unstored = last_tries
            .values()
            .filter_map(|last| last.unstored.as_ref());
        let alert = self.describe_if_low(unstored.collect()).await;
        self.space_alert.send_replace(alert);
        last_tries.len() as u32
    }

    /// Describes the outputs, the largest first. `None` while the disk has enough space.
    async fn describe_if_low(&self, mut outputs: Vec<&UnstoredOutputs>) -> Option<String> {
        if outputs.is_empty() {
            return None;
        }
        let data_folder = self.data_folder.clone();
        let (free, total) = blocking(move || disk_bytes(&data_folder)).await?;
        let bytes: u64 = outputs.iter().map(|one| one.bytes).sum();
        if free >= total / LOW_SPACE_FACTOR && free / LOW_SPACE_FACTOR >= bytes {
            return None;
        }

        outputs.sort_by_key(|one| Reverse(one.bytes));
        let names: Vec<String> = outputs.iter().map(|one| one.name.clone()).collect();
        Some(format!(
            "the outputs of {} ({} MB in {})",
            list_names(&names),
            bytes.div_ceil(1_000_000),
            self.data_folder.join(SET_ASIDE_FOLDER).display()
        ))
    }

    async fn poll_folder(
        &self,
        mut folder: AttemptFolders,
        last: Option<LastStoreTry>,
    ) -> LastStoreTry {
        let policy = match &folder.record.writer {
            Some(writer) => request_policy(&self.fetcher, writer, 0).await.ok(),
            None => None,
        };
        let keep_seconds = policy.as_ref().and_then(|policy| policy.keep_seconds);
        let expiry_permission = folder
            .record
            .since
            .and_then(|since| Permission::by_time_limit(since, clock::wall(), keep_seconds));
        let is_first_poll = last.is_none();

        if let Some(last) = last
            && (expiry_permission.is_none() || last.failed_at.is_some())
            && !last.is_outdated(policy.as_ref())
        {
            return last;
        }

        self.is_storing.store(true, Ordering::Relaxed);
        let (mut permits, report) = self.store_folder(&mut folder).await;
        // No fleet will ask for the files of an unknown attempt, so they expire here. The files of
        // a known attempt expire in `store_folder`, after a last try to store them.
        let is_unknown_attempt = folder.record.writer.is_none()
            || policy
                .as_ref()
                .is_some_and(|policy| !matches!(policy.standing, WriterStatus::Known(_)));
        if is_unknown_attempt && !matches!(permits, DeletionPermits::Everything(_)) {
            folder.record.since.get_or_insert(clock::wall());
            permits = expiry_permission.map_or(permits, DeletionPermits::Everything);
        }

        let path = folder.aside.clone();
        let is_refused = folder.record.since.is_some() || report.has_failed;
        let unstored = blocking(move || {
            empty_trash(super::delete(&folder, &permits));
            measure(&folder).filter(|_| is_refused)
        })
        .await;
        self.is_storing.store(false, Ordering::Relaxed);
        if is_first_poll && is_unknown_attempt && path.exists() {
            tracing::warn!(path = %path.display(), "a trial that this fleet does not know has left files; delete them when nobody needs them");
        }

        LastStoreTry {
            policy,
            failed_at: report.has_failed.then(Instant::now),
            unstored,
        }
    }
}

/// What is left of a folder that is set aside; `None` if it is deleted. Does blocking I/O.
fn measure(folder: &AttemptFolders) -> Option<UnstoredOutputs> {
    if !folder.aside.exists() {
        return None;
    }
    let writer = folder.record.writer.as_ref();
    let trial = writer.and_then(|writer| writer.trial.clone());
    let files = walk(&folder.aside, "", &|_| false);
    Some(UnstoredOutputs {
        name: trial.unwrap_or_else(|| name_of(&folder.aside)),
        bytes: files.iter().map(|file| file.bytes).sum(),
    })
}
