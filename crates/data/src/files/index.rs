//! The index of a version in memory: its files, and where their bytes are.

use std::collections::HashMap;
use std::ops::Range;

use super::part::{Part, damaged};
use super::rows::TAR_BLOCK_BYTES;
use super::{Pack, Piece, Span};
use crate::error::DataError;

/// The files of a version, in the order of their paths. Each takes 52 bytes and its path, and each
/// row of a tar file 4 bytes.
#[derive(Debug, Default)]
pub struct Index {
    files: Vec<Record>,
    paths: String,
    pieces: Vec<Piece>,
    samples: Vec<u32>,
    /// The packs of the files, as positions in `packs`.
    uses: Vec<u32>,
    packs: Vec<Pack>,
    positions: HashMap<Pack, u32>,
}

/// A file. What it has in the lists of [`Index`] begins where that of the file before ends.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    bytes: u64,
    offset: u64,
    path_end: usize,
    pieces_end: usize,
    samples_end: usize,
    uses_end: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct File<'a> {
    pub path: &'a str,
    pub bytes: u64,
    /// The row groups of Parquet, or the runs of JSON Lines. None if the file is damaged.
    pub pieces: &'a [Piece],
    samples: &'a [u32],
    /// Where it begins in its first pack.
    pub(super) offset: u64,
    /// Positions in [`Index::packs`].
    pub(super) packs: &'a [u32],
}

impl File<'_> {
    /// Where the rows of a tar file begin, and where the last one ends. Empty if it is damaged, has
    /// links, or is another file.
    pub fn row_offsets(&self) -> Vec<u64> {
        let offsets = self.samples.iter().scan(0, |offset, blocks| {
            *offset += u64::from(*blocks) * TAR_BLOCK_BYTES;
            Some(*offset)
        });
        offsets.collect()
    }
}

impl Index {
    /// Adds the next blob of the manifest's `index`.
    ///
    /// # Errors
    /// It is damaged, or has a later format.
    pub fn add_part(&mut self, bytes: &[u8]) -> Result<(), DataError> {
        let part = Part::decode(bytes)?;
        let mut positions = Vec::with_capacity(part.packs.len());
        for pack in part.packs {
            let next = self.packs.len() as u32;
            let position = *self.positions.entry(pack).or_insert(next);
            if position == next {
                self.packs.push(pack);
            }
            positions.push(position);
        }
        for (file, packs) in part.files {
            if !self.is_empty() && self.file(self.len() - 1).path >= file.path.as_str() {
                return Err(damaged(format!("{:?} is out of order", file.path)));
            }
            self.paths.push_str(&file.path);
            self.pieces.extend_from_slice(&file.pieces);
            self.samples.extend_from_slice(&file.samples);
            let packs = &positions[packs.start as usize..packs.end as usize];
            self.uses.extend_from_slice(packs);
            self.files.push(Record {
                bytes: file.bytes,
                offset: file.offset,
                path_end: self.paths.len(),
                pieces_end: self.pieces.len(),
                samples_end: self.samples.len(),
                uses_end: self.uses.len(),
            });
        }
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.files.len()
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// # Panics
    /// There is no file with this number.
    pub fn file(&self, number: usize) -> File<'_> {
        let own = self.files[number];
        let before = match number {
            0 => Record::default(),
            _ => self.files[number - 1],
        };
        File {
            path: &self.paths[before.path_end..own.path_end],
            bytes: own.bytes,
            pieces: &self.pieces[before.pieces_end..own.pieces_end],
            samples: &self.samples[before.samples_end..own.samples_end],
            offset: own.offset,
            packs: &self.uses[before.uses_end..own.uses_end],
        }
    }

    pub fn files(&self) -> impl Iterator<Item = File<'_>> {
        (0..self.len()).map(|number| self.file(number))
    }

    /// The number of the file with this path.
    pub fn find(&self, path: &str) -> Option<usize> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            match self.file(middle).path.cmp(path) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Some(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        None
    }

    /// Each pack once.
    pub fn packs(&self) -> &[Pack] {
        &self.packs
    }

    /// Where some bytes of a file are, in their order. The range is cut at the end of the file.
    pub fn spans(&self, number: usize, range: Range<u64>) -> Vec<Span> {
        let file = self.file(number);
        let mut at = range.start;
        let end = range.end.min(file.bytes);
        let mut spans = Vec::new();
        while at < end {
            let size = self.packs[file.packs[0] as usize].data_bytes;
            let nth = (file.offset + at) / size;
            let offset = (file.offset + at) % size;
            let bytes = (size - offset).min(end - at);
            spans.push(Span {
                pack: self.packs[file.packs[nth as usize] as usize],
                offset,
                bytes,
            });
            at += bytes;
        }
        spans
    }
}
