//! Language models: all texts in file order, joined by line feeds, are cut into windows of
//! `context` + 1 tokens that begin `context` tokens apart. Without a tokenizer, these are bytes.
//!
//! The first tokens are for training, the next ones for validation, and the last ones for testing.
//! No window crosses a boundary.

use bonfire_spec::dataset::{
    DatasetManifest, Encoding, HAS_TARGET, InputShape, OutputShape, PreparedManifest,
};
use bonfire_spec::spec::{Missing, Separate, TEST};
use rayon::prelude::*;

use super::columns::{same_columns, text_column};
use super::part::{ChecksumBlobs, PartWriter};
use super::{PrepareRequest, report};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::block_reader::BlockReader;
use crate::error::DataError;
use crate::import::Progress;
use crate::language::TextFormat;

/// A tokenizer gets pieces of about this length, which threads share.
const PIECE_BYTES: usize = 1 << 16;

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
    let tokens = Tokens::of(job)?;
    let window = text.context.saturating_add(1);
    let row_bytes = window
        .checked_mul(tokens.bytes() as u32)
        .ok_or_else(|| DataError::request("text.context: too large"))?;
    let total = tokens.count(job, column, progress)?;
    let mut shares = preparation.split.byte_shares(total);
    let mut others = Vec::new();
    for rows in job.separate(separate) {
        let column = same_columns(dataset, &rows, &[column])?[0];
        let share = if rows.key == TEST {
            &mut shares.test
        } else {
            &mut shares.valid
        };
        *share = tokens.count(&rows.job, column, progress)?;
        others.push((rows, column));
    }
    let has_test = preparation.has_test_rows();
    for (name, count) in [
        ("train", shares.train),
        ("valid", shares.valid),
        ("test", shares.test),
    ] {
        if count < u64::from(window) && (name != "test" || has_test) {
            let problem = format!(
                "split: {name} gets {count} {}, but a window needs {window} (text.context is {})",
                tokens.name(),
                text.context
            );
            return Err(DataError::request(problem));
        }
    }

    let [mut train, mut valid_windows, mut test] = [shares.train, shares.valid, shares.test]
        .map(|count| Windows::new(row_bytes, tokens.bytes(), count));
    tokens.scan(job, column, 1, progress, |text| {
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
        tokens.scan(&rows.job, *column, 1, progress, |text| {
            windows.add(out, text)?;
            Ok(())
        })?;
    }

    let column = text.column.clone();
    let (output, encoding) = match preparation.tokenizer {
        None => (OutputShape::NextByte, Encoding::Bytes { column }),
        Some(tokenizer) => (
            OutputShape::NextToken {
                vocabulary: tokenizer.vocabulary,
                is_plain_text: true,
            },
            Encoding::Tokens {
                column,
                context: text.context,
                tokenizer: tokenizer.file.digest,
            },
        ),
    };
    let mut checksums = ChecksumBlobs::new();
    Ok(PreparedManifest {
        key: preparation.key(),
        version: dataset.version,
        input: InputShape::Bytes {
            context: text.context,
        },
        output,
        row_bytes,
        has_weights: false,
        train: train.writer.finish(out, &mut checksums)?,
        valid: valid_windows.writer.finish(out, &mut checksums)?,
        test: if has_test {
            Some(test.writer.finish(out, &mut checksums)?)
        } else {
            None
        },
        encodings: vec![encoding],
        checksums,
    })
}

/// How a text is stored.
enum Tokens {
    Bytes,
    /// Each as an i32, like the examples of a pretrained model.
    Of(Box<TextFormat>),
}

impl Tokens {
    fn of(job: &PrepareRequest<'_>) -> Result<Tokens, DataError> {
        let Some(tokenizer) = job.preparation.tokenizer else {
            return Ok(Tokens::Bytes);
        };
        let path = (job.blob)(&tokenizer.file.digest);
        let json = std::fs::read_to_string(&path).map_err(|e| DataError::read(&path, e))?;
        let format = TextFormat::of_tokenizer(&json).map_err(DataError::request)?;
        Ok(Tokens::Of(Box::new(format)))
    }

    fn name(&self) -> &'static str {
        match self {
            Tokens::Bytes => "bytes",
            Tokens::Of(_) => "tokens",
        }
    }

    /// The size of one.
    fn bytes(&self) -> usize {
        match self {
            Tokens::Bytes => 1,
            Tokens::Of(_) => size_of::<i32>(),
        }
    }

    fn count(
        &self,
        job: &PrepareRequest<'_>,
        column: usize,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<u64, DataError> {
        let mut count = 0;
        self.scan(job, column, 0, progress, |stored| {
            count += (stored.len() / self.bytes()) as u64;
            Ok(())
        })?;
        Ok(count)
    }

    /// Calls `act` with the pieces of the joined text in order, as they are stored.
    fn scan(
        &self,
        job: &PrepareRequest<'_>,
        column: usize,
        pass: u64,
        progress: &mut dyn FnMut(Progress) -> bool,
        mut act: impl FnMut(&[u8]) -> Result<(), DataError>,
    ) -> Result<(), DataError> {
        scan(job, column, pass, progress, |text| {
            let Tokens::Of(format) = self else {
                return act(text.as_bytes());
            };
            let encoded: Vec<_> = pieces(text)
                .par_iter()
                .map(|piece| format.encode(piece))
                .collect();
            for tokens in encoded {
                let tokens = tokens.map_err(DataError::request)?.into_iter();
                let marked = tokens.map(|token| token.cast_signed() | HAS_TARGET);
                act(&marked.flat_map(i32::to_le_bytes).collect::<Vec<u8>>())?;
            }
            Ok(())
        })
    }
}

/// Divides a text before line feeds that follow a letter, where no token goes on.
fn pieces(text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    for (end, _) in text.match_indices('\n') {
        if end - start >= PIECE_BYTES && text[..end].ends_with(char::is_alphanumeric) {
            pieces.push(&text[start..end]);
            start = end;
        }
    }
    pieces.push(&text[start..]);
    pieces
}

/// Calls `act` with the joined text of each block of rows.
fn scan(
    job: &PrepareRequest<'_>,
    column: usize,
    pass: u64,
    progress: &mut dyn FnMut(Progress) -> bool,
    mut act: impl FnMut(&str) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let rows = job.dataset.rows;
    let mut blocks = BlockReader::new(job.dataset, job.blob, &[column]);
    let mut is_first = true;
    while let Some((first, batch)) = blocks.next()? {
        let Some(Values::Texts(texts)) = Values::of(&batch, 0, 1) else {
            return Err(DataError::request("the text column is not stored as text"));
        };
        let mut joined = String::new();
        for text in texts {
            if text.is_none() && job.preparation.missing == Missing::Drop {
                continue;
            }
            if !std::mem::take(&mut is_first) {
                joined.push('\n');
            }
            joined.push_str(text.unwrap_or(""));
        }
        act(&joined)?;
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
    token_bytes: usize,
    /// Bytes of this part that are still to come.
    bytes_left: u64,
}

impl Windows {
    fn new(row_bytes: u32, token_bytes: usize, tokens: u64) -> Windows {
        let size = row_bytes as usize;
        Windows {
            writer: PartWriter::new(row_bytes),
            window: Vec::with_capacity(size),
            size,
            token_bytes,
            bytes_left: tokens * token_bytes as u64,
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
                // The last token of a window is the first of the next.
                self.window.drain(..self.size - self.token_bytes);
            }
        }
        Ok(rest)
    }
}
