//! Makes unpacked files read-only, and later detects whether they have changed, without reading
//! their content. The *seal* is the fingerprint of the files' metadata that is used for this.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The file in a cache entry that holds the [`Seal`]. This file is written last.
const SEAL_FILE: &str = "seal";
/// Unpacked files are not synced, so they may be incomplete after a reboot. Therefore a seal
/// includes the boot id, and a reboot makes the seal invalid.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Seal {
    boot: String,
    /// The sum of a hash of each file's path, size and time, so the order of a listing does not
    /// matter.
    sum: u128,
    /// The time of the newest file, in seconds and nanoseconds.
    newest: (i64, i64),
}

/// The folder that programs get.
pub(super) fn files_in(entry: &Path) -> PathBuf {
    entry.join("data")
}

/// Must be called when all files are unpacked.
pub(super) fn seal(entry: &Path) -> io::Result<()> {
    let seal = walk(entry, None)?;
    fs::write(
        entry.join(SEAL_FILE),
        postcard::to_stdvec(&seal).map_err(io::Error::other)?,
    )
}

/// Whether the files are as they were unpacked. Files that a program has added are deleted. Marks
/// the entry as used.
pub(super) fn is_intact(entry: &Path) -> bool {
    let bytes = fs::read(entry.join(SEAL_FILE)).unwrap_or_default();
    let Ok(seal) = postcard::from_bytes::<Seal>(&bytes) else {
        return false;
    };
    // The modification time only affects the eviction order, so an error does not matter.
    let _ = File::open(entry).and_then(|folder| folder.set_modified(SystemTime::now()));
    walk(entry, Some(seal.newest)).is_ok_and(|actual| actual == seal)
}

/// Computes the seal, and makes all files and folders read-only.
///
/// - `newest`: files and links that were modified after this time are deleted. Empty folders and
///   special files are always deleted.
fn walk(entry: &Path, newest: Option<(i64, i64)>) -> io::Result<Seal> {
    let mut seal = Seal {
        boot: fs::read_to_string(BOOT_ID).unwrap_or_default(),
        ..Seal::default()
    };
    // Paths are relative in the hash, because the folder of the worker may be moved.
    add_folder(&files_in(entry), entry.as_os_str().len(), newest, &mut seal)?;
    Ok(seal)
}

/// Adds the files below `folder` to `seal`. Returns whether the folder has any file.
fn add_folder(
    folder: &Path,
    prefix_len: usize,
    newest: Option<(i64, i64)>,
    seal: &mut Seal,
) -> io::Result<bool> {
    let mut has_files = false;
    for item in fs::read_dir(folder)? {
        let item = item?;
        let path = item.path();
        let metadata = item.metadata()?;
        let time = (metadata.mtime(), metadata.mtime_nsec());
        if metadata.is_dir() {
            if add_folder(&path, prefix_len, newest, seal)? {
                has_files = true;
            } else {
                fs::remove_dir(&path)?;
            }
        } else if (metadata.is_file() || metadata.is_symlink())
            && newest.is_none_or(|newest| time <= newest)
        {
            let mut hash = blake3::Hasher::new();
            hash.update(&path.as_os_str().as_bytes()[prefix_len..]);
            hash.update(bytemuck::bytes_of(&[metadata.len() as i64, time.0, time.1]));
            let hash = hash.finalize();
            seal.sum = seal
                .sum
                .wrapping_add(u128::from_le_bytes(hash.as_bytes().as_chunks().0[0]));
            seal.newest = seal.newest.max(time);
            set_mode(&path, &metadata, 0o444);
            has_files = true;
        } else {
            fs::remove_file(&path)?;
        }
    }

    set_mode(folder, &fs::metadata(folder)?, 0o555);
    Ok(has_files)
}

fn set_mode(path: &Path, metadata: &Metadata, mode: u32) {
    // For a link, setting permissions would change the link's target.
    if !metadata.is_symlink() && metadata.mode() & 0o777 != mode {
        // Some file systems have no permissions.
        let _ = fs::set_permissions(path, Permissions::from_mode(mode));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use bonfire_launch::files::remove_all;

    /// `change` gets a folder with the file `a`.
    #[track_caller]
    fn check(change: fn(&Path) -> io::Result<()>, expected: bool) {
        let entry = tempfile::tempdir().unwrap();
        let folder = files_in(entry.path()).join("cats");
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("a"), "purr").unwrap();
        let earlier = SystemTime::now() - Duration::from_secs(5);
        File::open(folder.join("a"))
            .unwrap()
            .set_modified(earlier)
            .unwrap();
        assert!(!is_intact(entry.path()), "it is not sealed yet");
        seal(entry.path()).unwrap();
        for path in [folder.clone(), folder.join("a")] {
            assert!(path.metadata().unwrap().permissions().readonly());
            fs::set_permissions(path, Permissions::from_mode(0o700)).unwrap();
        }
        change(&folder).unwrap();
        assert_eq!(is_intact(entry.path()), expected);
        assert!(!expected || fs::read_dir(&folder).unwrap().count() == 1);
        remove_all(entry.path()).unwrap();
    }

    #[test]
    fn changes_are_found_and_additions_are_removed() {
        check(|_| Ok(()), true);
        check(|folder| fs::write(folder.join("labels.cache"), "x"), true);
        check(|folder| fs::create_dir(folder.join("split")), true);
        check(
            |folder| std::os::unix::fs::symlink("a", folder.join("b")),
            true,
        );
        check(|folder| fs::write(folder.join("a"), "woof"), false);
        check(
            |folder| fs::rename(folder.join("a"), folder.join("b")),
            false,
        );
        check(|folder| fs::remove_file(folder.join("a")), false);
    }
}
