//! CSV: rows of values, quoted if needed, with or without a header.

mod blanks;
mod dialect;
mod first_row;
mod header;
mod quotes;
mod start;
mod titles;

use std::collections::VecDeque;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::excerpt;
use csv::ByteRecord;

use self::dialect::BLANKS;
use self::header::Header;
use self::start::{Parser, Start};
use super::import_log::ImportLog;
use super::text::TextFile;
use super::{Heading, RawChunk, RawColumn, RawRows, RowReader, check_column_count, check_names};
use crate::arrow::array::LargeStringBuilder;
use crate::error::DataError;
use crate::notice::Notice;
use crate::number::Decimal;
use crate::options::Reading;

/// Words with which a last row of sums begins.
const TOTALS: [&str; 5] = ["total", "totals", "total:", "grand total", "sum"];

/// Opens a file as UTF-8 text, and counts what is read in the log.
pub(super) type OpenText<'a> = &'a dyn Fn(&ImportLog) -> Result<Box<dyn Read>, DataError>;

pub(super) struct CsvRows {
    path: Arc<Path>,
    reader: Parser,
    delimiter: u8,
    /// For each column of the file, whether it is imported.
    is_kept: Vec<bool>,
    headings: Vec<Heading>,
    has_header: bool,
    /// Whether a complete row has ended with an empty cell. Excel leaves out such cells in some
    /// rows.
    has_empty_ends: bool,
    /// Whether a row with too few values has been read.
    has_short_rows: bool,
    record: ByteRecord,
    /// Lines of empty rows that have not been returned yet. They are data only if another row
    /// follows.
    empty_lines: VecDeque<u64>,
    /// Whether `record` is a row that has not been returned yet.
    has_row: bool,
    /// Lines above the one at which the CSV reader starts to count.
    lines_before: u64,
    /// Number of the current row, from 1.
    row: u64,
    /// Whether a row has begun with a word such as `Total`. In later rows, that is a category.
    has_met_total: bool,
    /// The records that were read to see whether another row follows.
    ahead: VecDeque<ByteRecord>,
    log: ImportLog,
}

/// Whether a file is clearly a table, whatever its extension says. False if it cannot be read as
/// text.
pub(super) fn is_table(path: &Path, reading: &Reading) -> bool {
    let text = TextFile::open(path, ImportLog::default(), reading.encoding.as_deref()).ok();
    let start = text.and_then(|text| Start::read(Box::new(text), None, reading, true).ok());
    start.is_some_and(|start| start.dialect.is_table())
}

impl CsvRows {
    /// - `text`: the file in UTF-8.
    /// - `open_again`: for the few files whose columns are only known after all rows.
    /// - `delimiter`: the delimiter that the file extension suggests.
    ///
    /// # Errors
    /// There is no header, there are too many columns, or a quote is not closed.
    pub fn open(
        path: &Path,
        text: Box<dyn Read>,
        open_again: OpenText<'_>,
        delimiter: Option<u8>,
        reading: &Reading,
        log: &ImportLog,
    ) -> Result<CsvRows, DataError> {
        let start = |text| {
            Start::read(text, delimiter, reading, log.skips_rows()).map_err(|e| io_error(path, e))
        };
        let Start {
            dialect,
            lines_before,
            parser: mut reader,
        } = start(text)?;

        // The first column may be a row index, which does not count.
        let columns = dialect.rows.first().map_or(0, Vec::len);
        check_column_count(path, columns.saturating_sub(1))?;
        let mut header = Header::detect(&dialect.rows, reading.header, &reading.nulls, |name| {
            reading.is_named(name)
        });

        if dialect.rows.is_empty() {
            let problem = match reading.skip {
                Some(lines @ 1..) => format!("empty: nothing follows line {lines} (data.skip)"),
                _ => "empty: there is no header".to_owned(),
            };
            return Err(DataError::source(path, problem));
        }

        // Without a header, only a value shows that the delimiter at the end of the first rows
        // begins a column.
        let last = header.names.len() - 1;
        if !header.is_present
            && header.names[last].is_none()
            && start(open_again(&ImportLog::default())?)?.has_value_in(last)
        {
            header.names[last] = Some(last.to_string());
        }

        if dialect.delimiter == BLANKS && reading.delimiter.is_none() {
            log.note(Notice::source(
                "blanks are read as separators. If they are part of the values, set data.delimiter: \",\" (with init or dataset add: --delimiter ,)",
            ));
        }

        let mut record = ByteRecord::new();
        let mut titles = Vec::new();
        for i in 0..dialect.preamble_rows + usize::from(header.is_present) {
            reader
                .read_byte_record(&mut record)
                .map_err(|e| read_error(path, e))?;
            let first = record.iter().find(|cell| !cell.trim_ascii().is_empty());
            if let Some(first) = first.filter(|_| i < dialect.preamble_rows) {
                titles.push(excerpt(&String::from_utf8_lossy(first)).into_owned());
            }
        }

        match titles.as_slice() {
            [] => {}
            [only] => log.note(Notice::source(format!(
                "the row {only:?} above the header is left out"
            ))),
            [first, .., last] => log.note(Notice::source(format!(
                "the rows from {first:?} to {last:?} above the header are left out"
            ))),
        }

        header.notices.into_iter().for_each(|n| log.note(n));
        let is_kept = header.names.iter().map(Option::is_some).collect();
        let names: Vec<String> = header.names.into_iter().flatten().collect();
        let names = header::make_unique(names, log);
        if names.len() == 1
            && let Some(separator) = dialect::possible_delimiter(&dialect.rows)
        {
            log.note(Notice::source(format!(
                "read as one column; if {separator:?} separates values, set data.delimiter: {separator:?} (with init or dataset add: --delimiter '{separator}')"
            )));
        }

        let headings: Vec<Heading> = names.into_iter().map(|n| Heading::new(n, None)).collect();
        check_names(path, &headings)?;
        Ok(CsvRows {
            path: path.into(),
            reader,
            delimiter: dialect.delimiter,
            is_kept,
            headings,
            has_header: header.is_present,
            has_empty_ends: false,
            has_short_rows: false,
            record,
            empty_lines: VecDeque::new(),
            has_row: false,
            lines_before,
            row: 0,
            has_met_total: false,
            ahead: VecDeque::new(),
            log: log.clone(),
        })
    }

    /// An error about the current row.
    fn error(&self, problem: String) -> DataError {
        DataError::at(&self.path, Some(self.line()), self.row, None, problem)
    }

    /// Reads the next row that has a value into `record`, unless it is already there. Returns false
    /// at the end.
    fn advance(&mut self) -> Result<bool, DataError> {
        while !self.has_row {
            if let Some(record) = self.ahead.pop_front() {
                self.record = record;
            } else if !read_record(&mut self.reader, &mut self.record, &self.path)? {
                return Ok(false);
            }
            // If there is only one column, an empty cell is a missing value.
            if self.headings.len() > 1 && self.record.iter().all(is_blank) {
                // A row such as `,,` may count as data, a blank line does not.
                if self.record.len() > 1 {
                    self.empty_lines.push_back(self.line());
                }
            } else if self.is_row_of_totals()? {
                self.log.note(Notice::source(format!(
                    "the last row (line {}) is left out, because it has totals",
                    self.line()
                )));
            } else {
                self.has_row = true;
            }
        }
        Ok(true)
    }

    /// Whether the current row is the last one, and the only one that begins with a word such as
    /// `Total`.
    fn is_row_of_totals(&mut self) -> Result<bool, DataError> {
        let first = self.record.get(0).unwrap_or_default().trim_ascii();
        let is_word = |word: &&str| first.eq_ignore_ascii_case(word.as_bytes());
        if !TOTALS.iter().any(is_word)
            || std::mem::replace(&mut self.has_met_total, true)
            || self.row < 2
        {
            return Ok(false);
        }

        let mut next = ByteRecord::new();
        while read_record(&mut self.reader, &mut next, &self.path)? {
            self.ahead.push_back(next.clone());
            if !next.iter().all(is_blank) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn line(&self) -> u64 {
        let line = self.record.position().map_or(0, csv::Position::line);
        line + self.lines_before
    }

    /// What is wrong with the current row if it is cut off or does not match the header.
    fn mismatch(&self) -> Option<String> {
        if self.reader.get_ref().is_cut_off {
            return Some("the file ends inside a quoted value".to_owned());
        }

        let have = self.record.len();
        let want = self.is_kept.len();
        let is_longer = have > want && self.record.iter().skip(want).any(|cell| !cell.is_empty());
        if is_longer {
            let advice = match self.delimiter {
                _ if self.row == 1 => {
                    "if the header is in a later line, set data.skip (with init or dataset add: --skip) to the number of lines above it"
                }
                BLANKS => "put values that contain blanks in quotes",
                _ => {
                    "give all rows the same columns, and put values that contain the delimiter in quotes"
                }
            };
            return Some(format!("{}: {advice}", self.counts()));
        }

        if have < want && self.delimiter == BLANKS {
            return Some(format!("{}: write NA for a missing value", self.counts()));
        }

        if have == 1 && self.headings.len() > 2 {
            return Some(format!(
                "{}: remove lines that are not rows of the table, such as footnotes",
                self.counts()
            ));
        }

        // If invalid rows are to be skipped, a short row is rather one that was cut off.
        if self.is_short() && self.log.skips_rows() && !self.has_empty_ends {
            return Some(self.counts());
        }

        let mut unnamed = (1..want)
            .filter(|index| !self.is_kept[*index])
            .filter_map(|index| self.record.get(index));
        unnamed
            .any(|cell| !cell.trim_ascii().is_empty())
            .then(|| "a value in a column without a name: name it in the header".to_owned())
    }

    /// Whether the current row ends before the last imported column.
    fn is_short(&self) -> bool {
        self.is_kept
            .iter()
            .skip(self.record.len())
            .any(|kept| *kept)
    }

    /// Compares the number of values in the current row with the number of columns.
    fn counts(&self) -> String {
        let have = self.record.len();
        let want = self.is_kept.len();
        let values = if have == 1 { "value" } else { "values" };
        let first = if self.has_header {
            "header"
        } else {
            "first row"
        };
        format!("{have} {values}, the {first} has {want}")
    }

    /// Adds a notice for the first row with too few values, and remembers whether rows may end with
    /// empty cells.
    fn check_end(&mut self) {
        if !self.is_short() {
            let last = self.is_kept.iter().rposition(|kept| *kept).unwrap_or(0);
            self.has_empty_ends |= self.record.get(last).is_some_and(<[u8]>::is_empty);
        } else if !std::mem::replace(&mut self.has_short_rows, true) {
            self.log.note(Notice::source(format!(
                "line {} has {}: in such rows, the last columns are read as missing values",
                self.line(),
                self.counts()
            )));
        }
    }

    /// The current row as a line of text.
    fn text(&self) -> String {
        let cells: Vec<_> = self.record.iter().map(String::from_utf8_lossy).collect();
        cells.join(&char::from(self.delimiter).to_string())
    }

    /// Adds the cells of the current row to their columns.
    fn append_row(&self, cells: &mut [LargeStringBuilder]) -> Result<(), DataError> {
        // One check of the whole row is much quicker than a check of each cell.
        let row = std::str::from_utf8(self.record.as_slice()).ok();
        let kept = (0..self.is_kept.len()).filter(|index| self.is_kept[*index]);
        for (index, column) in kept.zip(cells) {
            let range = self.record.range(index).unwrap_or_default();
            match row
                .and_then(|row| row.get(range.clone()))
                .or_else(|| std::str::from_utf8(&self.record.as_slice()[range]).ok())
            {
                Some("") => column.append_null(),
                Some(text) => column.append_value(text),
                None => {
                    let problem = "not valid UTF-8: the delimiter splits a character".to_owned();
                    return Err(self.error(problem));
                }
            }
        }
        Ok(())
    }
}

impl RowReader for CsvRows {
    fn headings(&self) -> Option<&[Heading]> {
        Some(&self.headings)
    }

    /// If values are separated by semicolons, the decimal separator is usually a comma.
    fn default_decimal(&self) -> Decimal {
        match self.delimiter {
            b';' => Decimal::Comma,
            _ => Decimal::Point,
        }
    }

    fn read(&mut self, rows: usize) -> Result<Option<RawChunk>, DataError> {
        let mut cells: Vec<LargeStringBuilder> = self
            .headings
            .iter()
            .map(|_| LargeStringBuilder::new())
            .collect();
        let mut positions = Vec::new();
        while positions.len() < rows && self.advance()? {
            self.row += 1;
            if let Some(line) = self.empty_lines.pop_front() {
                cells.iter_mut().for_each(LargeStringBuilder::append_null);
                positions.push((line, self.row));
                continue;
            }
            self.has_row = false;
            if let Some(problem) = self.mismatch() {
                self.log.skip_row(self.error(problem), || self.text())?;
                continue;
            }
            self.check_end();
            self.append_row(&mut cells)?;
            positions.push((self.line(), self.row));
        }

        let columns = cells.iter_mut().map(|c| RawColumn::Cells(c.finish()));
        let content = RawRows::Columns(columns.collect());
        Ok(RawChunk::with_lines(&self.path, positions, content))
    }
}

/// Returns false at the end of the file.
fn read_record(
    reader: &mut Parser,
    record: &mut ByteRecord,
    path: &Path,
) -> Result<bool, DataError> {
    let read = reader.read_byte_record(record);
    reader.get_mut().next_row();
    read.map_err(|e| read_error(path, e))
}

fn is_blank(cell: &[u8]) -> bool {
    cell.trim_ascii().is_empty()
}

fn read_error(path: &Path, error: csv::Error) -> DataError {
    match error.into_kind() {
        csv::ErrorKind::Io(e) => io_error(path, e),
        other => DataError::source(path, format!("{other:?}")),
    }
}

pub(super) fn io_error(path: &Path, error: std::io::Error) -> DataError {
    match error.kind() {
        std::io::ErrorKind::InvalidData | std::io::ErrorKind::InvalidInput => {
            DataError::source(path, error.to_string())
        }
        _ => DataError::read(path, error),
    }
}
