//! Keeps blobs from being deleted while a backup is made.

use std::fs::{self, File};
use std::path::Path;

use super::LocalBlobs;

impl LocalBlobs {
    /// Lets all processes wait with deleting blobs in a directory until the result is dropped. `None` if the directory cannot be locked.
    ///
    /// # Errors
    /// Another process deletes a blob or holds deletions at this moment.
    pub fn hold_deletions(dir: &Path) -> Result<Option<File>, fs::TryLockError> {
        let Ok(dir) = File::open(dir) else {
            return Ok(None);
        };
        match dir.try_lock() {
            Err(fs::TryLockError::Error(_)) => Ok(None),
            locked => locked.map(|()| Some(dir)),
        }
    }
}
