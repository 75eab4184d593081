//! JSON: each object is a row and its keys are the columns. A file has one object per line, an array of objects, or a table as pandas
//! writes it.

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
    /// Whether the objects are elements of an array.
    is_array: bool,
    /// Number of the current row, from 1.
    row: u64,
}

impl JsonRows {
    /// - `may_be_document`: whether the file may be a single JSON document, as `.json` files are.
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
            is_array: false,
            row: 0,
        };
        if may_be_document {
            rows.is_array = rows.lines.begins_with(b'[')?;
            if !rows.is_array {
                rows.detect_layout()?;
            }
        }
        Ok(rows)
    }

    /// Finds out whether the file has one object per line or is a single object.
    fn detect_layout(&mut self) -> Result<(), DataError> {
        let Some(first) = self.lines.next_line(1)?.map(Cow::into_owned) else {
            return Ok(());
        };
        let parsed = self.parse(&first);
        let Some(second) = self.lines.next_line(2)?.map(Cow::into_owned) else {
            let object = parsed.map_err(|e| self.lines.error(1, e))?;
            self.buffered = document::rows(Value::Object(object))
                .map_err(|e| self.lines.error(1, e))?
                .into_iter()
                .map(|row| (row, 1))
                .collect();
            return Ok(());
        };
        if let Ok(object) = parsed {
            self.buffered.push_back((object, 1));
            if !second.trim().is_empty() {
                let object = self.parse(&second).map_err(|e| self.lines.error(2, e))?;
                self.buffered.push_back((object, 2));
            }
            return Ok(());
        }
        let mut text = format!("{first}\n{second}");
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
        let object = self.parse(&text).map_err(|e| self.lines.error(1, e))?;
        let rows = document::rows(Value::Object(object)).map_err(|e| self.lines.error(1, e))?;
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
            let text = match self.is_array {
                true => self.lines.next_element(self.row)?,
                false => self.lines.next_line(self.row)?.map(Cow::into_owned),
            };
            let Some(text) = text else {
                return Ok(None);
            };
            if text.trim().is_empty() {
                continue;
            }
            match self.parse(&text) {
                Ok(object) => return Ok(Some((object, self.lines.line_number))),
                Err(problem) => {
                    let error = self.lines.error(self.row, problem);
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
