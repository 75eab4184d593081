//! Writes tables of any length, block by block.

use std::collections::{BTreeMap, HashMap};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use crate::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bonfire_spec::spec::value_json;
use bonfire_store::AtomicFile;
use parquet::arrow::ArrowWriter;
use serde_json::{Map, Value};

use super::{Cell, DatePrecision, Table, TableFormat, array, extension, text};
use crate::error::{DataError, io_error};

type BufferedFile = BufWriter<AtomicFile>;

/// Writes a table block by block. All blocks have the same column names and kinds. The file appears
/// complete or not at all.
pub struct TableWriter {
    path: PathBuf,
    output: FormatWriter,
    /// The types that the blocks may not show, by column.
    types: HashMap<String, DataType>,
    dates: BTreeMap<String, DatePrecision>,
}

enum FormatWriter {
    /// With a flag that says whether the header has been written.
    Csv(Box<csv::Writer<BufferedFile>>, bool),
    /// For a JSON array: with the text to write before the next object. For JSON lines: with
    /// `None`.
    Json(BufferedFile, Option<&'static str>),
    /// The writer is created with the first block, because it needs the schema.
    Parquet(
        Option<BufferedFile>,
        Option<(Box<ArrowWriter<BufferedFile>>, SchemaRef)>,
    ),
}

impl TableWriter {
    /// The extension decides the format: `.csv`, `.jsonl` or `.parquet`.
    ///
    /// # Errors
    /// The extension is not supported, or the file cannot be written.
    pub fn create(path: &Path) -> Result<TableWriter, DataError> {
        let format = match extension(path).as_str() {
            "csv" => TableFormat::Csv,
            "jsonl" => TableFormat::JsonLines,
            "parquet" => TableFormat::Parquet,
            _ => {
                let problem = format!(
                    "{}: the extension must be .csv, .jsonl or .parquet",
                    path.display()
                );
                return Err(DataError::request(problem));
            }
        };
        TableWriter::open(path, format)
    }

    /// # Errors
    /// The file cannot be written.
    pub fn open(path: &Path, format: TableFormat) -> Result<TableWriter, DataError> {
        let failed = |e| DataError::write(path, e);
        let mut file = BufWriter::new(AtomicFile::create(path).map_err(failed)?);
        let output = match format {
            TableFormat::Csv => FormatWriter::Csv(Box::new(csv::Writer::from_writer(file)), false),
            TableFormat::Json => {
                file.write_all(b"[").map_err(failed)?;
                FormatWriter::Json(file, Some("\n"))
            }
            TableFormat::JsonLines => FormatWriter::Json(file, None),
            TableFormat::Parquet => FormatWriter::Parquet(Some(file), None),
        };
        Ok(TableWriter {
            path: path.to_owned(),
            output,
            types: HashMap::new(),
            dates: BTreeMap::new(),
        })
    }

    /// Names the columns that contain texts. Parquet needs the type of a column even for a block in
    /// which it has no values.
    pub fn set_text_columns(&mut self, names: impl IntoIterator<Item = String>) {
        let typed = names.into_iter().map(|name| (name, DataType::Utf8));
        self.types = typed.collect();
    }

    /// Has the numbers of these columns written as dates.
    pub fn set_date_columns(&mut self, dates: BTreeMap<String, DatePrecision>) {
        self.dates = dates;
    }

    /// Gives each column the type that it would have with these cells.
    pub fn set_types(&mut self, example: &[(String, Vec<Cell>)]) {
        let typed = example.iter().map(|(name, cells)| {
            let kind = array(cells, None).data_type().clone();
            (name.clone(), kind)
        });
        self.types = typed.collect();
    }

    /// # Errors
    /// The file cannot be written.
    pub fn write(&mut self, block: &[(String, Vec<Cell>)]) -> Result<(), DataError> {
        let as_dates = |(name, cells): &(String, Vec<Cell>)| match self.dates.get(name) {
            Some(precision) => (
                name.clone(),
                cells.iter().map(|cell| precision.text(cell)).collect(),
            ),
            None => (name.clone(), cells.clone()),
        };
        let converted: Option<Table> =
            (!self.dates.is_empty()).then(|| block.iter().map(as_dates).collect());
        let block = converted.as_deref().unwrap_or(block);
        let written = self.output.write(block, &self.types, &self.dates);
        written.map_err(|e| DataError::write(&self.path, e))
    }

    /// # Errors
    /// See [`TableWriter::write`].
    pub fn finish(self) -> Result<(), DataError> {
        let finished = self.output.finish();
        finished.map_err(|e| DataError::write(&self.path, e))
    }
}

impl FormatWriter {
    fn write(
        &mut self,
        block: &[(String, Vec<Cell>)],
        types: &HashMap<String, DataType>,
        dates: &BTreeMap<String, DatePrecision>,
    ) -> std::io::Result<()> {
        let rows = block.first().map_or(0, |(_, cells)| cells.len());
        match self {
            FormatWriter::Csv(writer, has_header) => {
                if !*has_header {
                    writer.write_record(block.iter().map(|(name, _)| name))?;
                    *has_header = true;
                }
                for row in 0..rows {
                    writer.write_record(block.iter().map(|(_, cells)| text(&cells[row])))?;
                }
                Ok(())
            }
            FormatWriter::Json(file, separator) => {
                for row in 0..rows {
                    if let Some(separator) = separator {
                        file.write_all(std::mem::replace(separator, ",\n").as_bytes())?;
                    }
                    let cells = block.iter();
                    let object: Map<String, Value> = cells
                        .map(|(name, cells)| (name.clone(), value_json(&cells[row])))
                        .collect();
                    serde_json::to_writer(&mut *file, &object)?;
                    if separator.is_none() {
                        file.write_all(b"\n")?;
                    }
                }
                Ok(())
            }
            FormatWriter::Parquet(file, writer) => {
                let column = |(name, cells): &(String, Vec<Cell>)| {
                    let values = array(cells, types.get(name));
                    match dates.get(name) {
                        Some(precision) if values.null_count() == rows => {
                            Ok(new_null_array(&precision.parquet_type(), rows))
                        }
                        Some(precision) => arrow_cast::cast(&values, &precision.parquet_type()),
                        None => Ok(values),
                    }
                };
                let arrays: Result<Vec<ArrayRef>, _> = block.iter().map(column).collect();
                let arrays = arrays.map_err(std::io::Error::other)?;
                if let Some(file) = file.take() {
                    let named = block.iter().zip(&arrays);
                    let fields: Vec<Field> = named
                        .map(|((name, _), a)| Field::new(name, a.data_type().clone(), true))
                        .collect();
                    let schema = Arc::new(Schema::new(fields));
                    let made = ArrowWriter::try_new(file, schema.clone(), None);
                    *writer = Some((Box::new(made.map_err(io_error)?), schema));
                }
                let Some((writer, schema)) = writer else {
                    return Ok(());
                };
                // A column without values does not show its type.
                let typed = arrays
                    .into_iter()
                    .zip(schema.fields().iter())
                    .map(|(array, field)| {
                        if array.null_count() == rows {
                            new_null_array(field.data_type(), rows)
                        } else {
                            array
                        }
                    });
                let batch = RecordBatch::try_new(schema.clone(), typed.collect());
                writer
                    .write(&batch.map_err(std::io::Error::other)?)
                    .map_err(io_error)
            }
        }
    }

    fn finish(self) -> std::io::Result<()> {
        let file = match self {
            FormatWriter::Csv(writer, _) => writer.into_inner().map_err(|e| e.into_error())?,
            FormatWriter::Json(mut file, Some(_)) => {
                file.write_all(b"\n]\n")?;
                file
            }
            FormatWriter::Json(file, None) | FormatWriter::Parquet(Some(file), _) => file,
            FormatWriter::Parquet(None, Some((mut writer, _))) => {
                writer.flush().map_err(io_error)?;
                writer.sync()?; // `into_inner` would hide that the disk is full
                writer.into_inner().map_err(io_error)?
            }
            FormatWriter::Parquet(None, None) => return Ok(()),
        };
        file.into_inner().map_err(|e| e.into_error())?.finish()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::table::read_table;

    #[test]
    fn several_blocks_become_one_table() {
        let directory = tempfile::tempdir().unwrap();
        let block = |x: f64| -> Table {
            let text = Cell::Text(format!("a, {x}"));
            vec![
                ("x".to_owned(), vec![Cell::Real(x)]),
                ("t".to_owned(), vec![text]),
            ]
        };
        for extension in ["csv", "parquet", "jsonl"] {
            let path = directory.path().join(format!("t.{extension}"));
            let mut writer = TableWriter::create(&path).unwrap();
            writer.write(&block(0.5)).unwrap();
            writer.write(&block(1.5)).unwrap();
            assert!(!path.exists());
            writer.finish().unwrap();
            if extension != "jsonl" {
                let found = read_table(&path, None).unwrap();
                assert_eq!(
                    found[0].1,
                    [Cell::Real(0.5), Cell::Real(1.5)],
                    "{extension}"
                );
            }
        }
        assert!(TableWriter::create(&directory.path().join("t.txt")).is_err());
    }

    #[test]
    fn a_block_may_have_no_values_in_a_column() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("t.parquet");
        let mut writer = TableWriter::create(&path).unwrap();
        writer.set_text_columns(["t".to_owned()]);
        let values = [
            (Cell::Null, Cell::Null),
            (Cell::Real(0.5), Cell::Text("a".to_owned())),
            (Cell::Null, Cell::Null),
        ];
        for (x, t) in &values {
            let block: Table = vec![
                ("x".to_owned(), vec![x.clone()]),
                ("t".to_owned(), vec![t.clone()]),
            ];
            writer.write(&block).unwrap();
        }
        writer.finish().unwrap();
        let found = read_table(&path, None).unwrap();
        let (x, t): (Vec<Cell>, Vec<Cell>) = values.into_iter().unzip();
        assert_eq!(found, [("x".to_owned(), x), ("t".to_owned(), t)]);
    }
}
