//! JSON: each object is a row and its keys are the columns. A file has one object per line, an
//! array of objects, or a table as pandas writes it.

mod document;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::path::Path;

use bonfire_spec::excerpt;
use serde_json::{Map, Value};

use super::import_log::ImportLog;
use super::lines::TextReader;
use super::{Heading, RawChunk, RawRows, RowReader, check_column_count};
use crate::error::DataError;
use crate::notice::Notice;

type Object = Map<String, Value>;

pub(super) struct JsonRows {
    lines: TextReader,
    log: ImportLog,
    /// Rows that have been read but not returned, each with its line.
    buffered: VecDeque<(Object, u64)>,
    /// Lines that have been read but not parsed, each with its number.
    pending: VecDeque<(String, u64)>,
    /// Whether the objects are elements of an array.
    is_array: bool,
    /// Number of the current row, from 1.
    row: u64,
}

impl JsonRows {
    /// - `may_be_document`: whether the name says that the file may be a single JSON document.
    ///   Otherwise its content must be clear.
    ///
    /// # Errors
    /// The file cannot be read, or its document does not contain a table.
    pub fn open(
        path: &Path,
        log: ImportLog,
        encoding: Option<&str>,
        may_be_document: bool,
    ) -> Result<JsonRows, DataError> {
        let mut rows = JsonRows {
            lines: TextReader::open(path, log.clone(), encoding)?,
            log,
            buffered: VecDeque::new(),
            pending: VecDeque::new(),
            is_array: false,
            row: 0,
        };
        let array: &[u8] = if may_be_document { b"[" } else { b"[{" };
        rows.is_array = rows.lines.begins_with(array)?;
        if !rows.is_array {
            rows.detect_layout(may_be_document)?;
        }
        Ok(rows)
    }

    /// The next line that is not blank, and its number.
    fn filled_line(&mut self, row: u64) -> Result<Option<(String, u64)>, DataError> {
        while let Some(line) = self.lines.next_line(row)?.map(Cow::into_owned) {
            if !line.trim().is_empty() {
                return Ok(Some((line, self.lines.line_number)));
            }
        }
        Ok(None)
    }

    /// Finds out whether the file has one object per line, objects of several lines, or a single
    /// object with all rows.
    fn detect_layout(&mut self, may_be_document: bool) -> Result<(), DataError> {
        let Some((first, line)) = self.filled_line(1)? else {
            return Ok(());
        };

        let parsed = self.parse(&first);
        let second = self.filled_line(2)?;
        let continues =
            first.trim_start().starts_with('{') && first.trim_end().ends_with(['{', '[']);
        let is_document = match (&parsed, &second) {
            (Ok(object), None) => may_be_document || document::is_table(object),
            (Ok(_), Some(_)) => false,
            (Err(_), _) => may_be_document || continues,
        };
        if !is_document {
            self.pending = std::iter::once((first, line)).chain(second).collect();
            return Ok(());
        }

        let mut text = first;
        if let Some((second, _)) = second {
            text = format!("{text}\n{second}");
        }

        while let Some(line) = self.lines.next_line(1)? {
            text.push('\n');
            text.push_str(&line);
            if text.len() > document::BYTES_MAX {
                let problem = format!(
                    "a single JSON document of more than {} bytes: write one object per line (.jsonl)",
                    document::BYTES_MAX
                );
                return Err(self.lines.error(1, problem));
            }
        }

        let rows = match parsed.or_else(|_| self.parse(&text)) {
            Ok(object) => document::rows(Value::Object(object)),
            Err(problem) => document::objects(&text).ok_or(problem),
        };
        let rows = rows.map_err(|e| self.lines.error(1, e))?;
        self.buffered = rows.into_iter().map(|row| (row, 1)).collect();
        Ok(())
    }

    fn parse(&self, text: &str) -> Result<Object, String> {
        let error = match serde_json::from_str(text) {
            Ok(object) => return Ok(object),
            Err(error) => error,
        };
        // Python's json module writes NaN, which is not valid JSON.
        let corrected = document::nan_to_null(text);
        if let Some(object) = corrected.and_then(|text| serde_json::from_str(&text).ok()) {
            self.log.note(Notice::source(
                "NaN and Infinity are read as missing values",
            ));
            return Ok(object);
        }
        Err(format!("not a JSON object: {}", problem(&error)))
    }

    /// The next row and its line.
    fn next(&mut self) -> Result<Option<(Object, u64)>, DataError> {
        self.row += 1;
        if let Some(row) = self.buffered.pop_front() {
            return Ok(Some(row));
        }
        loop {
            let next = match (self.pending.pop_front(), self.is_array) {
                (Some(pending), _) => Some(pending),
                (None, true) => {
                    let element = self.lines.next_element(self.row)?;
                    element.map(|text| (text, self.lines.line_number))
                }
                (None, false) => self.filled_line(self.row)?,
            };
            let Some((text, line)) = next else {
                return Ok(None);
            };
            if text.trim().is_empty() {
                continue;
            }
            match self.parse(&text) {
                Ok(object) => return Ok(Some((object, line))),
                Err(problem) => {
                    let error =
                        DataError::at(&self.lines.path, Some(line), self.row, None, problem);
                    self.log.skip_row(error, || text)?;
                    self.row += 1;
                }
            }
        }
    }
}

impl RowReader for JsonRows {
    fn headings(&self) -> Option<&[Heading]> {
        None
    }

    fn read(&mut self, rows: usize) -> Result<Option<RawChunk>, DataError> {
        let mut objects: Vec<Object> = Vec::new();
        let mut positions = Vec::new();
        while positions.len() < rows {
            let Some((object, line)) = self.next()? else {
                break;
            };
            check_column_count(&self.lines.path, object.len())?;
            objects.push(object);
            positions.push((line, self.row));
        }
        let content = RawRows::Objects(objects);
        Ok(RawChunk::with_lines(&self.lines.path, positions, content))
    }
}

/// Removes the line number from the message, because the parser only sees a part of the file.
fn problem(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text
        .rsplit_once(" at line ")
        .map_or(&*text, |(text, _)| text);
    // The parser quotes a whole text that it has not expected.
    format!("{} at character {}", excerpt(text), error.column())
}
