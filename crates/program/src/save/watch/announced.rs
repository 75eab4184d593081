//! Handles the records of the hook. While a write is handled, the script waits, so the files are as
//! the records describe them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::WatcherThread;
use super::listing::{CheckpointListing, FileFingerprint, FingerprintsByPath};
use crate::report::hook::{AnnouncedWrite, FileChangeKind, HookEvent, HookRecord, now};

/// The versions of files whose writes the hook has announced.
#[derive(Default)]
pub(super) struct AnnouncedFileVersions {
    /// The last announcement of each file or folder, until its save is complete.
    times: BTreeMap<PathBuf, Duration>,
    /// All files at the last scan, and the announced versions among them.
    seen: FingerprintsByPath,
    versions: FingerprintsByPath,
}

impl AnnouncedFileVersions {
    pub fn new(files: FingerprintsByPath) -> AnnouncedFileVersions {
        AnnouncedFileVersions {
            seen: files,
            ..AnnouncedFileVersions::default()
        }
    }

    pub fn has(&self, path: &Path) -> bool {
        self.versions.contains_key(path)
    }

    /// Gives files the time of their announcement. The file system's time may have only whole
    /// seconds, and changes with each hard link.
    pub fn set_times(&mut self, listing: &mut CheckpointListing) {
        let earlier = std::mem::take(&mut self.versions);
        let seen = std::mem::replace(&mut self.seen, listing.files.clone());
        for (path, fingerprint) in &mut listing.files {
            let announced = match seen.get(path) {
                Some(seen) if seen.version() == fingerprint.version() => earlier.get(path).copied(),
                _ => {
                    let time = path
                        .ancestors()
                        .filter_map(|above| self.times.get(above))
                        .max();
                    time.map(|time| FileFingerprint {
                        changed: *time,
                        age: Duration::ZERO,
                        ..*fingerprint
                    })
                }
            };
            if let Some(announced) = announced {
                *fingerprint = announced;
                self.versions.insert(path.clone(), announced);
            }
        }
    }
}

impl WatcherThread {
    pub(super) fn add_record(&mut self, record: &HookRecord) {
        self.progress.timeline.add_record(record);
        self.writes.add_record(record);
        match &record.fact {
            HookEvent::Value {
                number: Some(number),
                ..
            } if record.author.process.0 == 0 => self.candidates.add_printed(*number, record.time),
            HookEvent::Write(write) => {
                if !self.is_polling {
                    self.add_write(write, record);
                }
                match self.copies.release(write) {
                    // The script's new file is the same version, until the script really changes
                    // it.
                    Ok(Some(inode)) => {
                        let seen = write
                            .path
                            .as_ref()
                            .and_then(|path| self.announced.seen.get_mut(path));
                        seen.into_iter()
                            .for_each(|fingerprint| fingerprint.inode = inode);
                    }
                    Ok(None) => {}
                    Err(error) => self.log(&error),
                }
            }
            _ => {}
        }
    }

    fn add_write(&mut self, write: &AnnouncedWrite, record: &HookRecord) {
        // A scan of a large folder before each write would be slow, and sizes only matter if a save
        // may end here.
        if self
            .writes
            .may_end_before(write, record, &self.progress.timeline)
        {
            self.scan(true);
            self.writes.end_before(
                write,
                record,
                &self.progress.timeline,
                self.progress.may_be_whole(),
            );
        }

        self.complete_ended_saves(true);
        while self.writes.spoils_oldest(write, &record.author) {
            self.skip_save();
        }

        self.writes.add_write(
            write,
            record,
            self.progress.timeline.step_count(),
            now().max(record.time),
        );

        if let Some(path) = write
            .path
            .clone()
            .filter(|_| write.change != FileChangeKind::Remove)
        {
            self.announced.times.insert(path, record.time);
        }

        self.show_activity(true);
    }

    pub(super) fn complete_ended_saves(&mut self, is_running: bool) {
        let mut last = None;
        while let Some(status) = self.announced_save().filter(|status| {
            (status.has_next_save || status.has_stepped)
                && !status.is_unfinished
                && last != Some(status.timing)
        }) {
            last = Some(status.timing);
            // The first scan finds the files closed, and the second scan finds them unchanged.
            self.scan(is_running);
            self.scan(is_running);
        }
    }

    /// Gives up the oldest announced save.
    pub(super) fn skip_save(&mut self) {
        self.progress
            .skip(self.announced_save().map(|status| status.timing));
        self.forget_save();
    }

    pub(super) fn forget_save(&mut self) {
        self.writes.remove_oldest();
        if self.writes.oldest().is_none() {
            self.announced.times.clear();
        }
    }
}
