//! Tracks which ranges of blobs are on this machine or being downloaded, and keeps the ranges on
//! disk.
//!
//! Ranges are appended to segments, which are files in the cache. When the cache needs space, it
//! deletes the oldest segments without notice, so [`RangeStore`] forgets any segment that it cannot
//! read. Oldest first is a good eviction order, because ranges that were downloaded together are
//! used together.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use bonfire_domain::Digest;
use bonfire_runtime::machine;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::agent::blobs::cache::{Cache, Pin};

/// A segment's size is the cache's capacity divided by this number, but at most
/// [`SEGMENT_BYTES_MAX`].
const SEGMENTS_MIN: u64 = 16;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// While programs read, the newest segments are pinned, up to this size and at most half of the
/// cache. Otherwise a large checkpoint, which is pinned too, would evict the ranges whose rows are
/// being shuffled together.
const PINNED_BYTES_MAX: u64 = 2 << 30;

pub(super) struct RangeStore {
    cache: Cache,
    map: Mutex<ExtentMap>,
    /// The segment that is being filled. Code that needs both locks takes `writer` before `map`.
    writer: Mutex<Option<Writer>>,
    pin: Mutex<Weak<Mutex<Pin>>>,
}

#[derive(Default)]
struct ExtentMap {
    /// The known ranges, by blob and start offset. The ranges do not overlap.
    extents: BTreeMap<(Digest, u64), Extent>,
    /// The segments, by their number. Numbers only grow.
    segments: BTreeMap<u64, Segment>,
    next_segment: u64,
}

struct Extent {
    end: u64,
    location: ExtentLocation,
}

enum ExtentLocation {
    Stored {
        segment: u64,
        offset: u64,
    },
    /// The sender is dropped when the download ends for any reason.
    Downloading(watch::Receiver<()>),
}

impl ExtentLocation {
    /// The number of the segment that holds the bytes, once they are stored.
    fn segment(&self) -> Option<u64> {
        match self {
            ExtentLocation::Stored { segment, .. } => Some(*segment),
            ExtentLocation::Downloading(_) => None,
        }
    }
}

struct Segment {
    name: Digest,
    path: PathBuf,
    bytes: u64,
}

struct Writer {
    segment: u64,
    file: File,
    free: Range<u64>,
}

/// How to get the first bytes of a range.
pub(super) enum NextStep {
    /// Read this part of the range from the store.
    Read(Range<u64>),
    /// Wait until this channel closes, and ask again.
    Wait(watch::Receiver<()>),
    Download(Claim),
}

/// The exclusive right to download a range. Once the claim is dropped, another task may download
/// the range.
pub(super) struct Claim {
    store: Arc<RangeStore>,
    blob: Digest,
    pub(super) range: Range<u64>,
    location: Option<ExtentLocation>,
    _downloading: watch::Sender<()>,
}

/// A part of a range that lies in one segment.
struct SegmentRange {
    segment: u64,
    offset: u64,
    /// The index of the requested range.
    number: usize,
    /// Where this part goes in the result.
    target: Range<usize>,
}

impl RangeStore {
    pub(super) fn new(cache: Cache) -> RangeStore {
        RangeStore {
            cache,
            map: Mutex::default(),
            writer: Mutex::default(),
            pin: Mutex::default(),
        }
    }

    /// Keeps the newest segments in the cache as long as any caller holds the returned pin.
    pub(super) fn pin_newest(&self) -> Arc<Mutex<Pin>> {
        let mut shared = self.pin.lock();
        let pin = shared
            .upgrade()
            .unwrap_or_else(|| Arc::new(Mutex::new(self.cache.pin([]))));
        *shared = Arc::downgrade(&pin);
        pin
    }

    /// Reads ranges into one buffer, concatenated. Also returns, in ascending order, the indices of
    /// the ranges that are wholly or partly missing.
    pub(super) fn read(
        &self,
        ranges: impl Iterator<Item = (Digest, Range<u64>)>,
    ) -> (Vec<u8>, Vec<usize>) {
        let mut parts = Vec::new();
        let mut missing = Vec::new();
        let mut total = 0;
        let map = self.map.lock();
        for (number, (blob, range)) in ranges.enumerate() {
            let target = |position: u64| total + (position - range.start) as usize;
            let mut position = range.start;
            while position < range.end {
                let Some((
                    start,
                    &Extent {
                        end,
                        location: ExtentLocation::Stored { segment, offset },
                    },
                )) = map.find(blob, position)
                else {
                    missing.push(number);
                    break;
                };
                let end = end.min(range.end);
                parts.push(SegmentRange {
                    segment,
                    offset: offset + position - start,
                    number,
                    target: target(position)..target(end),
                });
                position = end;
            }
            total = target(range.end);
        }

        drop(map);

        let mut bytes = vec![0; total];
        parts.sort_unstable_by_key(|part| part.segment);
        for parts in parts.chunk_by(|a, b| a.segment == b.segment) {
            if self.read_parts(parts, &mut bytes).is_err() {
                self.forget(parts[0].segment);
                missing.extend(parts.iter().map(|part| part.number));
            }
        }

        missing.sort_unstable();
        missing.dedup();
        (bytes, missing)
    }

    /// Reads parts that all lie in the same segment.
    fn read_parts(&self, parts: &[SegmentRange], into: &mut [u8]) -> io::Result<()> {
        let path = self
            .map
            .lock()
            .segments
            .get(&parts[0].segment)
            .map(|segment| segment.path.clone());
        let file = File::open(path.ok_or(io::ErrorKind::NotFound)?)?;
        for part in parts {
            file.read_exact_at(&mut into[part.target.clone()], part.offset)?;
        }
        Ok(())
    }

    fn forget(&self, segment: u64) {
        let mut map = self.map.lock();
        let Some(forgotten) = map.segments.remove(&segment) else {
            return;
        };
        map.extents
            .retain(|_, extent| extent.location.segment() != Some(segment));
        drop(map);
        let _ = fs::remove_file(forgotten.path); // usually the cache has done that
    }

    /// Decides how to get the first bytes of `range`, which must not be empty.
    pub(super) fn next(self: &Arc<RangeStore>, blob: Digest, range: Range<u64>) -> NextStep {
        let mut map = self.map.lock();
        if let Some((_, extent)) = map.find(blob, range.start) {
            return match &extent.location {
                ExtentLocation::Stored { .. } => {
                    NextStep::Read(range.start..extent.end.min(range.end))
                }
                ExtentLocation::Downloading(download_end) => NextStep::Wait(download_end.clone()),
            };
        }

        let mut later_extents = map.extents.range((blob, range.start)..(blob, range.end));
        let end = later_extents
            .next()
            .map_or(range.end, |((_, start), _)| *start);
        let (sender, download_end) = watch::channel(());
        let location = ExtentLocation::Downloading(download_end);
        map.extents
            .insert((blob, range.start), Extent { end, location });
        NextStep::Download(Claim {
            store: Arc::clone(self),
            blob,
            range: range.start..end,
            location: None,
            _downloading: sender,
        })
    }

    fn append(&self, source: Digest, bytes: &[u8]) -> io::Result<ExtentLocation> {
        let length = bytes.len() as u64;
        let mut current = self.writer.lock();
        let is_usable = |writer: &mut Writer| {
            let has_segment = self.map.lock().segments.contains_key(&writer.segment);
            has_segment && writer.free.start + length <= writer.free.end
        };
        let mut writer = match current.take_if(is_usable) {
            Some(writer) => writer,
            None => {
                *current = None;
                self.add_segment(source, length)?
            }
        };

        let segment = writer.segment;
        let offset = writer.free.start;
        writer.file.write_all_at(bytes, offset)?;
        writer.free.start += length;
        *current = Some(writer);
        Ok(ExtentLocation::Stored { segment, offset })
    }

    /// Creates a segment. It is deleted together with the dataset that has the blob `source`.
    fn add_segment(&self, source: Digest, bytes_min: u64) -> io::Result<Writer> {
        let capacity = self.cache.capacity();
        if bytes_min > capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let bytes = (capacity / SEGMENTS_MIN)
            .min(SEGMENT_BYTES_MAX)
            .max(bytes_min);
        let name = Digest::of(&machine::random()?.to_le_bytes());

        let pinned = self
            .map
            .lock()
            .newest((capacity / 2).min(PINNED_BYTES_MAX).saturating_sub(bytes));
        if let Some(pin) = self.pin.lock().upgrade() {
            pin.lock().replace(pinned.into_iter().chain([name]));
        }
        self.cache.evict_to_fit(bytes);
        self.forget_evicted();

        let path = self.cache.derived_path(name, source);
        let file = File::create_new(&path)?;
        // Set the full size now, so that the cache counts the whole segment from the start.
        file.set_len(bytes)?;

        let mut map = self.map.lock();
        let segment = map.next_segment;
        map.next_segment += 1;
        map.segments.insert(segment, Segment { name, path, bytes });
        Ok(Writer {
            segment,
            file,
            free: 0..bytes,
        })
    }

    /// Forgets segments that the cache has deleted. Their ranges might never be read again, so
    /// without this cleanup the map would grow with the dataset.
    fn forget_evicted(&self) {
        loop {
            let map = self.map.lock();
            let oldest = map.segments.first_key_value();
            let Some((&number, _)) = oldest.filter(|(_, segment)| !segment.path.exists()) else {
                return;
            };
            drop(map);
            self.forget(number);
        }
    }
}

impl ExtentMap {
    /// The start offset and the extent that contains offset `position` of a blob.
    fn find(&self, blob: Digest, position: u64) -> Option<(u64, &Extent)> {
        let ((extent_blob, start), extent) = self.extents.range(..=(blob, position)).next_back()?;
        (*extent_blob == blob && position < extent.end).then_some((*start, extent))
    }

    /// The names of the newest segments whose total size is at most `bytes_max`.
    fn newest(&self, bytes_max: u64) -> Vec<Digest> {
        self.segments
            .values()
            .rev()
            .scan(bytes_max, |remaining, segment| {
                *remaining = remaining.checked_sub(segment.bytes)?;
                Some(segment.name)
            })
            .collect()
    }
}

impl Claim {
    /// Stores the bytes of the range. If the disk fails or is full, the bytes are downloaded again
    /// when they are next needed.
    ///
    /// - `source`: a stored blob of the dataset to which the bytes belong.
    pub(super) fn store(mut self, source: Digest, bytes: &[u8]) {
        self.location = self.store.append(source, bytes).ok();
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let key = (self.blob, self.range.start);
        let end = self.range.end;
        let mut map = self.store.map.lock();
        // The segment may have been forgotten since the bytes were written. Then nothing would ever
        // remove the extent.
        let has_segment = |location: &ExtentLocation| {
            location
                .segment()
                .is_some_and(|segment| map.segments.contains_key(&segment))
        };
        match self.location.take().filter(has_segment) {
            Some(location) => map.extents.insert(key, Extent { end, location }),
            None => map.extents.remove(&key),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(dir: &tempfile::TempDir, bytes_max: u64) -> Arc<RangeStore> {
        Arc::new(RangeStore::new(Cache::open(dir.path(), bytes_max).unwrap()))
    }

    fn blob() -> Digest {
        Digest::of(b"pack")
    }

    fn content(range: Range<u64>) -> Vec<u8> {
        range.map(|position| (position % 251) as u8).collect()
    }

    #[track_caller]
    fn claim(store: &Arc<RangeStore>, range: Range<u64>) -> Claim {
        match store.next(blob(), range) {
            NextStep::Download(claim) => claim,
            _ => panic!("it is not missing"),
        }
    }

    #[track_caller]
    fn add(store: &Arc<RangeStore>, range: Range<u64>) {
        let claim = claim(store, range);
        let bytes = content(claim.range.clone());
        claim.store(blob(), &bytes);
    }

    fn missing(store: &RangeStore, ranges: &[Range<u64>]) -> Vec<usize> {
        store
            .read(ranges.iter().map(|range| (blob(), range.clone())))
            .1
    }

    #[test]
    fn a_range_is_downloaded_by_one_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir, 1_600);
        let first = claim(&store, 100..200);
        assert_eq!(claim(&store, 0..300).range, 0..100);
        let NextStep::Wait(download_end) = store.next(blob(), 150..300) else {
            panic!("it is on its way");
        };
        assert!(download_end.has_changed().is_ok());
        drop(first);
        assert!(download_end.has_changed().is_err());
        assert_eq!(claim(&store, 150..300).range, 150..300);
    }

    #[test]
    fn ranges_are_read_across_segments() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir, 1_600);
        for range in [60..120, 0..60, 120..130] {
            add(&store, range);
        }
        let (bytes, none) = store.read([(blob(), 50..125), (blob(), 3..4)].into_iter());
        assert_eq!(
            (bytes, none),
            ([content(50..125), content(3..4)].concat(), vec![])
        );
        assert_eq!(missing(&store, &[125..131, 0..1, 500..501]), [0, 2]);
        assert_eq!(
            store.read([(Digest::of(b"other"), 0..1)].into_iter()).1,
            [0]
        );
    }

    #[test]
    fn the_oldest_ranges_make_room_and_pinned_ones_stay() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir, 1_600);
        let pin = store.pin_newest();
        for start in (0..10_000).step_by(100) {
            add(&store, start..start + 100);
            let files = fs::read_dir(dir.path()).unwrap();
            let bytes: u64 = files
                .map(|file| file.unwrap().metadata().unwrap().len())
                .sum();
            assert!(bytes <= 1_600, "{bytes}");
        }
        assert!(store.map.lock().extents.len() < 50);
        store.cache.evict_unpinned(false);
        assert_eq!(
            missing(&store, &[0..1, 9_200..10_000, 9_100..9_200]),
            [0, 2]
        );
        drop(pin);
        store.cache.evict_unpinned(false);
        assert_eq!(missing(&store, &[0..1, 9_900..10_000]), [0, 1]);
        add(&store, 9_900..10_000);
        assert_eq!(missing(&store, &[0..1, 9_900..10_000]), [0]);
    }
}
