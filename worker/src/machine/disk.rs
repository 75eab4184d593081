//! Free space, digests of files, and what to do if a folder cannot be written.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;

pub fn blob_of(path: &Path) -> io::Result<BlobRef> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(path)?)?;
    Ok(BlobRef {
        digest: Digest(*hasher.finalize().as_bytes()),
        bytes: hasher.count(),
    })
}

/// Deletes a folder, also if folders in it are read-only, as those of `data.files` and copies of them are.
///
/// # Errors
/// As [`fs::remove_dir_all`].
pub fn remove_all(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            make_writable(folder);
            fs::remove_dir_all(folder)
        }
        result => result,
    }
}

/// Does not follow links. Errors show when the folder is deleted.
fn make_writable(folder: &Path) {
    let _ = fs::set_permissions(folder, Permissions::from_mode(0o700));
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            make_writable(&entry.path());
        }
    }
}

/// Says why `path` cannot be written, and what to do.
pub fn explain(path: &Path, error: &io::Error) -> String {
    let remedy = match error.kind() {
        _ if is_full(error) => "the disk is full: free some space",
        io::ErrorKind::ReadOnlyFilesystem => "check the disk and mount it for writing",
        _ => "check the disk and the permissions of the folder",
    };
    let path = path.display();
    format!("cannot write {path}: {error}; {remedy}, or start the worker with another --data")
}

pub fn is_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_has_its_remedy() {
        for (code, remedy) in [
            (libc::ENOSPC, "free some space"),
            (libc::EDQUOT, "free some space"),
            (libc::EROFS, "mount it for writing"),
            (libc::EACCES, "permissions"),
        ] {
            let text = explain(Path::new("/data"), &io::Error::from_raw_os_error(code));
            assert!(text.starts_with("cannot write /data: "), "{text}");
            assert!(text.contains(remedy), "{text}");
        }
    }
}
