//! The thread that writes to the database of runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_records::{RunsError, WriteResult};
use rusqlite::Connection;
use tokio::sync::{mpsc, watch};

use super::{
    CREATE_STORED_TABLE, PendingWrite, WRITES_MAX, WriteReply, WriterRequest, failed, last_stored,
};

/// Time before changes from the Raft log are written again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// State of the writing thread.
pub(super) struct RunsWriter {
    pub connection: Connection,
    pub path: PathBuf,
    /// Index of the last log entry that the database has.
    pub stored: watch::Sender<u64>,
}

impl RunsWriter {
    /// Handles requests until the queue is closed.
    pub(super) fn run(mut self, mut queue: mpsc::Receiver<WriterRequest>) {
        while let Some(first) = queue.blocking_recv() {
            let mut writes = Vec::new();
            let mut replies = Vec::new();
            let mut request = Some(first);
            while let Some(WriterRequest::Write {
                write,
                index,
                reply,
            }) = request
            {
                writes.push(PendingWrite {
                    write: *write,
                    index,
                });
                replies.push(reply);
                request = if writes.len() < WRITES_MAX {
                    queue.try_recv().ok()
                } else {
                    None
                };
            }

            self.write(&writes, replies);
            if let Some(WriterRequest::Replace { new_file, reply }) = request {
                let _ = reply.send(self.replace(&new_file));
            }
        }
    }

    /// Makes several changes, and answers their callers.
    fn write(&mut self, writes: &[PendingWrite], replies: Vec<Option<WriteReply>>) {
        if writes.is_empty() {
            return;
        }

        let is_replicated = writes.iter().any(|write| write.index.is_some());
        let results = loop {
            match self.commit(writes) {
                // The Raft log has committed these changes, so they must not be skipped.
                Err(error) if is_replicated => {
                    tracing::error!(%error, "cannot write to the database of runs; trying again");
                    std::thread::sleep(RETRY_PAUSE);
                }
                results => break results,
            }
        };

        match results {
            Ok(results) => {
                for (result, reply) in results.into_iter().zip(replies) {
                    if let Some(reply) = reply {
                        // The caller may have stopped waiting.
                        let _ = reply.send(result);
                    }
                }
            }
            Err(error) => {
                tracing::error!(%error, "cannot write to the database of runs");
                for reply in replies.into_iter().flatten() {
                    let _ = reply.send(Err(failed(error.to_string())));
                }
            }
        }
    }

    /// Makes changes in one transaction, and returns the result of each change.
    pub(super) fn commit(
        &mut self,
        writes: &[PendingWrite],
    ) -> rusqlite::Result<Vec<Result<WriteResult, RunsError>>> {
        let connection = &self.connection;
        let is_replicated = writes.iter().any(|write| write.index.is_some());
        if is_replicated {
            connection.execute_batch(CREATE_STORED_TABLE)?;
        }

        connection.execute_batch("BEGIN IMMEDIATE")?;
        let committed = self.apply_and_commit(writes, is_replicated);
        if committed.is_err() {
            // Fails if the transaction has already ended, which is harmless.
            let _ = connection.execute_batch("ROLLBACK");
        }
        committed
    }

    /// Applies changes in the open transaction, and commits it. The caller rolls back on an error.
    fn apply_and_commit(
        &self,
        writes: &[PendingWrite],
        is_replicated: bool,
    ) -> rusqlite::Result<Vec<Result<WriteResult, RunsError>>> {
        let connection = &self.connection;
        let mut last_index = if is_replicated {
            last_stored(connection)?
        } else {
            0
        };

        let mut results = Vec::new();
        for PendingWrite { write, index } in writes {
            if index.is_some_and(|index| index <= last_index) {
                // The database has this change already: a restart replays old log entries.
                results.push(Ok(WriteResult::Nothing));
                continue;
            }

            last_index = index.unwrap_or(last_index);
            let result = write.clone().apply(connection);
            // On some errors, such as a full disk, SQLite itself ends the transaction.
            if connection.is_autocommit()
                && let Err(RunsError::Database(error)) = result
            {
                return Err(error);
            }
            results.push(result);
        }

        if is_replicated {
            connection.execute_batch(&format!(
                "DELETE FROM stored; INSERT INTO stored VALUES ({last_index})"
            ))?;
        }
        connection.execute_batch("COMMIT")?;

        if is_replicated {
            self.stored.send_replace(last_index);
        }
        Ok(results)
    }

    fn replace(&mut self, new_file: &Path) -> Result<WriteResult, RunsError> {
        let placeholder = Connection::open_in_memory()?;
        drop(std::mem::replace(&mut self.connection, placeholder));
        for suffix in ["-wal", "-shm"] {
            let _ = std::fs::remove_file(format!("{}{suffix}", self.path.display()));
        }

        std::fs::rename(new_file, &self.path).map_err(|e| failed(e.to_string()))?;
        self.connection = bonfire_records::open(&self.path)?;
        self.connection.execute_batch(CREATE_STORED_TABLE)?;
        self.stored.send_replace(last_stored(&self.connection)?);
        Ok(WriteResult::Nothing)
    }
}
