//! Writes the log of the coordinator, workers and servers in this process.

use std::io::{self, IsTerminal, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use super::is_json_lines;
use super::message::{MessageKind, Passwords, send};

/// Logs to stderr, or with `-o jsonl` as messages. `default`: the filter if `BONFIRE_LOG` is not
/// set.
pub fn start(default: &str) {
    let filter = EnvFilter::try_from_env("BONFIRE_LOG").unwrap_or_else(|_| EnvFilter::new(default));
    let log = tracing_subscriber::fmt().with_env_filter(filter);
    // Fails only if logging was already started.
    let _ = if is_json_lines() {
        log.with_writer(Messages)
            .with_ansi(false)
            .without_time()
            .with_level(false)
            .with_target(false)
            .try_init()
    } else {
        log.with_writer(io::stderr)
            .with_ansi(io::stderr().is_terminal())
            .try_init()
    };
}

/// Makes a message of each record.
struct Messages;

impl MakeWriter<'_> for Messages {
    type Writer = Record;

    fn make_writer(&self) -> Record {
        Record::new(Level::ERROR, "")
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Record {
        Record::new(*metadata.level(), metadata.target())
    }
}

/// Collects the text of a record, and sends it when it is dropped.
struct Record {
    level: String,
    target: String,
    text: Vec<u8>,
}

impl Record {
    fn new(level: Level, target: &str) -> Record {
        Record {
            level: level.as_str().to_ascii_lowercase(),
            target: target.to_owned(),
            text: Vec::new(),
        }
    }
}

impl Write for Record {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let level = &self.level;
        let target = &self.target;
        let text = String::from_utf8_lossy(&self.text);
        send(
            &MessageKind::Log { level, target },
            text.trim(),
            Passwords::Hide,
        );
    }
}
