//! Packs: blobs with the bytes of many small files, or with a part of a large one.
//!
//! A pack is its data, followed by the first 8 bytes of the BLAKE3 digest of each 16 KiB of it. So
//! any range can be checked without the rest. The chunks are much smaller than the 256 KiB that
//! readers ask for, because their pieces depend on a pattern, and cannot line up with them. Packs
//! are stored, so none of this may change.

use std::ops::Range;

use bonfire_spec::dataset::BlobRef;
use bonfire_spec::id::Digest;
use serde::{Deserialize, Serialize};

const CHUNK_BYTES: u64 = 16 << 10;
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pack {
    pub blob: BlobRef,
    pub data_bytes: u64,
    /// The digest of what follows the data.
    pub checksums: Digest,
}

/// A range of the data of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Span {
    pub pack: Pack,
    pub offset: u64,
    pub bytes: u64,
}

/// The checksums of a pack.
#[derive(Clone, Debug)]
pub struct PackChecksums(Vec<u8>);

impl Pack {
    /// Appends the checksums to the data, which makes it the content of the blob.
    pub(super) fn seal(data: &mut Vec<u8>) -> Pack {
        let data_bytes = data.len() as u64;
        let chunks = data.chunks(CHUNK_BYTES as usize);
        let checksums: Vec<u8> = chunks.flat_map(checksum).collect();
        data.reserve_exact(checksums.len());
        data.extend_from_slice(&checksums);
        Pack {
            blob: BlobRef::of(data),
            data_bytes,
            checksums: Digest::of(&checksums),
        }
    }

    /// Where the blob has the bytes for [`PackChecksums::new`].
    pub fn checksums_range(&self) -> Range<u64> {
        self.data_bytes..self.blob.bytes
    }
}

impl Span {
    /// Both spans as one, if `next` follows directly in the same pack.
    pub fn join(&self, next: Span) -> Option<Span> {
        let follows = self.offset + self.bytes == next.offset && self.pack == next.pack;
        let bytes = self.bytes + next.bytes;
        follows.then_some(Span { bytes, ..*self })
    }

    /// The range of the blob that is needed to check the span: its whole chunks.
    pub fn checked_range(&self) -> Range<u64> {
        let end = (self.offset + self.bytes).next_multiple_of(CHUNK_BYTES);
        self.offset / CHUNK_BYTES * CHUNK_BYTES..end.min(self.pack.data_bytes)
    }
}

impl PackChecksums {
    /// `None` if the bytes are damaged.
    pub fn new(pack: &Pack, bytes: Vec<u8>) -> Option<PackChecksums> {
        (Digest::of(&bytes) == pack.checksums).then_some(PackChecksums(bytes))
    }

    /// The bytes of a span; `None` if they are damaged.
    ///
    /// - `fetched`: the bytes of its [`Span::checked_range`].
    pub fn check<'a>(&self, span: &Span, fetched: &'a [u8]) -> Option<&'a [u8]> {
        let start = span.checked_range().start;
        let (all, _) = self.0.as_chunks::<CHECKSUM_BYTES>();
        let mut expected = all.get((start / CHUNK_BYTES) as usize..)?.iter();
        let mut chunks = fetched.chunks(CHUNK_BYTES as usize);
        let is_intact = chunks.all(|chunk| expected.next() == Some(&checksum(chunk)));
        let first = (span.offset - start) as usize;
        let wanted = fetched.get(first..first + span.bytes as usize);
        wanted.filter(|_| is_intact)
    }
}

pub(super) fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut first = [0; CHECKSUM_BYTES];
    first.copy_from_slice(&blake3::hash(bytes).as_bytes()[..CHECKSUM_BYTES]);
    first
}
