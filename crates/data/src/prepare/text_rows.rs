//! Reads the rows of a file for a pretrained language model. An error names the line.

use std::path::Path;

use bonfire_spec::network::Decoder;
use bonfire_spec::spec::language_model::{COMPLETION, context_column};
use bonfire_spec::spec::{TextColumn, value_json};
use rayon::prelude::*;

use super::kept::KeptColumns;
use crate::convert::SchemaInference;
use crate::error::DataError;
use crate::language::{Content, Example, TextFormat};
use crate::options::ImportOptions;
use crate::source::{RawChunk, SourceReader};
use crate::table::{Cell, Table};

const BLOCK_ROWS: usize = 1_024;

/// Turns the cells of a row into examples, as training does.
pub struct ExampleReader<'a> {
    format: &'a TextFormat,
    column: &'a str,
    context: usize,
    drops_missing: bool,
}

impl<'a> ExampleReader<'a> {
    pub fn new(
        format: &'a TextFormat,
        text: &'a TextColumn,
        decoder: &Decoder,
        drops_missing: bool,
    ) -> ExampleReader<'a> {
        ExampleReader {
            format,
            column: &text.column,
            context: text.context.min(decoder.positions) as usize,
            drops_missing,
        }
    }

    /// Also returns whether the row is plain text. The cells are those of [`Content::of_row`].
    ///
    /// # Errors
    /// What is wrong with the row.
    pub fn read(
        &self,
        cell: Option<&str>,
        context: Option<&str>,
    ) -> Result<(Vec<Example>, bool), String> {
        // A dataset stores a missing text as an empty one.
        let [cell, context] = [cell, context].map(|text| text.filter(|text| !text.is_empty()));
        if self.drops_missing
            && (cell.is_none() || (self.column == COMPLETION && context.is_none()))
        {
            return Ok((Vec::new(), false));
        }
        let content = Content::of_row(self.column, cell, context)?;
        let examples = self.format.examples(&content, self.context)?;
        Ok((examples, matches!(content, Content::Plain(_))))
    }
}

/// A file in any format that can be imported.
pub struct TextRows {
    reader: SourceReader,
    names: Vec<String>,
    /// The chunks that are read, but not yet returned. The next one is last.
    chunks: Vec<RawChunk>,
}

impl TextRows {
    /// # Errors
    /// The file cannot be read, or has no rows.
    pub fn open(source: &Path, options: &ImportOptions) -> Result<TextRows, DataError> {
        let mut reader = SourceReader::open(source, options, &mut |_| true)?;
        let mut chunks = reader.read_block(BLOCK_ROWS)?;
        if chunks.is_empty() {
            return Err(DataError::source(
                reader.first_file(),
                "empty: there are no rows",
            ));
        }
        let mut inference = SchemaInference::new(&reader);
        inference.add(&reader, &mut chunks)?;
        chunks.reverse();
        Ok(TextRows {
            names: inference.names().to_vec(),
            reader,
            chunks,
        })
    }

    pub fn columns(&self) -> Vec<&str> {
        self.names.iter().map(String::as_str).collect()
    }

    /// Bytes read so far, and bytes of all files.
    pub fn bytes(&self) -> (u64, u64) {
        (self.reader.log().bytes(), self.reader.bytes_total)
    }

    /// The results of `read` for the next rows, and their cells in the columns `keep`.
    ///
    /// - `read`: gets the cell in `column`, and that in the column which belongs to it.
    ///
    /// # Errors
    /// A column is missing, a row cannot be read, or `read` refuses it.
    pub fn next<T: Send>(
        &mut self,
        column: &str,
        keep: &[String],
        read: impl Fn(Option<&str>, Option<&str>) -> Result<T, String> + Sync,
    ) -> Result<Option<(Vec<T>, Table)>, DataError> {
        if self.chunks.is_empty() {
            self.chunks = self.reader.read_block(BLOCK_ROWS)?;
            self.chunks.reverse();
        }
        let Some(chunk) = self.chunks.pop() else {
            return Ok(None);
        };

        let copy = |names: &[String]| {
            let columns = KeptColumns::find(names, &self.names);
            columns
                .map_err(|problem| DataError::source(&chunk.file, problem))?
                .copy(std::slice::from_ref(&chunk))
        };
        let context =
            context_column(column).filter(|name| self.names.iter().any(|own| own == name));
        let names: Vec<String> = std::iter::once(column)
            .chain(context)
            .map(str::to_owned)
            .collect();
        let cells = copy(&names)?;
        let of_row = |row: usize| {
            let [cell, context] = [0, 1].map(|index| text_of(&cells.get(index)?.1[row]));
            read(cell.as_deref(), context.as_deref())
        };

        let results: Vec<_> = (0..chunk.rows).into_par_iter().map(of_row).collect();
        let placed = |(row, result): (usize, Result<T, String>)| {
            result.map_err(|problem| chunk.error(row, column, problem))
        };
        let results = results
            .into_iter()
            .enumerate()
            .map(placed)
            .collect::<Result<_, _>>()?;
        Ok(Some((results, copy(keep)?)))
    }
}

fn text_of(cell: &Cell) -> Option<String> {
    match cell {
        Cell::Null => None,
        Cell::Text(text) => Some(text.clone()),
        other => Some(value_json(other).to_string()),
    }
}
