//! The rows of a piece, as a bit for each row of the chunks that have some. So a piece of millions
//! of small rows needs little memory.

use std::collections::BTreeMap;

const WORD_ROWS: u64 = u64::BITS as u64;

pub(super) struct RowSetBuilder {
    chunk_rows: u64,
    chunks: BTreeMap<u64, Vec<u64>>,
}

impl RowSetBuilder {
    pub fn new(chunk_rows: u64) -> RowSetBuilder {
        RowSetBuilder {
            chunk_rows,
            chunks: BTreeMap::new(),
        }
    }

    pub fn insert(&mut self, row: u64) {
        let words = self.chunk_rows.div_ceil(WORD_ROWS);
        let in_chunk = row % self.chunk_rows;
        let chunk = self.chunks.entry(row / self.chunk_rows);
        let bits = chunk.or_insert_with(|| vec![0; words as usize]);
        bits[(in_chunk / WORD_ROWS) as usize] |= 1 << (in_chunk % WORD_ROWS);
    }

    pub fn finish(self) -> RowSet {
        let mut chunks = Vec::new();
        let mut count = 0;
        for (number, bits) in self.chunks {
            let mut words = Vec::with_capacity(bits.len());
            for bits in bits {
                words.push((bits, count));
                count += bits.count_ones() as usize;
            }
            chunks.push(Chunk { number, words });
        }
        RowSet {
            chunk_rows: self.chunk_rows,
            chunks,
            count,
        }
    }
}

pub(super) struct RowSet {
    chunk_rows: u64,
    /// Ascending.
    pub chunks: Vec<Chunk>,
    count: usize,
}

/// The rows of a set that are in one chunk.
pub(super) struct Chunk {
    pub number: u64,
    /// The bits of 64 rows each, with the number of rows of the set before them.
    words: Vec<(u64, usize)>,
}

impl RowSet {
    pub fn count(&self) -> usize {
        self.count
    }

    /// The number of smaller rows; `None` if the set lacks this one.
    pub fn index(&self, row: u64) -> Option<usize> {
        self.chunk(row / self.chunk_rows)?
            .index(row % self.chunk_rows)
    }

    pub fn chunk(&self, number: u64) -> Option<&Chunk> {
        let found = self
            .chunks
            .binary_search_by_key(&number, |chunk| chunk.number);
        found.ok().map(|index| &self.chunks[index])
    }
}

impl Chunk {
    /// The index of its first row in the set.
    pub fn first_index(&self) -> usize {
        self.words[0].1
    }

    /// Like [`RowSet::index`], for a row that is counted from the start of the chunk.
    pub fn index(&self, row: u64) -> Option<usize> {
        let (bits, before) = self.words[(row / WORD_ROWS) as usize];
        let bit = 1 << (row % WORD_ROWS);
        (bits & bit != 0).then(|| before + (bits & (bit - 1)).count_ones() as usize)
    }

    /// Its rows in ascending order, counted from the start of the chunk.
    pub fn rows(&self) -> impl Iterator<Item = u64> {
        let all = 0..self.words.len() as u64 * WORD_ROWS;
        all.filter(|row| (self.words[(row / WORD_ROWS) as usize].0 >> (row % WORD_ROWS)) & 1 == 1)
    }
}
