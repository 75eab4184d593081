//! The checkpoints that wait to be written. A checkpoint is dropped if retention would delete it as
//! soon as the newer checkpoints are stored, so the disk holds only a few. Nothing is kept after
//! the checkpoint of a rung, so that checkpoint is always the newest.
//!
//! All workers must drop the same shared checkpoints, and only the first worker knows the values.
//! So the first worker decides, and tells the other workers during an upload.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_domain::session::checkpoint_queue::QueueRetention;
use bonfire_domain::session::checkpoint_uploads::lost_checkpoint;
use bonfire_launch::files::paths_in;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::ExecutorMessage;
use bonfire_runtime::protocol::spool::note_saved;
use parking_lot::Mutex;

use super::super::checkpoint::{CheckpointPosition, PendingCheckpoint};
use super::{LocalShardFiles, delete};
use crate::folder::BESIDE;

/// Identifies a checkpoint in the write queue.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum QueuedCheckpointKey {
    /// Saved by the first process alone.
    Own(u64),
    /// Saved by all processes. All workers know the checkpoint by this number.
    Shared(u64),
}

/// A checkpoint that waits to be written.
struct QueuedCheckpoint {
    key: QueuedCheckpointKey,
    /// `None` on all workers but the first, and if the checkpoint is not kept.
    position: Option<CheckpointPosition>,
    /// Whether this checkpoint can replace other checkpoints.
    is_complete: bool,
    /// What the program has saved.
    paths: Vec<PathBuf>,
    /// The folder to delete afterwards.
    copy: Option<PathBuf>,
}

/// The queued checkpoints and the counters, behind the lock of [`CheckpointWriteQueue`].
#[derive(Default)]
struct WriteQueueState {
    entries: Vec<QueuedCheckpoint>,
    own_count: u64,
    /// The number of the newest shared checkpoint that is complete on this worker, and on all
    /// workers.
    newest: u64,
    newest_of_all: u64,
}

/// The queue of checkpoints that wait to be written. Drops superseded checkpoints. Cheap to clone;
/// clones share the queue.
#[derive(Clone)]
pub(super) struct CheckpointWriteQueue {
    queue: Arc<Mutex<WriteQueueState>>,
    retention: Arc<Mutex<QueueRetention>>,
    has_other_workers: bool,
    pub spool: PathBuf,
    pub outbox: Outbox,
}

impl CheckpointWriteQueue {
    pub fn new(trial: &Trial<'_>, has_other_workers: bool) -> CheckpointWriteQueue {
        CheckpointWriteQueue {
            queue: Arc::default(),
            retention: Arc::clone(&trial.retention),
            has_other_workers,
            spool: trial.begin.spool.clone(),
            outbox: trial.outbox.clone(),
        }
    }

    pub fn add_own(
        &self,
        path: &Path,
        copy: Option<PathBuf>,
        pending: &PendingCheckpoint,
    ) -> QueuedCheckpointKey {
        let mut queue = self.queue.lock();
        queue.own_count += 1;
        let key = QueuedCheckpointKey::Own(queue.own_count);
        queue.entries.push(QueuedCheckpoint {
            key,
            position: Some(pending.position()),
            is_complete: path.exists(),
            paths: vec![path.to_owned()],
            copy,
        });
        drop(queue);
        self.drop_replaced(usize::MAX, |key| matches!(key, QueuedCheckpointKey::Own(_)));
        key
    }

    pub fn add_shared(&self, files: &LocalShardFiles) {
        let paths = paths_in(&files.folder);
        let entry = QueuedCheckpoint {
            key: QueuedCheckpointKey::Shared(files.checkpoint_number),
            position: files.pending.as_ref().map(PendingCheckpoint::position),
            is_complete: files.is_complete,
            paths: paths.filter(|path| !path.ends_with(BESIDE)).collect(),
            copy: Some(files.folder.clone()),
        };
        let mut queue = self.queue.lock();
        queue.entries.push(entry);
        if files.is_complete {
            queue.newest = files.checkpoint_number;
        }
        drop(queue);
        if !self.has_other_workers {
            self.drop_replaced(usize::MAX, |_| true);
        }
    }

    pub fn set_value(&self, step: u64, value: f64) {
        let mut queue = self.queue.lock();
        let positions = queue.entries.iter_mut().filter_map(|e| e.position.as_mut());
        for position in positions.filter(|position| position.step == step) {
            position.value = Some(value);
        }
    }

    /// Calls `write` unless the checkpoint was dropped, and then deletes its copy.
    pub fn write(&self, key: QueuedCheckpointKey, write: impl FnOnce() -> io::Result<()>) {
        let Some(entry) = self.take(|other| other == key).pop() else {
            return;
        };
        // The program may change a file that is not a copy, so the version is noted first. The
        // agent knows whether the file gets stored.
        if entry.position.is_some() {
            self.note_saved_paths(&entry);
        }
        match (write(), entry.position) {
            (Ok(()), None) => self.note_saved_paths(&entry),
            (Err(error), Some(position)) => {
                let note = lost_checkpoint(position.epoch, error);
                self.outbox.send(&ExecutorMessage::CheckpointLost(note));
            }
            _ => {}
        }
        entry.copy.iter().for_each(|copy| delete(copy));
    }

    pub fn newest(&self) -> u64 {
        self.queue.lock().newest
    }

    /// On the first worker: drops shared checkpoints that are replaced by a checkpoint which all
    /// workers have, and returns the dropped numbers.
    pub fn drop_shared(&self, count_max: usize) -> Vec<u64> {
        let newest = self.queue.lock().newest_of_all;
        let is_everywhere =
            |key| matches!(key, QueuedCheckpointKey::Shared(number) if number <= newest);
        let dropped = self.drop_replaced(count_max, is_everywhere).into_iter();
        dropped
            .map(|(QueuedCheckpointKey::Own(number) | QueuedCheckpointKey::Shared(number))| number)
            .collect()
    }

    /// Applies what the workers have told each other.
    pub fn agree(&self, newest_of_all: u64, dropped: &[u64]) {
        self.queue.lock().newest_of_all = newest_of_all;
        self.drop_all(
            |key| matches!(key, QueuedCheckpointKey::Shared(number) if dropped.contains(&number)),
        );
    }

    fn drop_replaced(
        &self,
        count_max: usize,
        is_candidate: impl Fn(QueuedCheckpointKey) -> bool,
    ) -> Vec<QueuedCheckpointKey> {
        let queue = self.queue.lock();
        let entries = queue
            .entries
            .iter()
            .filter(|entry| entry.is_complete && is_candidate(entry.key));
        let positions = entries.clone().filter_map(|entry| entry.position);
        let values: Vec<_> = positions.map(|at| (at.step, at.value)).collect();
        let steps = self.retention.lock().superseded(&values);
        let replaced = entries.filter(|entry| {
            entry
                .position
                .is_none_or(|position| steps.contains(&position.step))
        });
        let keys: Vec<QueuedCheckpointKey> =
            replaced.map(|entry| entry.key).take(count_max).collect();
        drop(queue);
        self.drop_all(|key| keys.contains(&key));
        keys
    }

    fn drop_all(&self, is_selected: impl Fn(QueuedCheckpointKey) -> bool) {
        for entry in self.take(is_selected) {
            self.note_saved_paths(&entry);
            entry.copy.iter().for_each(|copy| delete(copy));
        }
    }

    fn note_saved_paths(&self, entry: &QueuedCheckpoint) {
        let step = entry.position.map(|position| position.step);
        note_saved(&self.spool, &entry.paths, step);
    }

    fn take(&self, is_selected: impl Fn(QueuedCheckpointKey) -> bool) -> Vec<QueuedCheckpoint> {
        let mut queue = self.queue.lock();
        let taken = queue.entries.extract_if(.., |entry| is_selected(entry.key));
        taken.collect()
    }
}
