//! The parts of an index, as they are stored.
//!
//! A part is a `u16` format number, and then [`Part`] in postcard, compressed with Zstandard. Its
//! details have 40 bytes for each file: the digest, and the stamp as a little-endian `u64`.

use std::collections::HashMap;
use std::io::Read;
use std::ops::Range;
use std::path::Path;

use bonfire_spec::dataset::FileTree;
use bonfire_spec::id::Digest;
use serde::{Deserialize, Serialize};

use super::{Pack, Piece, Store};
use crate::error::DataError;

const FORMAT: u16 = 1;
/// Maximum size of a part before it is compressed.
const PART_BYTES_MAX: u64 = 1 << 30;
const DETAIL_BYTES: usize = 40;

/// All that is known about an imported file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub file: Stored,
    /// In the order of its bytes. An empty file has none.
    pub packs: Vec<Pack>,
    pub digest: Digest,
    pub stamp: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    pub path: String,
    pub bytes: u64,
    /// Where it begins in its first pack.
    pub offset: u64,
    /// The row groups of a Parquet file, or the runs of JSON Lines.
    pub pieces: Vec<Piece>,
    /// For a tar file: the distances between its [`super::File::row_offsets`], in blocks of 512
    /// bytes. The first is from the start.
    pub samples: Vec<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Part {
    pub packs: Vec<Pack>,
    /// Each with the positions of its packs in `packs`.
    pub files: Vec<(Stored, Range<u32>)>,
}

/// Entries in the order of their paths.
pub(super) type Entries<'a> = Box<dyn Iterator<Item = Result<Entry, DataError>> + 'a>;

/// A part and its details.
pub(super) fn encode(entries: Vec<Entry>) -> Result<[Vec<u8>; 2], DataError> {
    let mut part = Part::default();
    let mut details = Vec::new();
    let mut shared = HashMap::new();
    for entry in entries {
        let next = part.packs.len() as u32;
        let first = match entry.packs[..] {
            [] => 0,
            // Most files have the pack of the one before.
            [only] if part.packs.last() == Some(&only) => next - 1,
            [only] => *shared.entry(only.blob.digest).or_insert(next),
            _ => next,
        };
        if first == next {
            part.packs.extend_from_slice(&entry.packs);
        }
        let packs = first..first + entry.packs.len() as u32;
        part.files.push((entry.file, packs));
        details.extend_from_slice(&entry.digest.0);
        details.extend_from_slice(&entry.stamp.to_le_bytes());
    }
    let plain = postcard::to_vec(&part).map_err(damaged)?;
    let mut bytes = FORMAT.to_le_bytes().to_vec();
    zstd::stream::copy_encode(&plain[..], &mut bytes, 3).map_err(damaged)?;
    Ok([bytes, details])
}

impl Part {
    /// # Errors
    /// It has a later format, or is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Part, DataError> {
        let Some(compressed) = bytes.strip_prefix(&FORMAT.to_le_bytes()) else {
            return Err(DataError::request(
                "a later version of bonfire has imported these files: upgrade this one",
            ));
        };
        let mut plain = Vec::new();
        let mut decoder = zstd::Decoder::new(compressed)
            .map_err(damaged)?
            .take(PART_BYTES_MAX);
        decoder.read_to_end(&mut plain).map_err(damaged)?;
        let part: Part = postcard::from_bytes(&plain).map_err(damaged)?;
        for (file, packs) in &part.files {
            let packs = part.packs.get(packs.start as usize..packs.end as usize);
            if !is_valid_path(&file.path) || !packs.is_some_and(|packs| file.fits(packs)) {
                return Err(damaged(format!("the file {:?} is invalid", file.path)));
            }
        }
        Ok(part)
    }

    /// # Errors
    /// The details are not those of this part.
    pub fn entries(self, details: &[u8]) -> Result<Vec<Entry>, DataError> {
        if details.len() != self.files.len() * DETAIL_BYTES {
            return Err(damaged("the details do not match their part"));
        }
        let Part { packs, files } = self;
        let files = files.into_iter().zip(details.chunks(DETAIL_BYTES));
        let entries = files.map(|((file, own), detail)| {
            let mut digest = [0; 32];
            let mut stamp = [0; 8];
            digest.copy_from_slice(&detail[..32]);
            stamp.copy_from_slice(&detail[32..]);
            Entry {
                file,
                packs: packs[own.start as usize..own.end as usize].to_vec(),
                digest: Digest(digest),
                stamp: u64::from_le_bytes(stamp),
            }
        });
        Ok(entries.collect())
    }
}

impl Stored {
    /// Whether these packs can have its bytes. Those of a large file have only its bytes, and all
    /// but the last are equally large.
    fn fits(&self, packs: &[Pack]) -> bool {
        match packs {
            [] => self.bytes == 0,
            [only] => self.bytes > 0 && self.offset.saturating_add(self.bytes) <= only.data_bytes,
            [full @ .., last] => {
                let size = full[0].data_bytes;
                let before = size.saturating_mul(full.len() as u64);
                full.iter().all(|pack| pack.data_bytes == size)
                    && (1..=size).contains(&last.data_bytes)
                    && self.offset == 0
                    && self.bytes.checked_sub(before) == Some(last.data_bytes)
            }
        }
    }
}

/// Whether a path stays within the folder to which it is joined.
pub(super) fn is_valid_path(path: &str) -> bool {
    let mut parts = path.split('/');
    !path.contains('\0') && parts.all(|part| !matches!(part, "" | "." | ".."))
}

/// The entries of a version. Only one part at a time is in memory.
pub(super) fn entries_of<'a>(tree: &'a FileTree, store: &'a dyn Store) -> Entries<'a> {
    let parts = tree.index.iter().zip(&tree.details);
    flatten(parts.map(move |(part, details)| {
        Part::decode(&store.get(*part)?)?.entries(&store.get(*details)?)
    }))
}

/// The items of batches, one by one.
pub(super) fn flatten<'a, T: 'a>(
    batches: impl Iterator<Item = Result<Vec<T>, DataError>> + 'a,
) -> Box<dyn Iterator<Item = Result<T, DataError>> + 'a> {
    Box::new(batches.flat_map(|batch| {
        let (items, error) = match batch {
            Ok(items) => (items, None),
            Err(error) => (Vec::new(), Some(Err(error))),
        };
        items.into_iter().map(Ok).chain(error)
    }))
}

pub(super) fn damaged(problem: impl std::fmt::Display) -> DataError {
    DataError::damaged(Path::new("the index of the files"), problem)
}
