//! Tells `bonfire init` what the program configures, reports and saves. Does nothing in a trial, or
//! by hand.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use serde_json::{Value, json};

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

fn note(line: &Value) {
    if let Some(folder) = folder()
        && let Ok(mut file) = File::options().append(true).open(folder.join("notes"))
    {
        // At worst, the spec gets an open line.
        let _ = file.write_all(format!("{line}\n").as_bytes());
    }
}
