//! Reads what a user's folder has: its git commit, and the digests of small files. A client and a
//! worker compare these.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use bonfire_domain::Digest;
use bonfire_domain::model::origin::GitRevision;

/// Scripts and settings are smaller, and data or weights would take long to read.
pub const SMALL_BYTES_MAX: u64 = 1 << 20;

/// `None` unless the path is a small file that can be read.
pub fn small_digest(path: &Path) -> Option<Digest> {
    fs::metadata(path)
        .ok()
        .filter(|file| file.is_file() && file.len() <= SMALL_BYTES_MAX)?;
    Some(Digest::of(&fs::read(path).ok()?))
}

/// `None` without git, or outside a checkout.
pub fn revision(folder: &Path) -> Option<GitRevision> {
    let commit = git(folder, &["rev-parse", "HEAD"])?;
    let changed = git(folder, &["status", "--porcelain", "--untracked-files=no"])?;
    Some(GitRevision {
        commit,
        branch: git(folder, &["symbolic-ref", "--short", "--quiet", "HEAD"]),
        dirty: !changed.is_empty(),
    })
}

/// The output of git, if it succeeds.
fn git(folder: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("-C")
        .arg(folder)
        .args(arguments)
        // Do not wait for a running commit, and do not update the index.
        .env("GIT_OPTIONAL_LOCKS", "0")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_revision_is_that_of_the_specs_folder() {
        let folder = tempfile::tempdir().unwrap();
        let spec = folder.path().join("spec.yaml");
        std::fs::write(&spec, "kind: sweep\n").unwrap();
        assert_eq!(revision(folder.path()), None);
        let run = |arguments: &[&str]| {
            let author = ["-c", "user.name=a", "-c", "user.email=a@example.com"];
            git(folder.path(), &[&author[..], arguments].concat()).unwrap()
        };
        run(&["init", "--quiet", "--initial-branch", "trunk"]);
        assert_eq!(revision(folder.path()), None); // no commit yet
        run(&["add", "spec.yaml"]);
        run(&["commit", "--quiet", "-m", "first"]);
        let clean = revision(folder.path()).unwrap();
        assert_eq!(clean.commit, run(&["rev-parse", "HEAD"]));
        assert_eq!(
            (clean.branch.as_deref(), clean.dirty),
            (Some("trunk"), false)
        );
        std::fs::write(&spec, "kind: dataset\n").unwrap();
        assert!(revision(folder.path()).unwrap().dirty);
        run(&["checkout", "--quiet", "--detach"]);
        assert_eq!(revision(folder.path()).unwrap().branch, None);
    }
}
