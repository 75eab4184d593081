//! Plain text: one column, `text`, with a row per line. `json.rs` uses the same reader.

use std::borrow::Cow;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use crate::arrow::array::LargeStringBuilder;
use bonfire_spec::spec::ColumnKind;

use super::csv::io_error;
use super::import_log::ImportLog;
use super::text::TextFile;
use super::{Heading, ROW_BYTES_MAX, RawChunk, RawColumn, RawRows, RowReader};
use crate::error::DataError;

/// The position in a file that is a single JSON array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArrayPosition {
    Before,
    Inside,
    After,
}

/// Reads a text file line by line, or a JSON array element by element.
pub(super) struct TextReader {
    pub path: Arc<Path>,
    reader: BufReader<TextFile>,
    bytes: Vec<u8>,
    pub line_number: u64,
    array_position: ArrayPosition,
}

impl TextReader {
    /// - `encoding`: the user's choice.
    pub fn open(
        path: &Path,
        log: ImportLog,
        encoding: Option<&str>,
    ) -> Result<TextReader, DataError> {
        let file = TextFile::open(path, log, encoding)?;
        let reader = BufReader::with_capacity(1 << 16, file);
        Ok(TextReader {
            path: path.into(),
            reader,
            bytes: Vec::new(),
            line_number: 0,
            array_position: ArrayPosition::Before,
        })
    }

    /// The next line without its end (`\n` or `\r\n`). `row` is used in error messages.
    pub fn next_line(&mut self, row: u64) -> Result<Option<Cow<'_, str>>, DataError> {
        self.bytes.clear();
        let mut limited = self.reader.by_ref().take(ROW_BYTES_MAX + 1);
        let count = limited
            .read_until(b'\n', &mut self.bytes)
            .map_err(|e| io_error(&self.path, e))?;
        if count == 0 {
            return Ok(None);
        }
        self.line_number += 1;
        if count as u64 > ROW_BYTES_MAX {
            return Err(self.too_long(row));
        }
        let mut line = self.bytes.as_slice();
        line = line.strip_suffix(b"\n").unwrap_or(line);
        line = line.strip_suffix(b"\r").unwrap_or(line);
        Ok(Some(String::from_utf8_lossy(line))) // always valid: `TextFile` returns UTF-8
    }

    /// Whether the first non-blank characters are `signs`.
    pub fn begins_with(&mut self, signs: &[u8]) -> Result<bool, DataError> {
        let start = self
            .reader
            .fill_buf()
            .map_err(|e| io_error(&self.path, e))?;
        let found = start.iter().filter(|b| !b.is_ascii_whitespace());
        Ok(found.take(signs.len()).eq(signs))
    }

    /// The next element of the JSON array as text. `row` is used in error messages.
    pub fn next_element(&mut self, row: u64) -> Result<Option<String>, DataError> {
        if self.array_position == ArrayPosition::After {
            return self.end_array(row);
        }

        self.bytes.clear();
        self.line_number = self.line_number.max(1);
        let mut depth = 0_u32;
        let mut quoted = false;
        let mut escaped = false;

        loop {
            let chunk = self
                .reader
                .fill_buf()
                .map_err(|e| io_error(&self.path, e))?;
            if chunk.is_empty() {
                let problem = "the array is not closed: the file is incomplete".to_owned();
                return Err(self.error(row, problem));
            }

            let mut used = 0;
            let mut is_complete = false;
            for byte in chunk {
                used += 1;
                self.line_number += u64::from(*byte == b'\n');
                let is_between_elements = self.bytes.is_empty() && depth == 0;
                match byte {
                    _ if escaped => escaped = false,
                    b'\\' if quoted => escaped = true,
                    b'"' => quoted = !quoted,
                    _ if quoted => {}
                    b'[' if self.array_position == ArrayPosition::Before => {
                        self.array_position = ArrayPosition::Inside;
                        continue;
                    }
                    b'{' | b'[' => depth += 1,
                    b']' if depth == 0 => {
                        self.reader.consume(used);
                        self.array_position = ArrayPosition::After;
                        let rest = std::mem::take(&mut self.bytes);
                        let text = String::from_utf8_lossy(&rest).into_owned();
                        return if text.trim().is_empty() {
                            self.end_array(row)
                        } else {
                            Ok(Some(text))
                        };
                    }
                    b'}' | b']' => depth = depth.saturating_sub(1),
                    b',' if depth == 0 => {
                        is_complete = !self.bytes.is_empty();
                        if is_complete {
                            break;
                        }
                        continue;
                    }
                    _ => {}
                }

                if !(is_between_elements && byte.is_ascii_whitespace()) {
                    self.bytes.push(*byte);
                }
            }

            self.reader.consume(used);
            if is_complete {
                return Ok(Some(String::from_utf8_lossy(&self.bytes).into_owned()));
            }
            if self.bytes.len() as u64 > ROW_BYTES_MAX {
                return Err(self.too_long(row));
            }
        }
    }

    /// Returns `None` after the last element of the array, or an error if more text follows.
    fn end_array(&mut self, row: u64) -> Result<Option<String>, DataError> {
        let mut rest = self.reader.by_ref().bytes();
        let next = rest.find(|byte| !byte.as_ref().is_ok_and(u8::is_ascii_whitespace));
        match next.transpose().map_err(|e| io_error(&self.path, e))? {
            None => Ok(None),
            Some(_) => {
                let problem = "there is more text after the array: join all rows into one array, or write one object per line (.jsonl)";
                Err(self.error(row, problem.to_owned()))
            }
        }
    }

    fn too_long(&self, row: u64) -> DataError {
        let problem = format!(
            "the row is longer than {ROW_BYTES_MAX} bytes: check that the file has line breaks, or split the row"
        );
        self.error(row, problem)
    }

    pub fn error(&self, row: u64, problem: String) -> DataError {
        DataError::at(&self.path, Some(self.line_number), row, None, problem)
    }
}

pub(super) struct TextRows {
    lines: TextReader,
    headings: [Heading; 1],
}

impl TextRows {
    pub fn open(
        path: &Path,
        log: ImportLog,
        encoding: Option<&str>,
    ) -> Result<TextRows, DataError> {
        let headings = [Heading::new("text", Some(ColumnKind::Text))];
        Ok(TextRows {
            lines: TextReader::open(path, log, encoding)?,
            headings,
        })
    }
}

impl RowReader for TextRows {
    fn headings(&self) -> Option<&[Heading]> {
        Some(&self.headings)
    }

    fn read(&mut self, rows: usize) -> Result<Option<RawChunk>, DataError> {
        let mut text = LargeStringBuilder::new();
        let mut positions = Vec::new();
        while positions.len() < rows {
            let row = self.lines.line_number + 1;
            let Some(line) = self.lines.next_line(row)? else {
                break;
            };
            text.append_value(line);
            positions.push((row, row));
        }
        let content = RawRows::Columns(vec![RawColumn::Array(Arc::new(text.finish()))]);
        Ok(RawChunk::with_lines(&self.lines.path, positions, content))
    }
}
