//! Errors about data, with the file, row and column.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_spec::excerpt;

/// Why rows could not be read, prepared or written.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// A problem with the whole source: its header, its format, or no rows.
    #[error("{}: {problem}", path.display())]
    Source { path: PathBuf, problem: String },
    /// The user chose a kind that a column cannot have.
    #[error("{}: types: {problem}", path.display())]
    Types { path: PathBuf, problem: String },
    /// A problem with one row or value.
    #[error("{0}")]
    Cell(Box<CellError>),
    /// Invalid rows may be skipped, but no row is valid.
    #[error("{}: no row can be read; the first error: {}", path.display(), rows.first().map_or_else(String::new, |row| row.error.to_string()))]
    Unreadable {
        path: PathBuf,
        rows: Vec<SkippedRow>,
    },
    /// The request does not fit the data.
    #[error("{problem}")]
    Request { problem: String },
    /// A stored file does not match its manifest.
    #[error("{}: damaged: {problem}", path.display())]
    Damaged { path: PathBuf, problem: String },
    /// Prepared rows that are not on this machine cannot be read.
    #[error("cannot download rows: {0}")]
    Download(io::Error),
    #[error("cancelled")]
    Cancelled,
}

/// A position in a source or a dataset, and the problem there.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CellError {
    /// The source file; `None` for a row of a dataset version.
    pub file: Option<PathBuf>,
    /// Line in the file, from 1, for formats with lines.
    pub line: Option<u64>,
    /// Data row, from 1, counted in the file or in the dataset version.
    pub row: u64,
    pub column: Option<String>,
    pub problem: String,
}

/// An invalid row that was skipped.
#[derive(Debug, PartialEq, Eq)]
pub struct SkippedRow {
    pub error: CellError,
    /// The row as written in the file, or its values as JSON.
    pub text: String,
}

impl fmt::Display for CellError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(f, "{}: ", file.display())?;
        }
        if let Some(line) = self.line {
            write!(f, "line {line}, ")?;
        }
        write!(f, "row {}", self.row)?;
        if let Some(column) = &self.column {
            write!(f, ", column {}", excerpt(column))?;
        }
        write!(f, ": {}", self.problem)
    }
}

impl DataError {
    /// Whether the user has to act, because the source or the request is wrong. Otherwise the
    /// machine is at fault.
    pub fn is_user_error(&self) -> bool {
        match self {
            DataError::Source { .. }
            | DataError::Types { .. }
            | DataError::Cell(_)
            | DataError::Unreadable { .. }
            | DataError::Request { .. } => true,
            DataError::Read { source, .. } => source.kind() == io::ErrorKind::NotFound,
            DataError::Write { .. }
            | DataError::Damaged { .. }
            | DataError::Download(_)
            | DataError::Cancelled => false,
        }
    }

    pub(crate) fn read(path: &Path, source: io::Error) -> DataError {
        let path = path.to_owned();
        DataError::Read { path, source }
    }

    pub(crate) fn write(path: &Path, source: impl Into<io::Error>) -> DataError {
        let path = path.to_owned();
        let source = source.into();
        DataError::Write { path, source }
    }

    pub(crate) fn source(path: &Path, problem: impl Into<String>) -> DataError {
        let path = path.to_owned();
        let problem = problem.into();
        DataError::Source { path, problem }
    }

    pub(crate) fn types(path: &Path, problem: impl Into<String>) -> DataError {
        let path = path.to_owned();
        let problem = problem.into();
        DataError::Types { path, problem }
    }

    pub(crate) fn request(problem: impl Into<String>) -> DataError {
        let problem = problem.into();
        DataError::Request { problem }
    }

    /// Names the file of a row, unless the error already names one.
    pub(crate) fn in_file(self, file: &Path) -> DataError {
        match self {
            DataError::Cell(mut cell) => {
                cell.file.get_or_insert_with(|| file.to_owned());
                DataError::Cell(cell)
            }
            other => other,
        }
    }

    pub(crate) fn damaged(path: &Path, problem: impl fmt::Display) -> DataError {
        let path = path.to_owned();
        let problem = problem.to_string();
        DataError::Damaged { path, problem }
    }

    /// A row or value of a file. `line` and `row` count from 1.
    pub(crate) fn at(
        file: &Path,
        line: Option<u64>,
        row: u64,
        column: Option<&str>,
        problem: impl Into<String>,
    ) -> DataError {
        DataError::Cell(Box::new(CellError {
            file: Some(file.to_owned()),
            line,
            row,
            column: column.map(str::to_owned),
            problem: problem.into(),
        }))
    }

    /// A value of a dataset version. `row` counts from 0; the message counts from 1.
    pub(crate) fn value(row: u64, column: &str, problem: impl Into<String>) -> DataError {
        DataError::Cell(Box::new(CellError {
            row: row + 1,
            column: Some(column.to_owned()),
            problem: problem.into(),
            ..CellError::default()
        }))
    }
}

/// The I/O error inside a Parquet error, so that a full disk can be recognised.
pub(crate) fn io_error(error: parquet::errors::ParquetError) -> io::Error {
    match error {
        parquet::errors::ParquetError::External(inner) => match inner.downcast::<io::Error>() {
            Ok(error) => *error,
            Err(inner) => io::Error::other(inner),
        },
        other => io::Error::other(other),
    }
}
