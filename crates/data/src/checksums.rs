//! Checksums of the chunks of a file with prepared rows, so that a range of it can be checked
//! without reading the rest.
//!
//! A chunk has [`chunk_rows`] rows; the last one of a file may have fewer. The blob with the
//! checksums has the first 16 bytes of the BLAKE3 digest of each chunk. These blobs are stored, so
//! none of this may change.

use bonfire_spec::dataset::BLOCK_ROWS;

pub(crate) const CHECKSUM_BYTES: usize = 16;
/// Maximum size of a chunk, unless it is a single row.
const CHUNK_BYTES_MAX: u64 = 256 << 10;
/// Files up to this size get no checksums, and are always read whole.
pub(crate) const UNCHECKED_BYTES_MAX: u64 = 1 << 20;

/// Rows in a chunk. A block consists of whole chunks.
pub(crate) fn chunk_rows(row_bytes: u64) -> u64 {
    1 << (CHUNK_BYTES_MAX / row_bytes.max(1))
        .clamp(1, BLOCK_ROWS)
        .ilog2()
}

/// Whether consecutive chunks of a file are intact.
///
/// - `checksums`: those of the whole file.
/// - `first_row`: the row of the file with which `bytes` begins.
pub(crate) fn are_intact(checksums: &[u8], first_row: u64, bytes: &[u8], row_bytes: u64) -> bool {
    let rows = chunk_rows(row_bytes);
    let (checksums, _) = checksums.as_chunks::<CHECKSUM_BYTES>();
    let mut expected = checksums.iter().skip((first_row / rows) as usize);
    let mut chunks = bytes.chunks((rows * row_bytes) as usize);
    chunks.all(|chunk| expected.next() == Some(&checksum(chunk)))
}

fn checksum(chunk: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let digest = blake3::hash(chunk);
    std::array::from_fn(|i| digest.as_bytes()[i])
}

/// Computes the checksums of a file while it is written.
pub(crate) struct ChecksumWriter {
    chunk: Vec<u8>,
    chunk_bytes: usize,
    checksums: Vec<u8>,
}

impl ChecksumWriter {
    pub fn new(row_bytes: u64) -> ChecksumWriter {
        ChecksumWriter {
            chunk: Vec::new(),
            chunk_bytes: (chunk_rows(row_bytes) * row_bytes) as usize,
            checksums: Vec::new(),
        }
    }

    pub fn add(&mut self, row: &[u8]) {
        self.chunk.extend_from_slice(row);
        if self.chunk.len() == self.chunk_bytes {
            self.end_chunk();
        }
    }

    /// Returns the checksums of the file, and starts the next file.
    pub fn take(&mut self) -> Vec<u8> {
        if !self.chunk.is_empty() {
            self.end_chunk();
        }
        std::mem::take(&mut self.checksums)
    }

    fn end_chunk(&mut self) {
        self.checksums.extend(checksum(&self.chunk));
        self.chunk.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_the_same_in_all_versions() {
        let rows = [8, 64, 65, 3_140, 256 << 10, 1 << 30].map(chunk_rows);
        assert_eq!(rows, [4_096, 4_096, 2_048, 64, 1, 1]);
        assert_eq!(checksum(b"")[..4], [0xaf, 0x13, 0x49, 0xb9]);
    }
}
