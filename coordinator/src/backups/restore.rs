//! Turns an unpacked backup into a fleet that is distinct from the original fleet (decision 0039),
//! and finds what the backup lacks.

use std::fs;
use std::path::Path;

use bonfire_consensus::{DiskLog, LogStore, SnapshotFile};
use bonfire_domain::messages::restore_mark::RestoreMark;
use bonfire_store::LocalBlobs;

use super::LAG_REASON_FILE;
use super::files::{BLOBS, RUNS_FILES};
use super::gaps::Gaps;
use crate::access::tokens::system_time;
use crate::app::SINGLE_NODE;
use crate::blobs::backup::{Replayed, replay};
use crate::blobs::store::{Area, restore_store};
use crate::config::data_dir::{DataDir, io_error};
use crate::config::error::{RunError, StartError};
use crate::peers::read_or_start_group;
use crate::replication::group::is_joined;

/// The result of [`restore_backup`].
#[derive(Debug)]
pub struct Restored {
    /// The address of the fleet's object store, and the number of blobs that were copied there.
    pub store: Option<(String, u64)>,
    /// The restored coordinator must be started with `--join`.
    pub must_join: bool,
    pub gaps: Gaps,
}

/// Finishes the restore of a backup that is unpacked in `data`. Blocks on the disk.
///
/// - `store`: the address of the restored fleet's object store, by default that of the original.
/// - `progress`: receives the current activity, its number of finished steps, and its total number
///   of steps.
///
/// # Errors
/// The backup cannot be read, or the object store is in use by a fleet or cannot be used.
pub async fn restore_backup(
    data: &Path,
    store: Option<&str>,
    progress: impl FnMut(&'static str, u64, u64),
) -> Result<Restored, StartError> {
    let dir = DataDir::open(data)?;
    let mut state = replay(data)?;
    // The references are read before `start_new_log` ends the attempts. Ending attempts may release
    // checkpoints, and the object store would then seem to have files that the backup does not
    // know.
    let references = state.references()?;
    let restored_store = restore_store(&dir, &references, store, progress).await?;

    let mut gaps = Gaps::default();
    if let Ok(reason) = fs::read_to_string(data.join(LAG_REASON_FILE)) {
        gaps.add_missed_changes(&reason);
        let _ = fs::remove_file(data.join(LAG_REASON_FILE)); // later backups do not copy it anyway
    }

    let blobs = LocalBlobs::open(&data.join(BLOBS))?;
    let files = LocalBlobs::open(&data.join(RUNS_FILES))?;
    let has_store = restored_store.is_some();
    // Verifying reads all blobs. It runs on another thread, so that the command still notices
    // Ctrl-C.
    let verified = tokio::task::spawn_blocking(move || {
        references.missing_on_disk(has_store, |area, digest| {
            let local = if area == Area::Blobs { &blobs } else { &files };
            matches!(local.verify(digest), Ok(Some(_)))
        })
    });
    let missing = verified.await.map_err(|_| RunError::Panicked)?;
    gaps.add_files(&state, &missing, "")?;

    if let Some(restored_store) = &restored_store {
        if let Some(fault) = &restored_store.unreadable {
            gaps.lacks
                .push(format!("access to the store of the backup: {fault}"));
        }
        gaps.add_files(&state, &restored_store.missing, "")?;
        let remark = format!(
            " (gone from the store of the backup; only {} has it)",
            restored_store.address
        );
        gaps.add_files(&state, &restored_store.only_in_target, &remark)?;
    }

    start_new_log(&dir, &mut state)?;
    Ok(Restored {
        store: restored_store.map(|restored_store| (restored_store.address, restored_store.copied)),
        must_join: is_joined(data),
        gaps,
    })
}

/// Gives the state a new restore mark, and starts a new log from that state. The mark is a random
/// number that tells the restored fleet from the original.
fn start_new_log(dir: &DataDir, state: &mut Replayed) -> Result<(), StartError> {
    let random = getrandom::u32().map_err(|e| RunError::Fatal(e.to_string()))?;
    let now = system_time();
    let last_time = dir.last_time().unwrap_or(now);
    state.cluster.restore(RestoreMark(random.max(1)), last_time);
    let now_ms = i64::try_from(now.0).unwrap_or(0);
    bonfire_records::skip_experiment_ids(&state.db, now_ms).map_err(StartError::Runs)?;
    if is_joined(dir.path()) {
        // Start a new group, as `--anew` does. The restored coordinator has a different state, so
        // it must never follow the coordinators of the original fleet again.
        let starts_new_group = true;
        read_or_start_group(dir.path(), starts_new_group)?;
    }

    dir.convert()?;
    let path = dir.log();
    fs::remove_dir_all(&path).map_err(|e| io_error(&path, e))?;
    let (mut log, _) = DiskLog::open(&path).map_err(StartError::Log)?;
    let snapshot = SnapshotFile::beginning(state.index, &[SINGLE_NODE], state.cluster.encode());
    log.store_snapshot(&snapshot).map_err(StartError::Log)
}
