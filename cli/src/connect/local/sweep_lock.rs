//! Which sweeps of a data directory a command runs at the moment.

use std::fs::File;
use std::path::{Path, PathBuf};

use bonfire_store::Lock;

/// Folder in a data directory with a file for each sweep that a command such as `run` runs. The
/// command keeps the file locked, so that other commands do not pause the sweep when they start
/// workers.
const SWEEP_LOCKS: &str = "sweep-locks";

/// Shows other commands that this one runs a sweep.
pub struct SweepLock {
    file: Option<File>,
    path: PathBuf,
}

impl SweepLock {
    /// `None` if the file cannot be written.
    pub fn new(data: &Path, sweep: &str) -> Option<SweepLock> {
        let folder = data.join(SWEEP_LOCKS);
        std::fs::create_dir_all(&folder).ok()?;
        let path = folder.join(sweep);
        // Several commands may run the same sweep.
        let file = Some(Lock::SHARED.creating().waiting().take(&path).ok()?);
        Some(SweepLock { file, path })
    }
}

impl Drop for SweepLock {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is just starting has the file, too.
        let _ = self.file.take().map(|file| file.unlock());
        // Fails if another command still runs the sweep.
        if let Ok(_lock) = Lock::EXCLUSIVE.take(&self.path) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Whether a command such as `run` currently runs a sweep.
pub fn is_sweep_locked(data: &Path, sweep: &str) -> bool {
    Lock::EXCLUSIVE.is_blocked(&data.join(SWEEP_LOCKS).join(sweep))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_is_locked_until_the_last_command_that_runs_it_ends() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        let [first, second] = [(); 2].map(|()| SweepLock::new(data, "a-1").unwrap());
        drop(first);
        assert!(is_sweep_locked(data, "a-1") && !is_sweep_locked(data, "a-2"));
        drop(second);
        let file = data.join(SWEEP_LOCKS).join("a-1");
        assert!(!is_sweep_locked(data, "a-1") && !file.exists());
        std::fs::write(file, "").unwrap(); // a killed command leaves it behind
        assert!(!is_sweep_locked(data, "a-1"));
    }
}
