//! Finds the paths that a program's command names. The code that packs the program's files checks
//! that these paths are included.

use std::path::{Component, Path, PathBuf};

/// The relative path of the script or program that a command starts.
pub fn script_of(command: &[String]) -> Option<PathBuf> {
    let words: Vec<&str> = command
        .iter()
        .flat_map(|argument| words(argument))
        .collect();
    // The paths after a `cd` are relative to another folder.
    if words.contains(&"cd") {
        return None;
    }

    let first = words.iter().find(|word| !word.is_empty());
    let program = first.filter(|word| word.contains('/') && !word.starts_with('/'));
    let word = program.or_else(|| words.iter().find(|word| is_script(word)))?;
    if word.contains('{') {
        return None;
    }
    relative_path(word)
}

pub(super) fn is_script(name: &str) -> bool {
    let extensions = [".py", ".sh", ".R", ".jl"];
    extensions.iter().any(|extension| name.ends_with(extension))
}

/// Splits a line of a shell script or a configuration file into words.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| c.is_whitespace() || "\"'=,;[]()<>".contains(c))
}

/// Reads a text as a path below the working directory. For a pattern such as `data/{name}.csv`,
/// returns only the folder.
pub fn relative_path(text: &str) -> Option<PathBuf> {
    let text = match text.split_once(['{', '*', '%', '$']) {
        Some((start, _)) => start.rsplit_once('/')?.0,
        None => text,
    };
    let parts = Path::new(text).components();
    let path: PathBuf = parts.filter(|part| *part != Component::CurDir).collect();
    let is_below = path
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    (is_below && !path.as_os_str().is_empty()).then_some(path)
}
