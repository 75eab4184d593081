//! The data folder of a worker: only one worker uses it at a time, and neither other accounts nor
//! git can read it. A new file or folder at its top needs an entry in [`Layout`].

use std::fs::{DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use bonfire_domain::WorkerId;
use bonfire_launch::python::install_module;
use bonfire_runtime::protocol::leftovers::{kill_leftovers, marked};
use bonfire_store::ownership::privacy::{Layout, create_private_folder};
use bonfire_store::ownership::{LOCK_FILE, Ownership};

use super::blobs::cache::Cache;
use super::error::WorkerError;
use super::outputs::tidy_folder;
use super::unsent::{Unsent, UnsentFile};
use crate::config::WorkerConfig;

/// A data folder that is locked, and ready for a worker.
pub(super) struct DataFolder {
    path: PathBuf,
    /// The lock on the folder. The lock file contains the id of the worker that uses the folder.
    ownership: Ownership,
    /// The folder for temporary files of attempts.
    pub spool: PathBuf,
    pub cache: Cache,
    pub unsent_file: UnsentFile,
}

impl DataFolder {
    pub fn open(config: &WorkerConfig) -> Result<DataFolder, WorkerError> {
        let path = config.data_dir.clone();
        if config.accounts {
            open_to_accounts(&path)
                .map_err(|error| WorkerError::Refused(format!("--accounts: {error}")))?;
        }

        let ownership = lock_folder(&path)?;
        // The path must be absolute, because programs have a different working directory.
        let spool = std::path::absolute(path.join("spool")).map_err(disk_error_at(path.clone()))?;
        kill_leftovers(&spool);
        if config.accounts {
            kill_leftovers(&spool.with_file_name(super::load::ACCOUNTS));
        }

        protect(&path);
        install_module(&path).map_err(disk_error_at(path.join("python")))?;
        let cache = Cache::open(&path.join("cache"), config.cache_bytes_max)
            .map_err(disk_error_at(path.join("cache")))?;

        Ok(DataFolder {
            path,
            ownership,
            unsent_file: UnsentFile::new(&spool, &config.token),
            spool,
            cache,
        })
    }

    /// Returns the results that an earlier worker has left unsent. If there are none, clears
    /// `spool`: the outputs of that worker's attempts move to `outputs`, to be stored later.
    pub fn unsent_or_clear(&self) -> Option<Unsent> {
        let unsent = self.unsent_file.read();
        if unsent.is_none() {
            tidy_folder(&self.path);
            protect(&self.path);
        }
        unsent
    }

    /// Writes the worker's id into the lock file, and returns the previous id.
    pub fn replace_owner(&mut self, worker: WorkerId) -> Result<Option<WorkerId>, WorkerError> {
        replace_owner(self.ownership.lock_file(), worker)
            .map_err(disk_error_at(self.path.join(LOCK_FILE)))
    }
}

/// The id of the last worker that used a data folder on this machine, if none of that worker's
/// programs is still running. The caller must know that the worker itself has ended.
pub fn worker_without_leftovers(dir: &Path) -> Option<WorkerId> {
    let id = std::fs::read_to_string(dir.join(LOCK_FILE))
        .ok()?
        .trim()
        .parse()
        .ok()?;
    let spool = std::path::absolute(dir.join("spool")).ok()?;
    let leftover_processes = marked(&spool);
    leftover_processes.is_empty().then_some(WorkerId(id))
}

fn disk_error_at(path: PathBuf) -> impl FnOnce(io::Error) -> WorkerError {
    |source| WorkerError::Disk { path, source }
}

/// Lets users traverse the data folder to reach their own folders inside it. Users must not be able
/// to replace any component of that path.
fn open_to_accounts(dir: &Path) -> io::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(io::Error::other("the worker must run as root"));
    }

    let parent = dir.join(super::load::ACCOUNTS);
    DirBuilder::new()
        .recursive(true)
        .mode(0o711)
        .create(&parent)?;

    for ancestor in parent.canonicalize()?.ancestors() {
        let metadata = ancestor.metadata()?;
        let mode = metadata.mode();
        // In a folder such as /tmp, the sticky bit protects the entries.
        let is_protected = mode & 0o1000 != 0 && !ancestor.starts_with(dir);
        let others_can_change = mode & 0o022 != 0 && !is_protected;
        let others_can_traverse = mode & 0o001 != 0;
        if metadata.uid() != 0 || others_can_change || !others_can_traverse {
            return Err(io::Error::other(format!(
                "{} must belong to root, and others must be able to pass through it, but not to change it: use chmod 711, or another --data",
                ancestor.display()
            )));
        }
    }

    Ok(())
}

/// Locks the data folder, because two workers in one folder would delete each other's files.
fn lock_folder(dir: &Path) -> Result<Ownership, WorkerError> {
    let path = dir.join(LOCK_FILE);
    let locked = create_private_folder(dir).and_then(|()| Ownership::take(dir));
    locked.map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => WorkerError::Taken {
            path: dir.to_owned(),
        },
        _ => WorkerError::Disk { path, source },
    })
}

/// Writes the id of this worker into the lock file. Returns the id of the worker that used the
/// folder before. That worker has ended, because the lock was free.
fn replace_owner(mut lock_file: &File, worker: WorkerId) -> io::Result<Option<WorkerId>> {
    let mut text = String::new();
    lock_file.seek(SeekFrom::Start(0))?;
    // Ignores anything that is not an id.
    let read = lock_file.take(64).read_to_string(&mut text);
    let previous = read.ok().and_then(|_| text.trim().parse::<u64>().ok());

    lock_file.set_len(0)?;
    lock_file.seek(SeekFrom::Start(0))?;
    write!(lock_file, "{}", worker.0)?;
    Ok(previous.map(WorkerId))
}

/// A failure does not stop the worker, because some file systems have no permissions.
fn protect(dir: &Path) {
    if let Err(error) = Layout::WORKER.protect(dir) {
        tracing::warn!(path = %dir.display(), %error, "cannot keep the data folder from other accounts and from git");
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_folder_is_used_by_one_worker_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock_folder(dir.path()).unwrap();
        let second = lock_folder(dir.path());
        assert!(matches!(second, Err(WorkerError::Taken { .. })));
    }

    #[test]
    fn folders_are_private_also_if_they_were_open_before() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("w");
        let cache = dir.path().join("w/cache");
        lock_folder(&data).unwrap();
        std::fs::create_dir(&cache).unwrap();
        std::fs::set_permissions(&cache, Permissions::from_mode(0o755)).unwrap();
        protect(&data);
        for name in ["", "cache", "spool", "environments"] {
            let mode = data.join(name).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{name}");
        }
    }
}
