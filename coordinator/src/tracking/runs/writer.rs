//! The thread that writes to the database of runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_records::{RunsError, Write, WriteResult};
use rusqlite::Connection;
use tokio::sync::{mpsc, watch};

use super::{CREATE_STORED, WRITES_MAX, WriteReply, WriterRequest, failed, last_stored};

/// Time before logged changes are written again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// State of the writing thread.
pub(super) struct RunsWriter {
    pub connection: Connection,
    pub path: PathBuf,
    pub stored: watch::Sender<u64>,
}

impl RunsWriter {
    /// Handles requests until the queue is closed.
    pub(super) fn run(mut self, mut queue: mpsc::Receiver<WriterRequest>) {
        while let Some(first) = queue.blocking_recv() {
            let mut writes = Vec::new();
            let mut replies = Vec::new();
            let mut job = Some(first);
            while let Some(WriterRequest::Write {
                write,
                index,
                reply,
            }) = job
            {
                writes.push((*write, index));
                replies.push(reply);
                job = if writes.len() < WRITES_MAX {
                    queue.try_recv().ok()
                } else {
                    None
                };
            }

            self.write(&writes, replies);
            if let Some(WriterRequest::Replace { with, reply }) = job {
                let _ = reply.send(self.replace(&with));
            }
        }
    }

    /// Makes several changes, and answers their callers.
    fn write(&mut self, writes: &[(Write, Option<u64>)], replies: Vec<Option<WriteReply>>) {
        if writes.is_empty() {
            return;
        }

        let is_replicated = writes.iter().any(|(_, index)| index.is_some());
        let results = loop {
            match self.commit(writes) {
                // Logged changes must not be lost.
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
                    // The caller may have stopped waiting.
                    let _ = reply.map(|reply| reply.send(result));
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
        writes: &[(Write, Option<u64>)],
    ) -> rusqlite::Result<Vec<Result<WriteResult, RunsError>>> {
        let connection = &self.connection;
        let is_replicated = writes.iter().any(|(_, index)| index.is_some());
        if is_replicated {
            connection.execute_batch(CREATE_STORED)?;
        }

        connection.execute_batch("BEGIN IMMEDIATE")?;
        let committed = (|| {
            let mut last = if is_replicated {
                last_stored(connection)?
            } else {
                0
            };
            let mut results = Vec::new();
            for (write, index) in writes {
                if index.is_some_and(|index| index <= last) {
                    // After a restart, old log entries are applied again.
                    results.push(Ok(WriteResult::Nothing));
                    continue;
                }

                last = index.unwrap_or(last);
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
                    "DELETE FROM stored; INSERT INTO stored VALUES ({last})"
                ))?;
            }
            connection.execute_batch("COMMIT")?;
            Ok((last, results))
        })();

        match committed {
            Ok((last, results)) => {
                if is_replicated {
                    self.stored.send_replace(last);
                }
                Ok(results)
            }
            Err(error) => {
                // Fails if the transaction has already ended, which is harmless.
                let _ = connection.execute_batch("ROLLBACK");
                Err(error)
            }
        }
    }

    fn replace(&mut self, with: &Path) -> Result<WriteResult, RunsError> {
        let closed = Connection::open_in_memory()?;
        drop(std::mem::replace(&mut self.connection, closed));
        for end in ["-wal", "-shm"] {
            let _ = std::fs::remove_file(format!("{}{end}", self.path.display()));
        }
        std::fs::rename(with, &self.path).map_err(|e| failed(e.to_string()))?;
        self.connection = bonfire_records::open(&self.path)?;
        self.connection.execute_batch(CREATE_STORED)?;
        self.stored.send_replace(last_stored(&self.connection)?);
        Ok(WriteResult::Nothing)
    }
}
