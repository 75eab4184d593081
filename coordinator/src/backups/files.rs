//! Copies the files of a data directory while a coordinator may write to them, and packs them.
//!
//! While deletions are blocked, the log and the database of runs are copied as one consistent
//! snapshot. Metrics and blobs are copied afterwards, so that the copy has everything that the log
//! and the database refer to. Blobs are also hard-linked beforehand, because a coordinator of an
//! earlier version does not pause its deletions.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use bonfire_store::AtomicFile;

use crate::blobs::backup::Backup;
use crate::blobs::store::STORE_FILE;
use crate::config::data_dir::LOG;
use crate::replication::group;

/// Files of the data directory that are part of a backup. Other files describe the running
/// coordinator, or are written again when the copy is started.
const FILES: [&str; 8] = [
    "format",
    "token",
    "tokens.json",
    "authority.pem",
    "authority.key",
    "time",
    group::FILE,
    STORE_FILE,
];
pub(super) const TRACKER: &str = "tracker";
pub(super) const BLOBS: &str = "blobs";
/// Files of runs, in a folder like [`BLOBS`].
pub(super) const RUNS_FILES: &str = "runs/files";
/// An empty file that is reserved for the log.
const SPARE: &str = "spare.log";
/// Extension of files that are written at a clean shutdown. These files would not match a copy that
/// is made while the coordinator runs.
const SHUTDOWN_EXTENSION: &str = "note";
/// Extension of incomplete uploads.
const UPLOAD_EXTENSION: &str = "part";
/// Maximum number of attempts to copy a folder whose files change.
pub(super) const TRIES_MAX: u32 = 10;
const ZSTD_LEVEL: i32 = 1;

pub(super) fn copy_files(backup: &Backup, data: &Path, copy: &Path) -> io::Result<()> {
    for folder in [LOG, TRACKER, BLOBS, RUNS_FILES] {
        fs::create_dir_all(copy.join(folder))?;
    }
    link_all(data, copy)?;

    let journals = names(&data.join(TRACKER))?;
    backup.copy_runs_with(copy, || copy_growing(&data.join(LOG), &copy.join(LOG)))?;
    copy_growing(&data.join(TRACKER), &copy.join(TRACKER))?;
    // A journal that is gone has become a segment. The copied log may not know that segment, so
    // the backup would lack its metrics.
    if !journals.is_subset(&names(&copy.join(TRACKER))?) {
        return Err(keeps_changing(&data.join(TRACKER)));
    }

    link_all(data, copy)?;
    for name in FILES.iter().filter(|name| data.join(name).exists()) {
        fs::copy(data.join(name), copy.join(name))?;
    }
    Ok(())
}

/// Adds the blobs that `copy` does not have yet.
pub(super) fn link_all(data: &Path, copy: &Path) -> io::Result<()> {
    for folder in [BLOBS, RUNS_FILES] {
        if data.join(folder).exists() {
            link_blobs(&data.join(folder), &copy.join(folder))?;
        }
    }
    Ok(())
}

/// Packs a folder into a file with a checksum.
pub(super) fn write(copy: &Path, output: AtomicFile) -> io::Result<()> {
    let mut encoder = zstd::Encoder::new(output, ZSTD_LEVEL)?;
    encoder.include_checksum(true)?;
    let mut archive = tar::Builder::new(encoder);
    // Otherwise a file without blocks, as small files are on some file systems, becomes zeros.
    archive.sparse(false);
    archive.append_dir_all(".", copy)?;
    let mut output = archive.into_inner()?.finish()?;
    output.flush()?;
    output.finish()
}

/// Names of the files in a folder that are part of a backup.
fn names(folder: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let extension = name.rsplit('.').next().unwrap_or_default();
        if entry.file_type()?.is_file()
            && name != SPARE
            && extension != SHUTDOWN_EXTENSION
            && extension != UPLOAD_EXTENSION
        {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Hard-links blobs, which never change, if the file system supports it. Copies the blobs
/// otherwise.
fn link_blobs(from: &Path, to: &Path) -> io::Result<()> {
    for name in names(from)? {
        let source = from.join(&name);
        let target = to.join(&name);
        if target.exists() {
            continue;
        }
        let linked =
            fs::hard_link(&source, &target).or_else(|_| fs::copy(&source, &target).map(drop));
        match linked {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {} // a blob that was deleted meanwhile is not needed
        }
    }
    Ok(())
}

/// Copies files that another process appends to. Starts again if a file was added or removed in the
/// meantime.
fn copy_growing(from: &Path, to: &Path) -> io::Result<()> {
    for _ in 0..TRIES_MAX {
        let names_before = names(from)?;
        let copied = names_before
            .iter()
            .try_for_each(|name| fs::copy(from.join(name), to.join(name)).map(drop));
        let is_deleted = copied
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        if !is_deleted {
            copied?;
            if names(from)? == names_before {
                return Ok(());
            }
        }
        fs::remove_dir_all(to)?;
        fs::create_dir(to)?;
    }
    Err(keeps_changing(from))
}

fn keeps_changing(folder: &Path) -> io::Error {
    io::Error::other(format!(
        "the files in {} keep changing: try again later, or stop the coordinator for the backup",
        folder.display()
    ))
}
