//! Finds the files that a program has written, and what each has to do with its checkpoints. Links are never followed.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bonfire_domain::outputs::{RankPart, is_credentials};
use bonfire_runtime::protocol::spool::{
    CHUNKS_PREFIX, HOME, RIVAL, SAVES, SHARDS, Version, checkpoint_names, checkpoint_sources,
    guest_lock, saved_versions, sent_files, stamp_of, work_folder,
};

use super::folder::Folder;

/// The folder for checkpoints that did not reach the fleet: in the attempt's folder, and among the artifacts.
pub(super) const UNSTORED: &str = "unstored-checkpoints";
/// In the attempt's folder, a plain `bonfire.save` of rank N writes `rank-N.json`, and links its files into `rank-N`.
const RANK_PREFIX: &str = "rank-";
/// Stands for `..` in the names of artifacts.
const PARENT: &str = "parent";
/// The trials of `bonfire.tune` have this folder in their working directory, and the caller's folders in `MIRROR` beside it.
const FUNCTION: &str = ".bonfire-function";
const MIRROR: &str = "mirror";
/// Beside a shared working directory, `bonfire.save` has folders here in which the ranks wait for each other.
const MEETINGS: &str = "meetings";

#[derive(Clone, Debug)]
pub(super) struct Output {
    /// Its path in the working directory, or a name for a file from another place.
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
    /// The time of its last change.
    pub changed: i128,
    pub role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    /// The last checkpoint that was made of this version of the file has this step.
    Saved(u64),
    /// It went into a checkpoint that another member reports.
    Shared,
    /// It is meant for a checkpoint, but none was made of it. It may be incomplete.
    Unsaved,
    /// It has the best weights if the checkpoints were given the wrong values.
    PossiblyBest,
    Cache,
    Credentials,
    /// A folder that may have outputs, but cannot be read.
    Unreadable,
    Other,
}

impl Output {
    fn version(&self) -> Version {
        (
            self.name.rsplit('/').next().unwrap_or_default().to_owned(),
            self.bytes,
            self.changed,
        )
    }

    fn inode(&self) -> Option<u64> {
        Some(self.path.symlink_metadata().ok()?.ino())
    }
}

impl Folder {
    pub(super) fn list(&self) -> Vec<Output> {
        let mut files = self.in_trial_folder();
        // The hidden files in a new home folder are the caches and settings of libraries.
        let home = self.spool.join(HOME);
        let is_hidden =
            |path: &Path| path.parent() == Some(&home) && name_of(path).starts_with('.');
        files.extend(walk(&home, "home/", &is_hidden));
        let links = self.of_ranks();
        let inodes: BTreeSet<u64> = files
            .iter()
            .filter(|_| !links.is_empty())
            .filter_map(Output::inode)
            .collect();
        files.extend(
            links
                .into_iter()
                .filter(|link| link.inode().is_none_or(|inode| !inodes.contains(&inode))),
        );
        if self.record.is_cut_short {
            // Copies keep the time of their originals, but an archive keeps only its seconds. Equal files are stored once in any case.
            let originals = files
                .iter()
                .filter(|file| matches!(file.role, Role::Saved(_) | Role::Shared | Role::Unsaved));
            let versions: BTreeSet<Version> = originals.map(Output::version).collect();
            files.extend(
                self.waiting_copies()
                    .filter(|copy| !versions.contains(&copy.version())),
            );
        }
        files
    }

    /// What the ranks here have first passed to a plain `bonfire.save`, by the names of their folders.
    pub(super) fn rank_parts(&self) -> BTreeMap<String, RankPart> {
        let read = |path: PathBuf| {
            let rank = name_of(&path)
                .strip_suffix(".json")
                .filter(|name| name.starts_with(RANK_PREFIX))?
                .to_owned();
            Some((rank, serde_json::from_slice(&fs::read(path).ok()?).ok()?))
        };
        entries(&self.spool).filter_map(read).collect()
    }

    /// The new and changed files in the working directory and beside it.
    fn in_trial_folder(&self) -> Vec<Output> {
        let Some(sent) = sent_files(&self.spool) else {
            return Vec::new();
        };
        // `bonfire.tune` may move the working directory into the mirror, and leave a link.
        let link = fs::read_link(work_folder(&self.trial))
            .ok()
            .filter(|to| to.starts_with(MIRROR));
        let work = link.map_or_else(|| work_folder(&self.trial), |to| self.trial.join(to));
        let mut files = walk(&work, "", &|_| false);
        files.retain(|file| sent.get(&file.name) != Some(&(file.bytes, file.changed)));
        // A function that ends in order links what it has written in the mirror into its working directory.
        let is_linked =
            sent.keys().any(|name| name.starts_with(FUNCTION)) && !self.record.is_cut_short;
        let lock = guest_lock(&self.trial);
        let meetings = self.trial.join(MEETINGS);
        // The program may use these two names as well.
        let is_mark = |path: &Path| {
            if path.parent() == Some(&meetings) {
                ["-written", "-copied"]
                    .iter()
                    .any(|end| name_of(path).ends_with(end))
            } else {
                path == lock && path.metadata().is_ok_and(|file| file.len() == 0)
            }
        };
        let is_ours = |path: &Path| {
            path == work || is_mark(path) || (is_linked && path == self.trial.join(MIRROR))
        };
        files.extend(walk(&self.trial, &format!("{PARENT}/"), &is_ours));

        let names = checkpoint_names(&self.spool);
        let sources = checkpoint_sources(&self.spool);
        let names: BTreeSet<&str> = names.lines().collect();
        let mut saved = saved_versions(&self.spool);
        saved.sort_by_key(|(_, step)| *step);
        let saved: BTreeMap<_, _> = saved.into_iter().collect();
        for file in files.iter_mut().filter(|file| file.role == Role::Other) {
            let path = file.path.strip_prefix(&work).map(Path::to_owned);
            let path = path.unwrap_or_else(|_| file.name.replacen(PARENT, "..", 1).into());
            // A copy in another place, such as `best/model.pt`, may have the same version. The program wants that file to outlast the
            // checkpoint.
            let is_source = path.ancestors().any(|above| sources.contains(above));
            file.role = match saved.get(&file.version()).filter(|_| is_source) {
                // It is also a checkpoint, but one that the fleet may delete, because it has another value.
                _ if path.starts_with(RIVAL) => Role::PossiblyBest,
                Some(Some(step)) => Role::Saved(*step),
                Some(None) => Role::Shared,
                None if file.name.split('/').any(|part| names.contains(part)) => Role::Unsaved,
                None => Role::Other,
            };
        }
        files
    }

    /// What further ranks have last passed to a plain `bonfire.save`, unless they have named the same file as rank 0.
    fn of_ranks(&self) -> Vec<Output> {
        let parts = self.rank_parts();
        let first = parts.get("rank-0").map(|part| &part.place);
        let others = parts.iter().filter(|(_, part)| Some(&part.place) != first);
        others
            .flat_map(|(rank, _)| walk(&self.spool.join(rank), &format!("{rank}/"), &|_| false))
            .collect()
    }

    /// The files of checkpoints that were still on their way. Chunks are only among them if they could not be unpacked.
    fn waiting_copies(&self) -> impl Iterator<Item = Output> {
        let files = entries(&self.spool)
            .filter(|path| path.is_dir())
            .flat_map(|folder| {
                let prefix = match name_of(&folder).as_str() {
                    UNSTORED => format!("{UNSTORED}/"),
                    name if name == SAVES || name == SHARDS || name.starts_with(CHUNKS_PREFIX) => {
                        format!("{UNSTORED}/{name}/")
                    }
                    _ => return Vec::new(),
                };
                walk(&folder, &prefix, &|path| {
                    name_of(path).starts_with(".bonfire-")
                })
            });
        files.filter(|file| file.bytes > 0).map(|file| Output {
            role: Role::Unsaved,
            ..file
        })
    }
}

/// The regular files below a folder. Their names begin with `prefix`.
pub(super) fn walk(root: &Path, prefix: &str, is_skipped: &dyn Fn(&Path) -> bool) -> Vec<Output> {
    let mut open = vec![(root.to_owned(), Role::Other)];
    let mut files = Vec::new();
    while let Some((path, outer)) = open.pop() {
        let inside = path.strip_prefix(root).unwrap_or(&path);
        let mut role = if is_credentials(inside) {
            Role::Credentials
        } else {
            outer
        };
        let found = path.symlink_metadata().and_then(|file| {
            if file.is_dir() {
                let inner: Vec<PathBuf> = fs::read_dir(&path)?
                    .map(|entry| Ok(entry?.path()))
                    .collect::<io::Result<_>>()?;
                if role == Role::Other && path != root && is_cache(&path, &inner) {
                    role = Role::Cache;
                }
                let wanted = inner
                    .into_iter()
                    .filter(|path| !path.ends_with("__pycache__") && !is_skipped(path));
                open.extend(wanted.map(|path| (path, role)));
            }
            Ok(file.is_file().then(|| stamp_of(&file)))
        });
        let ((bytes, changed), role) = match found {
            Ok(Some(stamp)) => (stamp, role),
            Err(error) if error.kind() != io::ErrorKind::NotFound && role == Role::Other => {
                ((0, 0), Role::Unreadable)
            }
            Ok(None) | Err(_) => continue,
        };
        let name = format!("{prefix}{}", inside.display());
        files.push(Output {
            name,
            path,
            bytes,
            changed,
            role,
        });
    }
    files
}

/// Virtual environments count as caches.
fn is_cache(folder: &Path, inner: &[PathBuf]) -> bool {
    let is_mark = |path: &PathBuf| {
        ["CACHEDIR.TAG", "pyvenv.cfg", "conda-meta"]
            .iter()
            .any(|mark| path.ends_with(mark))
    };
    folder.ends_with(".cache") || inner.iter().any(is_mark)
}

/// The paths in a folder; none if it cannot be read.
pub(super) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let found: Vec<PathBuf> = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    found.into_iter()
}

pub(super) fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}
