//! Sets `BONFIRE_VERSION`, the text of `--version`: the version of the package and, in a checkout,
//! its commit.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let suffix = commit().map(|id| format!(" ({id})")).unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    println!("cargo:rustc-env=BONFIRE_VERSION={version}{suffix}");
}

/// The commit of the checkout. Cargo is told to ask again when it changes, but not when files or
/// the index do.
fn commit() -> Option<String> {
    // A packaged or vendored crate may lie in a repository that is not ours.
    if !Path::new("../.git").exists() {
        return None;
    }
    watch("HEAD");
    if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"])
        && !watch(&branch)
    {
        // A packed branch has no file of its own until its next commit.
        watch("logs/HEAD");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

/// Watches a file of git, and returns whether it exists. For a missing one, Cargo would rebuild
/// every time.
fn watch(name: &str) -> bool {
    let path = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).is_file());
    if let Some(path) = &path {
        println!("cargo:rerun-if-changed={path}");
    }
    path.is_some()
}

/// What git prints, or `None` if it fails or is not installed.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
