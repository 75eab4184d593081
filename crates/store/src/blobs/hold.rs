//! Keeps blobs from being deleted while a backup is made.

use std::fs::File;
use std::io;
use std::path::Path;

use super::LocalBlobs;
use crate::Lock;

impl LocalBlobs {
    /// Lets all processes wait with deleting blobs in a directory until the result is dropped.
    /// `None` if the directory cannot be locked.
    ///
    /// # Errors
    /// Another process deletes a blob or holds deletions at this moment.
    pub fn hold_deletions(dir: &Path) -> io::Result<Option<File>> {
        match Lock::EXCLUSIVE.take(dir) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            locked => Ok(locked.ok()),
        }
    }
}
