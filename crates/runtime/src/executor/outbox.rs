//! Sends the messages of this executor to its agent.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::protocol::frames::{ExecutorMessage, encode};

/// The buffer is sent when it reaches this size.
const BUFFER_BYTES: usize = 64 << 10;
/// Minimum time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The pipe to the agent, shared by the thread that trains and the one that writes checkpoints.
#[derive(Clone)]
pub struct Outbox {
    shared: Arc<Mutex<Pipe>>,
}

struct Pipe {
    to: File,
    buffer: Vec<u8>,
}

/// See [`Outbox::storing`].
pub struct Storing(Outbox);

impl Drop for Storing {
    fn drop(&mut self) {
        self.0.send(&ExecutorMessage::Storing(false));
    }
}

impl Outbox {
    pub fn new(to: File) -> Outbox {
        Outbox {
            shared: Arc::new(Mutex::new(Pipe {
                to,
                buffer: Vec::new(),
            })),
        }
    }

    /// Buffers a message until the next flush.
    pub fn queue(&self, message: &ExecutorMessage) {
        let mut pipe = self.shared.lock();
        if let Err(error) = encode(message, &mut pipe.buffer) {
            eprintln!("executor: cannot send a message: {error}");
        }
        if pipe.buffer.len() >= BUFFER_BYTES {
            pipe.flush();
        }
    }

    /// Sends the buffered messages and this one.
    pub fn send(&self, message: &ExecutorMessage) {
        self.queue(message);
        self.flush();
    }

    /// Logs a warning, and has it shown with the sweep. A sweep keeps the first text of each
    /// `topic`. Each call is an entry in the coordinator's log.
    pub fn warn(&self, topic: &str, text: &str) {
        eprintln!("warning: {text}");
        let topic = topic.to_owned();
        let text = text.to_owned();
        self.send(&ExecutorMessage::Warning { topic, text });
    }

    /// As long as the result exists, no time limit makes the agent kill this process.
    pub fn storing(&self) -> Storing {
        self.send(&ExecutorMessage::Storing(true));
        Storing(self.clone())
    }

    pub fn flush(&self) {
        self.shared.lock().flush();
    }

    /// Returns a function that tells the agent that the attempt makes progress. It can be called at
    /// any time, and sends at most one message a second.
    pub fn progress_reporter(&self) -> impl Fn() + Send + use<> {
        let outbox = self.clone();
        let last_report = Mutex::new(None::<Instant>);
        move || {
            let mut last_report = last_report.lock();
            if last_report.is_none_or(|time| time.elapsed() >= PROGRESS_INTERVAL) {
                *last_report = Some(Instant::now());
                outbox.send(&ExecutorMessage::Progress);
            }
        }
    }
}

impl Pipe {
    /// Sends the buffered messages. An error means that the agent is gone. The thread that reads
    /// orders then ends this process.
    fn flush(&mut self) {
        let written = self.to.write_all(&self.buffer);
        if written.is_err() {
            eprintln!("executor: cannot reach the agent");
        }
        self.buffer.clear();
    }
}
