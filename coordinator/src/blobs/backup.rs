//! Makes the copy of a data directory a consistent snapshot of the fleet, while a coordinator may
//! be running in that directory. The caller copies the files.
//!
//! Blobs in an object store are not copied. Instead, the backup writes a list of the blobs that the
//! object store must retain. A coordinator publishes this list by moving it to the object store.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_consensus::DiskLog;
use bonfire_domain::Cluster;
use bonfire_domain::model::metric::ReportBatch;
use bonfire_store::{Journal, LocalBlobs, journal};
use rusqlite::{Connection, ErrorCode};

use crate::app::{ClusterMachine, RunsEntries, RunsEntry};
use crate::blobs::references::References;
use crate::blobs::store::{retained_blobs, store_of};
use crate::config::data_dir::check_restore_finished;
use crate::config::error::{RunError, StartError};
use crate::replication::group::is_joined;
use crate::tracking::runs::{self, DATABASE, FILES};

/// How long to try to get a lock. The coordinator frees it only between two transactions or
/// deletions.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two tries to get a lock.
const LOCK_RETRY_PAUSE: Duration = Duration::from_micros(200);
/// How long to wait for a coordinator of a group to publish a list of retained blobs.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);
const PUBLISH_PAUSE: Duration = Duration::from_millis(50);

/// A backup in progress. No blob is deleted until the backup is finished or dropped.
#[derive(Debug)]
pub(crate) struct Backup {
    data: PathBuf,
    /// The name of the backup's list of retained blobs. `None` if the fleet has no object store,
    /// and once the list is written.
    list_name: Option<String>,
    _locks: Vec<File>,
}

impl Backup {
    /// # Errors
    /// The data directory cannot be written, lacks a part of the runs, or stays locked.
    pub(crate) fn begin(data: &Path) -> io::Result<Backup> {
        check_restore_finished(data).map_err(io::Error::other)?;
        let database = data.join("runs").join(DATABASE);
        if database.with_extension("incomplete").exists() {
            let text = "this coordinator is still copying the logged runs: try again later, or on another one";
            return Err(io::Error::other(text));
        }

        let folders = [data.join("blobs"), data.join("runs").join(FILES)];
        let locks = folders
            .iter()
            .filter_map(|dir| hold_deletions(dir).transpose());
        let backup = Backup {
            data: data.to_owned(),
            list_name: store_of(data)
                .map(|_| retained_blobs::new_name())
                .transpose()?,
            _locks: locks.collect::<io::Result<_>>()?,
        };

        if let Some(name) = &backup.list_name {
            retained_blobs::write(data, name, None).map_err(io::Error::other)?;
            backup.wait_until_published();
        }
        Ok(backup)
    }

    /// Copies the database of runs into the directory `copy`, in the state that the database has
    /// while `copy_log` runs. Writes to the database wait until `copy_log` returns.
    ///
    /// # Errors
    /// `copy_log` fails, or the database cannot be copied.
    pub(crate) fn copy_runs_with(
        &self,
        copy: &Path,
        copy_log: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let from = self.data.join("runs").join(DATABASE);
        if !from.exists() {
            return copy_log();
        }

        let reader = bonfire_records::open_reader(&from).map_err(io::Error::other)?;
        let write_lock = lock_database(&from)?;
        reader
            .execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema")
            .map_err(io::Error::other)?;
        copy_log()?;
        drop(write_lock);

        let to = copy.join("runs").join(DATABASE);
        reader
            .backup(
                rusqlite::MAIN_DB,
                to,
                None::<fn(rusqlite::backup::Progress)>,
            )
            .map_err(io::Error::other)
    }

    /// Makes the object store retain the blobs that the backup in `copy` refers to. Returns false
    /// if the other coordinators cannot see the list of these blobs yet.
    ///
    /// # Errors
    /// The list of the blobs cannot be written.
    pub(crate) fn finish(&mut self, copy: &Path, references: &References) -> io::Result<bool> {
        let Some(name) = &self.list_name else {
            return Ok(true);
        };
        for data in [copy, &self.data] {
            retained_blobs::write(data, name, Some(references)).map_err(io::Error::other)?;
        }
        self.list_name = None;
        Ok(self.wait_until_published())
    }

    /// Returns whether every coordinator that deletes blobs can see the lists of retained blobs. A
    /// standalone coordinator always can, because it also looks in its data directory.
    fn wait_until_published(&self) -> bool {
        let start = Instant::now();
        while is_joined(&self.data)
            && !retained_blobs::pending(&self.data).is_ok_and(|p| p.is_empty())
        {
            if start.elapsed() > PUBLISH_TIMEOUT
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
    /// A failed backup retains no blobs.
    fn drop(&mut self) {
        if let Some(name) = &self.list_name {
            // If this write fails, all blobs are retained for an hour.
            let _ = retained_blobs::write(&self.data, name, Some(&References::default()));
        }
    }
}

/// Blocks the deletion of blobs in a folder until the returned lock is dropped.
fn hold_deletions(dir: &Path) -> io::Result<Option<File>> {
    let start = Instant::now();
    loop {
        match LocalBlobs::hold_deletions(dir) {
            Ok(lock) => return Ok(lock),
            Err(_) if start.elapsed() < LOCK_TIMEOUT => std::thread::sleep(LOCK_RETRY_PAUSE),
            Err(_) => return Err(lock_timeout_error(dir)),
        }
    }
}

fn lock_timeout_error(path: &Path) -> io::Error {
    let path = path.display();
    let seconds = LOCK_TIMEOUT.as_secs();
    let text = format!(
        "{path} is still locked after {seconds} s: end the coordinator if it hangs, or wait until another backup has ended"
    );
    io::Error::new(io::ErrorKind::TimedOut, text)
}

/// Blocks other writers of a database until the returned connection is dropped.
fn lock_database(path: &Path) -> io::Result<Connection> {
    let connection = Connection::open(path).map_err(io::Error::other)?;
    let start = Instant::now();
    // SQLite's own pauses are too long to find a gap between the transactions of a busy
    // coordinator.
    connection
        .busy_timeout(Duration::ZERO)
        .map_err(io::Error::other)?;

    loop {
        match connection.execute_batch("BEGIN IMMEDIATE") {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => {
                if start.elapsed() > LOCK_TIMEOUT {
                    return Err(lock_timeout_error(path));
                }
                std::thread::sleep(LOCK_RETRY_PAUSE);
            }
            result => return result.map(|()| connection).map_err(io::Error::other),
        }
    }
}

/// The state after replaying the whole log of a directory that no coordinator uses.
pub(crate) struct Replayed {
    pub(crate) cluster: Cluster,
    /// The last index of the log.
    pub(crate) index: u64,
    /// The database of runs, with the changes from the log applied.
    pub(crate) db: Connection,
}

impl Replayed {
    pub(crate) fn references(&self) -> Result<References, StartError> {
        References::of(&self.cluster, &self.db).map_err(StartError::Runs)
    }
}

pub(crate) fn replay(data: &Path) -> Result<Replayed, StartError> {
    let (_, recovered) = DiskLog::open(&data.join("log")).map_err(StartError::Log)?;
    let (runs_entries, mut entries) = RunsEntries::new(Default::default());
    let mut machine = ClusterMachine::new(Some(runs_entries));
    let index = recovered
        .replay(&mut machine)
        .map_err(|e| RunError::Fatal(e.to_string()))?;
    if let Some((index, error)) = machine.unreadable() {
        let error = error.to_string();
        return Err(RunError::Entry { index, error }.into());
    }

    let mut changes = Vec::new();
    while let Ok(RunsEntry::Change { index, data }) = entries.try_recv() {
        changes.push((index, data));
    }
    let db = runs::open_with_changes(&data.join("runs"), &changes)?;
    let cluster = machine.cluster().clone();
    Ok(Replayed { cluster, index, db })
}

/// Removes the reports of attempts that the copied log does not know, because they began later. A
/// restored fleet reuses the numbers of these attempts, and would take the reports for its own.
pub(crate) fn drop_later_reports(
    dir: &Path,
    cluster: &Cluster,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let is_in_log = |batch: &&ReportBatch| {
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
        let logged_batches: Vec<&ReportBatch> = batches.iter().filter(is_in_log).collect();
        if logged_batches.len() < batches.len() {
            let mut journal = Journal::create(dir, number)?;
            if !logged_batches.is_empty() {
                journal.append(logged_batches)?;
            }
        }
    }
    Ok(())
}
