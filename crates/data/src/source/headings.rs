//! Matches the columns of the files of a source. All files have the columns of the first one, and
//! may have new ones.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use bonfire_spec::excerpt;

use super::{Heading, ImportLog, RowReader, SourceReader, check_column_count, files};
use crate::convert::join_names;
use crate::error::DataError;
use crate::notice::Notice;

/// The columns that the first file lacks, each with the first file that has it.
pub(super) type NewColumns = HashMap<String, PathBuf>;

impl SourceReader {
    /// The columns of a file, followed by those in the names of its folders. `None` if each row
    /// names its columns.
    pub(super) fn headings_of(&self, path: &Path, reader: &dyn RowReader) -> Option<Vec<Heading>> {
        let partitions = files::partitions(&self.path, path).into_iter();
        let added = partitions.map(|(name, _)| Heading::new(name, None));
        Some(reader.headings()?.iter().cloned().chain(added).collect())
    }

    /// Adds the new columns of the files that have not been opened yet to `all`.
    pub(super) fn add_new_columns(&self, all: &mut Vec<Heading>) -> Result<NewColumns, DataError> {
        let mut new_columns = NewColumns::new();
        let mut names: HashSet<String> = all.iter().map(|h| h.name.clone()).collect();
        for path in self.files.as_slice() {
            // Errors and notices are reported when the rows of the file are read.
            let log = ImportLog::new(self.log.skips_rows());
            let reader = self
                .open_reader(path, log)
                .ok()
                .flatten()
                .filter(|reader| !reader.is_empty());
            let headings = reader.and_then(|reader| self.headings_of(path, &*reader));
            for heading in headings.into_iter().flatten() {
                if names.insert(heading.name.clone()) {
                    let file = path.file_name().unwrap_or_default().to_string_lossy();
                    let text =
                        format!("new in {file}; the rows of files without it have missing values");
                    self.log.note(Notice::column(&heading.name, text));
                    new_columns.insert(heading.name.clone(), path.clone());
                    all.push(heading);
                }
            }
            check_column_count(path, all.len())?;
        }
        Ok(new_columns)
    }
}

/// Checks that a file has the columns of the first one, and no unknown ones.
///
/// Returns for each expected column its position in the file, or `None` for a new column that the
/// file lacks. The list is empty if the file has all columns in the same order.
///
/// - `new_columns`: `None` if they are refused.
pub(super) fn match_headings(
    path: &Path,
    headings: &[Heading],
    first_file: &Path,
    new_columns: Option<&NewColumns>,
    expected: &mut [Heading],
) -> Result<Vec<Option<usize>>, DataError> {
    let names = headings.iter().map(|heading| heading.name.as_str());
    let positions: HashMap<&str, usize> = names.zip(0..).collect();
    let mut order = Vec::with_capacity(expected.len());
    for column in expected.iter_mut() {
        let position = positions.get(column.name.as_str()).copied();
        let new_in = new_columns.and_then(|new| new.get(&column.name));
        if position.is_none() && new_in.is_none() {
            let problem = format!(
                "there is no column {:?}, which {} has; columns: {}",
                excerpt(&column.name),
                first_file.display(),
                join_names(headings.iter().map(|h| &h.name))
            );
            return Err(DataError::source(path, problem));
        }

        order.push(position);
        // A file in which a column is empty does not say the column's kind.
        match (column.kind, position.and_then(|at| headings[at].kind)) {
            (None, kind) => column.kind = kind,
            (Some(expected_kind), Some(kind)) if expected_kind != kind => {
                let problem = format!(
                    "column {} is {}, but in {} it is {}",
                    excerpt(&column.name),
                    kind.name(),
                    new_in.map_or(first_file, PathBuf::as_path).display(),
                    expected_kind.name()
                );
                return Err(DataError::source(path, problem));
            }
            _ => {}
        }
    }

    let used: HashSet<usize> = order.iter().flatten().copied().collect();
    if let Some(extra) = (0..headings.len()).find(|at| !used.contains(at)) {
        let name = excerpt(&headings[extra].name);
        let reason = new_columns.map_or(", and evolve is false", |_| "");
        let problem = format!("column {name:?} is not in {}{reason}", first_file.display());
        return Err(DataError::source(path, problem));
    }

    let is_same = order.iter().zip(0..).all(|(found, at)| *found == Some(at));
    Ok(if is_same { Vec::new() } else { order })
}
