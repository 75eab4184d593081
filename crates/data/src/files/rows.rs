//! Finds the rows of tar, Parquet and JSONL files, so that a reader can choose its share without
//! reading the others.

use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;

use parquet::file::metadata::{ParquetMetaDataReader, RowGroupMetaData};
use serde::{Deserialize, Serialize};

use super::lines;
use super::part::Stored;
use crate::error::DataError;
use crate::source::{counted, run_decoder};

pub(super) const TAR_BLOCK_BYTES: u64 = 512;
/// An archive without files has two blocks of zeros, and is padded to twenty blocks.
const EMPTY_TAR_BYTES: RangeInclusive<u64> = 2 * TAR_BLOCK_BYTES..=20 * TAR_BLOCK_BYTES;
/// Maximum size of the footer of a Parquet file.
const FOOTER_BYTES_MAX: u64 = 256 << 20;
/// A row group with more rows or bytes is much larger than the window in which a reader shuffles.
const GROUP_ROWS_MAX: u64 = 200_000;
const GROUP_BYTES_MAX: u64 = 256 << 20;

/// A row group of a Parquet file, or a run of JSON Lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    pub rows: u64,
    pub offset: u64,
    pub bytes: u64,
}

impl Stored {
    /// Whether only a pass over all its bytes finds its rows.
    pub fn needs_pass(path: &str) -> bool {
        is_tar(path) || lines::has_lines(path)
    }

    /// Reads the content, if the file [needs a pass](Stored::needs_pass).
    pub fn find_rows(&mut self, content: impl Read) {
        if is_tar(&self.path) {
            self.samples = samples(content, self.bytes).unwrap_or_default();
        } else if lines::has_lines(&self.path) {
            self.pieces = lines::pieces(&self.path, content);
        }
    }

    /// Whether the file is damaged, or was imported by a release that did not count lines.
    pub fn lacks_lines(&self) -> bool {
        lines::has_lines(&self.path) && self.pieces.is_empty() && self.bytes > 0
    }
}

fn is_tar(path: &str) -> bool {
    path.ends_with(".tar")
}

pub(super) fn is_parquet(path: &str) -> bool {
    path.ends_with(".parquet")
}

/// The value of [`Stored::samples`]; `None` if the archive is damaged, or its rows would lack a
/// member.
///
/// As in WebDataset, a row is a run of regular files whose names are equal up to the first dot
/// after the last slash. It begins where the entry before it ends, so it includes the entries with
/// its long name.
pub(super) fn samples(archive: impl Read, length: u64) -> Option<Vec<u32>> {
    let mut archive = tar::Archive::new(archive);
    let mut samples = Vec::new();
    let mut key = None::<Vec<u8>>;
    let mut row_start = 0;
    let mut entry_end = 0;
    let mut file_end = 0;
    let blocks = |bytes: u64| u32::try_from(bytes / TAR_BLOCK_BYTES).ok();

    for entry in archive.entries().ok()? {
        let entry = entry.ok()?;
        let kind = entry.header().entry_type();
        if kind.is_gnu_sparse() || kind.is_hard_link() || kind.is_symlink() {
            return None; // its bytes are not in one piece, or not in its row
        }
        let end = entry.raw_file_position().checked_add(entry.size())?;
        let start = entry_end;
        entry_end = end.checked_next_multiple_of(TAR_BLOCK_BYTES)?;
        if kind.is_file() {
            let name = entry.path_bytes();
            if key.as_deref() != Some(key_of(&name)) {
                samples.push(blocks(start - row_start)?);
                row_start = start;
                key = Some(key_of(&name).to_vec());
            }
            file_end = entry_end;
        }
    }

    // A longer file without members is more likely a download that never began.
    if key.is_some() || EMPTY_TAR_BYTES.contains(&length) {
        samples.push(blocks(file_end - row_start)?);
    }

    Some(samples)
}

fn key_of(name: &[u8]) -> &[u8] {
    let slash = name.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
    let dot = name[slash..].iter().position(|byte| *byte == b'.');
    &name[..dot.map_or(name.len(), |dot| slash + dot)]
}

/// The row groups of a Parquet file; none if it is damaged.
///
/// - `read`: fills a buffer with the bytes at an offset, as [`super::Source::read`] does.
///
/// # Errors
/// Those of `read`.
pub(super) fn row_groups(
    bytes: u64,
    read: impl Fn(u64, &mut [u8]) -> Result<bool, DataError>,
) -> Result<Vec<Piece>, DataError> {
    // The file ends with its footer, the length of that, and `PAR1`.
    let mut end = [0; 8];
    if bytes < 8 || !read(bytes - 8, &mut end)? || !end.ends_with(b"PAR1") {
        return Ok(Vec::new());
    }
    let length = u64::from(u32::from_le_bytes([end[0], end[1], end[2], end[3]]));
    if length > FOOTER_BYTES_MAX.min(bytes - 8) {
        return Ok(Vec::new());
    }
    let mut footer = vec![0; length as usize];
    if !read(bytes - 8 - length, &mut footer)? {
        return Ok(Vec::new());
    }
    let decode = || ParquetMetaDataReader::decode_metadata(&footer);
    let metadata = run_decoder(Path::new(""), decode).ok();
    let pieces: Option<Vec<Piece>> =
        metadata.and_then(|metadata| metadata.row_groups().iter().map(piece_of).collect());
    Ok(pieces.unwrap_or_default())
}

fn piece_of(group: &RowGroupMetaData) -> Option<Piece> {
    let mut start = i64::MAX;
    let mut end = 0;
    for column in group.columns() {
        // Some writers store 0 for a column without a dictionary.
        let dictionary = column.dictionary_page_offset().filter(|at| *at > 0);
        let first = dictionary.unwrap_or(column.data_page_offset());
        start = start.min(first);
        end = end.max(first.checked_add(column.compressed_size())?);
    }
    Some(Piece {
        rows: group.num_rows().try_into().ok()?,
        offset: start.try_into().ok()?,
        bytes: end.checked_sub(start)?.try_into().ok()?,
    })
}

/// The files that `bonfire.Dataset` cannot read, or not well. Each problem has their number and the
/// first one.
#[derive(Default)]
pub(super) struct RowProblems {
    without_rows: (usize, String),
    huge_groups: (usize, String),
    without_lines: (usize, String),
}

impl RowProblems {
    pub fn add(&mut self, file: &Stored) {
        let add = |(count, first): &mut (usize, String), text: String| {
            if *count == 0 {
                *first = text;
            }
            *count += 1;
        };
        let path = &file.path;
        let is_huge = |group: &&Piece| group.rows > GROUP_ROWS_MAX || group.bytes > GROUP_BYTES_MAX;
        if let Some(group) = file
            .pieces
            .iter()
            .find(is_huge)
            .filter(|_| is_parquet(path))
        {
            let rows = group.rows;
            let mib = group.bytes.div_ceil(1 << 20);
            add(
                &mut self.huge_groups,
                format!("{path:?}: {rows} rows, {mib} MiB"),
            );
        } else if file.lacks_lines() {
            add(&mut self.without_lines, format!("{path:?}"));
        } else if (is_tar(path) || is_parquet(path)) && file.samples.len() + file.pieces.len() == 0
        {
            add(&mut self.without_rows, format!("{path:?}"));
        }
    }

    pub fn warnings(self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let (count @ 1.., first) = self.without_rows {
            warnings.push(format!(
                "no rows are found in {}, such as {first}: empty, cut off, compressed, damaged, or with links as members (tar --dereference --hard-dereference avoids these). The bytes are imported, but bonfire.Dataset fails on such a file, unless it is a valid one without rows",
                counted(count, "tar or Parquet file")
            ));
        }
        if let (count @ 1.., first) = self.huge_groups {
            warnings.push(format!(
                "huge row groups in {}, such as {first}. bonfire.Dataset downloads whole row groups, and hardly mixes their rows with others; for it, write row groups of a few MiB (row_group_size in pyarrow)",
                counted(count, "Parquet file")
            ));
        }
        if let (count @ 1.., first) = self.without_lines {
            let files = counted(count, "file");
            warnings.push(format!("no JSON Lines are found in {files}, such as {first}: cut off, damaged, or with a line of over 256 MiB"));
        }
        warnings
    }
}
