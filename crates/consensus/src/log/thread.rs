//! Writes queued batches to the log on a separate thread.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::{LogError, LogStore};
use crate::event::{Batch, SnapshotFile};

/// Maximum size of the batches in one append, unless a single batch is larger.
const APPEND_BYTES_MAX: u64 = 16 << 20;
/// On a full disk, the thread tries again after this time, or when more is queued. The time doubles
/// up to `RETRY_MAX`.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);

/// Reports of the log thread.
#[derive(Debug)]
pub enum LogDone {
    /// All batches up to this number are stored. Also means that a full disk has space again.
    Persisted(u64),
    /// The snapshot at this index is stored, and older entries are deleted.
    SnapshotStored(u64),
    /// The disk is full. Reported once; the thread keeps trying, and nothing is lost.
    Full(LogError),
    /// The log cannot be used any more, and the process must end. This is the last report.
    Failed(LogError),
}

enum LogRequest {
    Persist(Batch),
    StoreSnapshot(SnapshotFile),
    Stop,
}

/// Writes to a [`LogStore`] on its own thread.
///
/// The queue needs no limit: `uncommitted_bytes_max` and the number of open messages of a leader
/// already limit its size.
pub struct LogThread {
    jobs: Sender<LogRequest>,
    thread: JoinHandle<()>,
}

impl LogThread {
    /// Starts the thread. `on_done` is called on it and must not block.
    ///
    /// # Panics
    /// If no thread can be started.
    pub fn start(log: Box<dyn LogStore>, on_done: Box<dyn Fn(LogDone) + Send>) -> LogThread {
        let (jobs, queue) = channel();
        let writer = Writer {
            log,
            on_done,
            queue: VecDeque::new(),
            writing: Vec::new(),
            retry_delay: None,
            is_stopping: false,
        };
        let thread = std::thread::Builder::new()
            .name("log".into())
            .spawn(move || writer.run(&queue))
            .expect("the system starts a thread");
        LogThread { jobs, thread }
    }

    /// Queues a batch. Never blocks.
    pub fn persist(&self, batch: Batch) {
        self.send(LogRequest::Persist(batch));
    }

    /// Queues a snapshot. Older entries are deleted after it is stored. Never blocks.
    pub fn store_snapshot(&self, snapshot: SnapshotFile) {
        self.send(LogRequest::StoreSnapshot(snapshot));
    }

    /// Writes all queued batches and ends the thread. If the disk is full, it tries once more and
    /// then drops them; they were never acknowledged.
    pub fn stop(self) {
        self.send(LogRequest::Stop);
        if self.thread.join().is_err() {
            tracing::error!("the log thread panicked");
        }
    }

    fn send(&self, job: LogRequest) {
        // The thread only ends by itself after reporting `Failed`.
        let _ = self.jobs.send(job);
    }
}

struct Writer {
    log: Box<dyn LogStore>,
    on_done: Box<dyn Fn(LogDone) + Send>,
    queue: VecDeque<LogRequest>,
    /// The batches that are being written. They stay here while the disk is full.
    writing: Vec<Batch>,
    /// The time until the next attempt, while the disk is full.
    retry_delay: Option<Duration>,
    is_stopping: bool,
}

impl Writer {
    fn run(mut self, jobs: &Receiver<LogRequest>) {
        self.write_all(jobs);
        self.log.close();
    }

    /// Writes jobs until the thread is stopped or the log has failed.
    fn write_all(&mut self, jobs: &Receiver<LogRequest>) {
        loop {
            self.wait(jobs);
            for job in jobs.try_iter() {
                self.enqueue(job);
            }

            if self.is_idle() {
                if self.is_stopping {
                    return;
                }
                continue;
            }

            match self.write() {
                Ok(done) => {
                    self.retry_delay = None;
                    (self.on_done)(done);
                }
                Err(error) if error.is_full() => {
                    let is_first = self.retry_delay.is_none();
                    self.retry_delay = Some(
                        self.retry_delay
                            .map_or(RETRY_FIRST, |delay| RETRY_MAX.min(delay * 2)),
                    );
                    if is_first {
                        (self.on_done)(LogDone::Full(error));
                    }
                    if self.is_stopping {
                        return;
                    }
                }
                Err(error) => return (self.on_done)(LogDone::Failed(error)),
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.writing.is_empty() && self.queue.is_empty()
    }

    fn enqueue(&mut self, job: LogRequest) {
        match job {
            LogRequest::Stop => self.is_stopping = true,
            job => self.queue.push_back(job),
        }
    }

    /// Waits until there is something to do: a new job, or another attempt on a full disk.
    fn wait(&mut self, jobs: &Receiver<LogRequest>) {
        if self.is_stopping {
            return;
        }
        let job = if self.is_idle() {
            // Prepares the next segment only while nothing is queued.
            jobs.try_recv().or_else(|_| {
                self.log.prepare();
                jobs.recv()
            })
        } else if let Some(delay) = self.retry_delay {
            match jobs.recv_timeout(delay) {
                Err(RecvTimeoutError::Timeout) => return,
                other => other.map_err(|_| std::sync::mpsc::RecvError),
            }
        } else {
            return;
        };
        self.enqueue(job.unwrap_or(LogRequest::Stop));
    }

    fn write(&mut self) -> Result<LogDone, LogError> {
        if self.writing.is_empty()
            && let Some(LogRequest::StoreSnapshot(snapshot)) = self.queue.front()
        {
            let index = snapshot.index();
            self.log.store_snapshot(snapshot)?;
            self.log.compact(index)?;
            self.queue.pop_front();
            return Ok(LogDone::SnapshotStored(index));
        }
        let mut bytes: u64 = self.writing.iter().map(Batch::bytes).sum();
        while let Some(LogRequest::Persist(batch)) = self.queue.front() {
            bytes += batch.bytes();
            if !self.writing.is_empty() && bytes > APPEND_BYTES_MAX {
                break;
            }
            if let Some(LogRequest::Persist(batch)) = self.queue.pop_front() {
                self.writing.push(batch);
            }
        }
        self.log.append(&self.writing)?;
        let number = self.writing.last().map_or(0, Batch::number);
        self.writing.clear();
        Ok(LogDone::Persisted(number))
    }
}
