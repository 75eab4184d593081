//! Notices whether a program is writing something large, such as a checkpoint.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_runtime::machine::process::details::open_files;
use bonfire_runtime::machine::process::tree::descendants;
use bonfire_runtime::machine::written;

/// Minimum time between two scans. With many files, the pause is `PAUSE_FACTOR` times as long as a
/// scan.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
const PAUSE_FACTOR: u32 = 4;
/// The smallest change of size that counts as a write. Logs grow by less within `CHANGE_TIME`.
const CHANGE_BYTES_MIN: u64 = 1 << 20;
const CHANGE_TIME: Duration = Duration::from_secs(4);

/// Detects large writes of a program by comparing the total size of the program's files between
/// scans.
#[derive(Default)]
pub(super) struct LargeWriteDetector {
    folders: Vec<PathBuf>,
    /// Whether the program's open files count, too. A user's folder is not scanned: it may be huge,
    /// and other programs write there.
    pub follows_open_files: bool,
    /// The total size of the files and the time, for each recent scan.
    scans: VecDeque<(u64, Instant)>,
    next_scan: Option<Instant>,
    has_compared: bool,
    last_write: Option<Instant>,
}

impl LargeWriteDetector {
    pub fn new(folders: Vec<PathBuf>) -> LargeWriteDetector {
        LargeWriteDetector {
            folders,
            ..LargeWriteDetector::default()
        }
    }

    /// When the size of the files was last seen to change. Until the scans can tell, the program is
    /// assumed to be writing now.
    pub fn last_write(&mut self) -> Option<Instant> {
        let now = Instant::now();
        if self.next_scan.is_none_or(|next| now >= next) {
            let bytes = self.size();
            self.next_scan = Some(Instant::now() + SCAN_INTERVAL.max(now.elapsed() * PAUSE_FACTOR));
            self.add_scan(bytes, Instant::now());
        }
        let assumed = (!self.has_compared).then(Instant::now);
        self.last_write.or(assumed)
    }

    fn add_scan(&mut self, bytes: u64, now: Instant) {
        // At first, a small change may be the beginning of a slow write.
        let is_conclusive =
            |(before, time): &(u64, Instant)| *before == bytes || now - *time >= CHANGE_TIME;
        self.has_compared |= self.scans.iter().any(is_conclusive);
        let has_changed = |(before, _): &(u64, Instant)| before.abs_diff(bytes) >= CHANGE_BYTES_MIN;
        if self.scans.iter().any(has_changed) {
            self.last_write = Some(now);
            self.has_compared = true;
            self.scans.clear();
        }
        self.scans.retain(|(_, time)| now - *time < CHANGE_TIME);
        self.scans.push_back((bytes, now));
    }

    fn size(&self) -> u64 {
        let walk = |folder| {
            ignore::WalkBuilder::new(folder)
                .standard_filters(false)
                .build()
        };
        let entries = self.folders.iter().flat_map(walk).flatten();
        let sizes = entries.filter_map(|entry| written::bytes(entry.path()));
        let processes = self
            .follows_open_files
            .then(|| descendants(std::process::id()));
        let open = processes.into_iter().flatten().flat_map(|pid| {
            let ids = written::by_process(pid);
            open_files(pid)
                .filter(move |(_, path)| written::id(path).is_some_and(|id| ids.contains(&id)))
        });
        sizes
            .chain(open.filter_map(|(_, path)| written::bytes(&path)))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_counts_as_writing_and_a_log_does_not() {
        for (bytes_per_scan, expected) in [(200_000, true), (50_000, false)] {
            let mut writing = LargeWriteDetector::new(Vec::new());
            let start = Instant::now();
            for scan in 0..100 {
                assert!(scan > 3 || !writing.has_compared);
                writing.add_scan(
                    u64::from(scan) * bytes_per_scan,
                    start + SCAN_INTERVAL * scan,
                );
            }
            assert!(writing.has_compared);
            assert_eq!(
                writing.last_write > Some(start + SCAN_INTERVAL * 90),
                expected
            );
        }
    }
}
