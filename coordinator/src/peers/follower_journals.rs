//! Stores copies of the leader's reports (metrics and log lines) while this coordinator is a
//! follower. A journal is *sealed* once its reports are packed into a segment.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_domain::Cluster;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_store::{Journal, StoreError, journal};
use parking_lot::Mutex;

use crate::tracking::tracker::{journals, remove_journal, unsealed};

/// The journals that contain the copies of the leader's reports. Cheap to clone.
#[derive(Clone)]
pub(super) struct FollowerJournals(Arc<JournalsInner>);

struct JournalsInner {
    dir: PathBuf,
    state: Mutex<JournalState>,
}

#[derive(Default)]
struct JournalState {
    /// Copies are refused. This coordinator leads or begins to lead, so its own tracker (the
    /// storage of metrics) writes the journals.
    is_closed: bool,
    /// The journal to which the last copies were appended.
    open: Option<Journal>,
}

impl FollowerJournals {
    pub(super) fn new(dir: PathBuf) -> FollowerJournals {
        FollowerJournals(Arc::new(JournalsInner {
            dir,
            state: Mutex::default(),
        }))
    }

    pub(super) fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Sets whether reports are refused.
    pub(super) fn set_closed(&self, is_closed: bool) {
        *self.0.state.lock() = JournalState {
            is_closed,
            open: None,
        };
    }

    /// Appends reports to the journal `number`. Returns false if the journals are closed, or the
    /// reports do not come from the current leader. Blocks on the disk.
    ///
    /// - `replaces_all`: this journal replaces all other journals.
    /// - `cluster`: shows which journals already have a segment. Such journals are deleted.
    /// - `is_from_leader`: whether the sender still leads.
    pub(super) fn append(
        &self,
        number: u64,
        replaces_all: bool,
        batches: &[ReportBatch],
        cluster: &Cluster,
        is_from_leader: impl FnOnce() -> bool,
    ) -> Result<bool, StoreError> {
        let mut state = self.0.state.lock();
        // This is checked under the lock. Otherwise the next leader could already have read the
        // journals, and would miss these reports.
        if state.is_closed || !is_from_leader() {
            return Ok(false);
        }

        let dir = &self.0.dir;
        if replaces_all
            || state
                .open
                .as_ref()
                .is_none_or(|journal| journal.number() != number)
        {
            state.open = None;
            std::fs::create_dir_all(dir).map_err(|e| StoreError::io("create", dir, e))?;
            let exists = journals(dir)?.contains(&number);
            let journal = if exists && !replaces_all {
                let (journal, _) = Journal::open(dir, number)?;
                journal
            } else {
                Journal::create(dir, number)?
            };

            for other in journals(dir)? {
                let is_sealed = cluster.library().segments().contains_key(&other);
                if other != number && (replaces_all || is_sealed) {
                    remove_journal(dir, other)?;
                }
            }
            state.open = Some(journal);
        }

        if let Some(journal) = &mut state.open
            && !batches.is_empty()
            && let Err(error) = journal.append(batches)
        {
            // An incomplete record may be left at the end of the journal. Opening the journal again
            // removes that record.
            state.open = None;
            return Err(error);
        }

        Ok(true)
    }

    /// All copied reports that are not in a segment yet. Blocks on the disk.
    pub(super) fn all(&self, cluster: &Cluster) -> Result<Vec<ReportBatch>, StoreError> {
        let state = self.0.state.lock();
        let dir = &self.0.dir;
        if !dir.exists() {
            return Ok(Vec::new());
        }

        if !state.is_closed {
            return unsealed(dir, cluster);
        }

        // Read from a temporary copy: the tracker appends to the journals, and opening a journal
        // would cut off a record that is half written.
        let fail = |e| StoreError::io("copy", dir, e);
        let copy = tempfile::tempdir_in(dir.parent().unwrap_or(dir)).map_err(fail)?;
        for entry in std::fs::read_dir(dir).map_err(fail)? {
            let name = entry.map_err(fail)?.file_name();
            // `NotFound` is no error: a journal that is gone has become a segment.
            if journal::parse_name(&name.to_string_lossy()).is_some()
                && let Err(error) = std::fs::copy(dir.join(&name), copy.path().join(&name))
                && error.kind() != std::io::ErrorKind::NotFound
            {
                return Err(fail(error));
            }
        }

        unsealed(copy.path(), cluster)
    }
}
