//! One save of a program, and the state of its copy.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::super::listing::{Files, Stamp};

/// A further file that is begun within this time after the checkpoint belongs to the same save.
const FURTHER_DELAY_MAX: Duration = Duration::from_millis(250);

/// A save that has begun, and is not known to be complete.
pub(super) struct Save {
    pub path: PathBuf,
    /// `path`, and the files or folders that other processes write beside it.
    pub parts: Vec<PathBuf>,
    /// The first and the last change of its files.
    pub start: Duration,
    pub end: Duration,
    /// Whether these come from its files. Otherwise they are those of a look, which a busy machine may delay into the next epoch.
    pub has_times: bool,
    /// Whether the program has done something else since `end`, so that changes of further files no longer move it.
    pub has_paused: bool,
    /// When the files were first seen as they are now.
    pub seen: Duration,
    pub copy: CopyState,
    /// Set while the copy is whole, although further files such as `best.pt` have changed since it was checked.
    pub intact: Option<Intact>,
    /// Whether it looks finished and has been quiet, so that it only waits for its value.
    pub is_settled: bool,
    /// Whether it was seen closed and like the one before, while the program was still undisturbed.
    pub was_whole: bool,
    /// Whether a signal may have cut it short.
    pub is_interrupted: bool,
}

impl Save {
    pub fn has(&self, file: &Path) -> bool {
        self.parts.iter().any(|part| file.starts_with(part))
    }

    /// Whether it has no content, or a file that has lost its content. Opening a large file for writing empties it long before the
    /// process is seen to have it open. `before`: the files after the last save.
    pub fn is_emptied(&self, before: &Files, current: &Files) -> bool {
        let mut own = current.iter().filter(|(path, _)| self.has(path));
        // A further file may stay empty, so it only counts while it still has its old time.
        let is_opened = |(path, new): (&PathBuf, &Stamp)| {
            let old = before
                .get(path)
                .filter(|old| old.bytes > 0 && new.bytes == 0);
            old.is_some_and(|old| self.has(path) || old.changed == new.changed)
        };
        own.all(|(_, stamp)| stamp.bytes == 0) || current.iter().any(is_opened)
    }

    /// The new `end` and `has_paused` after a change. `own` and `any`: the last change of its parts, and of all files.
    pub fn next_end(&self, own: Duration, any: Duration) -> (Duration, bool) {
        // Without a copy, some file has been open all the time.
        let goes_on = self.copy == CopyState::Missing || any <= self.end + FURTHER_DELAY_MAX;
        if own > self.end {
            (own, false)
        } else if goes_on && !self.has_paused {
            (any.max(self.end), false)
        } else {
            (self.end, true)
        }
    }

    /// Notes whether the copy is still whole, when the files change from `old` to `new`.
    pub fn check_further_files(&mut self, old: &Files, new: &Files) {
        match self.copy {
            CopyState::Missing => return,
            CopyState::Made => {}
            CopyState::Checked => {
                let since = self.intact.as_ref().map_or(self.seen, |copy| copy.since);
                let files = old.clone();
                self.intact = Some(Intact { since, files });
            }
        }
        let Some(intact) = &self.intact else {
            return;
        };
        // A file was copied just after it was opened, or while it was written.
        let is_torn = old.iter().any(|(path, stamp)| {
            !self.has(path)
                && new.get(path) != Some(stamp)
                && (stamp.bytes == 0 || intact.files.get(path) != Some(stamp))
        });
        if is_torn {
            self.intact = None;
        }
    }

    /// Must be called if the save goes on after such a change. If that is one of its parts, the copy is incomplete.
    pub fn check_parts(&mut self, old: &Files, new: &Files) {
        let mut paths = old.keys().chain(new.keys());
        if paths.any(|path| self.has(path) && old.get(path) != new.get(path)) {
            self.intact = None;
        }
    }
}

pub(super) struct Intact {
    /// When the parts were first seen as they are now.
    pub since: Duration,
    /// The files when the copy was last checked.
    files: Files,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum CopyState {
    Missing,
    Made,
    /// The files were still the same afterwards.
    Checked,
}
