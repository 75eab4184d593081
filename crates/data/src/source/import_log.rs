//! Collects what an import reports besides rows: notices, skipped rows, the digest of the source,
//! and the bytes read so far.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::rc::Rc;

use bonfire_spec::id::Digest;

use super::thinning::Thinning;
use crate::error::{DataError, SkippedRow};
use crate::notice::Notice;

/// Shared by the files of a source, in reading order.
#[derive(Clone, Default)]
pub(crate) struct ImportLog(Rc<RefCell<Inner>>);

/// Maximum number of rows that may be skipped, whatever their share.
const SKIPPED_ROWS_MAX: usize = 100_000;
/// Maximum number of characters that are kept of a skipped row.
const TEXT_MAX: usize = 1 << 16;

#[derive(Default)]
struct Inner {
    hasher: blake3::Hasher,
    bytes: u64,
    lines: u64,
    notices: Vec<Notice>,
    /// `None` if an invalid row is an error.
    skipped: Option<Vec<SkippedRow>>,
    /// The rows whose image cannot be read.
    skipped_images: Vec<SkippedRow>,
    /// `None` if all rows are read.
    thinning: Option<Thinning>,
}

impl ImportLog {
    /// - `skips_rows`: whether invalid rows are skipped. Otherwise the first one is an error.
    pub fn new(skips_rows: bool) -> ImportLog {
        let log = ImportLog::default();
        log.0.borrow_mut().skipped = skips_rows.then(Vec::new);
        log
    }

    /// Makes the readers with this log read only a part of their files.
    pub fn set_thinning(&self, thinning: Option<Thinning>) {
        self.0.borrow_mut().thinning = thinning;
    }

    pub fn thinning(&self) -> Option<Thinning> {
        self.0.borrow().thinning
    }

    pub fn skips_rows(&self) -> bool {
        self.0.borrow().skipped.is_some()
    }

    /// Records a skipped row.
    ///
    /// - `error`: what is wrong with the row.
    /// - `text`: the row.
    ///
    /// # Errors
    /// Returns `error` if rows may not be skipped, or too many were.
    pub fn skip_row(
        &self,
        error: DataError,
        text: impl FnOnce() -> String,
    ) -> Result<(), DataError> {
        match &mut self.0.borrow_mut().skipped {
            Some(rows) => add_skipped(rows, error, text),
            None => Err(error),
        }
    }

    /// Like [`ImportLog::skip_row`], for a row whose image cannot be read. That is always allowed.
    ///
    /// # Errors
    /// Returns `error` if too many were skipped.
    pub fn skip_image(&self, error: DataError, text: String) -> Result<(), DataError> {
        add_skipped(&mut self.0.borrow_mut().skipped_images, error, || text)
    }

    /// Returns the rows of [`ImportLog::skip_image`] since the last call.
    pub fn take_skipped_images(&self) -> Vec<SkippedRow> {
        std::mem::take(&mut self.0.borrow_mut().skipped_images)
    }

    /// Returns the other rows that were skipped since the last call, in the order of the source.
    pub fn take_skipped(&self) -> Vec<SkippedRow> {
        let skipped = &mut self.0.borrow_mut().skipped;
        let mut rows = skipped.as_mut().map(std::mem::take).unwrap_or_default();
        // A block is parsed before its values are checked, so rows that cannot be parsed were added
        // first.
        rows.sort_by(|a, b| (&a.error.file, a.error.row).cmp(&(&b.error.file, b.error.row)));
        rows
    }

    /// Lines read so far. 0 for formats without lines.
    pub fn lines(&self) -> u64 {
        self.0.borrow().lines
    }

    pub fn bytes(&self) -> u64 {
        self.0.borrow().bytes
    }

    pub fn digest(&self) -> Digest {
        Digest(*self.0.borrow().hasher.finalize().as_bytes())
    }

    /// Adds to the bytes read, for a file that is not read from start to end.
    pub fn add_bytes(&self, bytes: u64) {
        self.0.borrow_mut().bytes += bytes;
    }

    /// Adds the lines that end within `text`.
    pub fn add_lines(&self, text: &[u8]) {
        self.0.borrow_mut().lines += text.iter().filter(|byte| **byte == b'\n').count() as u64;
    }

    /// Adds a file to the digest of the source, for a file that is not read from start to end.
    pub fn hash_file(&self, path: &Path) -> Result<(), DataError> {
        let mut file = File::open(path).map_err(|e| DataError::read(path, e))?;
        let mut inner = self.0.borrow_mut();
        inner
            .hasher
            .update_reader(&mut file)
            .map_err(|e| DataError::read(path, e))?;
        Ok(())
    }

    /// Adds a notice, once for all files of a source.
    pub fn note(&self, notice: Notice) {
        let notices = &mut self.0.borrow_mut().notices;
        if !notices.contains(&notice) {
            notices.push(notice);
        }
    }

    /// Adds a notice that must be among those that are shown.
    pub fn note_first(&self, notice: Notice) {
        self.0.borrow_mut().notices.insert(0, notice);
    }

    pub fn notices(&self) -> Vec<Notice> {
        self.0.borrow().notices.clone()
    }

    /// Adds bytes that were read from a file.
    fn add(&self, bytes: &[u8]) {
        let mut inner = self.0.borrow_mut();
        inner.hasher.update(bytes);
        inner.bytes += bytes.len() as u64;
    }
}

/// A file whose bytes are counted and hashed as they are read.
pub(super) struct HashedFile {
    file: Box<dyn Read>,
    log: ImportLog,
}

impl HashedFile {
    pub fn open(path: &Path, log: ImportLog) -> Result<HashedFile, DataError> {
        let failed = |e| DataError::read(path, e);
        let lines = log.thinning().map(|thinning| thinning.lines(path));
        let file: Box<dyn Read> = match lines.transpose().map_err(failed)?.flatten() {
            Some(lines) => Box::new(Cursor::new(lines)),
            None => Box::new(File::open(path).map_err(failed)?),
        };
        Ok(HashedFile { file, log })
    }
}

impl Read for HashedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.log.add(&buffer[..count]);
        Ok(count)
    }
}

/// Adds the row of an error in a cell. Returns the error if it is another, or if `rows` is full.
fn add_skipped(
    rows: &mut Vec<SkippedRow>,
    error: DataError,
    text: impl FnOnce() -> String,
) -> Result<(), DataError> {
    match error {
        DataError::Cell(error) if rows.len() < SKIPPED_ROWS_MAX => {
            let text = text().chars().take(TEXT_MAX).collect();
            rows.push(SkippedRow {
                error: *error,
                text,
            });
            Ok(())
        }
        error => Err(error),
    }
}
