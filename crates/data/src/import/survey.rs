//! Draws a sample from all over a source, without importing it, so that the order of its rows does
//! not matter.

use std::path::Path;

use bonfire_spec::dataset::{BLOCK_ROWS, Column};
use bonfire_spec::validate::Rows;

use super::{Peek, infer_from_block};
use crate::convert::{ImageReadOptions, Schema};
use crate::error::DataError;
use crate::notice::Notice;
use crate::options::ImportOptions;
use crate::sample::RowSample;
use crate::source::{Format, RawChunk, SourceReader};
use crate::stats::DatasetStatistics;

/// A sample has about this many cells, within these limits for its rows.
const CELLS: u64 = 400_000;
const ROWS: (u64, u64) = (BLOCK_ROWS, 20_000);
/// The bytes that are read of a larger source: the first number, or up to the second if the rows of
/// the sample need more.
const BYTES: (u64, u64) = (16 << 20, 256 << 20);

/// Replaces the first rows of a source with a sample of all rows, and says which rows these are.
/// The notices stay those of `first`, with one more if the sample is not from the whole source.
///
/// - `first`: what [`super::peek`] has found with the same options.
///
/// # Errors
/// See [`super::import`], for the rows read.
pub fn survey(
    source: &Path,
    options: &ImportOptions,
    first: Peek,
) -> Result<(Peek, Rows), DataError> {
    let rows = if first.columns.iter().any(Column::has_encoded_images) {
        ROWS.0
    } else {
        (CELLS / first.columns.len().max(1) as u64).clamp(ROWS.0, ROWS.1)
    };
    let bytes = (first.bytes / first.rows_expected.max(1))
        .saturating_mul(rows)
        .clamp(BYTES.0, BYTES.1);
    survey_within(source, options, first, rows as usize, bytes)
}

fn survey_within(
    source: &Path,
    options: &ImportOptions,
    mut first: Peek,
    rows_max: usize,
    bytes: u64,
) -> Result<(Peek, Rows), DataError> {
    let first_rows = first.rows;
    if first.is_all {
        return Ok((first, Rows::All(first_rows)));
    }

    let mut reader = SourceReader::open_thinned(source, options, bytes, &mut |_| true)?;
    let format = reader.format();
    if format == Format::Text {
        return Ok((first, Rows::First(first_rows))); // lines of text leave nothing to find out
    }

    let is_thinned = reader.log().thinning().is_some();
    let (read, schema, sample) = match read_sample(&mut reader, options, rows_max) {
        Ok(found) => found,
        // The error would name a wrong position. If the source has such a fault, its import will
        // name the right one.
        Err(_) if is_thinned || matches!(format, Format::Parquet | Format::Images) => {
            first.notices.push(Notice::source(format!(
                "only the first {first_rows} rows were looked at, since some later ones cannot be read like them"
            )));
            return Ok((first, Rows::First(first_rows)));
        }
        Err(error) => return Err(error),
    };

    let rows_expected = if is_thinned {
        let share = reader.log().bytes().max(1) as f64 / first.bytes as f64;
        ((read as f64 / share).round() as u64).max(read)
    } else {
        read
    };

    if reader.is_cut() {
        first.notices.push(Notice::source(format!(
            "only the first {read} of about {rows_expected} rows were looked at, since such a file can only be read from its beginning. \
             If its rows are sorted, check the spec, or convert the file to Parquet"
        )));
    }

    let rows = sample.0.num_rows() as u64;
    let is_all = !is_thinned && read <= rows_max as u64;
    let of = if reader.is_cut() { read } else { rows_expected };
    let mut statistics = DatasetStatistics::new(&schema.plans);
    statistics.add(&sample.0);

    let peek = Peek {
        columns: statistics.finish(),
        date_settings: schema.date_settings,
        rows,
        is_all,
        rows_expected,
        sample,
        ..first
    };

    Ok(if is_all {
        (peek, Rows::All(rows))
    } else {
        (peek, Rows::Sample { rows, of })
    })
}

/// Reads to the end. Returns the number of rows read, and the columns and the rows of the sample.
fn read_sample(
    reader: &mut SourceReader,
    options: &ImportOptions,
    rows_max: usize,
) -> Result<(u64, Schema, RowSample), DataError> {
    let mut reservoir = Reservoir::new(rows_max);
    while !reader.has_ended() {
        for chunk in reader.read_block(BLOCK_ROWS as usize)? {
            reservoir.add(chunk)?;
        }
    }
    reservoir.shrink()?;
    let mut block: Vec<_> = reservoir
        .chunks
        .into_iter()
        .map(|(chunk, _)| chunk)
        .collect();
    let mut schema = infer_from_block(reader, &mut block)?.finish(reader, options)?;
    schema.images = ImageReadOptions::Unread;
    let batch = schema.convert(block, Some(reader.log()))?;
    Ok((reservoir.seen, schema, RowSample(batch)))
}

/// Keeps the rows with the smallest keys. The keys are multiples of the golden ratio, so these rows
/// are spread evenly, without a fixed step that a pattern in the rows could have too. Source:
/// Knuth, The Art of Computer Programming, section 6.4.
struct Reservoir {
    rows_max: usize,
    /// Each with the keys of its rows.
    chunks: Vec<(RawChunk, Vec<u64>)>,
    kept: usize,
    seen: u64,
    key_max: u64,
}

impl Reservoir {
    fn new(rows_max: usize) -> Reservoir {
        Reservoir {
            rows_max,
            chunks: Vec::new(),
            kept: 0,
            seen: 0,
            key_max: u64::MAX,
        }
    }

    fn add(&mut self, chunk: RawChunk) -> Result<(), DataError> {
        let rows = self.seen..self.seen + chunk.rows as u64;
        self.seen = rows.end;
        let keys = rows.map(|row| row.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.keep(chunk, keys.collect())?;
        if self.kept > 2 * self.rows_max {
            self.shrink()
        } else {
            Ok(())
        }
    }

    /// Removes all but `rows_max` rows.
    fn shrink(&mut self) -> Result<(), DataError> {
        if self.kept <= self.rows_max {
            return Ok(());
        }
        let mut keys: Vec<u64> = self
            .chunks
            .iter()
            .flat_map(|(_, keys)| keys)
            .copied()
            .collect();
        self.key_max = *keys.select_nth_unstable(self.rows_max - 1).1;
        self.kept = 0;
        for (chunk, keys) in std::mem::take(&mut self.chunks) {
            self.keep(chunk, keys)?;
        }
        Ok(())
    }

    fn keep(&mut self, mut chunk: RawChunk, mut keys: Vec<u64>) -> Result<(), DataError> {
        let is_kept: Vec<bool> = keys.iter().map(|key| *key <= self.key_max).collect();
        keys.retain(|key| *key <= self.key_max);
        if !keys.is_empty() {
            chunk.retain(&is_kept)?;
            self.kept += keys.len();
            self.chunks.push((chunk, keys));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write;

    use super::*;
    use crate::import::peek;

    const ALL: u64 = 100_000;

    /// Surveys files whose column `n` counts the rows, and compares its mean and the number of rows
    /// within 3 %.
    #[track_caller]
    fn check(files: &[(String, Vec<u8>)], bytes: u64, is_whole: bool) {
        let folder = tempfile::tempdir().unwrap();
        for (name, content) in files {
            std::fs::write(folder.path().join(name), content).unwrap();
        }
        let options = ImportOptions::default();
        let first = peek(folder.path(), &options).unwrap();
        let (found, rows) = survey_within(folder.path(), &options, first, 500, bytes).unwrap();
        assert!(matches!(rows, Rows::Sample { rows: 500, .. }), "{rows:?}");
        let mean = found.columns[0].mean.unwrap() / ALL as f64 - 1.0;
        assert_eq!((mean - 0.5).abs() < 0.03, is_whole, "{mean}");
        assert_eq!(found.notices.is_empty(), is_whole, "{:?}", found.notices);
        let error = found.rows_expected.abs_diff(ALL);
        assert!(!is_whole || error < 3 * ALL / 100, "{error}");
    }

    fn text(header: &str, rows: std::ops::Range<u64>, row: impl Fn(u64) -> String) -> Vec<u8> {
        let rows: String = rows.map(|n| row(ALL + n) + "\n").collect();
        format!("{header}{rows}").into_bytes()
    }

    fn csv(rows: std::ops::Range<u64>) -> Vec<u8> {
        text("n,word\n", rows, |n| format!("{n},\"some, of the words\""))
    }

    #[test]
    fn a_sample_is_from_all_over_the_source() {
        let one = [("a.csv".to_owned(), csv(0..ALL))];
        check(&one, u64::MAX, true);
        check(&one, 100_000, true);
        let part = |i: u64| (format!("{i:03}.csv"), csv(1_000 * i..1_000 * (i + 1)));
        check(&(0..100).map(part).collect::<Vec<_>>(), 100_000, true);
        let objects = text("", 0..ALL, |n| format!("{{\"n\": {n}, \"w\": \"a\"}}"));
        check(&[("a.jsonl".to_owned(), objects)], 100_000, true);
    }

    #[test]
    fn a_notice_says_if_only_the_beginning_was_read() {
        let broken = text("n,word\n", 0..ALL, |n| {
            format!("{n},\"some of the\nwords are on the next line\"")
        });
        check(&[("a.csv".to_owned(), broken)], 100_000, false);
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        packed.write_all(&csv(0..ALL)).unwrap();
        let packed = packed.finish().unwrap();
        check(&[("a.csv.gz".to_owned(), packed)], 100_000, false);
    }
}
