//! The log of the coordinator, workers and servers in this process.
//!
//! A thread that logs only collects a [`record`] and puts it into the [`queue`]. The queue's own
//! thread hides secrets, formats the record and writes it.

mod queue;
mod record;

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use self::queue::{Entry, Queue};
use self::record::{Fields, Record};
use super::is_json_lines;

/// How long a process that ends waits for the reader of its log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// What a process does, which decides what it logs by default.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// `up`, `coordinator` and `worker` log what they do.
    Fleet,
    /// Subcommands such as `coordinator restore` log as much, but print messages at once.
    Maintenance,
    /// `serve` logs what it serves.
    ModelServer,
    /// Other commands print their own messages, so the fleet in their process only logs errors.
    Command,
}

static LOG: OnceLock<(Role, Arc<Queue>)> = OnceLock::new();

/// Logs to stderr, or with `-o jsonl` as messages.
///
/// # Errors
/// No thread can be started.
pub fn start(role: Role) -> io::Result<()> {
    let secrets = bonfire_launch::secrets::own_secrets();
    let has_colours = io::stderr().is_terminal();
    let queue = Queue::start(move |entry| {
        write_line(match entry {
            Entry::Message(line) => line,
            Entry::Record(record) if is_json_lines() => record.hide(&secrets).json(),
            Entry::Record(record) => record.hide(&secrets).line(has_colours),
        });
    })?;
    LOG.get_or_init(|| (role, Arc::clone(&queue)));

    // Fails only if a binary with custom models has started a log of its own.
    let _ = tracing_subscriber::registry()
        .with(Recorder(queue))
        .with(filter(role))
        .with(filter_fn(may_be_logged))
        .try_init();
    Ok(())
}

/// Waits a short while until everything is written.
pub fn flush() {
    if let Some((_, queue)) = LOG.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// Writes a message of the command. In a fleet's process, the message waits in the log's queue,
/// because a worker must stop in order even if nobody reads its output.
pub(super) fn write_message(line: String) {
    match LOG.get() {
        Some((Role::Fleet, queue)) => queue.push(Entry::Message(line)),
        _ => write_line(line),
    }
}

fn write_line(mut line: String) {
    // With a single write, lines stay whole in a file or pipe that several processes share.
    line.push('\n');
    if is_json_lines() {
        super::write(&[&line]);
    } else {
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

fn filter(role: Role) -> EnvFilter {
    let default = match role {
        Role::Fleet | Role::Maintenance => "warn,bonfire=info",
        Role::ModelServer => "error,bonfire_serving=info",
        Role::Command => "error",
    };
    let variable = |name| {
        let text = std::env::var(name).ok()?;
        (!text.is_empty()).then(|| with_usual_levels(&text))
    };
    let is_level = |directive: &str| directive.parse::<LevelFilter>().is_ok();

    let (name, directives) = match (variable("BONFIRE_LOG"), variable("RUST_LOG")) {
        (Some(text), _) => ("BONFIRE_LOG", text),
        (None, Some(text)) if role == Role::Fleet && text.split(',').any(is_level) => {
            ("RUST_LOG", text)
        }
        // A value that is meant for another program, such as `myapp=debug`, must not silence us.
        (None, Some(text)) if role == Role::Fleet => ("RUST_LOG", format!("{default},{text}")),
        (None, _) => return EnvFilter::new(default),
    };

    // The library takes any other word for a module, and would then log nothing else.
    let is_mistake = |word: &&str| {
        let is_ours = word.starts_with("bonfire") || *word == "raft";
        !word.is_empty() && !word.contains(['=', '[']) && !is_level(word) && !is_ours
    };
    let filter = match directives.split(',').find(is_mistake) {
        Some(word) if name == "BONFIRE_LOG" => Err(format!("{word:?} is not a level")),
        _ => EnvFilter::try_new(&directives).map_err(|error| error.to_string()),
    };

    filter.unwrap_or_else(|error| {
        super::warn(&format!(
            "{name} is ignored: {error}; write a level such as debug, or a list such as warn,bonfire=debug"
        ));
        EnvFilter::new(default)
    })
}

/// Accepts Python's name for the level `warn`, and spaces after commas.
fn with_usual_levels(directives: &str) -> String {
    let words = directives.split(',').map(|directive| {
        let directive = directive.trim();
        let level_start = directive.rfind('=').map_or(0, |index| index + 1);
        let (module, level) = directive.split_at(level_start);
        if level.eq_ignore_ascii_case("warning") {
            format!("{module}warn")
        } else {
            directive.to_owned()
        }
    });
    words.collect::<Vec<_>>().join(",")
}

/// Below the level info, libraries log what they send and receive, in any encoding. Secrets in such
/// records cannot be found reliably, so the records are left out. `bonfire_consensus` chooses the
/// records with the target `raft`.
fn may_be_logged(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    *metadata.level() <= Level::INFO || target.starts_with("bonfire") || target == "raft"
}

/// Makes a record of each event, with the fields of the spans around the event.
struct Recorder(Arc<Queue>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Recorder {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id) {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            span.extensions_mut().insert(fields);
        }
    }

    fn on_record(&self, id: &Id, values: &tracing::span::Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(fields) = span.extensions_mut().get_mut::<Fields>()
        {
            values.record(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = Fields::default();
        if let Some(scope) = context.event_scope(event) {
            for span in scope.from_root() {
                if let Some(of_span) = span.extensions().get::<Fields>() {
                    fields.extend(of_span);
                }
            }
        }
        event.record(&mut fields);

        let metadata = event.metadata();
        let record = Record::new(*metadata.level(), metadata.target(), fields);
        self.0.push(Entry::Record(record));
    }
}
