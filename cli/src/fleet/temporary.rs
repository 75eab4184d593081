//! The data folder of a worker that ends when it is idle, as in a pool. The folder goes with its
//! worker, unless it has files of programs.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bonfire_store::Lock;
use bonfire_store::ownership::other_machine;

use crate::output::warn_always;

const PREFIX: &str = "bonfire-worker-";
const LOCK: &str = "in-use";

pub struct TemporaryFolder {
    pub path: PathBuf,
    lock: Option<File>,
}

impl TemporaryFolder {
    /// Takes over a folder in which an earlier worker of this account has left files, so that they
    /// are stored. Otherwise makes a new one.
    pub fn open(parent: &Path) -> io::Result<TemporaryFolder> {
        fs::create_dir_all(parent)?;
        let path = tempfile::Builder::new()
            .prefix(PREFIX)
            .tempdir_in(parent)?
            .keep();
        // Other workers take folders whose lock is free, so the file is locked before it gets its
        // name.
        let lock = Lock::EXCLUSIVE.creating().take(&path.join("new"))?;
        fs::rename(path.join("new"), path.join(LOCK))?;
        let account = lock.metadata()?.uid();
        let new = TemporaryFolder {
            path,
            lock: Some(lock),
        };

        let abandoned = fs::read_dir(parent)?.flatten().filter_map(|entry| {
            let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
                && entry
                    .metadata()
                    .is_ok_and(|folder| folder.is_dir() && folder.uid() == account);
            let path = entry.path();
            let lock = Some(
                is_ours
                    .then(|| Lock::EXCLUSIVE.take(&path.join(LOCK)))?
                    .ok()?,
            );
            // Some clusters have the folder for temporary files on a shared disk.
            other_machine(&path)
                .is_none()
                .then(|| TemporaryFolder { path, lock })
        });

        // Dropping the others deletes them, unless they have files too. The folder that has had no
        // worker for longest comes first.
        let with_files: Vec<TemporaryFolder> =
            abandoned.filter(TemporaryFolder::has_files).collect();
        let used = |folder: &TemporaryFolder| {
            folder
                .path
                .join("lock")
                .metadata()
                .and_then(|lock| lock.modified())
                .ok()
        };
        Ok(with_files.into_iter().min_by_key(used).unwrap_or(new))
    }

    fn has_files(&self) -> bool {
        bonfire_worker::tidy_folder(&self.path)
    }
}

impl Drop for TemporaryFolder {
    /// After an error, the next temporary worker deletes the rest.
    fn drop(&mut self) {
        if !self.has_files() {
            let _ = bonfire_launch::files::remove_all(&self.path);
            // NFS keeps the folder as long as its lock file is open.
            self.lock = None;
            let _ = bonfire_launch::files::remove_all(&self.path);
            return;
        }
        let _ = bonfire_launch::files::remove_all(&self.path.join("cache"));
        warn_always(&format!(
            "{} stays, because it has files of programs that the fleet has not stored; a later worker with --idle takes it over",
            self.path.display()
        ));
    }
}
