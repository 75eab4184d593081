//! Digests of files, and the deletion of folders.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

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

/// Deletes a folder, if it exists.
pub fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Deletes a folder, also if folders in it are read-only, as those of `data.files` and copies of
/// them are.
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

/// The path of a folder's only file or folder, or of the folder itself if it has several.
///
/// # Errors
/// It is empty or cannot be read.
pub fn only_entry(folder: &Path) -> io::Result<PathBuf> {
    let mut entries = fs::read_dir(folder)?;
    let first = entries
        .next()
        .ok_or_else(|| io::Error::other("it is empty"))??;
    Ok(match entries.next() {
        None => first.path(),
        Some(_) => folder.to_owned(),
    })
}

/// Moves a file or folder. Files that are in the way are replaced, and folders are merged.
pub fn move_into(from: &Path, to: &Path) -> io::Result<()> {
    if !(from.is_dir() && to.is_dir()) {
        return fs::rename(from, to);
    }
    let entries: Vec<fs::DirEntry> = fs::read_dir(from)?.collect::<io::Result<_>>()?;
    entries
        .iter()
        .try_for_each(|entry| move_into(&entry.path(), &to.join(entry.file_name())))
}
