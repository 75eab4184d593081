//! The rules by which git and `.bonfireignore` exclude files.

use std::path::{Path, PathBuf};
use std::process::Command;

use ignore::WalkBuilder;

use super::{IGNORE_FILE, canonical};

/// A walk that follows links, and skips what `.bonfireignore` excludes.
///
/// - `asks_git`: also skips what git ignores, even outside a repository.
pub fn walk_of(top: &Path, asks_git: bool) -> WalkBuilder {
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
