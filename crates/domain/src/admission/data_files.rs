//! Checks `data.files` of a submitted spec against the datasets of the fleet.

use crate::cluster::Library;
use crate::spec::{FileSource, Problem, Spec};

/// The message for a source in `data.files` that is a table.
pub const ROWS_AS_FILES: &str = "is a dataset of converted rows: name it in data.dataset, or add its source with bonfire dataset add --as-files";

/// Returns a problem for each source that is not a stored dataset version of unchanged files.
pub fn data_files_problems(spec: &Spec, library: &Library) -> Vec<Problem> {
    let problem = |source: FileSource<'_>| {
        let message = match source
            .version()
            .and_then(|version| library.version(version))
        {
            Some(manifest) if manifest.tree.is_some() => return None,
            Some(_) => ROWS_AS_FILES,
            None => "names no version of a dataset in the fleet",
        };
        Some(Problem::at_path(source.key(), message))
    };
    spec.file_sources().filter_map(problem).collect()
}
