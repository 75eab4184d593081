//! Reads a source that is too large for a sample only at some places, which are spread evenly over
//! its files.
//!
//! Nothing that is stored may come from such a reader: rows are missing, and line numbers are
//! wrong.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use parquet::arrow::arrow_reader::RowSelection;
use parquet::file::metadata::ParquetMetaData;

use super::Format;
use crate::signature;

/// The number of files that are read, and of places in all of them together.
const OF_TEXT: (usize, u64) = (64, 1_024);
/// In Parquet, each place takes a whole page of each column.
const OF_PARQUET: (usize, u64) = (16, 128);
/// The first place of a text must have its header.
const PLACE_BYTES_MIN: u64 = 1 << 10;
/// A file with a longer line is read from its beginning.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// Such a file may take this many times its share, since the rest of it remains unknown.
const BEGINNING_FACTOR: f64 = 4.0;

/// Which part of each file is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thinning {
    format: Format,
    /// Of its bytes, or of the rows of a Parquet file.
    share: f64,
    /// At least two: its beginning and its end.
    places: u64,
}

impl Thinning {
    /// Leaves out files, and decides how to read about `bytes` of the others. `None` if the format
    /// can only be read whole.
    pub(super) fn plan(format: Format, files: &mut Vec<PathBuf>, bytes: u64) -> Option<Thinning> {
        let (files_max, places) = match format {
            Format::Csv | Format::Json => OF_TEXT,
            Format::Parquet => OF_PARQUET,
            Format::Text | Format::Workbook | Format::Images => return None,
        };
        if files.len() > files_max {
            let chosen = |i: usize| files[i * (files.len() - 1) / (files_max - 1)].clone();
            *files = (0..files_max).map(chosen).collect();
        }
        let total: u64 = files.iter().map(|file| size_of_file(file)).sum();
        Some(Thinning {
            format,
            share: bytes as f64 / total.max(1) as f64,
            places: places / files.len() as u64,
        })
    }

    /// The whole lines that begin at the places of a text file. `None` if a line is not sure to be
    /// a row: the file is compressed or in UTF-16, a quoted value has a line break, or a JSON
    /// object has several lines.
    pub(super) fn lines(self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut file = BufReader::new(File::open(path)?);
        let start = file.fill_buf()?;
        if signature::recognise(start).is_some() || start.contains(&0) {
            return Ok(None);
        }
        let mut text = Vec::new();
        let mut line = Vec::new();
        for place in self.ranges(size_of_file(path), PLACE_BYTES_MIN) {
            // The byte before the place shows whether a line begins with its first one.
            let mut at = file.seek(SeekFrom::Start(place.start.saturating_sub(1)))?;
            if place.start > 0 {
                at += file.by_ref().take(place.end - at).skip_until(b'\n')? as u64;
            }
            while at < place.end {
                line.clear();
                let mut limited = file.by_ref().take(LINE_BYTES_MAX);
                let count = limited.read_until(b'\n', &mut line)? as u64;
                if count == 0 || count == LINE_BYTES_MAX || !self.is_row(&line) {
                    return Ok(None);
                }
                text.extend_from_slice(&line);
                at += count;
            }
        }
        Ok(Some(text))
    }

    /// The row groups of a Parquet file that have a place, and the rows to read, counted within
    /// these groups.
    pub(super) fn rows(self, metadata: &ParquetMetaData) -> (Vec<usize>, RowSelection) {
        let sizes = metadata
            .row_groups()
            .iter()
            .map(|group| u64::try_from(group.num_rows()).unwrap_or(0));
        let places = self.ranges(sizes.clone().sum(), 1);
        let mut groups = Vec::new();
        let mut selected = Vec::new();
        let mut first = 0;
        let mut left_out = 0;
        for (group, rows) in sizes.enumerate() {
            let before = selected.len();
            for place in &places {
                let start = place.start.max(first);
                let end = place.end.min(first + rows);
                if start < end {
                    selected.push((start - left_out) as usize..(end - left_out) as usize);
                }
            }
            if selected.len() > before {
                groups.push(group);
            } else {
                left_out += rows;
            }
            first += rows;
        }
        let rows = (first - left_out) as usize;
        let selection = RowSelection::from_consecutive_ranges(selected.into_iter(), rows);
        (groups, selection)
    }

    /// The counts of bytes at which enough of a file has been read, if it is read from its
    /// beginning. Once all its bytes have been read, its remaining rows cost little, so that count
    /// is not included.
    ///
    /// - `before`: the count before the file is opened.
    pub(super) fn enough(self, path: &Path, before: u64) -> Range<u64> {
        let size = size_of_file(path);
        let allowed = (BEGINNING_FACTOR * self.share * size as f64) as u64;
        let of_places = 2 * self.places * PLACE_BYTES_MIN;
        before.saturating_add(allowed.max(of_places))..before + size
    }

    /// The places among `total` bytes or rows, in order and without overlap.
    fn ranges(self, total: u64, length_min: u64) -> Vec<Range<u64>> {
        let length = (self.share * total as f64 / self.places as f64).ceil() as u64;
        let length = length.max(length_min);
        if length.saturating_mul(self.places) >= total {
            return std::iter::once(0..total).collect();
        }
        let start = |place: u64| place * (total - length) / (self.places - 1);
        let starts = (0..self.places).map(start);
        starts.map(|start| start..start + length).collect()
    }

    fn is_row(self, line: &[u8]) -> bool {
        match self.format {
            Format::Json => matches!(line.trim_ascii(), [] | [b'{', .., b'}']),
            _ if !line.contains(&b'"') => true,
            _ => line.iter().fold(true, |even, byte| even ^ (*byte == b'"')),
        }
    }
}

/// 0 if the file cannot be read; its reader says why.
fn size_of_file(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}
