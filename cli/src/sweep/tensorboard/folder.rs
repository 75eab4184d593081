//! The event files of one trial. No byte of them ever changes, because a running TensorBoard reads
//! on where it has stopped.
//!
//! TensorBoard reads the files in the order of their names, and so does an export:
//!
//! | name after `events.out.tfevents.0.` | content |
//! |---|---|
//! | `999998.bonfire`, `999999.bonfire` | changed hyperparameters; the newest come first, because only the first count |
//! | `bonfire` | the first hyperparameters, and the values |
//! | `bonfire.000001`, `bonfire.000002` | further values, if the file before ends within a record |

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use bonfire_store::Lock;

use super::events::{Event, read_records, write_record};
use super::run::Run;

/// TensorBoard recognizes its files by `tfevents`.
const PREFIX: &str = "events.out.tfevents.0.";
const FIRST_FILE: &str = "events.out.tfevents.0.bonfire";
const NUMBER_MAX: u32 = 999_999;

/// What [`update`] has written.
pub(super) struct Update {
    pub points: u64,
    pub has_changed_hyperparameters: bool,
}

/// Adds the events that a folder lacks to show a run.
pub(super) fn update(folder: &Path, wanted: &Run) -> io::Result<Update> {
    fs::create_dir_all(folder)?;
    // Two exports at once would both add the same values. Some network file systems have no locks,
    // and an export must work there, too.
    let exclusive = Lock::EXCLUSIVE.creating().waiting();
    let _lock = exclusive.take(&folder.join(FIRST_FILE)).ok();

    let names = event_files(folder)?;
    let mut written = Run::default();
    let mut is_last_whole = true;
    for name in &names {
        let file = File::open(folder.join(name))?;
        is_last_whole = read_records(file, |event| written.read(event))?;
    }

    let events = written.events_towards(wanted);
    let last_name = names.last().map_or(FIRST_FILE, String::as_str);
    if is_last_whole {
        append(&folder.join(last_name), &events)?;
    } else {
        // An export was killed, or the disk was full. No reader gets past that record.
        let number = number_in(last_name, FIRST_FILE).unwrap_or(0) + 1;
        append(&folder.join(format!("{FIRST_FILE}.{number:06}")), &events)?;
    }

    let has_changed_hyperparameters =
        written.hyperparameters.is_some() && written.hyperparameters != wanted.hyperparameters;
    if has_changed_hyperparameters && let Some(content) = &wanted.hyperparameters {
        let newest = names.first().and_then(|name| number_in(name, PREFIX));
        let number = newest.map_or(NUMBER_MAX, |number| number.saturating_sub(1));
        let path = folder.join(format!("{PREFIX}{number:06}.bonfire"));
        append(&path, &[Event::Hyperparameters(content)])?;
    }

    let scalars = events
        .iter()
        .filter(|event| matches!(event, Event::Scalar(..)));
    Ok(Update {
        points: scalars.count() as u64,
        has_changed_hyperparameters,
    })
}

/// The names of the files that exports have written, sorted.
fn event_files(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with(PREFIX) && name.contains(".bonfire") {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// The number that follows a prefix in the name of a file.
fn number_in(name: &str, prefix: &str) -> Option<u32> {
    let rest = name.strip_prefix(prefix)?.trim_start_matches('.');
    rest.split('.').next()?.parse().ok()
}

fn append(path: &Path, events: &[Event<'_>]) -> io::Result<()> {
    if events.is_empty() {
        return Ok(());
    }

    let file = File::options().create(true).append(true).open(path)?;
    let is_new = file.metadata()?.len() == 0;
    let mut writer = BufWriter::new(file);
    if is_new {
        write_record(&mut writer, Event::Version)?;
    }
    for event in events {
        write_record(&mut writer, *event)?;
    }
    writer.flush()
}
