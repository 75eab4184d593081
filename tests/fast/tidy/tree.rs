//! The text files of the repository.

use std::path::PathBuf;

/// The path of a file relative to the root of the repository, with `/`, and its text.
#[derive(Clone, Debug)]
pub struct SourceFile {
    pub path: String,
    pub text: String,
}

impl SourceFile {
    pub fn new(path: &str, text: &str) -> SourceFile {
        SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }
}

/// Folders without files written by hand.
const SKIPPED: &[&str] = &[".git", "dist", ".out", "configs/data", "shared"];

/// The same in any folder, such as that of an example.
const SKIPPED_NAMES: &[&str] = &[
    "target",
    "bonfire-data",
    ".pytest_cache",
    ".ruff_cache",
    ".mypy_cache",
];

/// The repository's root.
pub fn root() -> PathBuf {
    std::path::absolute("..").unwrap()
}

/// All text files, sorted by path.
pub fn files() -> Vec<SourceFile> {
    let root = root();
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(root.join(&folder)).unwrap() {
            let entry = entry.unwrap();
            let path = folder.join(entry.file_name());
            let name = path.to_string_lossy().into_owned();
            let kind = entry.file_type().unwrap();
            if SKIPPED.contains(&name.as_str())
                || SKIPPED_NAMES.iter().any(|last| path.ends_with(last))
            {
                continue; // `.git` is a file where a checkout has its repository elsewhere
            }
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file()
                && let Ok(text) = std::fs::read_to_string(entry.path())
            {
                found.push(SourceFile { path: name, text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}
