//! The rules by which git and `.bonfireignore` exclude files.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ignore::{DirEntry, WalkBuilder};

use super::{IGNORE_FILE, canonical};

/// The entries at and below `top`, with links followed, and without what `.bonfireignore` excludes.
/// A folder may be listed twice.
///
/// - `asks_git`: also skips what git ignores, even outside a repository.
/// - `is_wanted`: if not, an entry is skipped with its contents.
pub fn entries_of<F>(
    top: &Path,
    asks_git: bool,
    is_wanted: F,
) -> impl Iterator<Item = Result<DirEntry, ignore::Error>> + use<F>
where
    F: Fn(&DirEntry) -> bool + Clone + Send + Sync + 'static,
{
    let mut usual = walk_of(top, asks_git);
    usual.filter_entry(is_wanted.clone());

    // Git ignores no file that it tracks, whatever its patterns say.
    let tracked = asks_git.then(|| tracked_despite_patterns(top)).flatten();
    let tracked = tracked.map(|paths| {
        let mut walk = walk_of(top, false);
        walk.filter_entry(move |entry| paths.contains(entry.path()) && is_wanted(entry));
        walk.build()
    });
    usual.build().chain(tracked.into_iter().flatten())
}

/// The files below `top` that git tracks although a pattern matches them, and their folders. `None`
/// if there are none.
fn tracked_despite_patterns(top: &Path) -> Option<HashSet<PathBuf>> {
    let mut git = Command::new("git");
    git.args([
        "ls-files",
        "-z",
        "--cached",
        "--ignored",
        "--exclude-standard",
    ]);
    let listed = git.current_dir(top).output().ok()?.stdout;

    let names = listed.split(|byte| *byte == 0).filter(|it| !it.is_empty());
    let paths = names.flat_map(|name| Path::new(OsStr::from_bytes(name)).ancestors());
    let paths: HashSet<PathBuf> = paths.map(|path| top.join(path)).collect();
    (!paths.is_empty()).then_some(paths)
}

fn walk_of(top: &Path, asks_git: bool) -> WalkBuilder {
    let full = canonical(top);
    let repository = full.ancestors().find(|folder| folder.join(".git").exists());

    let mut walk = WalkBuilder::new(top);
    walk.hidden(false)
        .ignore(false)
        .git_ignore(asks_git)
        .git_exclude(asks_git)
        .git_global(asks_git)
        // In a repository, `.gitignore` files above it do not count, such as one of a home folder
        // that excludes everything.
        .require_git(repository.is_some())
        .current_dir(repository.unwrap_or(&full))
        .add_custom_ignore_filename(IGNORE_FILE)
        .follow_links(true);

    if asks_git && let Some(file) = repository.and_then(excludes_file) {
        // Git, too, goes on without a file that is missing.
        let _ = walk.add_ignore(file);
    }
    walk
}

/// Git's `core.excludesFile`. The crate `ignore` looks for it neither in a repository's own
/// configuration nor in included files.
fn excludes_file(repository: &Path) -> Option<PathBuf> {
    let mut git = Command::new("git");
    git.args(["config", "--path", "--get", "core.excludesFile"]);
    let output = git.current_dir(repository).output().ok()?;
    let path = String::from_utf8(output.stdout).ok()?;
    output
        .status
        .success()
        .then(|| repository.join(path.trim()))
}
