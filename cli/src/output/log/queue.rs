//! Passes log records to a thread that writes them, so that no other thread waits for the reader of
//! the log. If the reader falls too far behind, records are dropped and counted.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::Level;

use super::record::{Fields, Record};

/// Maximum size of the entries that wait.
const BYTES_MAX: usize = 8 << 20;
/// After a write, entries are collected for this long. Waking the writer for each record would slow
/// down a coordinator that runs a thousand trials per second.
const COLLECT_TIME: Duration = Duration::from_millis(5);

pub(super) enum Entry {
    Record(Record),
    /// A finished line. A fleet's process has only a few messages, so none is dropped.
    Message(String),
}

#[derive(Default)]
struct State {
    entries: Vec<Entry>,
    bytes: usize,
    /// The number of records that were dropped after `entries`.
    dropped: u64,
    /// Whether the writer has written everything, and must be woken for the next entry.
    is_idle: bool,
}

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Signals a change of [`State::is_idle`].
    changed: Condvar,
}

impl Queue {
    /// Starts the thread that calls `write` for each entry.
    pub(super) fn start(write: impl FnMut(Entry) + Send + 'static) -> io::Result<Arc<Queue>> {
        let queue = Arc::new(Queue::default());
        let shared = Arc::clone(&queue);
        std::thread::Builder::new()
            .name("text log".into())
            .spawn(move || shared.write_forever(write))?;
        Ok(queue)
    }

    pub(super) fn push(&self, entry: Entry) {
        let mut state = self.state.lock();
        if let Entry::Record(record) = &entry {
            if state.bytes >= BYTES_MAX {
                state.dropped += 1;
                return;
            }
            state.bytes += record.size();
        }

        state.entries.push(entry);
        if std::mem::take(&mut state.is_idle) {
            self.changed.notify_all();
        }
    }

    /// Waits until all entries are written, or until the timeout.
    pub(super) fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| !state.is_idle;
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, is_busy, timeout);
    }

    fn write_forever(&self, mut write: impl FnMut(Entry)) {
        loop {
            let batch = self.next_batch();
            batch.entries.into_iter().for_each(&mut write);
            if batch.dropped > 0 {
                let mut fields = Fields::default();
                fields.set(
                    "message",
                    "records were dropped, because the log was not read in time",
                );
                fields.set("records", batch.dropped);
                write(Entry::Record(Record::new(
                    Level::WARN,
                    module_path!(),
                    fields,
                )));
            }
            std::thread::sleep(COLLECT_TIME);
        }
    }

    /// Waits for entries, and takes all of them.
    fn next_batch(&self) -> State {
        let mut state = self.state.lock();
        if state.entries.is_empty() {
            state.is_idle = true;
            self.changed.notify_all();
        }
        self.changed.wait_while(&mut state, |state| state.is_idle);
        std::mem::take(&mut *state)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn records_that_nobody_reads_are_dropped_and_counted() {
        let (sender, lines) = mpsc::sync_channel(0);
        let queue = Queue::start(move |entry| match entry {
            Entry::Record(record) => sender.send(record.line(false)).unwrap(),
            Entry::Message(line) => sender.send(line).unwrap(),
        })
        .unwrap();

        let count = 40;
        for _ in 0..count {
            let mut fields = Fields::default();
            fields.set("log.file", "x".repeat(BYTES_MAX / 8));
            fields.set("message", "long");
            queue.push(Entry::Record(Record::new(Level::INFO, "test", fields)));
        }
        queue.push(Entry::Message("the end".to_owned()));
        queue.flush(Duration::from_millis(10));

        let mut written = 0;
        let mut dropped = 0;
        let mut has_message = false;
        while written + dropped < count || !has_message {
            let line = lines.recv_timeout(Duration::from_secs(60)).unwrap();
            match line.split_once(" records=") {
                Some((_, number)) => dropped += number.parse::<usize>().unwrap(),
                None if line == "the end" => has_message = true,
                None => written += 1,
            }
        }
        // The writer holds one batch, and the queue another.
        assert!((8..=16).contains(&written), "{written}");
        assert_eq!(written + dropped, count);
    }
}
