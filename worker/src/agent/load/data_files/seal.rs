//! Makes unpacked files read-only, and later detects whether they have changed, without reading
//! their content. The *seal* is the fingerprint of the files' metadata that is used for this.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The file in a cache entry that holds the [`Seal`]. This file is written last.
const SEAL_FILE: &str = "seal";
/// The file in a cache entry that holds the [`Layout`]. Entries of earlier versions have none.
const LAYOUT_FILE: &str = "layout";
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

/// What was unpacked besides the content of files. The paths are relative to the cache entry,
/// because the folder of the worker may be moved.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Layout {
    executables: BTreeSet<Vec<u8>>,
    empty_folders: BTreeSet<Vec<u8>>,
}

/// The folder that programs get.
pub(super) fn files_in(entry: &Path) -> PathBuf {
    entry.join("data")
}

/// Must be called when all files are unpacked.
pub(super) fn seal(entry: &Path) -> io::Result<()> {
    let walk = Walk::over(entry, None, Layout::default())?;
    let layout = postcard::to_vec(&walk.layout).map_err(io::Error::other)?;
    let seal = postcard::to_vec(&walk.seal).map_err(io::Error::other)?;
    fs::write(entry.join(LAYOUT_FILE), layout)?;
    fs::write(entry.join(SEAL_FILE), seal)
}

/// Whether the files are as they were unpacked. Files that a program has added are deleted. Marks
/// the entry as used.
pub(super) fn is_intact(entry: &Path) -> bool {
    let read = |name: &str| fs::read(entry.join(name)).unwrap_or_default();
    let Ok(seal) = postcard::from_bytes::<Seal>(&read(SEAL_FILE)) else {
        return false;
    };
    let layout = postcard::from_bytes(&read(LAYOUT_FILE)).unwrap_or_default();
    // The modification time only affects the eviction order, so an error does not matter.
    let _ = File::open(entry).and_then(|folder| folder.set_modified(SystemTime::now()));
    Walk::over(entry, Some(seal.newest), layout).is_ok_and(|walk| walk.seal == seal)
}

/// Computes the seal, and makes all files and folders read-only.
struct Walk {
    /// The length of the entry's path.
    prefix_len: usize,
    /// `None` in the first walk, which records the layout. Later walks restore the layout, and
    /// delete the files and links that were modified after this time.
    newest: Option<(i64, i64)>,
    layout: Layout,
    seal: Seal,
}

impl Walk {
    fn over(entry: &Path, newest: Option<(i64, i64)>, layout: Layout) -> io::Result<Walk> {
        let mut walk = Walk {
            prefix_len: entry.as_os_str().len(),
            newest,
            layout,
            seal: Seal {
                boot: fs::read_to_string(BOOT_ID).unwrap_or_default(),
                ..Seal::default()
            },
        };
        walk.add_folder(&files_in(entry))?;
        Ok(walk)
    }

    /// Adds the entries below `folder` to the seal. Returns whether the folder has any.
    fn add_folder(&mut self, folder: &Path) -> io::Result<bool> {
        let mut has_entries = false;
        for item in fs::read_dir(folder)? {
            let item = item?;
            has_entries |= self.add_entry(&item.path(), &item.metadata()?)?;
        }
        set_mode(folder, &fs::metadata(folder)?, 0o555);
        Ok(has_entries)
    }

    /// Returns false if the entry was not unpacked, and is deleted now.
    fn add_entry(&mut self, path: &Path, metadata: &Metadata) -> io::Result<bool> {
        let name = &path.as_os_str().as_bytes()[self.prefix_len..];
        let is_first = self.newest.is_none();
        if metadata.is_dir() {
            if self.add_folder(path)? {
                return Ok(true);
            }
            if is_first {
                self.layout.empty_folders.insert(name.to_vec());
            } else if !self.layout.empty_folders.contains(name) {
                return fs::remove_dir(path).map(|()| false);
            }
            self.add_to_sum(name, [0; 3]);
            return Ok(true);
        }

        let time = (metadata.mtime(), metadata.mtime_nsec());
        let is_special = !metadata.is_file() && !metadata.is_symlink();
        if is_special || self.newest.is_some_and(|newest| time > newest) {
            return fs::remove_file(path).map(|()| false);
        }
        self.add_to_sum(name, [metadata.len() as i64, time.0, time.1]);
        self.seal.newest = self.seal.newest.max(time);

        if is_first && metadata.is_file() && metadata.mode() & 0o100 != 0 {
            self.layout.executables.insert(name.to_vec());
        }
        let is_executable = self.layout.executables.contains(name);
        set_mode(path, metadata, if is_executable { 0o555 } else { 0o444 });
        Ok(true)
    }

    fn add_to_sum(&mut self, name: &[u8], size_and_time: [i64; 3]) {
        let mut hash = blake3::Hasher::new();
        hash.update(name);
        hash.update(bytemuck::bytes_of(&size_and_time));
        let hash = u128::from_le_bytes(hash.finalize().as_bytes().as_chunks().0[0]);
        self.seal.sum = self.seal.sum.wrapping_add(hash);
    }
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
