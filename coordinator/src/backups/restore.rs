//! Turns an unpacked backup into a fleet that is distinct from the original fleet (decision 0039),
//! and finds what the backup lacks.

use std::fs;
use std::path::Path;

use bonfire_consensus::{DiskLog, LogStore, SnapshotFile};
use bonfire_domain::messages::restore_mark::RestoreMark;
use bonfire_store::LocalBlobs;

use super::BEHIND;
use super::files::{BLOBS, RUNS_FILES};
use super::gaps::Gaps;
use crate::access::tokens::system_time;
use crate::app::SINGLE_NODE;
use crate::blobs::backup::{Replayed, replay};
use crate::blobs::store::{Area, restore_store};
use crate::config::data_dir::{DataDir, io_error};
use crate::config::error::{RunError, StartError};
use crate::peers::read_nodes;
use crate::replication::group::is_joined;

/// The result of [`restore_backup`].
#[derive(Debug)]
pub struct Restored {
    /// The address of the fleet's store, and the number of blobs that were copied there.
    pub store: Option<(String, u64)>,
    /// The restored coordinator must be started with `--join`.
    pub is_joined: bool,
    pub gaps: Gaps,
}

/// Finishes the restore of a backup that is unpacked in `data`. Blocks on the disk.
///
/// - `store`: the store that the fleet gets, by default the store that the fleet had.
/// - `progress`: receives the current activity, its number of finished steps, and its total number
///   of steps.
///
/// # Errors
/// The backup cannot be read, the prefix is in use, or the store cannot be used.
pub async fn restore_backup(
    data: &Path,
    store: Option<&str>,
    progress: impl FnMut(&'static str, u64, u64),
) -> Result<Restored, StartError> {
    let dir = DataDir::open(data)?;
    let mut state = replay(data)?;
    // The references are read before the attempts are ended. Ending attempts may release
    // checkpoints, and the store would then seem to have files that the backup does not know.
    let references = state.references()?;
    let stored = restore_store(&dir, &references, store, progress).await?;

    let mut gaps = Gaps::default();
    if let Ok(reason) = fs::read_to_string(data.join(BEHIND)) {
        gaps.add_behind(&reason);
        let _ = fs::remove_file(data.join(BEHIND)); // later backups do not copy it anyway
    }

    let blobs = LocalBlobs::open(&data.join(BLOBS))?;
    let files = LocalBlobs::open(&data.join(RUNS_FILES))?;
    let has_store = stored.is_some();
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

    if let Some(stored) = &stored {
        gaps.lacks.extend(
            stored
                .unreadable
                .iter()
                .map(|fault| format!("access to the store of the backup: {fault}")),
        );
        gaps.add_files(&state, &stored.missing, "")?;
        let remark = format!(
            " (gone from the store of the backup; only {} has it)",
            stored.address
        );
        gaps.add_files(&state, &stored.only_in_target, &remark)?;
    }

    begin_anew(&dir, &mut state)?;
    Ok(Restored {
        store: stored.map(|stored| (stored.address, stored.copied)),
        is_joined: is_joined(data),
        gaps,
    })
}

/// Gives the state a new restore mark, and starts a new log from that state.
fn begin_anew(dir: &DataDir, state: &mut Replayed) -> Result<(), StartError> {
    let random = getrandom::u32().map_err(|e| RunError::Fatal(e.to_string()))?;
    let now = system_time();
    let at = dir.last_time().unwrap_or(now);
    state.cluster.restore(RestoreMark(random.max(1)), at);
    let now_ms = i64::try_from(now.0).unwrap_or(0);
    bonfire_records::skip_experiment_ids(&state.db, now_ms).map_err(StartError::Runs)?;
    if is_joined(dir.path()) {
        // Start a new group, as `--anew` does. The restored coordinator has a different state, so
        // it must never follow the coordinators of the original fleet again.
        read_nodes(dir.path(), true)?;
    }

    let path = dir.log();
    fs::remove_dir_all(&path).map_err(|e| io_error(&path, e))?;
    let (mut log, _) = DiskLog::open(&path).map_err(StartError::Log)?;
    let snapshot = SnapshotFile::beginning(state.index, &[SINGLE_NODE], state.cluster.encode());
    log.store_snapshot(&snapshot).map_err(StartError::Log)
}
