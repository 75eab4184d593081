//! Reads the list of imported packages that `bonfire_packages.py` writes beside the metrics file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_domain::cluster::PACKAGES_MAX;
use nix::fcntl::OFlag;

/// Each report is an entry of the log, so a short trial only reports at its end.
const READ_INTERVAL: Duration = Duration::from_secs(20);
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Polls the list of Python packages that a program has imported.
#[derive(Default)]
pub struct ImportedPackages {
    read_at: Option<Instant>,
    reported_count: usize,
}

impl ImportedPackages {
    /// All packages, if a report is due and the list has grown.
    pub fn read(&mut self, metrics: &Path, has_ended: bool) -> Option<Vec<String>> {
        if !has_ended && self.read_at.get_or_insert_with(Instant::now).elapsed() < READ_INTERVAL {
            return None;
        }
        self.read_at = None;
        // The program may run under another account, and could leave a link or a pipe here.
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        let file = File::options()
            .read(true)
            .custom_flags(flags.bits())
            .open(metrics.with_file_name("packages.txt"))
            .ok()?;
        let mut text = String::new();
        file.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
        let lines: BTreeSet<_> = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
            .collect();
        let packages: Vec<_> = lines
            .into_iter()
            .take(PACKAGES_MAX)
            .map(str::to_owned)
            .collect();
        (std::mem::replace(&mut self.reported_count, packages.len()) < packages.len())
            .then_some(packages)
    }
}
