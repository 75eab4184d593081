//! Folders for temporary files, which are deleted even if their process is killed.

use std::fs::File;
use std::path::Path;

use bonfire_store::Lock;
use tempfile::TempDir;

use crate::{Error, cannot_write};

/// Prefix of temporary folders for imports, and the lock file in each.
const IMPORT: &str = "import-";
const LOCK: &str = "lock";

/// Creates a folder for temporary files in `parent`, and locks it. If this process is killed, the
/// next import deletes the folder.
pub fn create(parent: &Path) -> Result<(TempDir, File), Error> {
    let folder_and_lock = std::fs::create_dir_all(parent).and_then(|()| {
        remove_abandoned(parent);
        let folder = tempfile::Builder::new().prefix(IMPORT).tempdir_in(parent)?;
        // Other processes delete folders with an unlocked lock file, so the file is locked before
        // it gets its name.
        let unnamed = folder.path().join("new");
        let lock = Lock::EXCLUSIVE.creating().take(&unnamed)?;
        std::fs::rename(unnamed, folder.path().join(LOCK))?;
        Ok((folder, lock))
    });
    folder_and_lock.map_err(cannot_write(parent))
}

/// Deletes folders of killed imports, which are not locked any more. Errors are ignored, because
/// such folders only take up space.
fn remove_abandoned(parent: &Path) {
    let Ok(entries) = std::fs::read_dir(parent) else {
        return;
    };
    for entry in entries.filter_map(Result::ok) {
        let is_ours = entry.file_name().to_string_lossy().starts_with(IMPORT);
        if is_ours && Lock::EXCLUSIVE.take(&entry.path().join(LOCK)).is_ok() {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}
