//! One save of a program, and the state of its copy.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::super::listing::{FileFingerprint, FingerprintsByPath};

/// An extra file that is begun within this time after the checkpoint belongs to the same save.
const EXTRA_FILE_DELAY_MAX: Duration = Duration::from_millis(250);

/// A save that has begun, and is not known to be complete.
pub(super) struct PendingSave {
    pub path: PathBuf,
    /// `path`, and the files or folders that other processes write beside it.
    pub parts: Vec<PathBuf>,
    /// The first and the last change of the save's files.
    pub start: Duration,
    pub end: Duration,
    /// Whether `start` and `end` come from the files. Otherwise both are scan times, which a busy
    /// machine may delay into the next epoch.
    pub has_times: bool,
    /// Whether the program has done something else since `end`, so that changes of extra files no
    /// longer move `end`.
    pub has_paused: bool,
    /// When the files were first seen as they are now.
    pub seen: Duration,
    pub copy: SaveCopyState,
    /// Set while the copy is whole, although extra files such as `best.pt` have changed since the
    /// copy was checked.
    pub intact: Option<IntactCopy>,
    /// Whether the save looks finished and has been quiet, so that only the value is missing.
    pub is_settled: bool,
    /// Whether the save was seen closed and like the previous save, while the program was still
    /// undisturbed.
    pub was_whole: bool,
    /// Whether a signal may have cut the save short.
    pub is_interrupted: bool,
}

impl PendingSave {
    pub fn has(&self, file: &Path) -> bool {
        self.parts.iter().any(|part| file.starts_with(part))
    }

    /// Whether the save has no content, or a file that has lost its content. Opening a large file
    /// for writing empties it long before the process is seen to have it open. `before`: the files
    /// after the last save.
    pub fn is_emptied(&self, before: &FingerprintsByPath, current: &FingerprintsByPath) -> bool {
        let mut files = current.iter().filter(|(path, _)| self.has(path));
        // An extra file may stay empty, so it only counts while it still has its old time.
        let is_opened = |(path, new): (&PathBuf, &FileFingerprint)| {
            let old = before
                .get(path)
                .filter(|old| old.bytes > 0 && new.bytes == 0);
            old.is_some_and(|old| self.has(path) || old.changed == new.changed)
        };
        files.all(|(_, fingerprint)| fingerprint.bytes == 0) || current.iter().any(is_opened)
    }

    /// The new `end` and `has_paused` after a change. `in_parts` and `in_all`: the last change of
    /// the parts, and of all files.
    pub fn next_end(&self, in_parts: Duration, in_all: Duration) -> (Duration, bool) {
        // Without a copy, some file has been open all the time.
        let goes_on =
            self.copy == SaveCopyState::Missing || in_all <= self.end + EXTRA_FILE_DELAY_MAX;
        if in_parts > self.end {
            (in_parts, false)
        } else if goes_on && !self.has_paused {
            (in_all.max(self.end), false)
        } else {
            (self.end, true)
        }
    }

    /// Notes whether the copy is still whole, when the files change from `old` to `new`.
    pub fn check_extra_files(&mut self, old: &FingerprintsByPath, new: &FingerprintsByPath) {
        match self.copy {
            SaveCopyState::Missing => return,
            SaveCopyState::Made => {}
            SaveCopyState::Checked => {
                let since = self.intact.as_ref().map_or(self.seen, |copy| copy.since);
                let files = old.clone();
                self.intact = Some(IntactCopy { since, files });
            }
        }
        let Some(intact) = &self.intact else {
            return;
        };
        // A file was copied just after it was opened, or while it was written.
        let is_torn = old.iter().any(|(path, fingerprint)| {
            !self.has(path)
                && new.get(path) != Some(fingerprint)
                && (fingerprint.bytes == 0 || intact.files.get(path) != Some(fingerprint))
        });
        if is_torn {
            self.intact = None;
        }
    }

    /// Must be called if the save goes on after such a change. If a part of the save has changed,
    /// the copy is incomplete.
    pub fn check_parts(&mut self, old: &FingerprintsByPath, new: &FingerprintsByPath) {
        let mut paths = old.keys().chain(new.keys());
        if paths.any(|path| self.has(path) && old.get(path) != new.get(path)) {
            self.intact = None;
        }
    }
}

/// Records a copy that is still whole, although extra files have changed since the copy was
/// checked.
pub(super) struct IntactCopy {
    /// When the parts were first seen as they are now.
    pub since: Duration,
    /// The files when the copy was last checked.
    files: FingerprintsByPath,
}

/// How far the copying of a pending save has got.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum SaveCopyState {
    Missing,
    Made,
    /// The files were still the same afterwards.
    Checked,
}
