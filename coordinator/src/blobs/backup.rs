//! Makes a copy of a data directory one moment of the fleet, while a coordinator may run in it. The caller copies the files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_consensus::DiskLog;
use bonfire_domain::Cluster;
use bonfire_domain::metric::ReportBatch;
use bonfire_store::{Journal, LocalBlobs, journal};
use rusqlite::{Connection, ErrorCode};

use crate::app::{ClusterMachine, RunsEntries, RunsEntry};
use crate::blobs::references::References;
use crate::blobs::store::{kept, store_of};
use crate::config::data_dir::check_restore_finished;
use crate::config::error::{RunError, StartError};
use crate::replication::group::is_joined;
use crate::tracking::runs::{self, DATABASE, FILES};

/// How long to try to get between two transactions of the coordinator, and the pause between two attempts.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(60);
const FREEZE_PAUSE: Duration = Duration::from_micros(200);
/// How long to wait until one of several coordinators has moved a list to the store.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// A backup that is being made. No blob is deleted until it is finished or dropped.
#[derive(Debug)]
pub struct Backup {
    data: PathBuf,
    /// The name of its list of blobs, if the fleet has a store and the list is not written yet.
    name: Option<String>,
    _locks: Vec<File>,
}

/// What may keep a backup from being restored whole.
#[derive(Debug, Default)]
pub struct BackupGaps {
    /// Number of blobs that it names, but that this coordinator does not have on its disk.
    pub missing: usize,
    /// The other coordinators do not know yet that they must keep its blobs in the store.
    pub is_unannounced: bool,
}

impl Backup {
    /// # Errors
    /// The data directory cannot be written, or lacks a part of the runs.
    pub fn begin(data: &Path) -> io::Result<Backup> {
        check_restore_finished(data).map_err(io::Error::other)?;
        let database = data.join("runs").join(DATABASE);
        if database.with_extension("incomplete").exists() {
            let text =
                "this coordinator is still copying the logged runs: make the backup on the leader";
            return Err(io::Error::other(text));
        }
        let folders = [data.join("blobs"), data.join("runs").join(FILES)];
        let locks = folders
            .iter()
            .filter_map(|dir| LocalBlobs::hold_deletions(dir));
        let backup = Backup {
            data: data.to_owned(),
            name: store_of(data).map(|_| kept::new_name()).transpose()?,
            _locks: locks.collect(),
        };
        if let Some(name) = &backup.name {
            kept::write(data, name, None).map_err(io::Error::other)?;
            backup.wait_until_published();
        }
        Ok(backup)
    }

    /// Copies the database of runs into the directory `copy`, as it is while `copy_log` runs. Changes of runs wait for that long.
    ///
    /// # Errors
    /// Those of `copy_log`, or the database cannot be copied.
    pub fn copy_runs_with(
        &self,
        copy: &Path,
        copy_log: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let from = self.data.join("runs").join(DATABASE);
        if !from.exists() {
            return copy_log();
        }
        let reader = bonfire_records::open_reader(&from).map_err(io::Error::other)?;
        let frozen = freeze(&from).map_err(io::Error::other)?;
        let begun = reader.execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema");
        begun.map_err(io::Error::other)?;
        copy_log()?;
        drop(frozen);
        let to = copy.join("runs").join(DATABASE);
        let copied = reader.backup(
            rusqlite::MAIN_DB,
            to,
            None::<fn(rusqlite::backup::Progress)>,
        );
        copied.map_err(io::Error::other)
    }

    /// Brings the database and the metrics in `copy` to the end of its log, and keeps the blobs in the store that it names.
    ///
    /// # Errors
    /// The copy cannot be read. That may happen if the log grew past the place that was being copied, so the caller copies it again.
    pub fn finish(&mut self, copy: &Path) -> io::Result<BackupGaps> {
        let (cluster, references) = replay(copy).map_err(io::Error::other)?;
        drop_later_reports(&copy.join("tracker"), &cluster).map_err(io::Error::other)?;
        let lacks = |folder: &str, digest: &bonfire_domain::Digest| {
            !copy.join(folder).join(digest.hex()).exists()
        };
        let mut gaps = BackupGaps::default();
        gaps.missing += references
            .segments
            .iter()
            .filter(|d| lacks("blobs", d))
            .count();
        let Some(name) = &self.name else {
            gaps.missing += references
                .blobs
                .iter()
                .filter(|d| lacks("blobs", d))
                .count();
            gaps.missing += references
                .files
                .iter()
                .filter(|d| lacks("runs/files", d))
                .count();
            return Ok(gaps);
        };
        for data in [copy, &self.data] {
            kept::write(data, name, Some(&references)).map_err(io::Error::other)?;
        }
        self.name = None;
        gaps.is_unannounced = !self.wait_until_published();
        Ok(gaps)
    }

    /// Returns whether each coordinator that deletes blobs sees the lists. A single one also looks in its data directory.
    fn wait_until_published(&self) -> bool {
        let began = Instant::now();
        while is_joined(&self.data) && !kept::pending(&self.data).is_ok_and(|p| p.is_empty()) {
            if began.elapsed() > PUBLISH_TIMEOUT
                || !self.data.join(crate::config::data_dir::ADDRESS).exists()
            {
                return false;
            }
            std::thread::sleep(PUBLISH_PAUSE);
        }
        true
    }
}

impl Drop for Backup {
    /// A backup that has failed keeps nothing.
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // If this fails, everything is kept for an hour.
            let _ = kept::write(&self.data, name, Some(&References::default()));
        }
    }
}

/// Keeps others from writing to a database until the result is dropped.
fn freeze(path: &Path) -> rusqlite::Result<Connection> {
    let (connection, began) = (Connection::open(path)?, Instant::now());
    // SQLite's own pauses are too long to find a gap between the transactions of a busy coordinator.
    connection.busy_timeout(Duration::ZERO)?;
    loop {
        match connection.execute_batch("BEGIN IMMEDIATE") {
            Err(error)
                if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
                    && began.elapsed() < FREEZE_TIMEOUT =>
            {
                std::thread::sleep(FREEZE_PAUSE);
            }
            begun => return begun.map(|()| connection),
        }
    }
}

/// The state at the end of the log of a directory that no coordinator uses, and its references. Applies the changes of runs in the log to
/// the database.
pub(crate) fn replay(data: &Path) -> Result<(Cluster, References), StartError> {
    let (_, recovered) = DiskLog::open(&data.join("log")).map_err(StartError::Log)?;
    let (runs_entries, mut entries) = RunsEntries::new(Default::default());
    let mut machine = ClusterMachine::new(Some(runs_entries));
    let replayed = recovered.replay(&mut machine);
    replayed.map_err(|e| RunError::Fatal(e.to_string()))?;
    if let Some((index, error)) = machine.unreadable() {
        let error = error.to_string();
        return Err(RunError::Entry { index, error }.into());
    }
    let mut changes = Vec::new();
    while let Ok(RunsEntry::Change { index, data }) = entries.try_recv() {
        changes.push((index, data));
    }
    let db = runs::open_with_changes(&data.join("runs"), &changes)?;
    let references = References::of(machine.cluster(), &db).map_err(StartError::Runs)?;
    Ok((machine.cluster().clone(), references))
}

/// Removes the reports of attempts that began after the end of the log. A restored fleet uses their numbers again.
fn drop_later_reports(
    dir: &Path,
    cluster: &Cluster,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let is_known = |batch: &&ReportBatch| {
        cluster.trial(batch.trial).is_some_and(|trial| {
            let mut attempts = trial.history.iter().map(|record| record.attempt);
            batch.attempt <= trial.attempt || attempts.any(|attempt| batch.attempt <= attempt)
        })
    };
    for entry in fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()? {
        let Some(number) = journal::parse_name(&entry.file_name().to_string_lossy()) else {
            continue;
        };
        let (_, batches) = Journal::open(dir, number)?;
        let known: Vec<&ReportBatch> = batches.iter().filter(is_known).collect();
        if known.len() < batches.len() {
            let mut journal = Journal::create(dir, number)?;
            if !known.is_empty() {
                journal.append(known)?;
            }
        }
    }
    Ok(())
}
