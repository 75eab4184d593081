//! Cache entries that are derived from blobs: files with byte ranges of blobs, and folders with
//! unpacked files.
//!
//! A derived entry is named `OWN.SOURCE`. The entry is pinned by the digest `OWN`, and deleted when
//! the fleet no longer uses the blob `SOURCE`.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_launch::files::{paths_in, remove_all};
use bonfire_runtime::machine;

use super::{Cache, digest_of};

/// The file in a cached folder that records the folder's size in bytes, so that the sizes of its
/// files need not be added up.
const SIZE_FILE: &str = "bytes";

impl Cache {
    /// The path of a derived entry, whether or not the entry exists.
    pub fn derived_path(&self, own: Digest, source: Digest) -> PathBuf {
        self.path(own).with_extension(source.hex())
    }

    /// Creates an empty folder that counts as `bytes` toward the cache limit, replacing any folder
    /// at `path`. The caller must have pinned the entry.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn create_folder(&self, path: &Path, bytes: u64) -> io::Result<()> {
        if path.exists() {
            // What is left after an error is deleted like any other old entry.
            let _ = remove_all(&rename_for_deletion(path)?);
        }
        self.evict_to_fit(bytes);
        fs::create_dir(path)?;
        fs::write(path.join(SIZE_FILE), bytes.to_string())
    }

    /// Moves a folder to the path of a derived entry. The next cleanup deletes the folder if it
    /// does not fit into the cache.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn insert_folder(from: &Path, path: &Path, bytes: u64) -> io::Result<()> {
        fs::write(from.join(SIZE_FILE), bytes.to_string())?;
        fs::rename(from, path)
    }

    /// Deletes the entries that were made from these blobs, except pinned entries.
    pub fn delete_derived(&self, sources: &[Digest]) {
        for path in paths_in(&self.inner.dir) {
            if source_of(&path).is_some_and(|source| sources.contains(&source)) {
                self.evict(&path);
            }
        }
    }

    /// Deletes an entry unless it is pinned. Returns whether the entry was deleted.
    pub(super) fn evict(&self, path: &Path) -> bool {
        let digest = digest_of(path);
        let mut state = self.lock();
        if digest.is_some_and(|digest| state.pins.contains_key(&digest)) {
            return false;
        }

        if let Some(digest) = digest {
            state.verified.remove(&digest);
        }
        if !path.is_dir() {
            return fs::remove_file(path).is_ok();
        }

        // Deleting many files takes too long to do under the lock, so rename the folder first.
        // After the rename, no attempt can begin to use the folder.
        let moved = match digest {
            Some(_) => rename_for_deletion(path),
            None => Ok(path.to_owned()),
        };
        drop(state);
        moved.and_then(|moved| remove_all(&moved)).is_ok()
    }
}

/// The blob from which an entry was made.
pub(super) fn source_of(path: &Path) -> Option<Digest> {
    Digest::parse(path.extension()?.to_str()?)
}

/// The size in bytes of a cache entry, which may be a file or a folder.
pub(super) fn size_of_entry(path: &Path, metadata: &Metadata) -> u64 {
    if !metadata.is_dir() {
        return metadata.len();
    }
    let text = fs::read_to_string(path.join(SIZE_FILE));
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn rename_for_deletion(folder: &Path) -> io::Result<PathBuf> {
    let moved = folder.with_file_name(format!("deleted-{:016x}", machine::random()?));
    fs::rename(folder, &moved).map(|()| moved)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn folders_count_with_their_size_and_go_with_their_source() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 100).unwrap();
        let [a, b, source] = [b"a", b"b", b"s"].map(|name| Digest::of(name));
        let paths = [a, b].map(|own| cache.derived_path(own, source));
        cache.create_folder(&paths[0], 60).unwrap();
        cache.create_folder(&paths[1], 60).unwrap();
        assert!(!paths[0].exists(), "both do not fit");
        let pin = cache.pin([b]);
        assert_eq!(cache.idle(Duration::ZERO).unwrap(), []);
        cache.delete_derived(&[source]);
        assert!(paths[1].exists());
        drop(pin);
        assert_eq!(cache.idle(Duration::ZERO).unwrap(), [source]);
        cache.delete_derived(&[source]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
