//! The SQLite database of MLflow runs. One thread writes to the database, and other threads read
//! it. With several coordinators, each change first goes through the Raft log.
//!
//! Changes that arrive together are committed together. A change is acknowledged when it is stored.

mod writer;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_records::{RunsError, Write, WriteResult};
use bonfire_store::{LocalBlobs, StoreError};
use parking_lot::Mutex;
use rusqlite::Connection;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;

use self::writer::RunsWriter;
use super::owners;
use crate::access::caller::{calling_run, submitter};
use crate::app::App;
use crate::config::data_dir::io_error;
use crate::config::error::StartError;

pub(crate) const DATABASE: &str = "runs.db";
pub(crate) const FILES: &str = "files";
/// Maximum number of changes in the queue of the writing thread, and in one transaction.
const WRITES_MAX: usize = 1_024;
/// Creates a table with the index of the last log entry that the database has. Only used with
/// several coordinators.
const CREATE_STORED_TABLE: &str = "CREATE TABLE IF NOT EXISTS stored (entry INTEGER NOT NULL)";

type WriteReply = oneshot::Sender<Result<WriteResult, RunsError>>;

/// A change of the database, as the writing thread commits it.
struct PendingWrite {
    write: Write,
    /// The log index of the change, if there are several coordinators.
    index: Option<u64>,
}

/// Requests to the writing thread.
enum WriterRequest {
    Write {
        write: Box<Write>,
        /// The log index of the change, if there are several coordinators.
        index: Option<u64>,
        reply: Option<WriteReply>,
    },
    /// Replaces the database by a copy of another coordinator's database.
    Replace {
        new_file: PathBuf,
        reply: WriteReply,
    },
}

/// The database of runs, and the files of the runs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Runs {
    requests: mpsc::Sender<WriterRequest>,
    /// The pool of connections for reading. The pool is replaced together with the database, so
    /// that connections to the previous database are not used again.
    readers: Arc<Mutex<Readers>>,
    path: PathBuf,
    /// Artifacts of runs, and files of registered models.
    files: LocalBlobs,
    replication: Arc<Mutex<Replication>>,
    /// Index of the last log entry that the database has.
    stored: watch::Receiver<u64>,
    /// Index of the last log entry with a change of the database.
    last_logged: Arc<AtomicU64>,
}

/// Open connections for reading that are not in use.
type Readers = Arc<Mutex<Vec<Connection>>>;

/// How the database is replicated if there are several coordinators.
#[derive(Default)]
struct Replication {
    /// Changes go through the log.
    is_enabled: bool,
    /// Set while this coordinator leads.
    app: Option<App>,
    /// Callers that wait for a change to be stored, by the random id of the change.
    waiting: HashMap<u64, WriteReply>,
}

/// The error if the writing thread has ended, or this coordinator has lost leadership.
fn interrupted() -> RunsError {
    failed("the coordinator stops or no longer leads: try again in a moment")
}

/// An error of the database that does not come from SQLite.
fn failed(text: impl Into<String>) -> RunsError {
    rusqlite::Error::ToSqlConversionFailure(text.into().into()).into()
}

impl Runs {
    /// Opens or creates the database in a directory. Blocks on the disk.
    pub(crate) fn open(dir: &Path) -> Result<Runs, StartError> {
        std::fs::create_dir_all(dir).map_err(|e| io_error(dir, e))?;
        let path = dir.join(DATABASE);
        let connection = bonfire_records::open(&path).map_err(StartError::Runs)?;
        let files = LocalBlobs::open(&dir.join(FILES))?;

        let (requests, queue) = mpsc::channel(WRITES_MAX);
        let (stored_sender, stored) = watch::channel(0);
        let writer = RunsWriter {
            connection,
            path: path.clone(),
            stored: stored_sender,
        };
        std::thread::Builder::new()
            .name("runs".into())
            .spawn(move || writer.run(queue))
            .map_err(crate::config::error::RunError::Thread)?;

        Ok(Runs {
            requests,
            readers: Arc::default(),
            path,
            files,
            replication: Arc::default(),
            stored,
            last_logged: Arc::default(),
        })
    }

    /// From now on, changes go through the log of the group of coordinators.
    ///
    /// - `app`: `None` if this coordinator does not lead. Changes are then refused.
    pub(crate) fn replicate(&self, app: Option<App>) {
        *self.replication.lock() = Replication {
            is_enabled: true,
            app,
            waiting: HashMap::new(),
        };
    }

    /// Two log indexes: of the last change in the database, and of the last change in the log.
    pub(crate) fn progress(&self) -> (watch::Receiver<u64>, Arc<AtomicU64>) {
        (self.stored.clone(), self.last_logged.clone())
    }

    /// Index of the last log entry in the database file. 0 if the database's changes never went
    /// through a log.
    pub(crate) async fn last_entry(&self) -> Result<u64, RunsError> {
        self.read(|db| {
            if db.table_exists(None, "stored")? {
                Ok(last_stored(db)?)
            } else {
                Ok(0)
            }
        })
        .await
    }

    /// Waits until the database has all changes of the log.
    pub(crate) async fn catch_up(&self) {
        let mut stored = self.stored.clone();
        let last_logged = self.last_logged.load(Ordering::Relaxed);
        // An error means that the writing thread has ended, which is reported elsewhere.
        let _ = stored.wait_for(|stored| *stored >= last_logged).await;
    }

    /// Applies a change from the Raft log, unless the database already has it.
    pub(crate) async fn apply_entry(&self, index: u64, entry: &[u8]) {
        let Ok((id, write)) = serde_json::from_slice::<(u64, Write)>(entry) else {
            tracing::error!(index, "a log entry for the database of runs cannot be read");
            return;
        };
        let reply = self.replication.lock().waiting.remove(&id);
        let write = Box::new(write);
        let index = Some(index);
        let request = WriterRequest::Write {
            write,
            index,
            reply,
        };
        let _ = self.requests.send(request).await;
    }

    /// Replaces the database by a copy of another coordinator's database.
    pub(crate) async fn replace(&self, new_file: PathBuf) -> Result<(), RunsError> {
        let (reply, answer) = oneshot::channel();
        self.requests
            .send(WriterRequest::Replace { new_file, reply })
            .await
            .map_err(|_| interrupted())?;
        answer.await.map_err(|_| interrupted())??;
        *self.readers.lock() = Readers::default();
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn files(&self) -> &LocalBlobs {
        &self.files
    }

    /// Deletes files that no run refers to, and the files of interrupted uploads, if they are older
    /// than `age`.
    pub(crate) async fn delete_unused_files(&self, age: Duration) {
        let files = self.files.clone();
        let deleted = self.read(move |db| {
            let used = used_files(db)?;
            let store_error = |error: StoreError| failed(error.to_string());
            for file in files.list().map_err(store_error)? {
                let is_old = file.modified.elapsed().is_ok_and(|since| since >= age);
                if is_old && file.part {
                    files.delete_part(file.digest);
                } else if is_old && !used.contains(&file.digest) {
                    files.delete_older(file.digest, age).map_err(store_error)?;
                }
            }
            Ok(())
        });
        if let Err(error) = deleted.await {
            tracing::warn!(%error, "cannot delete unused files of runs yet");
        }
    }

    /// Makes a change. The change is stored when this returns.
    pub(crate) async fn write(&self, mut write: Write) -> Result<WriteResult, RunsError> {
        if let Some(who) = submitter() {
            let run = calling_run();
            let admit = move |db: &Connection| owners::admit(db, &who, run.as_deref(), write);
            write = self.read(admit).await?;
        }

        let (reply, answer) = oneshot::channel();
        let (is_enabled, app) = {
            let replication = self.replication.lock();
            (replication.is_enabled, replication.app.clone())
        };
        if !is_enabled {
            let request = WriterRequest::Write {
                write: Box::new(write),
                index: None,
                reply: Some(reply),
            };
            self.requests
                .send(request)
                .await
                .map_err(|_| interrupted())?;
            return answer.await.map_err(|_| interrupted())?;
        }

        let app = app.ok_or_else(|| failed("this coordinator does not lead"))?;
        let id = getrandom::u64().map_err(|e| failed(e.to_string()))?;
        let entry = serde_json::to_vec(&(id, write)).map_err(|e| failed(e.to_string()))?;

        self.replication.lock().waiting.insert(id, reply);
        if let Err(error) = app.append_runs_change(&entry).await {
            self.replication.lock().waiting.remove(&id);
            return Err(failed(error.to_string()));
        }
        answer.await.map_err(|_| interrupted())?
    }

    /// Reads from the database on a blocking thread.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> Result<T, RunsError> + Send + 'static,
    ) -> Result<T, RunsError> {
        let readers = self.readers.lock().clone();
        let path = self.path.clone();

        let task = spawn_blocking(move || {
            let idle = readers.lock().pop();
            let connection = match idle {
                Some(connection) => connection,
                None => bonfire_records::open_reader(&path)?,
            };
            let result = read(&connection);
            let mut idle = readers.lock();
            idle.push(connection);
            result
        });
        task.await.unwrap_or_else(|e| Err(failed(e.to_string())))
    }
}

/// Copies the database in the directory `from` to the directory `to`. A coordinator may write to
/// the database at the same time.
///
/// # Errors
/// The database cannot be read, or the copy cannot be written.
pub(crate) fn copy_runs(from: &Path, to: &Path) -> Result<(), RunsError> {
    let reader = bonfire_records::open_reader(&from.join(DATABASE))?;
    let to = to.join(DATABASE).display().to_string();
    reader.execute("VACUUM INTO ?1", [to])?;
    Ok(())
}

/// Opens the database in a directory that no coordinator uses, and applies the given log entries
/// that the database lacks.
pub(crate) fn open_with_changes(
    dir: &Path,
    entries: &[(u64, Vec<u8>)],
) -> Result<Connection, StartError> {
    std::fs::create_dir_all(dir).map_err(|e| io_error(dir, e))?;
    let path = dir.join(DATABASE);
    let mut writer = RunsWriter {
        connection: bonfire_records::open(&path).map_err(StartError::Runs)?,
        path,
        stored: watch::channel(0).0,
    };

    let mut writes = Vec::new();
    for (index, entry) in entries {
        let (_, write): (u64, Write) =
            serde_json::from_slice(entry).map_err(|e| io_error(dir, e.into()))?;
        writes.push(PendingWrite {
            write,
            index: Some(*index),
        });
    }

    writer
        .commit(&writes)
        .map_err(|e| StartError::Runs(e.into()))?;
    Ok(writer.connection)
}

/// Index of the last log entry that a database has.
fn last_stored(connection: &Connection) -> rusqlite::Result<u64> {
    let sql = "SELECT coalesce(max(entry), 0) FROM stored";
    let entry: i64 = connection.query_row(sql, [], |row| row.get(0))?;
    Ok(entry.unsigned_abs())
}

/// The files that runs and registered models refer to.
pub(crate) fn used_files(db: &Connection) -> Result<BTreeSet<Digest>, RunsError> {
    let digests = bonfire_records::digests(db)?;
    Ok(digests
        .iter()
        .filter_map(|hex| Digest::parse(hex))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log may contain changes that the database does not have yet, and they refer to these
    /// files.
    #[tokio::test]
    async fn new_files_are_kept_when_the_database_is_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let runs = Runs::open(dir.path()).unwrap();
        let file = runs.files().put(b"model").unwrap();
        let reopened = Runs::open(dir.path()).unwrap();
        assert_eq!(reopened.files().size(file.digest), Some(5));
    }

    #[tokio::test]
    async fn reads_find_the_content_of_a_replaced_database() {
        let dir = tempfile::tempdir().unwrap();
        let runs = Runs::open(&dir.path().join("old")).unwrap();
        let other = Runs::open(&dir.path().join("new")).unwrap();
        let create = Write::CreateExperiment {
            name: "new".to_owned(),
            location: None,
            tags: Vec::new(),
            time: 0,
        };
        other.write(create).await.unwrap();
        copy_runs(&dir.path().join("new"), dir.path()).unwrap();
        // This read begins before the database is replaced, and ends afterwards.
        let (started, has_started) = oneshot::channel();
        let (finish, may_finish) = std::sync::mpsc::channel::<()>();
        let reader = runs.clone();
        let reading = tokio::spawn(async move {
            let read = move |_: &Connection| {
                let _ = started.send(());
                let _ = may_finish.recv();
                Ok(())
            };
            reader.read(read).await
        });
        has_started.await.unwrap();
        runs.replace(dir.path().join(DATABASE)).await.unwrap();
        finish.send(()).unwrap();
        reading.await.unwrap().unwrap();
        let found = runs.read(|db| bonfire_records::experiment_by_name(db, "new"));
        assert!(found.await.is_ok());
    }
}
