//! Rows as a file has them, before their types are decided.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, LargeStringArray};
use crate::arrow::compute::filter;
use crate::convert::is_image_struct;
use crate::error::DataError;

/// The values of a column in the file's own types.
pub(crate) enum RawColumn {
    /// Cells of a CSV file. A missing value is an empty cell.
    Cells(LargeStringArray),
    /// A Parquet column in its own type.
    Array(ArrayRef),
    Json(Vec<Value>),
}

pub(crate) enum RawRows {
    /// In the order of the headings.
    Columns(Vec<RawColumn>),
    Objects(Vec<Map<String, Value>>),
}

/// Some rows of one file.
pub(crate) struct RawChunk {
    pub file: Arc<Path>,
    /// Number of data rows of the file before this chunk. Not used if there are `positions`.
    pub rows_before: u64,
    /// For each row its line and its row number in the file, both from 1. Skipped rows are counted,
    /// too. Empty for formats without lines.
    pub positions: Vec<(u64, u64)>,
    pub rows: usize,
    pub content: RawRows,
}

impl RawChunk {
    /// A chunk of a format with lines, or `None` if it has no rows.
    ///
    /// - `positions`: line and row number of each row.
    pub(super) fn with_lines(
        file: &Arc<Path>,
        positions: Vec<(u64, u64)>,
        content: RawRows,
    ) -> Option<RawChunk> {
        let rows = positions.len();
        (rows > 0).then(|| RawChunk {
            file: file.clone(),
            rows_before: 0,
            positions,
            rows,
            content,
        })
    }

    /// Removes rows. In a format without lines, the others then have wrong positions.
    ///
    /// - `is_kept`: for each row.
    pub fn retain(&mut self, is_kept: &[bool]) -> Result<(), DataError> {
        fn retain<T>(rows: &mut Vec<T>, is_kept: &[bool]) {
            let mut is_kept = is_kept.iter();
            rows.retain(|_| is_kept.next() == Some(&true));
            rows.shrink_to_fit();
        }
        let mask = BooleanArray::from(is_kept.to_vec());
        let file = &self.file;
        let kept = |array: &dyn Array| {
            filter(array, &mask).map_err(|e| DataError::source(file, e.to_string()))
        };
        match &mut self.content {
            RawRows::Objects(objects) => retain(objects, is_kept),
            RawRows::Columns(columns) => {
                for column in columns {
                    match column {
                        RawColumn::Cells(cells) => {
                            *cells = kept(&*cells)?.as_string::<i64>().clone();
                        }
                        RawColumn::Array(array) => *array = kept(array.as_ref())?,
                        RawColumn::Json(values) => retain(values, is_kept),
                    }
                }
            }
        }
        retain(&mut self.positions, is_kept);
        self.rows = mask.true_count();
        Ok(())
    }

    /// The memory that its columns of bytes take.
    pub(super) fn binary_bytes(&self) -> usize {
        let RawRows::Columns(columns) = &self.content else {
            return 0;
        };
        let bytes = |column: &RawColumn| match column {
            RawColumn::Array(array)
                if array.data_type().is_binary() || is_image_struct(array.data_type()) =>
            {
                array.get_buffer_memory_size()
            }
            _ => 0,
        };
        columns.iter().map(bytes).sum()
    }

    /// The line of a row, if the format has lines, and its row number in the file.
    pub fn position(&self, row: usize) -> (Option<u64>, u64) {
        match self.positions.get(row) {
            Some((line, number)) => (Some(*line), *number),
            None => (None, self.rows_before + row as u64 + 1),
        }
    }

    /// An error about a row of this chunk, with its position in the file.
    pub fn error(&self, row: usize, column: &str, problem: impl Into<String>) -> DataError {
        let (line, row) = self.position(row);
        DataError::at(&self.file, line, row, Some(column), problem)
    }
}
