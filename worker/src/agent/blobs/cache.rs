//! The cache of blobs on this machine, keyed by digest. Blobs are verified on arrival and pinned
//! while in use. The least recently used blobs are evicted first.

mod chunks;
mod derived;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_store::blob_of;
use parking_lot::{Mutex, MutexGuard};

use derived::{size_of_entry, source_of};
pub use space::share_for_rows;

/// How long a disk counts as full after a failed write. This is longer than the pause before the
/// next attempt.
const DISK_FULL_TIME: Duration = Duration::from_secs(5);

/// A folder of blobs, each named by its digest. Cheap to clone.
#[derive(Clone)]
pub struct Cache {
    inner: Arc<Inner>,
}

struct Inner {
    dir: PathBuf,
    bytes_max: u64,
    state: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    pins: BTreeMap<Digest, u32>,
    /// The sizes of the pinned blobs for which [`Cache::claim`] has set space aside.
    claimed: BTreeMap<Digest, u64>,
    /// Bytes that attempts may use for temporary files with rows.
    reserved: u64,
    /// Blobs whose digest this process has checked.
    verified: BTreeSet<Digest>,
    /// Bytes added since the last scan of the folder.
    added_bytes: u64,
    /// When a write last failed because the disk was full and nothing could be deleted.
    full_since: Option<Instant>,
    /// Locks, so that two tasks never transfer the same blob at the same time.
    transfers: BTreeMap<Digest, Arc<tokio::sync::Mutex<()>>>,
}

/// A file or folder in the cache. The order of the fields is the order of eviction.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CacheEntry {
    last_used: SystemTime,
    bytes: u64,
    path: PathBuf,
}

/// Keeps blobs in the cache until it is dropped.
pub struct Pin {
    cache: Cache,
    digests: Vec<Digest>,
    /// This pin's share of the cache's reserved bytes.
    reserved: u64,
}

impl Pin {
    /// Pins these blobs instead of the current blobs.
    pub fn replace(&mut self, digests: impl IntoIterator<Item = Digest>) {
        *self = self.cache.pin(digests); // the old blobs are released after this
    }
}

impl Cache {
    /// Opens or creates the cache folder. Blobs that earlier worker processes left there are kept.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn open(dir: &Path, bytes_max: u64) -> io::Result<Cache> {
        // The path must be absolute, because symlinks in other folders point to the cached data.
        let dir = std::path::absolute(dir)?;
        fs::create_dir_all(&dir)?;
        Ok(Cache::new(dir, bytes_max))
    }

    fn new(dir: PathBuf, bytes_max: u64) -> Cache {
        let inner = Inner {
            dir,
            bytes_max,
            state: Mutex::default(),
        };
        Cache {
            inner: Arc::new(inner),
        }
    }

    /// Creates a cache with the same size limit in another folder. The caller creates that folder.
    pub fn in_folder(&self, dir: PathBuf) -> Cache {
        Cache::new(dir, self.inner.bytes_max)
    }

    /// The path of a blob, whether or not it exists.
    pub fn path(&self, digest: Digest) -> PathBuf {
        self.inner.dir.join(digest.hex())
    }

    /// Protects blobs from deletion.
    pub fn pin(&self, digests: impl IntoIterator<Item = Digest>) -> Pin {
        let digests: Vec<Digest> = digests.into_iter().collect();
        let mut state = self.lock();
        for digest in &digests {
            *state.pins.entry(*digest).or_default() += 1;
        }
        Pin {
            cache: self.clone(),
            digests,
            reserved: 0,
        }
    }

    /// Whether the cache has an undamaged copy of a blob. Marks the copy as used, or deletes the
    /// copy if it is damaged. The digest is only checked the first time, unless `recheck` is set.
    pub fn has_intact(&self, blob: BlobRef, recheck: bool) -> bool {
        let path = self.path(blob.digest);
        let Ok(file) = File::open(&path) else {
            return false;
        };
        // The modification time only affects the eviction order, so an error does not matter.
        let _ = file.set_modified(SystemTime::now());
        if !recheck && self.lock().verified.contains(&blob.digest) {
            return true;
        }

        let is_intact = blob_of(file).is_ok_and(|found| found.digest == blob.digest);

        if is_intact {
            self.lock().verified.insert(blob.digest);
        } else {
            tracing::warn!(path = %path.display(), "deleted a damaged file from the cache");
            self.lock().verified.remove(&blob.digest);
            let _ = fs::remove_file(&path);
        }
        is_intact
    }

    /// The lock to hold while a blob is transferred.
    pub fn transfer_lock(&self, digest: Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut state = self.lock();
        state
            .transfers
            .retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(state.transfers.entry(digest).or_default())
    }

    /// Must be called after a verified blob was stored at its path. Deletes old blobs if necessary.
    pub fn register(&self, blob: BlobRef) {
        self.delete_chunks(blob.digest);
        let mut state = self.lock();
        state.verified.insert(blob.digest);
        state.added_bytes = state.added_bytes.saturating_add(blob.bytes);

        let is_scan_due = state.added_bytes > self.inner.bytes_max / 16;
        if is_scan_due {
            state.added_bytes = 0;
        }
        drop(state);

        if is_scan_due && let Err(error) = self.shrink() {
            tracing::warn!(%error, "cannot read the folder of the cache");
        }
    }

    /// Moves the file of a verified blob into the cache.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn insert(&self, blob: BlobRef, from: &Path) -> io::Result<()> {
        // The modification time records when the blob was last used. Reset the time, because a
        // large checkpoint is written long before its upload is complete.
        let _ = File::open(from).and_then(|file| file.set_modified(SystemTime::now()));
        fs::rename(from, self.path(blob.digest))?;
        self.register(blob);
        Ok(())
    }

    /// Deletes all blobs that are not pinned, because a disk is full. The coordinator has the
    /// originals.
    ///
    /// - `is_local`: whether the full disk is on this machine. If so, and no blob can be deleted,
    ///   the disk counts as full for a while.
    pub fn evict_unpinned(&self, is_local: bool) {
        match self.shrink_to(0) {
            Ok(0) if is_local => self.lock().full_since = Some(Instant::now()),
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "cannot read the folder of the cache"),
        }
    }

    /// Whether a write is waiting for free space on this machine's disk.
    pub fn is_disk_full(&self) -> bool {
        self.lock()
            .full_since
            .is_some_and(|since| since.elapsed() < DISK_FULL_TIME)
    }

    /// Lists the blobs that are not pinned and have not been used for `age`. If an idle entry was
    /// derived from a blob, such as an unpacked folder, that blob is listed instead.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn idle(&self, age: Duration) -> io::Result<Vec<Digest>> {
        let mut idle = Vec::new();
        for entry in fs::read_dir(&self.inner.dir)? {
            let entry = entry?;
            let Ok(metadata) = entry.metadata() else {
                continue; // the file was deleted meanwhile
            };
            let is_old = metadata
                .modified()?
                .elapsed()
                .is_ok_and(|unused| unused >= age);
            let path = entry.path();
            if is_old
                && let Some(digest) = digest_of(&path)
                && !self.lock().pins.contains_key(&digest)
            {
                idle.push(source_of(&path).unwrap_or(digest));
            }
        }
        Ok(idle)
    }

    /// Deletes blobs, except those that are pinned now.
    pub fn delete(&self, digests: &[Digest]) {
        for digest in digests {
            let mut state = self.lock();
            if !state.pins.contains_key(digest) {
                state.verified.remove(digest);
                // If this fails, the next cleanup tries again.
                let _ = fs::remove_file(self.path(*digest));
                let _ = fs::remove_file(self.path(*digest).with_extension("part"));
                self.delete_chunks(*digest);
            }
        }
    }

    /// Deletes the least recently used blobs if the cache exceeds its maximum size. Pinned blobs
    /// stay. Returns the number of deleted bytes.
    ///
    /// # Errors
    /// The folder cannot be read.
    pub fn shrink(&self) -> io::Result<u64> {
        let reserved = self.lock().reserved;
        self.shrink_to(self.inner.bytes_max.saturating_sub(reserved))
    }

    /// Deletes the least recently used blobs until at most `bytes_max` bytes are left. Pinned blobs
    /// stay. Returns the number of deleted bytes.
    fn shrink_to(&self, bytes_max: u64) -> io::Result<u64> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(&self.inner.dir)? {
            let entry = entry?;
            let Ok(metadata) = entry.metadata() else {
                continue; // a download has just renamed the file
            };
            let path = entry.path();
            entries.push(CacheEntry {
                last_used: metadata.modified()?,
                bytes: size_of_entry(&path, &metadata),
                path,
            });
        }

        entries.sort();
        let mut bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        let bytes_before = bytes;
        for entry in entries {
            if bytes <= bytes_max {
                break;
            }
            if self.evict(&entry.path) {
                bytes -= entry.bytes;
            }
        }

        Ok(bytes_before - bytes)
    }

    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.inner.state.lock()
    }
}

/// The digest in the name of a complete or partial file.
fn digest_of(path: &Path) -> Option<Digest> {
    Digest::parse(path.file_stem()?.to_str()?)
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = self.cache.lock();
        state.reserved -= self.reserved;
        for digest in &self.digests {
            if let Some(count) = state.pins.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    state.pins.remove(digest);
                    state.claimed.remove(digest);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use super::*;

    /// Adds `bytes` as a blob that was last used `age` seconds ago.
    fn put(cache: &Cache, bytes: &[u8], age: u64) -> BlobRef {
        let blob = BlobRef::of(bytes);
        fs::write(cache.path(blob.digest), bytes).unwrap();
        let file = File::options()
            .write(true)
            .open(cache.path(blob.digest))
            .unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(age))
            .unwrap();
        blob
    }

    #[test]
    fn least_recently_used_blobs_are_deleted_first_unless_pinned() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 25).unwrap();
        let blobs = [
            put(&cache, &[1; 10], 30),
            put(&cache, &[2; 10], 20),
            put(&cache, &[3; 10], 10),
        ];
        let pin = cache.pin([blobs[0].digest]);
        cache.shrink_to(25).unwrap();
        assert_eq!(
            blobs.map(|blob| cache.has_intact(blob, false)),
            [true, false, true]
        );

        // Deletes all but the pinned blob and its incomplete copy.
        let part = cache.path(blobs[0].digest).with_extension("part");
        fs::write(&part, b"half").unwrap();
        cache.evict_unpinned(true);
        assert!(part.exists() && !cache.is_disk_full());
        cache.evict_unpinned(false);
        assert!(!cache.is_disk_full(), "it is another machine's disk");
        cache.evict_unpinned(true);
        assert!(cache.is_disk_full());
        fs::remove_file(part).unwrap();
        let path = cache.path(blobs[0].digest);
        let names: Vec<_> = fs::read_dir(dir.path())
            .unwrap()
            .map(|f| f.unwrap().path())
            .collect();
        assert_eq!(names, [path], "all but the pinned one");

        for (bytes, age) in [(2, 20), (3, 10)] {
            put(&cache, &[bytes; 10], age);
        }

        put(&cache, &[4; 10], 0);
        drop(pin);
        cache.shrink().unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn paths_are_absolute() {
        let cache = Cache::open(Path::new("."), 25).unwrap();
        assert!(cache.path(Digest::of(b"rows")).is_absolute());
    }

    #[test]
    fn a_new_blob_is_not_idle_even_if_its_file_is_old() {
        let dir = tempfile::tempdir().unwrap();
        let spool = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 1_000).unwrap();
        let blob = put(&Cache::open(spool.path(), 1_000).unwrap(), b"chunk", 60);
        let written = spool.path().join(blob.digest.hex());
        cache.insert(blob, &written).unwrap();
        assert!(cache.idle(Duration::from_secs(30)).unwrap().is_empty());
    }

    #[test]
    fn pinned_blobs_are_neither_idle_nor_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 1_000).unwrap();
        let blobs = [1, 2, 3].map(|n| put(&cache, &[n; 10], 60 * (u64::from(n) - 1)).digest);
        let pin = cache.pin([blobs[1]]);
        assert_eq!(cache.idle(Duration::from_secs(30)).unwrap(), [blobs[2]]);
        cache.delete(&blobs);
        let left = blobs.map(|digest| cache.path(digest).exists());
        assert_eq!(left, [false, true, false]);
        drop(pin);
        assert_eq!(cache.idle(Duration::ZERO).unwrap(), [blobs[1]]);
    }

    #[test]
    fn damaged_files_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 1_000).unwrap();
        let blob = put(&cache, b"intact", 0);
        assert!(cache.has_intact(blob, false));
        fs::write(cache.path(blob.digest), b"intacT").unwrap();
        assert!(!cache.has_intact(blob, true));
        assert!(!cache.path(blob.digest).exists());
    }
}
