//! File locks. All locks of bonfire are taken here, which `clippy.toml` enforces.
//!
//! On some network file systems, a lock only holds within one machine. [`crate::ownership`]
//! protects a folder from other machines, too.

use std::fs::File;
use std::io;
use std::path::Path;

/// How to lock a file or folder.
#[derive(Clone, Copy, Debug)]
pub struct Lock {
    is_shared: bool,
    creates: bool,
    waits: bool,
}

impl Lock {
    pub const EXCLUSIVE: Lock = Lock {
        is_shared: false,
        creates: false,
        waits: false,
    };
    pub const SHARED: Lock = Lock {
        is_shared: true,
        ..Lock::EXCLUSIVE
    };

    /// Creates the file if it does not exist.
    pub fn creating(self) -> Lock {
        Lock {
            creates: true,
            ..self
        }
    }

    /// Waits while somebody else has the lock.
    pub fn waiting(self) -> Lock {
        Lock {
            waits: true,
            ..self
        }
    }

    /// Opens and locks `path`, without changing its content. The lock lasts until the result is
    /// dropped.
    ///
    /// NFS cannot delete a folder with an open file. So drop the result before you delete the
    /// folder of the lock.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if somebody else has the lock. Other errors: the file cannot
    /// be opened, or has no locks.
    #[allow(clippy::disallowed_methods)]
    pub fn take(self, path: &Path) -> io::Result<File> {
        // NFS gives a shared lock only to a reader, and an exclusive lock only to a writer.
        let mut options = File::options();
        options.read(true).write(self.creates || !self.is_shared);
        let file = match options.create(self.creates).truncate(false).open(path) {
            // A folder cannot be opened for writing. NFS locks it within this machine.
            Err(error) if error.kind() == io::ErrorKind::IsADirectory && !self.creates => {
                File::open(path)?
            }
            opened => opened?,
        };
        match (self.is_shared, self.waits) {
            (true, true) => file.lock_shared()?,
            (true, false) => file.try_lock_shared()?,
            (false, true) => file.lock()?,
            (false, false) => file.try_lock()?,
        }
        Ok(file)
    }

    /// Whether somebody has a lock on `path` that excludes this one.
    pub fn is_blocked(self, path: &Path) -> bool {
        self.take(path)
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}
