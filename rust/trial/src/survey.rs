//! Tells `bonfire init` what the program configures, reports and saves. Does nothing in a trial, or
//! by hand.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::Position;
use crate::trial::path_from_env;

/// The scratch folder of `bonfire init`, if that command has started the program.
pub(crate) fn folder() -> Option<PathBuf> {
    path_from_env("BONFIRE_SURVEY")
}

/// Notes each number in the settings. `path` is empty for the whole settings.
pub(crate) fn note_settings(path: &str, value: &Value) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                note_settings(format!("{path}.{name}").trim_start_matches('.'), field);
            }
        }
        Value::Number(_) => note(&json!({
            "setting": { "name": path, "value": value, "way": "configure", "flags": [path] },
        })),
        _ => {}
    }
}

pub(crate) fn note_metric(name: &str, value: f64, step: u64) {
    note(&json!({ "value": ["bonfire", name, (value as f32).to_string(), step] }));
}

pub(crate) fn note_checkpoint() {
    note(&json!({ "own_save": true }));
}

/// The scratch folder of `bonfire init` or of the rehearsal.
fn watching_folder() -> Option<PathBuf> {
    folder().or_else(|| path_from_env("BONFIRE_REHEARSAL"))
}

/// Whether `bonfire init` or the rehearsal has started the program.
pub(crate) fn is_watched() -> bool {
    watching_folder().is_some()
}

pub(crate) fn note_checksum(at: Position, checksum: u64) {
    let weights = format!("{checksum:016x}");
    let checksum = json!({ "epoch": at.epoch as u64, "step": at.step, "weights": weights });
    note_in(watching_folder(), &json!({ "checksum": checksum }));
}

fn note(line: &Value) {
    note_in(folder(), line);
}

fn note_in(folder: Option<PathBuf>, line: &Value) {
    if let Some(folder) = folder
        && let Ok(mut file) = File::options().append(true).open(folder.join("notes"))
    {
        // At worst, the spec gets an open line.
        let _ = file.write_all(format!("{line}\n").as_bytes());
    }
}

/// Slows a quick program down after its first saves, so that a rehearsal can kill the program
/// before its end. The rehearsal writes the seconds. `number` counts the saves from 1.
pub(crate) fn pause_after_save(number: u64) {
    const PAUSES_MAX: u64 = 8;
    if number <= PAUSES_MAX
        && let Some(folder) = path_from_env("BONFIRE_REHEARSAL")
        && let Ok(text) = std::fs::read_to_string(folder.join("pause"))
        && let Ok(seconds) = text.parse()
        && let Ok(pause) = std::time::Duration::try_from_secs_f64(seconds)
    {
        std::thread::sleep(pause);
    }
}
