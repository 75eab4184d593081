//! A command that runs without a spec file.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::json;

use crate::Error;
use crate::sweep::spec_file::SpecFile;

/// Stands for the path of a job's spec.
const NO_FILE: &str = "<command>";
/// Maximum length of a job's name.
const NAME_MAX: usize = 40;

/// Whether a single word after `--` is a spec, and not a program.
pub fn names_spec(word: &str) -> bool {
    let path = Path::new(word);
    let is_data =
        |file: std::fs::Metadata| !file.is_dir() && file.permissions().mode() & 0o111 == 0;
    let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
    word == "-"
        || ["yaml", "yml", "json"]
            .iter()
            .any(|known| extension == *known)
        || path.metadata().is_ok_and(is_data)
}

/// The spec that runs a command once, with the files of the current folder.
///
/// # Errors
/// The command or an override is invalid.
pub fn spec(command: &[String], overrides: &[(String, String)]) -> Result<SpecFile, Error> {
    let arguments: Vec<String> = command.iter().map(|word| escape(word)).collect();
    let spec =
        json!({ "kind": "sweep", "version": 1, "name": name(command), "command": arguments });
    SpecFile::of_text(Path::new(NO_FILE), format!("{spec:#}").into(), overrides)
}

/// Whether this is a job without a spec that is started in the home folder itself, whose hidden
/// files are all kinds of keys and histories.
pub fn is_in_home(file: &SpecFile) -> bool {
    let home = || std::env::home_dir()?.canonicalize().ok();
    file.path == Path::new(NO_FILE)
        && std::env::current_dir().is_ok_and(|here| Some(here) == home())
}

/// Doubles braces, so that none is taken for a placeholder. A closing brace without an opening one
/// stands for itself.
pub fn escape(argument: &str) -> String {
    let mut escaped = String::new();
    let mut open = 0_usize;
    for character in argument.chars() {
        if character == '{' || (character == '}' && open > 0) {
            open = if character == '{' { open + 1 } else { open - 1 };
            escaped.push(character);
        }
        escaped.push(character);
    }
    escaped
}

/// That of the first script in the command, or else of its program.
pub fn name(command: &[String]) -> String {
    let is_script = |path: &&Path| {
        path.extension()
            .is_some_and(|end| end == "py" || end == "sh")
    };
    let mut paths = command.iter().map(Path::new);
    let path = paths.clone().find(is_script).or_else(|| paths.next());
    let stem = path
        .and_then(Path::file_stem)
        .unwrap_or_default()
        .to_string_lossy();
    let name = stem.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    let name: String = name
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric() || "-_".contains(*c))
        .take(NAME_MAX)
        .collect();
    if name.is_empty() {
        "job".to_owned()
    } else {
        name
    }
}
