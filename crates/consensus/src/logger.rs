//! Turns log messages of the raft crate, which uses slog, into tracing events with the target
//! `raft`.

use std::fmt::Arguments;

use slog::{Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

struct ToTracing;

/// A message as one line: its text, then `key=value` pairs.
struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &Arguments<'_>) -> slog::Result {
        self.0 += &format!(" {key}={value}");
        Ok(())
    }
}

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // Formatting is expensive: there are several messages for each entry, and most are
        // disabled.
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let mut line = Line(record.msg().to_string());
        // Writing to a string cannot fail, and formatting errors are ignored.
        let _ = record
            .kv()
            .serialize(record, &mut line)
            .and_then(|()| values.serialize(record, &mut line));
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", line.0),
            Level::Warning => tracing::warn!(target: "raft", "{}", line.0),
            // The raft crate logs elections as information.
            _ => tracing::debug!(target: "raft", "{}", line.0),
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        match level {
            Level::Critical | Level::Error => {
                tracing::enabled!(target: "raft", tracing::Level::ERROR)
            }
            Level::Warning => tracing::enabled!(target: "raft", tracing::Level::WARN),
            Level::Info => tracing::enabled!(target: "raft", tracing::Level::DEBUG),
            // These messages quote log entries, which contain the addresses of webhooks.
            Level::Debug | Level::Trace => false,
        }
    }
}

pub(crate) fn to_tracing(node: u64) -> Logger {
    Logger::root(ToTracing, o!("node" => node))
}
