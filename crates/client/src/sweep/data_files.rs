//! The sources in `data.files` of a spec: what is on this machine, in a bucket, or in the fleet.

use std::path::Path;

use bonfire_domain::admission::ROWS_AS_FILES;
use bonfire_domain::spec::{FileSource, Problem};
use bonfire_proto::client::Fleet;

use crate::Error;
use crate::sweep::spec_file::SpecFile;
use crate::sweep::submit::dataset_manifest;

/// Whether a source names a dataset in the fleet. That is a single word, if there is no such file
/// in `folder`.
pub fn is_registered(source: FileSource<'_>, folder: &Path) -> bool {
    let text = source.text;
    !(text.contains(['/', '*', '?']) || text.starts_with('.') || folder.join(text).exists())
}

/// Checks that the sources on this machine exist.
pub(super) fn check(file: &SpecFile) -> Result<(), Error> {
    let problem = |source: FileSource<'_>| {
        let path = file.folder().join(source.text);
        if source.text.contains("://") || is_registered(source, file.folder()) || path.exists() {
            return None;
        }
        let message = if source.text.contains(['*', '?']) {
            "cannot be a pattern: name the folder, and choose the files in the program".to_owned()
        } else {
            format!("there is no folder or file {}", path.display())
        };
        Some(Problem::at_path(source.key(), message))
    };
    let problems: Vec<Problem> = file.spec.file_sources().filter_map(problem).collect();
    problems.is_empty().ok_or_else(|| file.problems(problems))
}

/// Finds a source that names a dataset. Returns `NAME@` with the complete digest.
///
/// # Errors
/// The fleet has no such version, or it is a table, at the position in the spec.
pub async fn find(fleet: &Fleet, file: &SpecFile, source: FileSource<'_>) -> Result<String, Error> {
    let (name, version) = match source.text.split_once('@') {
        Some((name, version)) => (name, Some(version)),
        None => (source.text, None),
    };
    let manifest = dataset_manifest(fleet, file, &source.key(), name, version).await?;
    match manifest.tree {
        Some(_) => Ok(format!("{name}@{}", manifest.version.hex())),
        None => Err(file.problems(vec![Problem::at_path(source.key(), ROWS_AS_FILES)])),
    }
}
