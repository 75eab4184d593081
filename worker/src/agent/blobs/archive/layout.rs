//! Decides which bytes of a folder go into which chunk of its archive.
//!
//! A large file gets chunks of its own. Small files and the tar headers go into shared chunks.
//!
//! Each chunk takes about 70 bytes of the replicated state, and a checkpoint may have 65,536
//! chunks. The limits here keep a checkpoint of 2 TiB below that number.

use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bonfire_domain::model::checkpoint::{CHUNK_BYTES, CHUNK_BYTES_MAX};

/// Files below this size share their chunks with the headers of the archive.
pub(super) const OWN_BYTES_MIN: u64 = 1 << 20;
/// At most this many files, the largest, get chunks of their own.
const OWN_FILES_MAX: u64 = 1_024;
const CHUNKS_PER_FILE: u64 = 16;
const SHARED_CHUNKS_MAX: u64 = 8_192;
/// A tar archive consists of blocks of this size, and ends with two empty blocks.
const BLOCK_BYTES: u64 = 512;

/// A part of a chunk: bytes of the archive itself, or a byte range of a file.
#[derive(Clone)]
pub(super) enum Fragment {
    Bytes(Vec<u8>),
    File(PathBuf, Range<u64>),
}

pub(super) type Chunk = Vec<Fragment>;

#[derive(Default)]
pub(super) struct Layout {
    pub chunks: Vec<Chunk>,
    pub files: Vec<FileEntry>,
    /// The maximum size of a shared chunk.
    shared_chunk_bytes: u64,
    /// How many more bytes the last chunk can take.
    free_bytes: u64,
}

pub(super) struct FileEntry {
    /// The file's name in the archive.
    pub name: PathBuf,
    pub path: PathBuf,
    pub bytes: u64,
}

/// The chunk ranges of a file that has chunks of its own. The ranges depend only on the file's
/// size. No chunk is smaller than [`CHUNK_BYTES`], unless the whole file is smaller.
pub(super) fn ranges_of(bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let chunk_bytes_min = CHUNK_BYTES as u64;
    let size = (bytes / CHUNKS_PER_FILE)
        .next_power_of_two()
        .clamp(chunk_bytes_min, CHUNK_BYTES_MAX);
    let count = bytes.saturating_sub(chunk_bytes_min) / size + 1;
    (0..count).map(move |index| {
        let is_last = index + 1 == count;
        let end = if is_last { bytes } else { (index + 1) * size };
        index * size..end
    })
}

impl Layout {
    /// `is_last`: whether the archive ends with this folder.
    pub fn of(folder: &Path, is_last: bool) -> io::Result<Layout> {
        let mut walk = ignore::WalkBuilder::new(folder);
        walk.standard_filters(false)
            .follow_links(true)
            .sort_by_file_name(Ord::cmp);
        let mut entries = Vec::new();
        for entry in walk.build() {
            let path = entry.map_err(io::Error::other)?.into_path();
            entries.push((fs::metadata(&path)?, path));
        }

        entries.retain(|(entry, path)| path != folder && (entry.is_file() || entry.is_dir()));
        let mut sorted_sizes: Vec<_> = entries.iter().map(|(entry, _)| entry.len()).collect();
        sorted_sizes.sort_unstable();
        let bytes_min_by_count = sorted_sizes
            .iter()
            .rev()
            .nth(OWN_FILES_MAX as usize)
            .map_or(0, |bytes| bytes + 1);
        let own_bytes_min = bytes_min_by_count.max(OWN_BYTES_MIN);
        let shared_total: u64 = sorted_sizes
            .iter()
            .filter(|bytes| **bytes < own_bytes_min)
            .sum();

        // A restore recognizes the chunks with headers by their small size, and fetches those
        // chunks first.
        let shared_chunk_bytes =
            (OWN_BYTES_MIN - BLOCK_BYTES).max(shared_total / SHARED_CHUNKS_MAX);
        let mut layout = Layout {
            shared_chunk_bytes,
            ..Layout::default()
        };

        let mut headers = tar::Builder::new(Vec::new());
        for (entry, path) in entries {
            let name = path.strip_prefix(folder).map_err(io::Error::other)?;
            let mut header = tar::Header::new_gnu();
            header.set_metadata(&entry);
            headers.append_data(&mut header, name, io::empty())?;
            layout.add_bytes(&std::mem::take(headers.get_mut()));
            if entry.is_dir() {
                continue;
            }

            let bytes = entry.len();
            let fragment = |range| Fragment::File(path.clone(), range);
            if bytes >= own_bytes_min {
                layout
                    .chunks
                    .extend(ranges_of(bytes).map(|range| vec![fragment(range)]));
                layout.free_bytes = 0;
            } else {
                layout.add_shared(bytes, fragment);
            }

            let padding = bytes.next_multiple_of(BLOCK_BYTES) - bytes;
            layout.add_bytes(&vec![0; padding as usize]);
            layout.files.push(FileEntry {
                name: name.to_owned(),
                path: path.clone(),
                bytes,
            });
        }

        if is_last {
            layout.add_bytes(&[0; 2 * BLOCK_BYTES as usize]);
        }

        Ok(layout)
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.add_shared(bytes.len() as u64, |range| {
            Fragment::Bytes(bytes[range.start as usize..range.end as usize].to_vec())
        });
    }

    fn add_shared(&mut self, bytes: u64, fragment: impl Fn(Range<u64>) -> Fragment) {
        let mut start = 0;
        while start < bytes {
            if self.free_bytes == 0 {
                self.chunks.push(Vec::new());
                self.free_bytes = self.shared_chunk_bytes;
            }
            let count = self.free_bytes.min(bytes - start);
            if let Some(chunk) = self.chunks.last_mut() {
                chunk.push(fragment(start..start + count));
            }
            start += count;
            self.free_bytes -= count;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_chunks_of_a_file_cover_it_and_are_few(shift in 0..42, fraction in 0.0..1.0) {
            let bytes = ((1_u64 << shift) as f64 * fraction) as u64;
            let ranges: Vec<_> = ranges_of(bytes).collect();
            prop_assert_eq!(ranges.iter().try_fold(0, |end, range| (range.start == end).then_some(range.end)), Some(bytes));
            prop_assert!(ranges.iter().all(|range| range.end - range.start >= bytes.min(CHUNK_BYTES as u64)));
            prop_assert!(ranges.len() as u64 <= CHUNKS_PER_FILE.max(bytes.div_ceil(CHUNK_BYTES_MAX)));
        }
    }
}
