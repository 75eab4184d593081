//! Reads tables into memory.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use crate::arrow::array::{Array, ArrayRef, AsArray};
use crate::arrow::compute::cast;
use crate::arrow::datatypes::{DataType, Field, Float64Type, Int64Type};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use serde_json::{Map, Value};

use super::{Cell, Table, extension};
use crate::error::DataError;
use crate::source::run_decoder;

/// Maximum size of a CSV or JSON table in bytes.
const TABLE_BYTES_MAX: u64 = 4 << 30;

/// Reads a table in the format of its extension: Parquet, CSV, or JSON (an array of objects, or an
/// object per line).
///
/// A CSV column has integers, numbers or booleans if all its cells can be read as such, otherwise
/// texts. An empty cell is null.
///
/// # Errors
/// The extension is not supported, the file cannot be read, or it is not a table.
pub fn read_table(path: &Path, encoding: Option<&str>) -> Result<Table, DataError> {
    let extension = extension(path);
    match extension.as_str() {
        "parquet" => read_parquet(path),
        "csv" => read_csv(path, encoding),
        "json" | "jsonl" | "ndjson" => read_json(path, encoding, extension == "json"),
        _ => Err(DataError::source(
            path,
            "unknown extension; tables have .parquet, .csv, .json, .jsonl or .ndjson",
        )),
    }
}

fn read_parquet(path: &Path) -> Result<Table, DataError> {
    let file = File::open(path).map_err(|e| DataError::read(path, e))?;
    let batches = run_decoder(path, || {
        let reader = ParquetRecordBatchReaderBuilder::try_new(file)?.build()?;
        let names: Vec<String> = crate::arrow::array::RecordBatchReader::schema(&reader)
            .fields()
            .iter()
            .map(|f| f.name().clone())
            .collect();
        Ok((names, reader.collect::<Result<Vec<_>, _>>()?))
    });
    let (names, batches) = batches?;
    let mut table: Table = names.into_iter().map(|name| (name, Vec::new())).collect();
    for batch in &batches {
        for ((name, cells), array) in table.iter_mut().zip(batch.columns()) {
            let read = cells_of(array)
                .map_err(|e| DataError::source(path, format!("column {name}: {e}")))?;
            cells.extend(read);
        }
    }
    Ok(table)
}

pub(crate) fn cells_of(array: &ArrayRef) -> Result<Vec<Cell>, crate::arrow::error::ArrowError> {
    Ok(match array.data_type() {
        DataType::Null => vec![Cell::Null; array.len()],
        DataType::Boolean => cells(array.as_boolean(), Cell::Bool),
        kind if kind.is_integer() && *kind != DataType::UInt64 => {
            let integers = cast(array, &DataType::Int64)?;
            cells(integers.as_primitive::<Int64Type>(), Cell::Int)
        }
        kind if kind.is_numeric() => {
            let real = cast(array, &DataType::Float64)?;
            cells(real.as_primitive::<Float64Type>(), Cell::Real)
        }
        DataType::Dictionary(_, value) => return cells_of(&cast(array, value)?),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _)
            if item.data_type().is_numeric() =>
        {
            let kind = DataType::LargeList(Arc::new(Field::new("item", DataType::Float64, true)));
            let lists = cast(array, &kind)?;
            cells(lists.as_list::<i64>().iter(), |list| {
                let numbers = list.as_primitive::<Float64Type>().iter();
                Cell::List(numbers.map(|x| Cell::Real(x.unwrap_or(f64::NAN))).collect())
            })
        }
        _ => {
            let texts = cast(array, &DataType::LargeUtf8)?;
            let texts = texts.as_string::<i64>();
            let text = |i: usize| array.is_valid(i).then(|| texts.value(i).to_owned());
            cells((0..array.len()).map(text), Cell::Text)
        }
    })
}

/// Converts the values of a column. Missing ones become null.
pub(crate) fn cells<T>(
    values: impl IntoIterator<Item = Option<T>>,
    cell: impl Fn(T) -> Cell,
) -> Vec<Cell> {
    let values = values.into_iter();
    values.map(|v| v.map_or(Cell::Null, &cell)).collect()
}

fn read_csv(path: &Path, encoding: Option<&str>) -> Result<Table, DataError> {
    let text = read_text(path, encoding)?;
    let mut reader = csv::Reader::from_reader(text.as_bytes());
    let failed = |e: csv::Error| DataError::source(path, e.to_string());
    let mut columns: Vec<(String, Vec<String>)> = reader
        .headers()
        .map_err(failed)?
        .iter()
        .map(|name| (name.to_owned(), Vec::new()))
        .collect();
    for record in reader.records() {
        for ((_, cells), cell) in columns.iter_mut().zip(&record.map_err(failed)?) {
            cells.push(cell.to_owned());
        }
    }
    Ok(columns
        .into_iter()
        .map(|(name, cells)| (name, infer_type(&cells)))
        .collect())
}

/// Converts the cells of a column to the first type that fits all of them.
fn infer_type(cells: &[String]) -> Vec<Cell> {
    let types: [fn(&str) -> Option<Cell>; 4] = [
        |c| c.parse().ok().map(Cell::Int),
        |c| {
            c.parse()
                .ok()
                .filter(|_| !crate::number::is_code(c))
                .map(Cell::Real)
        },
        |c| c.parse().ok().map(Cell::Bool),
        |c| Some(Cell::Text(c.to_owned())),
    ];
    let convert = |parse: &fn(&str) -> Option<Cell>| -> Option<Vec<Cell>> {
        let cell = |c: &String| {
            if c.is_empty() {
                Some(Cell::Null)
            } else {
                parse(c)
            }
        };
        cells.iter().map(cell).collect()
    };
    types.iter().find_map(convert).unwrap_or_default()
}

/// - `is_document`: whether the file is one array, and not an object per line.
fn read_json(path: &Path, encoding: Option<&str>, is_document: bool) -> Result<Table, DataError> {
    let text = read_text(path, encoding)?;
    // The parser quotes a whole text that it has not expected.
    let failed = |e: serde_json::Error| {
        let text = e.to_string();
        let (problem, place) = text.split_at(text.rfind(" at line ").unwrap_or(text.len()));
        DataError::source(path, format!("{}{place}", bonfire_spec::excerpt(problem)))
    };
    let rows: Vec<Map<String, Value>> = if is_document {
        serde_json::from_str(&text).map_err(failed)?
    } else {
        let lines = serde_json::Deserializer::from_str(&text).into_iter();
        lines.collect::<Result<_, _>>().map_err(failed)?
    };
    let mut table: Table = Vec::new();
    let mut columns = std::collections::BTreeMap::new();
    let count = rows.len();
    for (row, object) in rows.into_iter().enumerate() {
        for (key, value) in object {
            let column = *columns.entry(key.clone()).or_insert_with(|| {
                table.push((key, vec![Cell::Null; count]));
                table.len() - 1
            });
            table[column].1[row] = json_cell(value);
        }
    }
    Ok(table)
}

pub(crate) fn json_cell(value: Value) -> Cell {
    match value {
        Value::Null => Cell::Null,
        Value::Bool(b) => Cell::Bool(b),
        Value::String(s) => Cell::Text(s),
        Value::Number(n) => n
            .as_i64()
            .map_or_else(|| Cell::Real(n.as_f64().unwrap_or(f64::NAN)), Cell::Int),
        Value::Array(list) if list.iter().all(|x| x.is_number() || x.is_null()) => Cell::List(
            list.iter()
                .map(|x| Cell::Real(x.as_f64().unwrap_or(f64::NAN)))
                .collect(),
        ),
        other => Cell::Text(other.to_string()),
    }
}

fn read_text(path: &Path, encoding: Option<&str>) -> Result<String, DataError> {
    let bytes = fs::metadata(path)
        .map_err(|e| DataError::read(path, e))?
        .len();
    if bytes > TABLE_BYTES_MAX {
        return Err(DataError::source(
            path,
            format!(
                "the file has {bytes} bytes; tables in this format may have at most {TABLE_BYTES_MAX}"
            ),
        ));
    }
    crate::source::text::read_text(path, encoding)
}
