//! Removes the files that killed trials leave in a pod's `/dev/shm`, where they would count as used
//! memory until the pod ends.
//!
//! There is no way to tell which trial a file belongs to. So files are removed only while no trial
//! runs, and only if they have appeared since the worker was last idle. Files that `setup` has
//! created stay.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_launch::files::{paths_in, remove_all};
use bonfire_runtime::machine::pod::removable_names;

/// The maximum number of files to measure, because measuring blocks the main loop.
const MEASURED_MAX: usize = 10_000;
pub(super) const CROWDED: &str = "files in /dev/shm take over a quarter of the memory after a trial has failed; they are removed when the running trials have ended";

#[derive(Default)]
pub(super) struct SharedMemory {
    folder: PathBuf,
    /// If new files take more bytes than this after a failure, the worker takes no trials until it
    /// has removed those files.
    new_bytes_max: u64,
    /// The names that existed before the running trials began.
    existing_names: BTreeSet<OsString>,
    is_in_use: bool,
    /// Whether a program has ended without a chance to clean up.
    has_leftovers: bool,
    /// Whether the new files took more than `new_bytes_max` after a failure.
    pub is_crowded: bool,
    /// The thread that deletes files.
    removal: Option<std::thread::JoinHandle<()>>,
}

impl SharedMemory {
    pub fn new(folder: PathBuf, new_bytes_max: u64) -> SharedMemory {
        SharedMemory {
            existing_names: removable_names(&folder),
            folder,
            new_bytes_max,
            ..SharedMemory::default()
        }
    }

    /// Must be called when an attempt begins or ends.
    ///
    /// - `is_in_use`: whether any attempt runs now.
    /// - `end`: how an attempt has ended, if one has.
    pub fn note(&mut self, is_in_use: bool, end: Option<&AttemptEnd>) {
        self.is_in_use = is_in_use;
        // A completed program causes no removal, because its files may be a cache for later trials.
        self.has_leftovers |= end.is_some_and(|end| *end != AttemptEnd::Reached);
        if self.has_leftovers && !is_in_use {
            self.remove_new();
            self.has_leftovers = false;
            self.is_crowded = false;
        } else if matches!(end, Some(AttemptEnd::Failed { .. } | AttemptEnd::Lost(_))) {
            self.is_crowded = bytes(self.new_paths()) > self.new_bytes_max;
        }
    }

    /// Must be called repeatedly before an attempt starts, until it returns true. True means that
    /// the memory of removed files has been freed.
    pub fn prepare_start(&mut self) -> bool {
        self.removal.take_if(|thread| thread.is_finished());
        if self.removal.is_none() && !self.is_in_use {
            self.existing_names = removable_names(&self.folder);
        }
        self.removal.is_none()
    }

    fn new_paths(&self) -> Vec<PathBuf> {
        removable_names(&self.folder)
            .difference(&self.existing_names)
            .map(|name| self.folder.join(name))
            .collect()
    }

    /// Removes the new files. They are first moved away immediately, so that the next trial does
    /// not see a partly deleted set.
    fn remove_new(&mut self) {
        let paths = self.new_paths();
        if paths.is_empty() {
            return;
        }

        tracing::info!(
            "removing what trials have left in {}",
            self.folder.display()
        );

        let number = bonfire_runtime::machine::random().unwrap_or_default();
        let trash = self.folder.join(format!(".bonfire-removed-{number}"));
        let _ = fs::create_dir(&trash);
        for (number, path) in paths.iter().enumerate() {
            // Fails for the files of other users, which stay.
            let _ = fs::rename(path, trash.join(number.to_string()));
        }
        let remove = move || drop(remove_all(&trash));
        self.removal = std::thread::Builder::new().spawn(remove).ok();
    }
}

/// The memory that these files and folders take.
fn bytes(mut paths: Vec<PathBuf>) -> u64 {
    let mut sum = 0;
    for _ in 0..MEASURED_MAX {
        let Some(path) = paths.pop() else { break };
        let Ok(file) = path.symlink_metadata() else {
            continue;
        };
        sum += file.blocks() * 512;
        if file.is_dir() {
            paths.extend(paths_in(&path).take(MEASURED_MAX));
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::model::fault::{Failure, failed};

    use super::*;

    #[test]
    fn leftovers_go_when_the_last_trial_has_ended() {
        let folder = tempfile::tempdir().unwrap();
        let write =
            |name: &str, bytes: usize| fs::write(folder.path().join(name), vec![1; bytes]).unwrap();
        let mut memory = SharedMemory::new(folder.path().to_owned(), 50_000);
        let start = |memory: &mut SharedMemory| {
            while !memory.prepare_start() {
                std::thread::yield_now();
            }
            memory.note(true, None);
        };
        let killed = failed(Failure::OutOfMemory, "");
        start(&mut memory);
        write("cache", 100_000);
        memory.note(false, Some(&AttemptEnd::Reached));

        start(&mut memory);
        write("small", 1);
        start(&mut memory);
        memory.note(true, Some(&killed));
        assert!(!memory.is_crowded);
        start(&mut memory);
        write("large", 100_000);
        memory.note(true, Some(&killed));
        assert!(memory.is_crowded && removable_names(folder.path()).len() == 3);

        memory.note(false, Some(&AttemptEnd::Reached));
        start(&mut memory);
        assert!(!memory.is_crowded);
        assert_eq!(
            removable_names(folder.path()),
            [OsString::from("cache")].into()
        );
    }
}
