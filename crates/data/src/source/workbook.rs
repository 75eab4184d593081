//! Reads a sheet of an Excel or OpenDocument workbook as the text of a CSV file.

mod formulas;

use std::fs::File;
use std::io::{BufReader, Cursor, Read};
use std::path::Path;

use calamine::{Data, DataType, Reader, Sheets, open_workbook, open_workbook_auto};

use super::import_log::ImportLog;
use crate::error::DataError;
use crate::notice::Notice;
use crate::number;

/// Maximum size of a workbook in bytes. It is read into memory.
const WORKBOOK_BYTES_MAX: u64 = 1 << 30;

/// Reads one sheet.
///
/// - `sheet`: its name, or `None` for the first one. If there is only one sheet, its name does not
///   matter.
///
/// # Errors
/// The file is not a workbook, or the sheet does not exist.
pub(super) fn open(
    path: &Path,
    sheet: Option<&str>,
    log: &ImportLog,
) -> Result<Box<dyn Read>, DataError> {
    let bytes = std::fs::metadata(path)
        .map_err(|e| DataError::read(path, e))?
        .len();
    if bytes > WORKBOOK_BYTES_MAX {
        let problem = format!(
            "a workbook or ZIP archive of more than {WORKBOOK_BYTES_MAX} bytes: export the sheet as CSV, or unpack it"
        );
        return Err(DataError::source(path, problem));
    }

    log.add_bytes(bytes);
    log.hash_file(path)?;
    let wrong =
        |e: calamine::Error| DataError::source(path, format!("not a readable workbook: {e}"));
    let mut book = open_any(path).map_err(|error| {
        let mut start = [0; 2];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
        if read.is_ok() && start == *b"PK" {
            DataError::source(
                path,
                format!(
                    "this is a ZIP archive, but not a readable workbook ({error}): unpack it first"
                ),
            )
        } else {
            wrong(error)
        }
    })?;
    let names = book.sheet_names();
    let name = match sheet {
        Some(name) if names.iter().any(|n| n == name) => name.to_owned(),
        Some(name) if names.len() > 1 => {
            let problem = format!("there is no sheet {name:?}; sheets: {}", names.join(", "));
            return Err(DataError::source(path, problem));
        }
        _ => names.first().cloned().unwrap_or_default(),
    };

    if sheet.is_none() && names.len() > 1 {
        log.note(Notice::source(format!(
            "only the first of {} sheets is read, {name:?}; set data.sheet to read another",
            names.len()
        )));
    }

    let range = book.worksheet_range(&name).map_err(wrong)?;
    // The values can be used even if the formulas cannot be read.
    if let Ok(formulas) = book.worksheet_formula(&name) {
        formulas::notices(&formulas, &range)
            .into_iter()
            .for_each(|notice| log.note(notice));
    }

    let mut text = csv::WriterBuilder::new()
        .flexible(true)
        .from_writer(Vec::new());
    let first_row = range.start().map_or(0, |(row, _)| row);
    let mut lines = "\n".repeat(first_row as usize).into_bytes();

    // Excel stores a time of day as a number below 1. In a column with dates, such a number is a
    // date instead.
    let is_date = |value: &Data| matches!(value, Data::DateTime(at) if at.is_datetime() && at.as_f64() >= 1.0);
    let has_dates = |column: usize| range.rows().any(|row| is_date(&row[column]));
    let has_dates: Vec<bool> = (0..range.width()).map(has_dates).collect();

    for row in range.rows() {
        let cells = row
            .iter()
            .zip(&has_dates)
            .map(|(value, has_dates)| cell(value, *has_dates));
        text.write_record(cells)
            .map_err(|e| DataError::source(path, e.to_string()))?;
    }

    let text = text.into_inner().unwrap_or_default();
    lines.extend(text);
    log.add_lines(&lines);
    Ok(Box::new(Cursor::new(lines)))
}

/// Opens a workbook in the format of its extension, or else in any other.
fn open_any(path: &Path) -> Result<Sheets<BufReader<File>>, calamine::Error> {
    open_workbook_auto(path).or_else(|error| {
        let book = open_workbook(path)
            .map(Sheets::Xlsx)
            .ok()
            .or_else(|| open_workbook(path).map(Sheets::Xls).ok())
            .or_else(|| open_workbook(path).map(Sheets::Xlsb).ok())
            .or_else(|| open_workbook(path).map(Sheets::Ods).ok());
        book.ok_or(error)
    })
}

/// A cell as text. Dates are written as in ISO 8601, times and durations in seconds, and errors are
/// missing values.
///
/// - `has_dates`: whether the column has dates. Otherwise it may have times of day.
fn cell(cell: &Data, has_dates: bool) -> String {
    match cell {
        Data::Empty | Data::Error(_) => String::new(),
        Data::String(text) => text.clone(),
        Data::Int(n) => n.to_string(),
        Data::Float(x) => number::text(*x),
        Data::Bool(b) => if *b { "True" } else { "False" }.to_owned(),
        Data::DateTime(at) if at.is_duration() || !has_dates => {
            number::text((at.as_f64() * 86_400_000.0).round() / 1e3)
        }
        Data::DateTime(_) => cell.as_datetime().map_or_else(String::new, |at| {
            at.format("%Y-%m-%d %H:%M:%S%.f").to_string()
        }),
        Data::DateTimeIso(text) => text.clone(),
        Data::DurationIso(text) => seconds(text).map_or_else(|| text.clone(), number::text),
    }
}

/// Seconds of a time or duration such as `PT08H30M00S`.
fn seconds(iso: &str) -> Option<f64> {
    let parts = iso
        .strip_prefix("PT")?
        .split(['H', 'M', 'S'])
        .zip([3_600.0, 60.0, 1.0]);
    parts
        .map(|(part, unit)| Some(part.parse::<f64>().ok()? * unit))
        .sum()
}

#[cfg(test)]
mod tests {
    use calamine::{ExcelDateTime, ExcelDateTimeType};

    use super::*;

    #[test]
    fn times_of_day_and_durations_are_seconds() {
        let at = |days| {
            let at = ExcelDateTime::new(days, ExcelDateTimeType::DateTime, false);
            Data::DateTime(at)
        };
        assert_eq!(cell(&at(0.354_166_666_666_667), false), "30600");
        assert_eq!(cell(&at(45_352.5), true), "2024-03-01 12:00:00");
        let iso = |text: &str| cell(&Data::DurationIso(text.to_owned()), false);
        assert_eq!(iso("PT08H30M00S"), "30600");
        assert_eq!(iso("PT26H30M00S"), "95400");
    }
}
