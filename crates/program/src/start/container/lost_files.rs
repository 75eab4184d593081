//! Finds files that a program has written to locations that are deleted with the container.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Folders of the system and its packages, at the root or below `/usr` or `/usr/local`. Hidden
/// folders are left out, too.
const SYSTEM_FOLDERS: [&str; 12] = [
    "bin", "dev", "etc", "include", "lib", "lib64", "libexec", "proc", "run", "sbin", "share",
    "sys",
];
const SYSTEM_FOLDERS_IN_VAR: [&str; 4] = ["cache", "lib/apt", "lib/dpkg", "log"];
/// The beginnings of the names that libraries give to their scratch files in `/tmp` and `/var/tmp`.
const SCRATCH_PREFIXES: [&str; 9] = [
    "hsperfdata_",
    "matplotlib-",
    "ompi.",
    "pip-",
    "pymp-",
    "tmp",
    "torchelastic_",
    "torchinductor_",
    "wandb-",
];
const SKIPPED_NAMES: [&str; 2] = ["site-packages", "__pycache__"];
/// An image may have millions of files, so the scan stops after this many entries. Changed folders
/// come first, then the topmost folders.
const ENTRIES_MAX: usize = 5_000;
const FILES_IN_WARNING_MAX: usize = 3;

/// Returns the text of a warning if the program has written files that are deleted with the
/// container.
///
/// - `root`: the root folder of a container that still runs.
/// - `since`: when the container was started.
pub fn warn_of_lost_files((root, since): (PathBuf, SystemTime)) -> Option<String> {
    let id = |path: PathBuf| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let is_mounted = |path: &Path| id(root.join(path)) == id(Path::new("/").join(path));
    let names = new_files(&root, since, |path| {
        is_system_or_scratch(path) || is_mounted(path)
    });
    let names: Vec<String> = names
        .iter()
        .take(FILES_IN_WARNING_MAX)
        .map(|name| format!("/{}", name.display()))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "the program has written files that are deleted with its container, such as {}. To keep them, write them to the working \
             directory, or to a folder that is named in env",
            names.join(", ")
        )
    })
}

/// Whether a path, relative to the root, belongs to the system or is a library's scratch file.
fn is_system_or_scratch(path: &Path) -> bool {
    let below = |folder: &str| path.strip_prefix(folder).ok().and_then(Path::to_str);
    let is_in = |folders: &[&str], is_name: &dyn Fn(&str) -> bool| {
        folders
            .iter()
            .filter_map(|folder| below(folder))
            .any(is_name)
    };
    let is_scratch = |name: &str| SCRATCH_PREFIXES.iter().any(|start| name.starts_with(start));
    let is_system = |name: &str| SYSTEM_FOLDERS.contains(&name);
    is_in(&["", "usr", "usr/local"], &is_system)
        || is_in(&["var"], &|name| SYSTEM_FOLDERS_IN_VAR.contains(&name))
        || is_in(&["tmp", "var/tmp"], &is_scratch)
}

/// The paths below `folder` of the files that were written after `since`. Links are not followed.
fn new_files(folder: &Path, since: SystemTime, is_skipped: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut pending_folders = VecDeque::from([PathBuf::new()]);
    let mut found = Vec::new();
    let mut entries_left = ENTRIES_MAX;
    while let Some(parent) = pending_folders.pop_front().filter(|_| entries_left > 0) {
        let entries = fs::read_dir(folder.join(&parent)).into_iter().flatten();
        for entry in entries.flatten().take(entries_left) {
            entries_left -= 1;
            let name = entry.file_name().to_string_lossy().into_owned();
            let Ok(file) = entry.metadata() else { continue };
            let is_changed = file.modified().is_ok_and(|time| time > since);
            let is_new = file.is_file() && is_changed;
            let path = parent.join(&name);
            if !(is_new || file.is_dir())
                || name.starts_with('.')
                || SKIPPED_NAMES.contains(&&*name)
            {
                continue;
            }
            if is_skipped(&path) {
                continue;
            }
            if is_new {
                found.push(path);
            } else if is_changed {
                pending_folders.push_front(path);
            } else {
                pending_folders.push_back(path);
            }
        }
    }

    found
}
