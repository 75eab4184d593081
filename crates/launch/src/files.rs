//! Digests of files, and the listing and deletion of folders.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bonfire_domain::dataset::BlobRef;

pub fn blob_of(path: &Path) -> io::Result<BlobRef> {
    File::open(path).and_then(bonfire_store::blob_of)
}

/// The entries of a folder, in no particular order. What cannot be read is left out.
pub fn entries_in(folder: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// The paths of [`entries_in`].
pub fn paths_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries_in(folder).map(|entry| entry.path())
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
    for entry in entries_in(folder) {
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
