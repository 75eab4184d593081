//! Finds out whether the data folder of the worker can be written, and logs when that changes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_runtime::machine::disk::{explain, is_full};
use tokio::sync::watch;

use super::cache::Cache;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The probe file fills a whole block, because some file systems store smaller files without
/// allocating a block.
const PROBE_BYTES: usize = 4_096;

/// Checks the folder until `problem` has no receivers left. While the folder cannot be written,
/// `problem` holds the path and the error.
pub async fn watch_disk(dir: PathBuf, cache: Cache, problem: watch::Sender<Option<String>>) {
    let dir = std::path::absolute(&dir).unwrap_or(dir);
    while !problem.is_closed() {
        let dir_to_check = dir.clone();
        let cache = cache.clone();
        let Ok(result) = tokio::task::spawn_blocking(move || check(&dir_to_check, &cache)).await
        else {
            return; // the worker is shutting down
        };

        let text = result
            .as_ref()
            .err()
            .map(|error| format!("{}: {error}", dir.display()));
        if *problem.borrow() != text {
            match &result {
                Ok(()) => tracing::info!("the disk can be written again; this worker takes trials"),
                Err(error) => tracing::warn!(
                    "{}. Until then, this worker takes no trials, and those that wait for its disk move to other workers",
                    explain(&dir, error)
                ),
            }
            problem.send_replace(text);
        }

        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Checks that a small file can be written, and deletes cached blobs if the disk is full.
fn check(dir: &Path, cache: &Cache) -> io::Result<()> {
    match probe(dir) {
        Err(error) if is_full(&error) => {
            cache.evict_unpinned(false);
            probe(dir)?;
        }
        // Attempts create the folders that they need.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => result?,
    }
    if cache.is_disk_full() {
        // There is some space, but not enough for an attempt.
        Err(io::Error::from_raw_os_error(libc::ENOSPC))
    } else {
        Ok(())
    }
}

fn probe(dir: &Path) -> io::Result<()> {
    let path = dir.join("probe");
    let mut file = File::create(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&[1; PROBE_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_while_an_attempt_finds_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(&dir.path().join("cache"), 1_000).unwrap();
        check(dir.path(), &cache).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        cache.evict_unpinned(true);
        assert!(is_full(&check(dir.path(), &cache).unwrap_err()));
    }
}
