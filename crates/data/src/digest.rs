//! Computes the digest of a source without parsing its rows, to find out whether it has changed.

use std::path::Path;

use bonfire_spec::Digest;

use crate::error::DataError;
use crate::source::{Format, ImageFiles, ImportLog, find_files};

/// The digest of a source's bytes, as stored in `source_digest` of the manifest.
///
/// # Errors
/// The source does not exist, or a file cannot be read.
pub fn source_digest(source: &Path) -> Result<Digest, DataError> {
    let files = find_files(source, false, &mut |_| true)?;
    if files.format == Format::Images {
        return ImageFiles::new(source, files.paths).digest(&mut |_| true);
    }
    let log = ImportLog::default();
    for file in &files.paths {
        log.hash_file(file)?;
    }
    Ok(log.digest())
}
