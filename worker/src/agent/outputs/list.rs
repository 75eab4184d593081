//! Finds the files that a program has written, and how each file relates to the checkpoints.
//! Symlinks are never followed.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bonfire_domain::model::outputs::{Links, RankPart, UNSTORED, link_target};
use bonfire_launch::files::paths_in;
use bonfire_runtime::protocol::spool::{
    CHUNKS_PREFIX, FURTHER_RIVALS, HOME, Listing, RIVAL, SAVES, SHARDS, Version, checkpoint_names,
    checkpoint_sources, final_versions, guest_lock, is_numbered, saved_files, sent_files, stamp_of,
    work_folder,
};
use bonfire_store::credentials::is_credentials;

use super::folder::AttemptFolders;

/// In the attempt's folder, a plain `bonfire.save` of rank N writes `rank-N.json`, and links its
/// files into `rank-N`.
const RANK_PREFIX: &str = "rank-";
/// Stands for `..` in the names of artifacts.
const PARENT: &str = "parent";
/// The trials of `bonfire.tune` have this folder in their working directory.
pub(super) const FUNCTION_FOLDER: &str = ".bonfire-function";
/// The folder next to the working directory that mirrors the folders of `bonfire.tune`'s caller.
const MIRROR: &str = "mirror";
/// This folder is next to a shared working directory. `bonfire.save` creates subfolders in it as
/// barriers, at which the ranks wait for each other.
const BARRIER_FOLDER: &str = "meetings";

/// A file that a program has written.
#[derive(Clone, Debug)]
pub(super) struct OutputFile {
    /// The file's path in the working directory, or a name for a file from another location.
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
    /// The modification time, in nanoseconds.
    pub modified: i128,
    pub role: OutputRole,
    /// Whether the file is in a checkpoint whose path has a number, such as `epoch-3.pt`. A restart
    /// of the program may save beside such a checkpoint instead of overwriting it.
    pub is_numbered: bool,
}

/// The kind of an output file, mainly its relation to the program's checkpoints.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum OutputRole {
    /// The file is in a checkpoint. Holds the step of the last checkpoint with this version of the
    /// file.
    Saved(u64),
    /// The file went into a checkpoint that another member reports.
    Shared,
    /// The file is meant for a checkpoint that was never made, and may be incomplete.
    Unsaved,
    /// The file may hold the best weights, in case the checkpoints were given the wrong values.
    PossiblyBest,
    Cache,
    Credentials,
    /// A folder that may have outputs, but cannot be read.
    Unreadable,
    Other,
}

impl OutputFile {
    /// Whether the file is still as in the listing.
    pub fn is_among(&self, listing: &Listing) -> bool {
        listing.get(&self.name) == Some(&(self.bytes, self.modified))
    }

    fn version(&self) -> Version {
        (
            self.name.rsplit('/').next().unwrap_or_default().to_owned(),
            self.bytes,
            self.modified,
        )
    }

    fn inode(&self) -> Option<u64> {
        Some(self.path.symlink_metadata().ok()?.ino())
    }
}

impl AttemptFolders {
    pub(super) fn list(&self) -> Vec<OutputFile> {
        let mut files = self.files_in_trial_folder();
        // The hidden files in a new home folder are the caches and settings of libraries.
        let home = self.spool.join(HOME);
        let is_hidden =
            |path: &Path| path.parent() == Some(&home) && name_of(path).starts_with('.');
        files.extend(walk(&home, "home/", &is_hidden));

        // Skip each file of another rank that is a hard link to a file already listed.
        let rank_files = self.files_of_other_ranks();
        if !rank_files.is_empty() {
            let inodes: BTreeSet<u64> = files.iter().filter_map(OutputFile::inode).collect();
            files.extend(
                rank_files
                    .into_iter()
                    .filter(|file| file.inode().is_none_or(|inode| !inodes.contains(&inode))),
            );
        }

        if self.record.is_cut_short {
            // Add the files of unstored checkpoints, but skip copies whose originals are listed.
            // A copy is recognised by its original's modification time. An archive keeps only
            // whole seconds, so a copy may go unrecognised. That is harmless, because identical
            // files are stored only once.
            let originals = files.iter().filter(|file| {
                matches!(
                    file.role,
                    OutputRole::Saved(_) | OutputRole::Shared | OutputRole::Unsaved
                )
            });
            let versions: BTreeSet<Version> = originals.map(OutputFile::version).collect();
            files.extend(
                self.unstored_checkpoint_files()
                    .filter(|copy| !versions.contains(&copy.version())),
            );
        }

        files
    }

    /// What each local rank first passed to a plain `bonfire.save`, keyed by the name of the rank's
    /// folder.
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

    /// The working directory.
    pub(super) fn work(&self) -> PathBuf {
        // `bonfire.tune` may move the working directory into the mirror, and leave a link.
        match fs::read_link(work_folder(&self.trial)) {
            Ok(target) if target.starts_with(MIRROR) => self.trial.join(target),
            _ => work_folder(&self.trial),
        }
    }

    /// The new and changed files in the working directory and beside it, and the files that later
    /// steps name.
    fn files_in_trial_folder(&self) -> Vec<OutputFile> {
        let Some(initial_files) = sent_files(&self.spool) else {
            return Vec::new();
        };

        let work = self.work();
        let mut files = walk(&work, "", &|_| false);
        files.retain(|file| {
            !file.is_among(&initial_files) || self.record.is_named_by_step(&file.name)
        });

        // When a function of `bonfire.tune` ends cleanly, the files that it has written in the
        // mirror are linked into the working directory. The mirror is then skipped.
        let is_mirror_linked = initial_files
            .keys()
            .any(|name| name.starts_with(FUNCTION_FOLDER))
            && !self.record.is_cut_short;
        let lock = guest_lock(&self.trial);
        let barriers = self.trial.join(BARRIER_FOLDER);
        // The program may use the names of `lock` and `barriers` for its own files, so only
        // bonfire's marker files are skipped.
        let is_marker = |path: &Path| {
            if path.parent() == Some(&barriers) {
                ["-written", "-copied"]
                    .iter()
                    .any(|suffix| name_of(path).ends_with(suffix))
            } else {
                path == lock && path.metadata().is_ok_and(|file| file.len() == 0)
            }
        };
        let is_excluded = |path: &Path| {
            path == work || is_marker(path) || (is_mirror_linked && path == self.trial.join(MIRROR))
        };
        files.extend(walk(&self.trial, &format!("{PARENT}/"), &is_excluded));

        self.assign_checkpoint_roles(&mut files, &work);
        files
    }

    /// Sets the role of each file that is related to a checkpoint. `work` is the working directory.
    fn assign_checkpoint_roles(&self, files: &mut [OutputFile], work: &Path) {
        let names = checkpoint_names(&self.spool);
        let sources = checkpoint_sources(&self.spool);
        let names: BTreeSet<&str> = names.lines().collect();
        let saved = self.roles_of_saved_files();
        let finals = final_versions(&self.spool);
        let further_rivals = Path::new(RIVAL).join(FURTHER_RIVALS);

        let links = if saved.is_empty() {
            Links::new()
        } else {
            self.links()
        };
        let linked: BTreeSet<PathBuf> = links
            .iter()
            .filter_map(|(name, target)| Some(link_target(name, target)?.into()))
            .filter(|target| sources.contains(target))
            .collect();

        for file in files
            .iter_mut()
            .filter(|file| file.role == OutputRole::Other)
        {
            let path = file
                .path
                .strip_prefix(work)
                .map(Path::to_owned)
                .unwrap_or_else(|_| file.name.replacen(PARENT, "..", 1).into());
            // A copy elsewhere, such as `best/model.pt`, may have the same version as the
            // checkpoint's source. The program wants that copy to outlast the checkpoint.
            let source = path
                .ancestors()
                .filter(|path| sources.contains(*path))
                .last();
            file.is_numbered = source.is_some_and(is_numbered);
            // The target of a link such as `best.pt`, and a file saved at the end of training, must
            // also outlast the checkpoint. With `keep`, the spec itself says which files stay.
            let must_outlast_checkpoint = self.record.keep.is_none()
                && (finals.contains(&file.version())
                    || path.ancestors().any(|ancestor| linked.contains(ancestor)));
            file.role = match saved.get(&file.version()).filter(|_| source.is_some()) {
                _ if path.starts_with(&further_rivals) => OutputRole::Other,
                // The file is also in a checkpoint, but that checkpoint has a different value, so
                // the fleet may delete the checkpoint.
                _ if path.starts_with(RIVAL) => OutputRole::PossiblyBest,
                Some(_) if must_outlast_checkpoint => OutputRole::Other,
                Some(role) => *role,
                None if file.name.split('/').any(|part| names.contains(part)) => {
                    OutputRole::Unsaved
                }
                None => OutputRole::Other,
            };
        }
    }

    /// The role of each version of a file that went into a checkpoint. The last checkpoint counts.
    fn roles_of_saved_files(&self) -> BTreeMap<Version, OutputRole> {
        let mut saves = saved_files(&self.spool);
        saves.sort_by_key(|save| save.step);
        let last_shared = saves.iter().rposition(|save| save.step.is_none());

        let mut roles = BTreeMap::new();
        for (index, save) in saves.into_iter().enumerate() {
            let role = match save.step {
                Some(step) => OutputRole::Saved(step),
                // Without a step, nothing shows whether the fleet still has an earlier checkpoint.
                None if Some(index) != last_shared && self.record.keeps_checkpoint_files() => {
                    OutputRole::Other
                }
                None => OutputRole::Shared,
            };
            roles.extend(save.versions.into_iter().map(|version| (version, role)));
        }
        roles
    }

    /// The files that ranks other than 0 last passed to a plain `bonfire.save`. Skips ranks that
    /// named the same file as rank 0.
    fn files_of_other_ranks(&self) -> Vec<OutputFile> {
        let parts = self.rank_parts();
        let first = parts.get("rank-0").map(|part| &part.place);
        parts
            .iter()
            .filter(|(_, part)| Some(&part.place) != first)
            .flat_map(|(rank, _)| walk(&self.spool.join(rank), &format!("{rank}/"), &|_| false))
            .collect()
    }

    /// The files of checkpoints that had not reached the fleet yet. Includes chunks only if
    /// unpacking has failed.
    fn unstored_checkpoint_files(&self) -> impl Iterator<Item = OutputFile> {
        entries(&self.spool)
            .filter(|path| path.is_dir())
            .flat_map(|folder| checkpoint_files_in(&folder))
            .filter(|file| file.bytes > 0)
            .map(|file| OutputFile {
                role: OutputRole::Unsaved,
                ..file
            })
    }
}

/// The files in a subfolder of the attempt's folder. Empty unless the subfolder holds checkpoints.
fn checkpoint_files_in(folder: &Path) -> Vec<OutputFile> {
    let prefix = match name_of(folder).as_str() {
        UNSTORED => format!("{UNSTORED}/"),
        name if name == SAVES || name == SHARDS || name.starts_with(CHUNKS_PREFIX) => {
            format!("{UNSTORED}/{name}/")
        }
        _ => return Vec::new(),
    };
    walk(folder, &prefix, &|path| {
        name_of(path).starts_with(".bonfire-")
    })
}

/// The regular files below a folder. Each name begins with `prefix`.
pub(super) fn walk(
    root: &Path,
    prefix: &str,
    is_skipped: &dyn Fn(&Path) -> bool,
) -> Vec<OutputFile> {
    let mut pending = vec![(root.to_owned(), OutputRole::Other)];
    let mut files = Vec::new();
    while let Some((path, parent_role)) = pending.pop() {
        let relative = path.strip_prefix(root).unwrap_or(&path);
        let mut role = if is_credentials(relative) {
            OutputRole::Credentials
        } else {
            parent_role
        };

        let stamp = path.symlink_metadata().and_then(|metadata| {
            if metadata.is_dir() {
                let inner: Vec<PathBuf> = fs::read_dir(&path)?
                    .map(|entry| Ok(entry?.path()))
                    .collect::<io::Result<_>>()?;
                if role == OutputRole::Other && path != root && is_cache(&path, &inner) {
                    role = OutputRole::Cache;
                }
                let children = inner
                    .into_iter()
                    .filter(|path| !path.ends_with("__pycache__") && !is_skipped(path));
                pending.extend(children.map(|path| (path, role)));
            }
            Ok(metadata.is_file().then(|| stamp_of(&metadata)))
        });

        let ((bytes, modified), role) = match stamp {
            Ok(Some(fingerprint)) => (fingerprint, role),
            Err(error) if error.kind() != io::ErrorKind::NotFound && role == OutputRole::Other => {
                ((0, 0), OutputRole::Unreadable)
            }
            Ok(None) | Err(_) => continue,
        };

        let name = format!("{prefix}{}", relative.display());
        files.push(OutputFile {
            name,
            path,
            bytes,
            modified,
            role,
            is_numbered: false,
        });
    }

    files
}

/// Whether `folder`, with the entries `inner`, is a cache. Virtual environments count as caches.
pub(super) fn is_cache(folder: &Path, inner: &[PathBuf]) -> bool {
    let is_marker = |path: &PathBuf| {
        ["CACHEDIR.TAG", "pyvenv.cfg", "conda-meta"]
            .iter()
            .any(|marker| path.ends_with(marker))
    };
    folder.ends_with(".cache") || inner.iter().any(is_marker)
}

/// The paths in a folder; none if the folder cannot be read.
pub(super) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let paths: Vec<PathBuf> = paths_in(folder).collect();
    paths.into_iter()
}

pub(super) fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}
