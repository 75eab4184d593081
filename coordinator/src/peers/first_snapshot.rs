//! The state with which a new log begins. Each change of the group of coordinators starts a new
//! log, of the next generation (decision 0025).
//!
//! - If a group has changed, the new log begins with the state at the end of the previous log.
//! - If a group is new, one of its coordinators may already have a log, because it ran alone before
//!   or was started with `--anew`. The new log then begins with that coordinator's state.
//! - If no coordinator has a log, the new log begins without a state. This is generation 0.
//!
//! A coordinator does not vote before it has the initial state, so every elected leader has that
//! state.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use bonfire_consensus::{DiskLog, LogStore, SnapshotFile, StateMachine};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::bootstrap::AuthorityFiles;
use super::requests::{get_bytes, get_json};
use super::runs_follower;
use crate::app::{ClusterMachine, MembershipChange, RunsEntries, RunsEntry};
use crate::config::data_dir::{LOG, TIME, io_error, write_private};
use crate::config::error::{RunError, StartError};
use crate::replication::group::{Coordinators, store_nodes};
use crate::server::disk::Disk;

/// The file with the generation, the last log index, and the state.
const STATE_FILE: &str = "beginning";
/// The directory with the log of the next generation, until that log replaces the current log.
const NEXT_LOG: &str = "log.next";

/// Stores the state at the end of this coordinator's log. Returns the change of the group that has
/// ended the log, if there is one.
///
/// - `generation`: the generation that will begin with this state. Ignored if a change of the group
///   has ended the log, because the change names the generation.
///
/// # Errors
/// The log cannot be read, or the disk is full.
pub(super) async fn save(
    disk: &Disk,
    generation: u64,
) -> Result<Option<MembershipChange>, StartError> {
    convert(disk).await?;
    let (_, last) = disk.runs.progress();
    let (runs_entries, mut entries) = RunsEntries::new(last);
    let data = disk.data.path().to_path_buf();
    // The runs database may be ahead of the log, as in backups of earlier versions. It skips all
    // entries up to the last index that it has stored. So the new log must begin after that index.
    let last_in_database = disk.runs.last_entry().await.map_err(StartError::Runs)?;

    let change = tokio::task::spawn_blocking(move || -> Result<_, StartError> {
        let (_, recovered) = DiskLog::open(&data.join(LOG)).map_err(StartError::Log)?;
        let mut machine = ClusterMachine::new(Some(runs_entries));
        let last = recovered
            .replay(&mut machine)
            .map_err(|e| RunError::Fatal(e.to_string()))?;
        if let Some((index, error)) = machine.unreadable() {
            let error = error.to_string();
            return Err(RunError::Entry { index, error }.into());
        }

        let last_change = machine.change();
        let mut bytes = BytesMut::new();
        bytes.put_u64(last_change.map_or(generation, |(_, change)| change.generation));
        bytes.put_u64(last_change.map_or(last.max(last_in_database), |(index, _)| index));
        bytes.put_slice(&machine.capture()());
        write_private(&data.join(STATE_FILE), &bytes)?;
        Ok(last_change.map(|(_, change)| change.clone()))
    })
    .await
    .map_err(|_| RunError::Panicked)??;

    // Replaying has collected the log's changes of the runs database. The next log will not contain
    // them, so they are applied now.
    while let Ok(RunsEntry::Change { index, data }) = entries.try_recv() {
        disk.runs.apply_entry(index, &data).await;
    }

    disk.runs.catch_up().await;
    Ok(change)
}

async fn convert(disk: &Disk) -> Result<(), StartError> {
    let data = Arc::clone(&disk.data);
    let converted = tokio::task::spawn_blocking(move || data.convert()).await;
    converted.map_err(|_| RunError::Panicked)?
}

/// Reads the state with which a generation began: 8 bytes with the last log index, then the encoded
/// cluster. Blocks on the disk.
pub(super) fn read(data: &Path, generation: u64) -> Result<Bytes, StartError> {
    let path = data.join(STATE_FILE);
    let mut bytes = Bytes::from(fs::read(&path).map_err(|e| io_error(&path, e))?);
    if bytes.len() < 16 || bytes.get_u64() != generation {
        let text = format!(
            "{} is incomplete, or not the state with which generation {generation} of the group began: restart this coordinator",
            path.display()
        );
        return Err(RunError::Fatal(text).into());
    }
    Ok(bytes)
}

/// Copies the state with which a generation began, and the database of runs, from another
/// coordinator.
async fn fetch_from(disk: &Disk, from: &str, generation: u64) -> Result<(), String> {
    let data = disk.data.path();
    let token = &disk.tokens.fleet();
    runs_follower::copy_database(&disk.runs, from, token).await?;

    let authority: AuthorityFiles = get_json(from, token, "/v1/peers/authority").await?;
    if let Some(time) = authority.time {
        write_private(&data.join(TIME), time.as_bytes()).map_err(|e| e.to_string())?;
    }

    let state = get_bytes(from, token, &format!("/v1/peers/state/{generation}")).await?;
    let mut bytes = BytesMut::new();
    bytes.put_u64(generation);
    bytes.put_slice(&state);
    write_private(&data.join(STATE_FILE), &bytes).map_err(|e| e.to_string())
}

/// Enters a new generation. A crash leaves this coordinator in either the old or the new
/// generation, never in between.
///
/// - `from`: the address of a coordinator from which to copy the state. `None` if the state is
///   already stored here.
///
/// # Errors
/// The other coordinator does not respond, or the disk cannot be written.
pub(super) async fn enter_generation(
    disk: &Disk,
    nodes: &Coordinators,
    from: Option<&str>,
) -> Result<(), String> {
    convert(disk).await.map_err(|e| e.to_string())?;
    if let Some(from) = from {
        fetch_from(disk, from, nodes.generation)
            .await
            .map_err(|e| format!("{from} ({e})"))?;
    }

    let data = disk.data.path().to_path_buf();
    let nodes = nodes.clone();
    let result = tokio::task::spawn_blocking(move || {
        let mut state = read(&data, nodes.generation)?;
        let index = state.get_u64();
        let voters: Vec<u64> = nodes.addresses.keys().copied().collect();

        // A previous try may have left the directory behind.
        let _ = fs::remove_dir_all(data.join(NEXT_LOG));
        let (mut log, _) = DiskLog::open(&data.join(NEXT_LOG)).map_err(StartError::Log)?;
        let snapshot = SnapshotFile::beginning(index, &voters, state.to_vec());
        log.store_snapshot(&snapshot).map_err(StartError::Log)?;
        drop(log);

        let nodes = Coordinators {
            has_next_log: true,
            ..nodes
        };
        store_nodes(&data, &nodes)?;
        replace_log(&data, nodes)
    })
    .await
    .map_err(|e| e.to_string())?;
    result.map(drop).map_err(|e| e.to_string())
}

/// Replaces the current log by the log of the next generation, if that log is complete. Returns the
/// group as it is now stored.
pub(super) fn replace_log(
    data: &Path,
    mut nodes: Coordinators,
) -> Result<Coordinators, StartError> {
    if nodes.has_next_log {
        let log = data.join(LOG);
        let next = data.join(NEXT_LOG);
        if next.exists() {
            if log.exists() {
                fs::remove_dir_all(&log).map_err(|e| io_error(&log, e))?;
            }
            fs::rename(&next, &log).map_err(|e| io_error(&log, e))?;
        }
        nodes.has_next_log = false;
        store_nodes(data, &nodes)?;
    }
    Ok(nodes)
}
