//! Reads and writes small tables in memory: for exports, and for tables of known results.

mod dates;
mod read;
mod stream;

use std::path::Path;
use std::sync::Arc;

use crate::arrow::array::{
    ArrayRef, BooleanArray, Float64Array, Float64Builder, Int64Array, ListBuilder, StringArray,
    new_null_array,
};
use crate::arrow::datatypes::DataType;
use bonfire_spec::cells::text;

use crate::error::DataError;

pub use self::dates::{DatePrecision, date_columns};
pub use self::read::read_table;
pub(crate) use self::read::{cells, cells_of, json_cell};
pub use self::stream::TableWriter;
pub use bonfire_spec::cells::{Cell, Table};

/// The format of a written table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableFormat {
    Csv,
    Parquet,
    /// An array with an object per row.
    Json,
    /// An object per line.
    JsonLines,
}

/// Writes a table. The file appears complete or not at all.
///
/// In CSV a missing value is an empty cell and a list is a JSON array. In Parquet a column of mixed
/// kinds is written as text. In JSON a number that is not finite is null.
///
/// # Errors
/// Columns have different lengths, or the file cannot be written.
pub fn write_table(
    path: &Path,
    columns: &[(String, Vec<Cell>)],
    format: TableFormat,
) -> Result<(), DataError> {
    let rows = columns.first().map_or(0, |(_, cells)| cells.len());
    if let Some((name, cells)) = columns.iter().find(|(_, cells)| cells.len() != rows) {
        return Err(DataError::request(format!(
            "column {name} has {} rows, the first has {rows}",
            cells.len()
        )));
    }
    let mut writer = TableWriter::open(path, format)?;
    writer.write(columns)?;
    writer.finish()
}

/// The extension of a file in lower case, or an empty text.
fn extension(path: &Path) -> String {
    let extension = path.extension().and_then(|e| e.to_str());
    extension.unwrap_or_default().to_ascii_lowercase()
}

/// Converts cells to the narrowest type that fits all of them, and is not narrower than `known`.
fn array(cells: &[Cell], known: Option<&DataType>) -> ArrayRef {
    if cells.iter().all(|c| *c == Cell::Null) {
        return new_null_array(known.unwrap_or(&DataType::Float64), cells.len());
    }
    let is_text = known == Some(&DataType::Utf8);
    let all =
        |fits: fn(&Cell) -> bool| !is_text && cells.iter().all(|c| *c == Cell::Null || fits(c));
    if known != Some(&DataType::Float64) && all(|c| matches!(c, Cell::Int(_))) {
        let values = cells
            .iter()
            .map(|c| if let Cell::Int(i) = c { Some(*i) } else { None });
        Arc::new(values.collect::<Int64Array>())
    } else if all(|c| matches!(c, Cell::Int(_) | Cell::Real(_))) {
        Arc::new(cells.iter().map(Cell::as_f64).collect::<Float64Array>())
    } else if all(|c| matches!(c, Cell::Bool(_))) {
        let values = cells.iter().map(|c| {
            if let Cell::Bool(b) = c {
                Some(*b)
            } else {
                None
            }
        });
        Arc::new(values.collect::<BooleanArray>())
    } else if all(|c| matches!(c, Cell::List(_))) {
        let mut lists = ListBuilder::new(Float64Builder::new());
        for cell in cells {
            match cell {
                Cell::List(list) => lists.append_value(list.iter().map(Cell::as_f64)),
                _ => lists.append_null(),
            }
        }
        Arc::new(lists.finish())
    } else {
        Arc::new(
            cells
                .iter()
                .map(|c| (*c != Cell::Null).then(|| text(c)))
                .collect::<StringArray>(),
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn table() -> Table {
        let text = |s: &str| Cell::Text(s.to_owned());
        vec![
            (
                "i".to_owned(),
                vec![Cell::Int(1), Cell::Null, Cell::Int(-3)],
            ),
            (
                "x".to_owned(),
                vec![Cell::Real(1e-8), Cell::Real(0.5), Cell::Null],
            ),
            (
                "t".to_owned(),
                vec![text("a,\"b"), Cell::Null, text("\u{e9}")],
            ),
            (
                "b".to_owned(),
                vec![Cell::Bool(true), Cell::Bool(false), Cell::Null],
            ),
            (
                "l".to_owned(),
                vec![
                    Cell::List(vec![Cell::Real(0.5), Cell::Real(1.0)]),
                    Cell::Null,
                    Cell::List(vec![]),
                ],
            ),
        ]
    }

    #[track_caller]
    fn check(format: TableFormat, extension: &str, expected: &Table) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(format!("t.{extension}"));
        write_table(&path, &table(), format).unwrap();
        assert_eq!(read_table(&path, None).unwrap(), *expected);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn written_tables_can_be_read() {
        check(TableFormat::Parquet, "parquet", &table());
        check(TableFormat::Json, "json", &table());
        let mut csv = table();
        csv[4].1 = vec![
            Cell::Text("[0.5,1.0]".to_owned()),
            Cell::Null,
            Cell::Text("[]".to_owned()),
        ];
        check(TableFormat::Csv, "csv", &csv);
    }

    #[test]
    fn empty_tables_can_be_read() {
        let directory = tempfile::tempdir().unwrap();
        for (extension, format) in [("csv", TableFormat::Csv), ("parquet", TableFormat::Parquet)] {
            let path = directory.path().join(format!("t.{extension}"));
            let empty = vec![("a".to_owned(), Vec::new())];
            write_table(&path, &empty, format).unwrap();
            assert_eq!(read_table(&path, None).unwrap(), empty);
        }
    }

    #[test]
    fn columns_of_different_lengths_are_refused() {
        let columns = [
            ("a".to_owned(), vec![Cell::Int(1)]),
            ("b".to_owned(), vec![]),
        ];
        let error =
            write_table(Path::new("/nowhere/t.csv"), &columns, TableFormat::Csv).unwrap_err();
        assert_eq!(error.to_string(), "column b has 0 rows, the first has 1");
    }
}
