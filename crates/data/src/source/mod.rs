//! Reads a source as a stream of raw rows: finds its files and their format, and reads them in
//! chunks.
//!
//! A reader only knows its format, and reads one chunk at a time. `convert` decides the types of
//! the columns.

mod chunk;
mod content;
mod csv;
mod files;
mod headings;
mod images;
mod import_log;
mod json;
mod lines;
mod parquet;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod thinning;
mod unread;
mod workbook;

use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::arrow::array::LargeStringArray;
use bonfire_spec::excerpt;
use bonfire_spec::id::Digest;
use bonfire_spec::spec::ColumnKind;
use serde_json::Value;

pub(crate) use self::chunk::{RawChunk, RawColumn, RawRows};
pub use self::files::{COMPRESSED, EXTENSIONS, FILES_MAX};
pub(crate) use self::files::{Files, Format, find_files, report_files};
use self::headings::{NewColumns, match_headings};
pub(crate) use self::images::{ImageFiles, is_image_name};
pub use self::images::{ImageSets, image_sets};
pub(crate) use self::import_log::ImportLog;
pub(crate) use self::parquet::run_decoder;
use self::thinning::Thinning;
use self::unread::OtherImages;
pub(crate) use self::unread::counted;
use crate::error::DataError;
use crate::import::Progress;
use crate::number::Decimal;
use crate::options::{ImportOptions, Reading};

/// Maximum size of a row of text in bytes, so that an unclosed quote does not read the whole file
/// into memory.
pub(crate) const ROW_BYTES_MAX: u64 = 64 << 20;

/// A block ends once its columns of bytes, such as encoded images, have this size.
const BLOCK_BYTES_MAX: usize = 256 << 20;

/// Maximum number of columns of a source.
const COLUMNS_MAX: usize = 65_536;

/// The name of a column, and its kind if the format has one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Heading {
    pub name: String,
    /// `None` if the format does not say, as in CSV.
    pub kind: Option<ColumnKind>,
}

impl Heading {
    pub fn new(name: impl Into<String>, kind: Option<ColumnKind>) -> Heading {
        let name = name.into();
        Heading { name, kind }
    }
}

/// Reads the rows of one file.
trait RowReader {
    /// `None` for JSON lines, in which each row names its columns.
    fn headings(&self) -> Option<&[Heading]>;
    /// The decimal separator for ambiguous numbers, judging by how the file is written.
    fn default_decimal(&self) -> Decimal {
        Decimal::Point
    }
    /// Whether the file has no rows, as far as its metadata says.
    fn is_empty(&self) -> bool {
        false
    }
    /// Reads at most `rows` rows. Returns `None` at the end.
    fn read(&mut self, rows: usize) -> Result<Option<RawChunk>, DataError>;
    /// Called once, after the last row.
    fn close(&mut self) -> Result<(), DataError> {
        Ok(())
    }
}

/// Reads all files of a source, one after the other.
pub(crate) struct SourceReader {
    format: Format,
    /// The path or pattern that the user gave.
    path: PathBuf,
    files: std::vec::IntoIter<PathBuf>,
    file_count: usize,
    first_file: PathBuf,
    open: Option<OpenFile>,
    headings: Option<Vec<Heading>>,
    /// `None` if they are refused.
    new_columns: Option<NewColumns>,
    reading: Reading,
    /// The decimal separator for ambiguous numbers, if the options give one.
    given_decimal: Option<Decimal>,
    /// The usual decimal separator in files of this format.
    decimal: Decimal,
    log: ImportLog,
    pub bytes_total: u64,
    /// The files, if they are images.
    images: Option<ImageFiles>,
    other_images: OtherImages,
    is_cut: bool,
}

struct OpenFile {
    reader: Box<dyn RowReader>,
    /// For each column of the source, its position in the current file, if that has it. Empty if
    /// the order is the same.
    order: Vec<Option<usize>>,
    /// Columns encoded in the names of the file's folders.
    partitions: Vec<(String, Option<String>)>,
    /// See [`Thinning::enough`].
    enough: Option<Range<u64>>,
}

impl SourceReader {
    /// Finds the files of `source` and opens the first.
    ///
    /// # Errors
    /// Nothing is found, there is more than one format, a file cannot be read, or `progress`
    /// cancels.
    pub fn open(
        source: &Path,
        options: &ImportOptions,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<SourceReader, DataError> {
        SourceReader::open_thinned(source, options, u64::MAX, progress)
    }

    /// Like [`SourceReader::open`], but reads only about `bytes` of a larger source, if its format
    /// allows that.
    pub fn open_thinned(
        source: &Path,
        options: &ImportOptions,
        bytes: u64,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<SourceReader, DataError> {
        let Files {
            format,
            paths: mut files,
            other_images,
            unread,
        } = find_files(source, options.needs_images, progress)?;

        let log = ImportLog::new(options.unreadable_max.is_some());
        unread.notices().for_each(|notice| log.note(notice));
        let is_filled = |file: &&PathBuf| file.metadata().is_ok_and(|file| file.len() > 0);
        let first = files.iter().find(is_filled).unwrap_or(&files[0]);
        let format = content::true_format(format, first, options, &log)?;
        let mut bytes_total = 0;
        for (done, file) in files.iter().enumerate() {
            report_files(done, Some(files.len()), progress)?;
            bytes_total += match std::fs::metadata(file) {
                Ok(metadata) => metadata.len(),
                Err(_) if format == Format::Images => 0, // reported with its row
                Err(error) => return Err(DataError::read(file, error)),
            };
        }

        if bytes_total > bytes {
            log.set_thinning(Thinning::plan(format, &mut files, bytes));
        }

        // All images together are like one file.
        let images = (format == Format::Images)
            .then(|| std::mem::replace(&mut files, vec![source.to_owned()]))
            .map(|images| ImageFiles::new(source, images));
        let mut source = SourceReader {
            format,
            path: source.to_owned(),
            file_count: files.len(),
            first_file: files[0].clone(),
            files: files.into_iter(),
            open: None,
            headings: None,
            new_columns: (!options.refuses_new_columns).then(NewColumns::new),
            reading: options.reading(),
            // The numbers of a workbook become texts with decimal points.
            given_decimal: match format {
                Format::Workbook => None,
                _ => options.default_decimal.as_deref().map(Decimal::of),
            },
            decimal: Decimal::Point,
            log,
            bytes_total,
            images,
            other_images: OtherImages::new(other_images),
            is_cut: false,
        };
        source.open_next_file()?;
        Ok(source)
    }

    pub fn format(&self) -> Format {
        self.format
    }

    /// The path or pattern that the user gave.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The first file. Errors about the whole source name it.
    pub fn first_file(&self) -> &Path {
        &self.first_file
    }

    pub fn headings(&self) -> Option<&[Heading]> {
        self.headings.as_deref()
    }

    /// Whether rows that have not been read may have other columns, as in JSON.
    pub fn may_have_more_columns(&self) -> bool {
        self.headings.is_none() && self.open.is_some()
    }

    pub fn log(&self) -> &ImportLog {
        &self.log
    }

    /// The decimal separator for ambiguous numbers.
    pub fn default_decimal(&self) -> Decimal {
        self.given_decimal.unwrap_or(self.decimal)
    }

    pub fn reading(&self) -> &Reading {
        &self.reading
    }

    /// The digest of the files, once all rows have been read.
    pub fn digest(&self, progress: &mut dyn FnMut(Progress) -> bool) -> Result<Digest, DataError> {
        match &self.images {
            Some(images) => images.digest(progress),
            None => Ok(self.log.digest()),
        }
    }

    /// Adds a notice about the images beside a table that are not read, as far as that is known.
    ///
    /// - `reads_images`: whether a column of the table is read as encoded images.
    pub fn note_other_images(&self, reads_images: bool) {
        let notice = if reads_images {
            self.other_images.unnamed().filter(|_| self.has_ended())
        } else {
            self.other_images.all(&self.path)
        };
        notice.into_iter().for_each(|notice| self.log.note(notice));
    }

    /// Whether the last block was not full, because the source has ended.
    pub fn has_ended(&self) -> bool {
        self.open.is_none()
    }

    /// Whether only the beginning of one of its files was read.
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Reads `rows` rows, or fewer at the end of the source or if they have many bytes. Each chunk
    /// comes from one file.
    pub fn read_block(&mut self, rows: usize) -> Result<Vec<RawChunk>, DataError> {
        let mut chunks = Vec::new();
        let mut have = 0;
        let mut bytes = 0;
        while have < rows && bytes < BLOCK_BYTES_MAX {
            let Some(open) = &mut self.open else {
                break;
            };
            match open.reader.read(rows - have)? {
                Some(mut chunk) => {
                    have += chunk.rows;
                    bytes += chunk.binary_bytes();
                    open.arrange_columns(&mut chunk);
                    self.other_images.remove_named(&chunk);
                    chunks.push(chunk);
                    let read = self.log.bytes();
                    if open.enough.as_ref().is_some_and(|at| at.contains(&read)) {
                        self.open = None;
                        self.is_cut = true;
                        self.open_next_file()?;
                    }
                }
                None => {
                    open.reader.close()?;
                    self.open = None;
                    self.open_next_file()?;
                }
            }
        }
        Ok(chunks)
    }

    fn open_next_file(&mut self) -> Result<(), DataError> {
        while let Some(path) = self.files.next() {
            // Spark writes files without rows, and even without a header.
            if self.file_count > 1 && path.metadata().is_ok_and(|file| file.len() == 0) {
                continue;
            }

            self.check_format(&path)?;
            let thinning = self.log.thinning();
            let enough = thinning.map(|thinning| thinning.enough(&path, self.log.bytes()));
            let Some(mut reader) = self.open_reader(&path, self.log.clone())? else {
                continue;
            };

            let partitions = files::partitions(&self.path, &path);
            let mut order = Vec::new();
            if let Some(headings) = self.headings_of(&path, &*reader) {
                if self.headings.is_none() {
                    check_names(&path, &headings)?;
                    let mut all = headings.clone();
                    if self.new_columns.is_some() {
                        self.new_columns = Some(self.add_new_columns(&mut all)?);
                    }
                    self.headings = Some(all);
                } else if reader.is_empty() {
                    reader.close()?;
                    continue;
                }
                let first = &self.first_file;
                let new = self.new_columns.as_ref();
                let expected = self.headings.as_deref_mut().unwrap_or_default();
                order = match_headings(&path, &headings, first, new, expected)?;
            }

            self.decimal = reader.default_decimal();
            self.open = Some(OpenFile {
                reader,
                order,
                partitions,
                enough,
            });

            return Ok(());
        }

        Ok(())
    }

    /// Checks that the content of one of several files has the format of the source.
    fn check_format(&self, path: &Path) -> Result<(), DataError> {
        if self.file_count == 1 || self.format == Format::Text {
            return Ok(());
        }
        match content::of_file(self.format, path, &self.reading)? {
            found if found == self.format => Ok(()),
            found => {
                let problem = format!(
                    "this is {}, not {} like {}: all files of a dataset must have the same format",
                    found.name(),
                    self.format.name(),
                    self.first_file.display()
                );
                Err(DataError::source(path, problem))
            }
        }
    }

    /// `None` if the file is to be left out: it contains no text, not even a header, and there are
    /// others.
    fn open_reader(
        &self,
        path: &Path,
        log: ImportLog,
    ) -> Result<Option<Box<dyn RowReader>>, DataError> {
        let reading = &self.reading;
        let encoding = reading.encoding.as_deref();
        let extension = files::extension(path).unwrap_or_default();
        Ok(Some(match self.format {
            Format::Csv => {
                let text = text::TextFile::open(path, log.clone(), encoding)?;
                if text.is_empty && self.file_count > 1 {
                    return Ok(None);
                }
                let tab = matches!(extension.as_str(), "tsv" | "tab").then_some(b'\t');
                let again = |log: &ImportLog| -> Result<Box<dyn Read>, DataError> {
                    Ok(Box::new(text::TextFile::open(path, log.clone(), encoding)?))
                };
                let text = Box::new(text);
                Box::new(csv::CsvRows::open(path, text, &again, tab, reading, &log)?)
            }
            Format::Workbook => {
                let open = |log: &ImportLog| workbook::open(path, reading.sheet.as_deref(), log);
                let mut reading = reading.clone();
                reading.delimiter = Some(b',');
                Box::new(csv::CsvRows::open(
                    path,
                    open(&log)?,
                    &open,
                    None,
                    &reading,
                    &log,
                )?)
            }
            Format::Parquet => Box::new(parquet::ParquetRows::open(path, log, reading)?),
            Format::Json => {
                let may_be_document = extension == "json";
                Box::new(json::JsonRows::open(path, log, encoding, may_be_document)?)
            }
            Format::Text => Box::new(lines::TextRows::open(path, log, encoding)?),
            Format::Images => match &self.images {
                Some(files) => Box::new(images::ImageRows::new(files.clone(), reading, log)),
                None => return Ok(None),
            },
        }))
    }
}

impl OpenFile {
    /// Adds the columns encoded in folder names, and puts all columns into the order of the source.
    fn arrange_columns(&self, chunk: &mut RawChunk) {
        let rows = chunk.rows;
        match &mut chunk.content {
            RawRows::Objects(objects) => {
                for object in objects {
                    for (name, value) in &self.partitions {
                        let value = value.clone().map_or(Value::Null, Value::String);
                        object.insert(name.clone(), value);
                    }
                }
            }
            RawRows::Columns(columns) => {
                for (_, value) in &self.partitions {
                    let cells: LargeStringArray =
                        std::iter::repeat_n(value.as_deref(), rows).collect();
                    columns.push(RawColumn::Cells(cells));
                }
                if !self.order.is_empty() {
                    let mut unordered: Vec<Option<RawColumn>> =
                        std::mem::take(columns).into_iter().map(Some).collect();
                    let column = |position: &Option<usize>| {
                        let found = position.and_then(|at| unordered.get_mut(at)?.take());
                        found.unwrap_or_else(|| RawColumn::Cells(LargeStringArray::new_null(rows)))
                    };
                    *columns = self.order.iter().map(column).collect();
                }
            }
        }
    }
}

/// Checks the number of columns. Readers do this before they read rows, since each column takes
/// memory.
pub(crate) fn check_column_count(path: &Path, columns: usize) -> Result<(), DataError> {
    if columns <= COLUMNS_MAX {
        return Ok(());
    }
    let problem = format!("it has more than {COLUMNS_MAX} columns: remove some");
    Err(DataError::source(path, problem))
}

/// Checks that names are present, unique and not too many.
fn check_names(path: &Path, headings: &[Heading]) -> Result<(), DataError> {
    check_column_count(path, headings.len())?;
    let mut seen = std::collections::BTreeMap::new();
    for (i, Heading { name, .. }) in headings.iter().enumerate() {
        if name.is_empty() {
            let problem = format!("column {} has no name", i + 1);
            return Err(DataError::source(path, problem));
        }
        if let Some(before) = seen.insert(name, i) {
            let name = excerpt(name);
            let problem = format!("columns {} and {} are both named {name}", before + 1, i + 1);
            return Err(DataError::source(path, problem));
        }
    }
    Ok(())
}
