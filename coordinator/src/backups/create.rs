//! Writes a data directory into a single file, even while its coordinator runs.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_store::ownership::privacy::protect_file;
use bonfire_store::{AtomicFile, LocalBlobs};

use super::LAG_REASON_FILE;
use super::files::{self, BLOBS, RUNS_FILES, TRACKER, TRIES_MAX};
use super::gaps::Gaps;
use crate::blobs::backup::{Backup, Replayed, drop_later_reports, replay};
use crate::blobs::references::References;
use crate::blobs::store::{Area, lost_in_store, store_of};
use crate::peers::catch_up;
use crate::replication::group::has_others;
use crate::tracking::tracker::merge;

/// How long to wait for the next missing blob while the coordinator is still copying blobs from the
/// other coordinators.
const BLOB_TIMEOUT: Duration = Duration::from_secs(30);
const BLOB_PAUSE: Duration = Duration::from_millis(500);

/// The result of [`create_backup`].
#[derive(Debug)]
pub struct Created {
    /// The file that was written.
    pub file: PathBuf,
    pub gaps: Gaps,
    /// The other coordinators do not know yet that they must retain the backup's blobs in the
    /// object store.
    pub is_unannounced: bool,
    /// Why the object store could not be checked for missing files. This does not count among the
    /// `gaps`, because a backup must work without credentials for the object store.
    pub store_problem: Option<String>,
    /// The sources of datasets that are read in place. No backup contains their files.
    pub in_place: BTreeSet<String>,
}

/// Writes the backup, even if the backup is incomplete: it may be all that is left of a fleet.
/// An incomplete backup does not replace an existing file, but is written beside it. Blocks on disk
/// I/O.
///
/// - `scratch`: an empty folder on the disk of `data`, so that blobs can be hard-linked.
/// - `step`: receives each step as it begins, so that users can see what takes long.
///
/// # Errors
/// The data directory cannot be read, or the file cannot be written.
pub async fn create_backup(
    data: &Path,
    scratch: &Path,
    file: &Path,
    step: impl Fn(&'static str),
) -> io::Result<Created> {
    let mut file = file.to_owned();
    let mut output = create_output(&file)?;
    step("waiting for the coordinator to answer, and to catch up with the others");
    let caught_up = catch_up(data).await;

    step("waiting for the coordinator to stop deleting files");
    let copy = scratch.join("data");
    let mut backup = Backup::begin(data)?;

    step("waiting for the lock of the database of runs, and copying it and the log");
    let state = copy_snapshot(&backup, data, &copy)?;
    let references = state.references().map_err(io::Error::other)?;
    let may_receive_more = has_others(data) && caught_up.is_ok();

    step("checking that no file is missing");
    let mut missing = wait_for_blobs(data, &copy, &references, may_receive_more).await?;

    let mut store_problem = None;
    if let Some(address) = store_of(data) {
        match lost_in_store(&address, &references).await {
            Ok(lost) => lost.for_each(|(area, digest)| missing.insert(area, digest)),
            Err(fault) => store_problem = Some(fault.to_string()),
        }
    }

    let mut gaps = Gaps::default();
    let tracker = copy.join(TRACKER);
    match caught_up {
        // Nothing is merged if a segment is missing, because merging reads all segments.
        Ok(reports) if reports.is_empty() || !missing.segments.is_empty() => {}
        Ok(reports) => {
            let blobs = LocalBlobs::open(&copy.join(BLOBS)).map_err(io::Error::other)?;
            merge(&tracker, &blobs, &state.cluster, reports).map_err(io::Error::other)?;
            drop_later_reports(&tracker, &state.cluster).map_err(io::Error::other)?;
        }
        Err(reason) => {
            gaps.add_missed_changes(&reason.to_string());
            fs::write(copy.join(LAG_REASON_FILE), reason.to_string())?;
        }
    }

    gaps.add_files(&state, &missing, "")
        .map_err(io::Error::other)?;

    let library = state.cluster.library();
    let in_place = library
        .datasets()
        .values()
        .flatten()
        .filter_map(|version| library.version(*version))
        .filter_map(|manifest| manifest.tree?.place.and(Some(manifest.source)))
        .collect();
    drop(state); // closes the database

    step("waiting for the coordinator to tell the store which files to keep");
    let is_unannounced = !backup.finish(&copy, &references)?;
    drop(backup); // deletions may go on
    step("writing the backup");
    if !gaps.lacks.is_empty() && file.exists() {
        file.as_mut_os_string().push(".incomplete");
        output = create_output(&file)?;
    }
    files::write(&copy, output)?;

    Ok(Created {
        file,
        gaps,
        is_unannounced,
        store_problem,
        in_place,
    })
}

/// A backup has the fleet's token, so neither other accounts nor git may get it.
fn create_output(file: &Path) -> io::Result<AtomicFile> {
    let output = AtomicFile::create_private(file)?;
    let (target, _) = AtomicFile::target(file)?;
    protect_file(&target)?;
    Ok(output)
}

/// Copies a consistent snapshot of `data` to the folder `copy`. Retries on failure, because the
/// copy is unreadable if the log grew past the position that was being copied.
fn copy_snapshot(backup: &Backup, data: &Path, copy: &Path) -> io::Result<Replayed> {
    let mut tries = 1;
    loop {
        let copied = files::copy_files(backup, data, copy).and_then(|()| {
            let state = replay(copy).map_err(io::Error::other)?;
            drop_later_reports(&copy.join(TRACKER), &state.cluster).map_err(io::Error::other)?;
            Ok(state)
        });
        match copied {
            // A coordinator that hangs keeps its lock, so another try would time out, too.
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
            Err(_) if tries < TRIES_MAX => tries += 1,
            result => return result,
        }
        fs::remove_dir_all(copy)?;
    }
}

/// Returns the blobs that `copy` still lacks after waiting.
///
/// `may_receive_more` says that the coordinator is in a group. A blob is acknowledged when a
/// majority has it, so this coordinator may still be copying the blob.
async fn wait_for_blobs(
    data: &Path,
    copy: &Path,
    references: &References,
    may_receive_more: bool,
) -> io::Result<References> {
    let has_store = store_of(data).is_some();
    let mut fewest_missing = usize::MAX;
    let mut last_progress = Instant::now();
    loop {
        let missing = references.missing_on_disk(has_store, |area, digest| {
            let folder = if area == Area::Blobs {
                BLOBS
            } else {
                RUNS_FILES
            };
            copy.join(folder).join(digest.hex()).exists()
        });

        if missing.count() < fewest_missing {
            fewest_missing = missing.count();
            last_progress = Instant::now();
        }
        if fewest_missing == 0 || !may_receive_more || last_progress.elapsed() > BLOB_TIMEOUT {
            return Ok(missing);
        }
        tokio::time::sleep(BLOB_PAUSE).await;
        files::link_all(data, copy)?;
    }
}
