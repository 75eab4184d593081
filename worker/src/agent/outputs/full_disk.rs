//! Finds out whether a program has failed because another program has filled the worker's disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::folder::AttemptFolders;
use super::list::walk;
use super::recovery::running_folders;

/// With less free space than this, the disk counts as full, whatever error the program has
/// reported.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// How long a full disk is remembered. The files of the program that filled the disk may be deleted
/// before a slower program on the same disk has exited.
const REMEMBER_FOR: Duration = Duration::from_secs(60);

/// Whose files have filled the disk on which a program has failed.
#[derive(Clone, Copy)]
pub enum FullDiskCause {
    OwnFiles,
    OtherFiles,
}

/// The last time that a program has filled the disk.
#[derive(Clone, Default)]
pub(super) struct LastFullDisk(Arc<Mutex<Option<FullDisk>>>);

#[derive(Clone, Copy)]
struct FullDisk {
    time: Instant,
    /// The size of the program's files.
    bytes: u64,
}

impl LastFullDisk {
    /// Finds out whose files have filled the disk, for a program that has failed with `error`.
    /// Returns `None` if the disk was not full. Does blocking I/O.
    pub fn find_cause(&self, folder: &AttemptFolders, error: &str) -> Option<FullDiskCause> {
        let (Some(spool), Some((free, total))) = (
            folder.trial.parent(),
            bonfire_store::disk_bytes(&folder.trial),
        ) else {
            return None;
        };

        let mut last = self.0.lock();
        let earlier_bytes = last
            .filter(|last| last.time.elapsed() < REMEMBER_FOR)
            .map(|last| last.bytes);

        // The error message alone is not enough, because it may be about another disk. So this disk
        // must be nearly full too. The threshold is generous, because the cache or the program may
        // have freed some space since the error.
        let was_full = error.contains("No space left on device")
            && (free < total / 20 || earlier_bytes.is_some());
        if free >= FREE_BYTES_MIN && !was_full {
            return None;
        }

        let others = running_folders(spool)
            .filter(|other| other.id().map(|id| id.trial) != folder.id().map(|id| id.trial));
        // The program is the cause only if it has written the most, and at least 0.1 % of the disk.
        // That minimum matters if the files that fill the disk belong to no trial.
        let other_bytes_max = others
            .map(|other| bytes_of(&other))
            .chain(earlier_bytes)
            .fold(total / 1_000, u64::max);
        let own_bytes = bytes_of(folder);
        if own_bytes < other_bytes_max {
            return Some(FullDiskCause::OtherFiles);
        }

        *last = Some(FullDisk {
            time: Instant::now(),
            bytes: own_bytes,
        });
        Some(FullDiskCause::OwnFiles)
    }
}

fn bytes_of(folder: &AttemptFolders) -> u64 {
    [&folder.trial, &folder.spool]
        .iter()
        .flat_map(|root| walk(root, "", &|_| false))
        .map(|file| file.bytes)
        .sum()
}
