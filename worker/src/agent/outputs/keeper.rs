//! Looks after the folders that are set aside: stores their files as soon as the fleet takes them, and deletes what may be deleted.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bonfire_domain::outputs::{KEEP_SECONDS, Standing, Terms};
use bonfire_runtime::machine::clock;

use super::calls::ask_terms;
use super::folder::{Folder, empty_trash};
use super::permission::{Permission, Permits};
use super::{Outputs, blocking};

/// The pause between two rounds, and what each folder adds to it, since each costs the coordinator a call.
const PAUSE: Duration = Duration::from_secs(3);
const PAUSE_PER_FOLDER: Duration = Duration::from_millis(200);
/// The time after which a failed upload is tried again.
const RETRY: Duration = Duration::from_secs(60);

/// The last try for each folder. Reading a folder may take long, so that only happens again if it may have another result.
pub(super) type Tries = BTreeMap<PathBuf, Try>;

pub(super) struct Try {
    terms: Option<Terms>,
    failed_at: Option<Instant>,
}

impl Try {
    fn is_outdated(&self, terms: Option<&Terms>) -> bool {
        let has_changed = match (&self.terms, terms) {
            // The free space changes all the time, so only a clear gain counts.
            (Some(old), Some(new)) => {
                let gain = new.room_bytes.saturating_sub(old.room_bytes);
                gain > old.room_bytes / 20
                    || (&old.standing, old.bytes_max) != (&new.standing, new.bytes_max)
            }
            (old, new) => old.is_some() != new.is_some(),
        };
        has_changed || self.failed_at.is_some_and(|at| at.elapsed() >= RETRY)
    }
}

impl Outputs {
    /// Never returns.
    pub async fn keep(self) {
        loop {
            let folders = self.round().await;
            tokio::time::sleep(PAUSE + PAUSE_PER_FOLDER * folders).await;
        }
    }

    /// Whether files that are set aside are being stored.
    pub fn is_busy(&self) -> bool {
        self.is_storing.load(Ordering::Relaxed)
    }

    /// The last round of a worker that ends. Gives up after `patience` without progress.
    pub async fn finish(&self, patience: Duration) {
        self.deletions.close();
        let mut last = std::pin::pin!(async {
            self.deletions.wait().await;
            self.round().await
        });
        loop {
            let sent = self.fetcher.sent_bytes.load(Ordering::Relaxed);
            if tokio::time::timeout(patience, &mut last).await.is_ok()
                || self.fetcher.sent_bytes.load(Ordering::Relaxed) == sent
            {
                return;
            }
        }
    }

    /// Returns the number of folders.
    async fn round(&self) -> u32 {
        let mut tries = self.tries.lock().await;
        let data = self.data.clone();
        let mut earlier = std::mem::take(&mut *tries);
        for folder in blocking(move || Folder::all_aside(&data)).await {
            let path = folder.aside.clone();
            let tried = self.look_after(folder, earlier.remove(&path)).await;
            tries.insert(path, tried);
        }
        tries.len() as u32
    }

    async fn look_after(&self, mut folder: Folder, last: Option<Try>) -> Try {
        let terms = match &folder.record.writer {
            Some(writer) => ask_terms(&self.fetcher, writer, 0).await.ok(),
            None => None,
        };
        let keep_seconds = terms
            .as_ref()
            .map_or(KEEP_SECONDS, |terms| terms.keep_seconds);
        let expired = folder
            .record
            .since
            .and_then(|since| Permission::by_time_limit(since, clock::wall(), keep_seconds));
        let is_first = last.is_none();
        if let Some(last) = last.filter(|last| {
            (expired.is_none() || last.failed_at.is_some()) && !last.is_outdated(terms.as_ref())
        }) {
            return last;
        }
        self.is_storing.store(true, Ordering::Relaxed);
        let (mut permits, report) = self.settle(&mut folder).await;
        // No fleet will ask for these files. Those of a known attempt expire in `settle`, after a last try to store them.
        let is_foreign = folder.record.writer.is_none()
            || terms
                .as_ref()
                .is_some_and(|terms| !matches!(terms.standing, Standing::Known(_)));
        if is_foreign && !matches!(permits, Permits::Everything(_)) {
            folder.record.since.get_or_insert(clock::wall());
            permits = expired.map_or(permits, Permits::Everything);
        }
        let path = folder.aside.clone();
        blocking(move || empty_trash(super::delete(&folder, &permits))).await;
        self.is_storing.store(false, Ordering::Relaxed);
        if is_first && is_foreign && path.exists() {
            let days = keep_seconds / 86_400;
            tracing::warn!(path = %path.display(), "a trial that this fleet does not know has left files; they are deleted after {days} days");
        }
        Try {
            terms,
            failed_at: report.has_failed.then(Instant::now),
        }
    }
}
