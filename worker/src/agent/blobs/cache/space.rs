//! Shares the space of the cache among attempts, so that the rows of their datasets fill neither
//! the cache nor the disk.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_launch::files::entries_in;
use bonfire_store::free_bytes;

use super::{Cache, CacheState, Pin, size_of_entry};

/// How many of the `available` bytes of a disk may be used for rows. The rest is left for
/// checkpoints.
pub fn share_for_rows(available: u64) -> u64 {
    available / 4 * 3
}

/// The disk space that a cache entry takes.
fn allocated_bytes(entry: &fs::DirEntry) -> Option<u64> {
    let metadata = entry.metadata().ok()?;
    // Chunk files are sparse, so count only their allocated blocks.
    let limit = if metadata.is_dir() {
        u64::MAX
    } else {
        512 * metadata.blocks()
    };
    Some(size_of_entry(&entry.path(), &metadata).min(limit))
}

impl CacheState {
    fn used(&self) -> u64 {
        self.reserved + self.claimed.values().sum::<u64>()
    }
}

impl Cache {
    /// The free space of the disk if the cache were empty.
    pub fn available(&self) -> u64 {
        let sizes = entries_in(&self.inner.dir).filter_map(|entry| allocated_bytes(&entry));
        free_bytes(&self.inner.dir).saturating_add(sizes.sum())
    }

    /// The bytes that the rows of all attempts may use.
    pub fn capacity(&self) -> u64 {
        share_for_rows(self.available()).min(self.inner.bytes_max)
    }

    /// Pins blobs and frees space for them. Returns `None` if they do not fit beside the blobs of
    /// other attempts.
    pub fn claim(&self, blobs: &[BlobRef]) -> Option<Pin> {
        let sizes: BTreeMap<Digest, u64> =
            blobs.iter().map(|blob| (blob.digest, blob.bytes)).collect();
        let pin = self.pin(sizes.keys().copied());
        let is_missing = |(digest, _): &(&Digest, &u64)| !self.path(**digest).exists();
        let missing_bytes: u64 = sizes.iter().filter(is_missing).map(|(_, size)| size).sum();

        // Usually there is plenty of space, and the folder need not be read.
        let free_for_rows = share_for_rows(free_bytes(&self.inner.dir));
        let is_disk_tight =
            missing_bytes > 0 && free_for_rows < self.lock().used().saturating_add(missing_bytes);
        let capacity = if is_disk_tight {
            self.capacity()
        } else {
            self.inner.bytes_max
        };

        let mut state = self.lock();
        let is_new = |(digest, _): &(&Digest, &u64)| !state.claimed.contains_key(digest);
        let new_bytes: u64 = sizes.iter().filter(is_new).map(|(_, size)| size).sum();
        if new_bytes > 0 && state.used().saturating_add(new_bytes) > capacity {
            drop(state); // dropping the pin takes the same lock
            return None;
        }
        state.claimed.extend(sizes);
        let target_bytes = capacity.saturating_sub(state.reserved + missing_bytes);
        drop(state);

        if is_disk_tight {
            // The error is ignored: a write that finds the disk full evicts blobs and is retried.
            let _ = self.shrink_to(target_bytes);
        }
        Some(pin)
    }

    /// Deletes the least recently used entries until a new entry of this size fits.
    pub fn evict_to_fit(&self, bytes: u64) {
        let capacity = self.capacity();
        let target_bytes = capacity.saturating_sub(self.lock().reserved.saturating_add(bytes));
        let _ = self.shrink_to(target_bytes); // if this fails, the next cleanup tries again
    }

    /// Reserves space for temporary files: `requested` bytes, but at most half of the space that no
    /// attempt uses. Returns the number of reserved bytes, and the pin that holds the reservation.
    pub fn reserve(&self, requested: u64) -> (u64, Pin) {
        let capacity = self.capacity();
        let mut pin = self.pin([]);
        let mut state = self.lock();
        pin.reserved = requested.min(capacity.saturating_sub(state.used()) / 2);
        state.reserved += pin.reserved;
        let target_bytes = capacity.saturating_sub(state.reserved);
        drop(state);

        let _ = self.shrink_to(target_bytes); // if this fails, the attempt uses memory instead
        (pin.reserved, pin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_together_stay_within_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), 100).unwrap();
        let blob = |name: &[u8], bytes| BlobRef {
            digest: Digest::of(name),
            bytes,
        };
        let a = blob(b"a", 60);
        let b = blob(b"b", 50);
        assert!(cache.claim(&[a, b]).is_none());
        let first = cache.claim(&[a, a]).unwrap();
        let second = cache.claim(&[a]).expect("attempts share their blobs");
        drop(first);
        assert!(cache.claim(&[b]).is_none());
        drop(second);
        let _third = cache.claim(&[b]).unwrap();
        fs::write(cache.path(a.digest), [0; 90]).unwrap();
        let (bytes, reservation) = cache.reserve(1_000);
        assert_eq!(bytes, 25);
        assert!(!cache.path(a.digest).exists(), "it makes room");
        assert!(cache.claim(&[blob(b"c", 30)]).is_none());
        drop(reservation);
        assert!(cache.claim(&[blob(b"c", 30)]).is_some());
    }
}
