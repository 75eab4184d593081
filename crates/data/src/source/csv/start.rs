//! Reads the beginning of a CSV file, and creates the parser for its dialect.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use csv::{ByteRecord, ReaderBuilder};

use super::blanks::SingleBlanks;
use super::dialect::{BLANKS, Dialect};
use super::quotes::QuoteNormaliser;
use crate::options::Reading;
use crate::source::ROW_BYTES_MAX;

/// Bytes at the beginning of a file from which its dialect is detected. More are read if they have
/// fewer than [`SAMPLE_LINES_MIN`] lines.
const SAMPLE_BYTES: u64 = 1 << 18;
const SAMPLE_LINES_MIN: usize = 16;

pub(super) type Parser = csv::Reader<QuoteNormaliser<Box<dyn Read>>>;

/// A file whose dialect is known, before its first row is parsed.
pub(super) struct Start {
    pub dialect: Dialect,
    /// Lines that the parser does not see.
    pub lines_before: u64,
    /// The next rows are the titles that the dialect has found.
    pub parser: Parser,
}

impl Start {
    /// - `text`: the file in UTF-8.
    /// - `delimiter`: the delimiter that the file extension suggests.
    /// - `allows_cut_off`: whether the last line may end inside a quoted value.
    pub fn read(
        mut text: Box<dyn Read>,
        delimiter: Option<u8>,
        reading: &Reading,
        allows_cut_off: bool,
    ) -> io::Result<Start> {
        if let Some(lines) = reading.skip {
            text = skip_lines(text, lines)?;
        }

        let (sample, is_all) = read_sample(&mut text)?;
        let dialect = Dialect::detect(
            &String::from_utf8_lossy(&sample),
            is_all,
            reading.delimiter.or(delimiter),
            reading.skip.is_none(),
        );
        text = Box::new(Cursor::new(sample).chain(text));

        if dialect.has_sep_line {
            text = skip_lines(text, 1)?;
        }
        if dialect.delimiter == BLANKS {
            text = Box::new(SingleBlanks::new(text));
        }

        let content = QuoteNormaliser::new(
            text,
            dialect.delimiter,
            dialect.has_escapes,
            allows_cut_off,
            ROW_BYTES_MAX,
        );
        let parser = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(dialect.delimiter)
            .buffer_capacity(1 << 16)
            .from_reader(content);

        Ok(Start {
            lines_before: u64::from(reading.skip.unwrap_or(0)) + u64::from(dialect.has_sep_line),
            dialect,
            parser,
        })
    }

    /// Reads on until a row has a value in this column. Rows that cannot be parsed end the search;
    /// the import reports them.
    pub fn has_value_in(mut self, column: usize) -> bool {
        let mut record = ByteRecord::new();
        let mut rows = 0;
        while self.parser.read_byte_record(&mut record).unwrap_or(false) {
            self.parser.get_mut().next_row();
            rows += 1;
            let cell = record.get(column).unwrap_or_default();
            if rows > self.dialect.preamble_rows && !cell.trim_ascii().is_empty() {
                return true;
            }
        }
        false
    }
}

/// The text after its first lines. Quotes in them have no meaning.
fn skip_lines(text: Box<dyn Read>, lines: u32) -> io::Result<Box<dyn Read>> {
    let mut text = BufReader::new(text);
    for _ in 0..lines {
        let is_end = |byte: &io::Result<u8>| matches!(byte, Ok(b'\n' | b'\r') | Err(_));
        match text.by_ref().bytes().find(is_end).transpose()? {
            None => break,
            Some(b'\r') if text.fill_buf()?.starts_with(b"\n") => text.consume(1),
            Some(_) => {}
        }
    }
    Ok(Box::new(text))
}

/// Reads the beginning of a text. Also returns whether that is all of it.
fn read_sample(text: &mut dyn Read) -> io::Result<(Vec<u8>, bool)> {
    let mut sample = Vec::new();
    let mut lines = 0;
    while lines < SAMPLE_LINES_MIN && (sample.len() as u64) < ROW_BYTES_MAX {
        let before = sample.len();
        let read = text.take(SAMPLE_BYTES).read_to_end(&mut sample)?;
        if (read as u64) < SAMPLE_BYTES {
            return Ok((sample, true));
        }
        let is_end = |byte: &&u8| matches!(byte, b'\n' | b'\r');
        lines += sample[before..].iter().filter(is_end).count();
    }
    Ok((sample, false))
}
