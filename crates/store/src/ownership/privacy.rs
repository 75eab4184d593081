//! Keeps data folders, and single files with secrets, from other accounts and from git.
//!
//! A data folder may also have a user's files, as with `--data .`. Those must stay as they are, so
//! only bonfire's own entries are closed and ignored there.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use ignore::gitignore::Gitignore;

use super::{LOCK_FILE, MARK_FILE};

const GITIGNORE: &str = ".gitignore";
/// Unlike `*`, this hides no files from tools that walk a trial's folder deep inside.
const IGNORE_ALL: &str = "/*\n";
/// Entries that any data folder may have, and that hold no secret.
const COMMON_ENTRIES: [&str; 2] = [GITIGNORE, "lost+found"];

/// The permissions of the group and of others.
const OTHERS: u32 = 0o077;
const OTHERS_PASS: u32 = 0o011;
const STICKY: u32 = 0o1000;

/// What bonfire keeps at the top of one kind of data folder.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// Folders that are created here, so that they are closed from the start.
    folders: &'static [&'static str],
    /// Closed if they exist. Whoever creates one with a secret must create it closed.
    private: &'static [&'static str],
    /// Left open, because they hold no secret or protect their contents themselves.
    open: &'static [&'static str],
    /// The entry through which programs of other accounts reach their folders.
    passage: &'static str,
}

impl Layout {
    /// The data directory of a coordinator, or of a command such as `run`.
    pub const COORDINATOR: Layout = Layout {
        folders: &["blobs", "imports", "log", "runs", "tracker"],
        private: &[
            "address",
            "authority.key",
            "authority.pem",
            "backups",
            "beginning",
            "copies",
            "format",
            "identity",
            "log.next",
            "nodes.json",
            "pools",
            "replaced-tokens.json",
            "store.json",
            "token",
            "tokens.json",
            "tracker.note",
            "worker-token",
        ],
        open: &[
            LOCK_FILE,
            MARK_FILE,
            "behind",
            "brief",
            "kept-up",
            "own-workers",
            "pool-port",
            "restoring",
            "sweep-locks",
            "sweep-pools",
            "time",
            "tokens.lock",
            "unencrypted",
            "workers",
        ],
        passage: "workers",
    };

    /// The data folder of a worker.
    pub const WORKER: Layout = Layout {
        folders: &["cache", "environments", "spool"],
        private: &["images", "outputs"],
        open: &[
            LOCK_FILE,
            MARK_FILE,
            "accounts",
            "coordinators.json",
            "in-use",
            "kernels",
            "python",
        ],
        passage: "accounts",
    };

    /// Closes an existing data folder to other accounts, and has git ignore it.
    ///
    /// # Errors
    /// The first step that has failed, as on a full disk or a file system without permissions. The
    /// other steps are done all the same.
    pub fn protect(&self, folder: &Path) -> io::Result<()> {
        let mut steps = Vec::new();
        if self.is_alone_in(folder)? {
            // Only its owner may change a mounted volume. Its entries are closed in any case.
            let _ = self.close_folder(folder);
            steps.push(start_gitignore(folder));
        }
        steps.push(ignore_in_git(folder, self.names()));

        for name in self.folders {
            steps.push(create_entry(&folder.join(name)));
        }
        for name in self.folders.iter().chain(self.private) {
            steps.push(remove_permissions(&folder.join(name), OTHERS));
        }
        steps.into_iter().collect()
    }

    fn names(&self) -> impl Iterator<Item = &'static str> {
        let names = self.folders.iter().chain(self.private).chain(self.open);
        names.copied()
    }

    /// Whether a folder has no other use. The folder in which a user works may still be empty, and
    /// so may one for everybody's temporary files.
    fn is_alone_in(&self, folder: &Path) -> io::Result<bool> {
        let is_current = std::env::current_dir().ok() == Some(folder.canonicalize()?);
        if is_current || folder.metadata()?.mode() & STICKY != 0 {
            return Ok(false);
        }

        for entry in fs::read_dir(folder)? {
            let found = entry?.file_name();
            if !self.names().chain(COMMON_ENTRIES).any(|name| found == name) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Others may still pass through if a worker with `--accounts` needs that, or if the operator
    /// has allowed nothing else, as with `chmod 711`.
    fn close_folder(&self, folder: &Path) -> io::Result<()> {
        let is_only_passable = folder.metadata()?.mode() & OTHERS == OTHERS_PASS;
        let passage = folder.join(self.passage).metadata();
        let has_accounts = passage.is_ok_and(|passage| passage.mode() & OTHERS_PASS != 0);
        if is_only_passable || has_accounts {
            remove_permissions(folder, OTHERS & !OTHERS_PASS)
        } else {
            remove_permissions(folder, OTHERS)
        }
    }
}

/// Creates a folder that only its owner can use, unless it already exists.
///
/// # Errors
/// It cannot be created.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Closes a file to other accounts, and has git ignore it if it is in a repository. The file need
/// not exist yet.
///
/// # Errors
/// Its folder does not exist, or one of the two changes is not allowed.
pub fn protect_file(path: &Path) -> io::Result<()> {
    let folder = path.with_file_name(".").canonicalize()?;
    let is_in_repository = folder.ancestors().any(|above| above.join(".git").exists());
    if is_in_repository {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        ignore_in_git(&folder, [name.as_ref()])?;
    }
    remove_permissions(path, OTHERS)
}

fn create_entry(path: &Path) -> io::Result<()> {
    if !path.exists() {
        create_private_folder(path)?;
        give_to_owner(path);
    }
    Ok(())
}

/// Does nothing if the path does not exist.
fn remove_permissions(path: &Path, bits: u32) -> io::Result<()> {
    let removed = path.metadata().and_then(|metadata| {
        if metadata.mode() & bits == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !bits))
    });
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Has git ignore all of a folder, unless the folder already has rules.
fn start_gitignore(folder: &Path) -> io::Result<()> {
    let path = folder.join(GITIGNORE);
    if path.metadata().is_ok_and(|file| file.len() > 0) {
        return Ok(());
    }
    append_rules(&path, IGNORE_ALL)
}

/// Adds a rule to the `.gitignore` of a folder for each name that this file does not cover yet.
fn ignore_in_git<'a>(folder: &Path, names: impl IntoIterator<Item = &'a str>) -> io::Result<()> {
    let path = folder.join(GITIGNORE);
    let (rules, _) = Gitignore::new(&path);
    let mut missing = String::new();
    for name in names {
        let entry = folder.join(name);
        if !rules.matched(&entry, entry.is_dir()).is_ignore() {
            missing += &rule_for(name);
        }
    }

    if missing.is_empty() {
        return Ok(());
    }
    append_rules(&path, &missing)
}

/// A line that matches only the entry with this name.
fn rule_for(name: &str) -> String {
    let mut rule = String::from("/");
    for character in name.chars() {
        if "\\*?[{} ".contains(character) {
            rule.push('\\');
        }
        rule.push(character);
    }
    rule + "\n"
}

fn append_rules(path: &Path, rules: &str) -> io::Result<()> {
    let is_new = !path.exists();
    let mut file = File::options().append(true).create(true).open(path)?;
    if is_new {
        give_to_owner(path);
    }
    // The last line of a user's file may have no line break.
    let gap = if is_new { "" } else { "\n" };
    file.write_all(
        format!("{gap}# bonfire keeps tokens and other secrets here.\n{rules}").as_bytes(),
    )
}

/// Gives a new entry to the owner of its folder, who could otherwise not use what a command of root
/// has created. Other users may not do this, and need not.
fn give_to_owner(path: &Path) {
    if let Ok(folder) = path.with_file_name(".").metadata() {
        let _ = lchown(path, Some(folder.uid()), Some(folder.gid()));
    }
}
