//! The checkpoints that wait to be written. Those that retention would delete as soon as the newer ones are stored are dropped, so that the
//! disk holds only a few. Nothing is kept after the checkpoint of a rung, so that one is always the newest.
//!
//! All workers must drop the same shared checkpoints, and only the first one knows their values. So it decides, and tells the others
//! while they upload.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bonfire_domain::checkpoint_queue::QueueRetention;
use bonfire_domain::checkpoint_uploads::lost_checkpoint;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::ExecutorMessage;
use bonfire_runtime::protocol::spool::note_saved;

use super::super::checkpoint::PendingCheckpoint;
use super::{LocalFiles, delete};
use crate::folder::BESIDE;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Key {
    /// Saved by the first process alone.
    Own(u64),
    /// With the number that all workers know.
    Shared(u64),
}

struct Entry {
    key: Key,
    /// Step, epoch and value. `None` on further workers, and if it is not kept.
    place: Option<(u64, u64, Option<f64>)>,
    /// Whether it can replace others.
    is_complete: bool,
    /// What the program has saved.
    paths: Vec<PathBuf>,
    /// The folder to delete afterwards.
    copy: Option<PathBuf>,
}

#[derive(Default)]
struct Queue {
    entries: Vec<Entry>,
    own_count: u64,
    /// The number of the newest shared checkpoint that is complete on this worker, and on all workers.
    newest: u64,
    newest_of_all: u64,
}

/// Cheap to clone; clones share the queue.
#[derive(Clone)]
pub(super) struct Waiting {
    queue: Arc<Mutex<Queue>>,
    retention: Arc<Mutex<QueueRetention>>,
    has_others: bool,
    pub spool: PathBuf,
    pub outbox: Outbox,
}

impl Waiting {
    pub fn new(trial: &Trial<'_>, has_others: bool) -> Waiting {
        Waiting {
            queue: Arc::default(),
            retention: Arc::clone(&trial.retention),
            has_others,
            spool: trial.begin.spool.clone(),
            outbox: trial.outbox.clone(),
        }
    }

    pub fn add_own(&self, path: &Path, copy: Option<PathBuf>, pending: &PendingCheckpoint) -> Key {
        let mut queue = self.lock();
        queue.own_count += 1;
        let key = Key::Own(queue.own_count);
        queue.entries.push(Entry {
            key,
            place: Some(pending.place()),
            is_complete: path.exists(),
            paths: vec![path.to_owned()],
            copy,
        });
        drop(queue);
        self.drop_replaced(usize::MAX, |key| matches!(key, Key::Own(_)));
        key
    }

    pub fn add_shared(&self, files: &LocalFiles) {
        let paths = fs::read_dir(&files.folder).into_iter().flatten().flatten();
        let paths = paths.map(|entry| entry.path());
        let entry = Entry {
            key: Key::Shared(files.checkpoint_number),
            place: files.pending.as_ref().map(PendingCheckpoint::place),
            is_complete: files.is_complete,
            paths: paths.filter(|path| !path.ends_with(BESIDE)).collect(),
            copy: Some(files.folder.clone()),
        };
        let mut queue = self.lock();
        queue.entries.push(entry);
        if files.is_complete {
            queue.newest = files.checkpoint_number;
        }
        drop(queue);
        if !self.has_others {
            self.drop_replaced(usize::MAX, |_| true);
        }
    }

    pub fn set_value(&self, step: u64, value: f64) {
        let mut queue = self.lock();
        let places = queue.entries.iter_mut().filter_map(|e| e.place.as_mut());
        for place in places.filter(|place| place.0 == step) {
            place.2 = Some(value);
        }
    }

    /// Calls `write` unless the checkpoint was dropped, and then deletes its copy.
    pub fn write(&self, key: Key, write: impl FnOnce() -> io::Result<()>) {
        let Some(entry) = self.take(|other| other == key).pop() else {
            return;
        };
        // The program may change a file that is no copy, so its version is noted first. The agent knows whether it gets stored.
        if entry.place.is_some() {
            self.note(&entry);
        }
        match (write(), entry.place) {
            (Ok(()), None) => self.note(&entry),
            (Err(error), Some((_, epoch, _))) => {
                let note = lost_checkpoint(epoch, error);
                self.outbox.send(&ExecutorMessage::CheckpointLost(note));
            }
            _ => {}
        }
        entry.copy.iter().for_each(|copy| delete(copy));
    }

    pub fn newest(&self) -> u64 {
        self.lock().newest
    }

    /// On the first worker: drops shared checkpoints that are replaced by one which all workers have, and returns their numbers.
    pub fn drop_shared(&self, count_max: usize) -> Vec<u64> {
        let newest = self.lock().newest_of_all;
        let is_everywhere = |key| matches!(key, Key::Shared(number) if number <= newest);
        let dropped = self.drop_replaced(count_max, is_everywhere).into_iter();
        dropped
            .map(|(Key::Own(number) | Key::Shared(number))| number)
            .collect()
    }

    /// Takes what the workers have told each other.
    pub fn agree(&self, newest_of_all: u64, dropped: &[u64]) {
        self.lock().newest_of_all = newest_of_all;
        self.drop_all(|key| matches!(key, Key::Shared(number) if dropped.contains(&number)));
    }

    fn drop_replaced(&self, count_max: usize, is_candidate: impl Fn(Key) -> bool) -> Vec<Key> {
        let queue = self.lock();
        let entries = queue.entries.iter();
        let entries = entries.filter(|entry| entry.is_complete && is_candidate(entry.key));
        let places = entries.clone().filter_map(|entry| entry.place);
        let places: Vec<_> = places.map(|(step, _, value)| (step, value)).collect();
        let retention = self.retention.lock();
        let steps = retention
            .unwrap_or_else(PoisonError::into_inner)
            .superseded(&places);
        let replaced =
            entries.filter(|entry| entry.place.is_none_or(|place| steps.contains(&place.0)));
        let keys: Vec<Key> = replaced.map(|entry| entry.key).take(count_max).collect();
        drop(queue);
        self.drop_all(|key| keys.contains(&key));
        keys
    }

    fn drop_all(&self, is_meant: impl Fn(Key) -> bool) {
        for entry in self.take(is_meant) {
            self.note(&entry);
            entry.copy.iter().for_each(|copy| delete(copy));
        }
    }

    fn note(&self, entry: &Entry) {
        for path in &entry.paths {
            note_saved(&self.spool, path, entry.place.map(|place| place.0));
        }
    }

    fn take(&self, is_meant: impl Fn(Key) -> bool) -> Vec<Entry> {
        let mut queue = self.lock();
        let taken = queue.entries.extract_if(.., |entry| is_meant(entry.key));
        taken.collect()
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
