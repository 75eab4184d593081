//! The names of objects in the object store, and which objects make up a blob. No I/O.
//!
//! Each upload writes a copy of its own, as objects named `DIGEST.UPLOAD.BYTES.INDEX`. A name is
//! never used again, so a late write or deletion cannot harm a later upload of the same blob.

use std::collections::BTreeMap;

use bonfire_domain::Digest;
use bonfire_proto::blobs::signed::{store_chunk_count, store_chunk_range};

/// Suffix for a chunk of a copy whose content did not match its digest.
pub(super) const DAMAGED: &str = ".damaged";

/// A folder of the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Area {
    /// Blobs that the log refers to.
    Blobs,
    /// Artifacts of MLflow runs and files of registered models. The database of runs refers to
    /// them.
    Files,
}

impl Area {
    pub(super) const ALL: [Area; 2] = [Area::Blobs, Area::Files];

    /// The name of the folder, with a trailing slash.
    pub(super) fn folder(self) -> &'static str {
        match self {
            Area::Blobs => "blobs/",
            Area::Files => "files/",
        }
    }
}

/// The copy of a blob that one upload writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlobCopy {
    pub(crate) digest: Digest,
    /// A random number.
    pub(crate) upload: u64,
    /// The size of the whole blob.
    pub(crate) bytes: u64,
}

impl BlobCopy {
    /// The object name of a chunk.
    pub(super) fn name(&self, area: Area, index: u64) -> String {
        let folder = area.folder();
        let digest = self.digest.hex();
        let BlobCopy { upload, bytes, .. } = self;
        format!("{folder}{digest}.{upload:016x}.{bytes}.{index}")
    }
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    /// Relative to the fleet's path in the bucket.
    pub(super) name: String,
    pub(super) bytes: u64,
    /// Milliseconds since 1970.
    pub(super) modified: i64,
}

/// The objects of one copy.
#[derive(Debug)]
struct CopyObjects {
    area: Area,
    copy: BlobCopy,
    chunks: Vec<ChunkObject>,
    /// Number of chunks that have the right size and are not set aside as damaged.
    usable: u64,
    /// Modification time of the newest object.
    modified: i64,
}

/// One object of a copy. Its name is not stored, because names would take twenty times the memory.
#[derive(Debug)]
struct ChunkObject {
    index: u32,
    /// The object is set aside as damaged.
    is_damaged: bool,
}

/// All copies of a blob, including incomplete copies.
#[derive(Debug, Default)]
pub(super) struct Copies(Vec<CopyObjects>);

impl Copies {
    /// Groups the objects of an area by blob. Objects whose names do not fit the scheme are left
    /// out, so they are never deleted.
    pub(super) fn by_digest(area: Area, objects: Vec<Object>) -> BTreeMap<Digest, Copies> {
        let mut by_digest = BTreeMap::new();
        Copies::add(&mut by_digest, area, objects);
        by_digest
    }

    /// Like [`Copies::by_digest`], for a page of a listing.
    pub(super) fn add(by_digest: &mut BTreeMap<Digest, Copies>, area: Area, objects: Vec<Object>) {
        for object in objects {
            let Some((copy, index)) = parse(area, &object.name) else {
                continue;
            };
            let copies = &mut by_digest.entry(copy.digest).or_default().0;
            let existing = copies.iter().position(|stored| stored.copy == copy);
            let position = existing.unwrap_or(copies.len());
            if existing.is_none() {
                copies.reserve_exact(1);
                copies.push(CopyObjects {
                    area,
                    copy,
                    chunks: Vec::new(),
                    usable: 0,
                    modified: 0,
                });
            }

            let stored = &mut copies[position];
            let range = store_chunk_range(copy.bytes, index.into());
            let is_damaged = object.name.ends_with(DAMAGED);
            if object.bytes == range.end - range.start && !is_damaged {
                stored.usable += 1;
            }
            stored.modified = stored.modified.max(object.modified);
            stored.chunks.push(ChunkObject { index, is_damaged });
        }
    }

    /// The copy to read.
    pub(super) fn complete(&self, area: Area) -> Option<BlobCopy> {
        self.preferred(area, i64::MAX)
    }

    /// The preferred copy among the copies that were complete at `time`.
    fn preferred(&self, area: Area, time: i64) -> Option<BlobCopy> {
        let complete = self
            .0
            .iter()
            .filter(|stored| {
                stored.usable == store_chunk_count(stored.copy.bytes) && stored.modified <= time
            })
            .map(|stored| (stored.modified, stored.copy));
        let preferred = match area {
            // The oldest copy, so that a URL that was signed earlier cannot replace a finished
            // blob.
            Area::Blobs => complete.min(),
            // The newest copy, because an older copy may have been unused, and its deletion may be
            // in progress.
            Area::Files => complete.max(),
        };
        preferred.map(|(_, copy)| copy)
    }

    /// Whether nothing was written after this time.
    pub(super) fn is_older(&self, time: i64) -> bool {
        self.0.iter().all(|stored| stored.modified <= time)
    }

    pub(super) fn into_names(self) -> impl Iterator<Item = String> {
        self.0.into_iter().flat_map(|stored| {
            let area = stored.area;
            let copy = stored.copy;
            stored.chunks.into_iter().map(move |chunk| {
                let suffix = if chunk.is_damaged { DAMAGED } else { "" };
                copy.name(area, chunk.index.into()) + suffix
            })
        })
    }

    /// For a blob that is in use: the objects of duplicates and abandoned uploads from before
    /// `time`. One complete copy from before `time` is left out. If there is no such copy, nothing
    /// is returned.
    pub(super) fn into_surplus(mut self, area: Area, time: i64) -> impl Iterator<Item = String> {
        let preferred = self.preferred(area, time);
        self.0.retain(|stored| {
            stored.modified <= time && preferred.is_some_and(|preferred| preferred != stored.copy)
        });
        self.into_names()
    }
}

fn parse(area: Area, name: &str) -> Option<(BlobCopy, u32)> {
    let name = name.strip_suffix(DAMAGED).unwrap_or(name);
    let mut parts = name.strip_prefix(area.folder())?.split('.');
    let copy = BlobCopy {
        digest: Digest::parse(parts.next()?)?,
        upload: u64::from_str_radix(parts.next()?, 16).ok()?,
        bytes: parts.next()?.parse().ok()?,
    };
    let index: u32 = parts.next()?.parse().ok()?;
    let is_valid_index = u64::from(index) < store_chunk_count(copy.bytes);
    (is_valid_index && copy.name(area, index.into()) == name).then_some((copy, index))
}

#[cfg(test)]
mod tests {
    use bonfire_proto::blobs::signed::STORE_CHUNK_BYTES;

    use super::*;

    fn copy(upload: u64, bytes: u64) -> BlobCopy {
        BlobCopy {
            digest: Digest::of(b"blob"),
            upload,
            bytes,
        }
    }

    fn stored(copy: BlobCopy, modified: i64) -> Vec<Object> {
        let piece = |index| Object {
            name: copy.name(Area::Blobs, index),
            bytes: store_chunk_range(copy.bytes, index).count() as u64,
            modified,
        };
        (0..store_chunk_count(copy.bytes)).map(piece).collect()
    }

    fn copies(objects: &[&[Object]]) -> Copies {
        let all = Copies::by_digest(Area::Blobs, objects.concat());
        all.into_values().next().unwrap_or_default()
    }

    #[test]
    fn a_copy_is_complete_with_all_its_own_pieces() {
        for bytes in [0, 5, STORE_CHUNK_BYTES, 6 << 30] {
            let all = stored(copy(1, bytes), 0);
            assert_eq!(copies(&[&all]).complete(Area::Blobs), Some(copy(1, bytes)));
            assert_eq!(copies(&[&all[1..]]).complete(Area::Blobs), None);
        }
        let bytes = STORE_CHUNK_BYTES + 1;
        let one = stored(copy(1, bytes), 0);
        let other = stored(copy(2, bytes), 0);
        assert_eq!(
            copies(&[&one[..1], &other[1..]]).complete(Area::Blobs),
            None
        );
    }

    #[test]
    fn short_and_damaged_pieces_do_not_count_but_are_deleted() {
        let mut short = stored(copy(1, 5), 0);
        let mut damaged = stored(copy(2, 5), 0);
        short[0].bytes = 4;
        damaged[0].name.push_str(DAMAGED);
        let found = copies(&[&short, &damaged]);
        assert_eq!(found.complete(Area::Blobs), None);
        assert_eq!(found.into_names().count(), 2);
    }

    #[test]
    fn objects_with_other_names_are_left_alone() {
        let name = copy(1, 5).name(Area::Blobs, 0);
        let others = [
            "blobs/notes.txt".to_owned(),
            format!("{name}.bak"),
            format!("{name}0"),
            format!("{name}/fleet.json"),
            copy(1, 5).name(Area::Blobs, 1),
            copy(1, 5).name(Area::Files, 0),
        ];
        for other in others {
            assert_eq!(parse(Area::Blobs, &other), None, "{other}");
        }
    }

    #[test]
    fn an_old_complete_copy_always_stays() {
        let bytes = STORE_CHUNK_BYTES + 1;
        let at = |upload, time| stored(copy(upload, bytes), time);
        let surplus = |objects: &[&[Object]]| {
            copies(objects)
                .into_surplus(Area::Blobs, 10)
                .collect::<Vec<_>>()
        };
        let names = |objects: &[Object]| objects.iter().map(|o| o.name.clone()).collect::<Vec<_>>();
        let older = at(3, 1);
        let old = at(2, 5);
        let new = at(1, 20);
        assert_eq!(surplus(&[&older, &old, &new]), names(&old));
        let of_files = copies(&[&older, &old, &new]).into_surplus(Area::Files, 10);
        assert_eq!(of_files.collect::<Vec<_>>(), names(&older));
        assert_eq!(surplus(&[&older, &old[..1]]), names(&old[..1]));
        assert!(surplus(&[&old, &new[..1]]).is_empty());
        assert!(surplus(&[&old, &new]).is_empty());
        assert!(surplus(&[&old[..1]]).is_empty());
    }
}
