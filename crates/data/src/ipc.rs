//! Converts what programs write in Arrow's IPC formats to Parquet, which can be imported.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use arrow_ipc::reader::{FileReader, StreamReader};
use parquet::arrow::ArrowWriter;
use parquet::errors::ParquetError;

use crate::arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch, RecordBatchReader};
use crate::arrow::datatypes::{
    DataType, FieldRef, IntervalDayTimeType, IntervalMonthDayNanoType, IntervalUnit,
    IntervalYearMonthType, Schema,
};
use crate::arrow::error::ArrowError;
use crate::error::{DataError, io_error};

/// The first bytes of Arrow's file format, and of its stream format.
const FILE_START: &[u8] = b"ARROW1";
const STREAM_START: &[u8] = &[0xff; 4];
/// Rows are written once they take this much memory.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// Whether a file that begins with these bytes is in one of Arrow's formats.
pub fn is_arrow(start: &[u8]) -> bool {
    start.starts_with(FILE_START) || start.starts_with(STREAM_START)
}

/// Writes the rows of an Arrow file or stream to a Parquet file. Intervals become seconds.
///
/// # Errors
/// The rows are damaged or compressed, Parquet does not have one of their types, or a file cannot
/// be read or written.
pub fn arrow_to_parquet(from: &Path, to: &Path) -> Result<(), DataError> {
    // The decoder may panic on damaged data. It is not used again afterwards.
    let converted = catch_unwind(AssertUnwindSafe(|| convert(from, to)));
    converted.unwrap_or_else(|_| Err(DataError::source(from, "the Arrow data is damaged")))
}

fn convert(from: &Path, to: &Path) -> Result<(), DataError> {
    let unreadable = |e: ArrowError| {
        let problem = match e.to_string() {
            text if text.contains("IPC decompression") => "write it without compression".to_owned(),
            text => text,
        };
        DataError::source(from, format!("the Arrow data cannot be read: {problem}"))
    };

    let unwritable = |e: ParquetError| match e {
        ParquetError::External(_) => DataError::write(to, io_error(e)),
        e => DataError::source(from, format!("the Arrow data cannot be imported: {e}")),
    };
    let mut file = BufReader::new(File::open(from).map_err(|e| DataError::read(from, e))?);
    let start = file.fill_buf().map_err(|e| DataError::read(from, e))?;
    let batches: Box<dyn RecordBatchReader> = if start.starts_with(FILE_START) {
        Box::new(FileReader::try_new(file, None).map_err(unreadable)?)
    } else {
        Box::new(StreamReader::try_new(file, None).map_err(unreadable)?)
    };
    let field = |field: &FieldRef| match field.data_type() {
        DataType::Interval(_) => field.as_ref().clone().with_data_type(DataType::Float64),
        _ => field.as_ref().clone(),
    };
    let fields: Vec<_> = batches.schema().fields().iter().map(field).collect();
    let schema = Arc::new(Schema::new(fields));

    let file = File::create(to).map_err(|e| DataError::write(to, e))?;
    let mut writer = ArrowWriter::try_new(file, schema.clone(), None).map_err(unwritable)?;
    for batch in batches {
        let batch = batch.map_err(unreadable)?;
        let columns = batch.columns().iter().map(intervals_as_seconds).collect();
        let batch = RecordBatch::try_new(schema.clone(), columns).map_err(unreadable)?;
        writer.write(&batch).map_err(unwritable)?;
        if writer.memory_size() > BUFFERED_BYTES_MAX {
            writer.flush().map_err(unwritable)?;
        }
    }

    writer.close().map(drop).map_err(unwritable)
}

/// As in PostgreSQL, a year has 365.25 days and a month has 30. Other columns stay as they are.
fn intervals_as_seconds(array: &ArrayRef) -> ArrayRef {
    let seconds = |months: i32, days: i32, seconds: f64| {
        let days = f64::from(months / 12) * 365.25 + f64::from(months % 12 * 30) + f64::from(days);
        days * 86_400.0 + seconds
    };
    let converted: Float64Array = match array.data_type() {
        DataType::Interval(IntervalUnit::YearMonth) => array
            .as_primitive::<IntervalYearMonthType>()
            .unary(|months| seconds(months, 0, 0.0)),
        DataType::Interval(IntervalUnit::DayTime) => array
            .as_primitive::<IntervalDayTimeType>()
            .unary(|x| seconds(0, x.days, f64::from(x.milliseconds) / 1e3)),
        DataType::Interval(IntervalUnit::MonthDayNano) => array
            .as_primitive::<IntervalMonthDayNanoType>()
            .unary(|x| seconds(x.months, x.days, x.nanoseconds as f64 / 1e9)),
        _ => return array.clone(),
    };
    Arc::new(converted)
}
