//! Language models: all texts in file order, joined by line feeds, are cut into windows of
//! `context` + 1 bytes that begin `context` bytes apart.
//!
//! The first bytes are for training, the next ones for validation, and the last ones for testing.
//! No window crosses a boundary.

use bonfire_spec::dataset::{DatasetManifest, Encoding, InputShape, OutputShape, PreparedManifest};
use bonfire_spec::spec::{Missing, Separate, TEST};

use super::columns::{same_columns, text_column};
use super::part::{ChecksumBlobs, PartWriter};
use super::{PrepareRequest, report};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::block_reader::BlockReader;
use crate::error::DataError;
use crate::import::Progress;

pub(super) fn prepare(
    job: &PrepareRequest<'_>,
    separate: Separate<&DatasetManifest>,
    out: &mut OutputDir,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let dataset = job.dataset;
    let preparation = job.preparation;
    let Some(text) = &preparation.text else {
        return Err(DataError::request(
            "text: a language model needs `column` and `context`",
        ));
    };
    let column = text_column(dataset, &text.column, text.context)?;
    let row_bytes = text
        .context
        .checked_add(1)
        .ok_or_else(|| DataError::request("text.context: too large"))?;
    let bytes = count(job, column, progress)?;
    let mut shares = preparation.split.byte_shares(bytes);
    let mut others = Vec::new();
    for rows in job.separate(separate) {
        let column = same_columns(dataset, &rows, &[column])?[0];
        let share = if rows.key == TEST {
            &mut shares.test
        } else {
            &mut shares.valid
        };
        *share = count(&rows.job, column, progress)?;
        others.push((rows, column));
    }
    let has_test = preparation.has_test_rows();
    for (name, bytes) in [
        ("train", shares.train),
        ("valid", shares.valid),
        ("test", shares.test),
    ] {
        if bytes < u64::from(row_bytes) && (name != "test" || has_test) {
            let problem = format!(
                "split: {name} gets {bytes} bytes, but a window needs {row_bytes} (text.context is {})",
                text.context
            );
            return Err(DataError::request(problem));
        }
    }

    let [mut train, mut valid_windows, mut test] =
        [shares.train, shares.valid, shares.test].map(|bytes| Windows::new(row_bytes, bytes));
    scan(job, column, 1, progress, |text| {
        let mut rest = train.add(out, text)?;
        if separate.valid.is_none() {
            rest = valid_windows.add(out, rest)?;
        }
        if separate.test.is_none() {
            test.add(out, rest)?;
        }
        Ok(())
    })?;
    for (rows, column) in &others {
        let windows = if rows.key == TEST {
            &mut test
        } else {
            &mut valid_windows
        };
        scan(&rows.job, *column, 1, progress, |text| {
            windows.add(out, text)?;
            Ok(())
        })?;
    }
    let mut checksums = ChecksumBlobs::new();
    Ok(PreparedManifest {
        key: preparation.key(),
        version: dataset.version,
        input: InputShape::Bytes {
            context: text.context,
        },
        output: OutputShape::NextByte,
        row_bytes,
        has_weights: false,
        train: train.writer.finish(out, &mut checksums)?,
        valid: valid_windows.writer.finish(out, &mut checksums)?,
        test: if has_test {
            Some(test.writer.finish(out, &mut checksums)?)
        } else {
            None
        },
        encodings: vec![Encoding::Bytes {
            column: text.column.clone(),
        }],
        checksums,
    })
}

/// Counts the bytes of the joined text.
fn count(
    job: &PrepareRequest<'_>,
    column: usize,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<u64, DataError> {
    let mut bytes = 0;
    scan(job, column, 0, progress, |text| {
        bytes += text.len() as u64;
        Ok(())
    })?;
    Ok(bytes)
}

/// Calls `act` with the pieces of the joined text in order.
fn scan(
    job: &PrepareRequest<'_>,
    column: usize,
    pass: u64,
    progress: &mut dyn FnMut(Progress) -> bool,
    mut act: impl FnMut(&[u8]) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let rows = job.dataset.rows;
    let mut blocks = BlockReader::new(job.dataset, job.blob, &[column]);
    let mut is_first = true;
    while let Some((first, batch)) = blocks.next()? {
        let Some(Values::Texts(texts)) = Values::of(&batch, 0, 1) else {
            return Err(DataError::request("the text column is not stored as text"));
        };
        for text in texts {
            if text.is_none() && job.preparation.missing == Missing::Drop {
                continue;
            }
            if !std::mem::take(&mut is_first) {
                act(b"\n")?;
            }
            act(text.unwrap_or("").as_bytes())?;
        }
        // Each of the two passes is half of the work.
        let done = pass * rows + first + batch.num_rows() as u64;
        report(progress, done / 2, rows)?;
    }
    Ok(())
}

/// Cuts one part into windows.
struct Windows {
    writer: PartWriter,
    window: Vec<u8>,
    size: usize,
    /// Bytes of this part that are still to come.
    bytes_left: u64,
}

impl Windows {
    fn new(row_bytes: u32, bytes: u64) -> Windows {
        let size = row_bytes as usize;
        Windows {
            writer: PartWriter::new(row_bytes),
            window: Vec::with_capacity(size),
            size,
            bytes_left: bytes,
        }
    }

    /// Adds the bytes that belong to this part, and returns the rest.
    fn add<'a>(&mut self, out: &mut OutputDir, bytes: &'a [u8]) -> Result<&'a [u8], DataError> {
        let count = usize::try_from(self.bytes_left)
            .unwrap_or(usize::MAX)
            .min(bytes.len());
        let (mut part, rest) = bytes.split_at(count);
        self.bytes_left -= part.len() as u64;
        while !part.is_empty() {
            let count = (self.size - self.window.len()).min(part.len());
            self.window.extend_from_slice(&part[..count]);
            part = &part[count..];
            if self.window.len() == self.size {
                self.writer.write(out, &self.window)?;
                // The last byte of a window is the first of the next.
                self.window.drain(..self.size - 1);
            }
        }
        Ok(rest)
    }
}
