//! Keeps copies of a program's checkpoint files, which the program may overwrite at any time. Each
//! version of a file is copied once.
//!
//! If the hook announces the writes of a file, a hard link takes the place of the copy. The program
//! gets a new file before its next write.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bonfire_runtime::machine::written::FileId;

use super::listing::{CheckpointListing, FileFingerprint, FingerprintsByPath};
use super::members::OtherMembers;
use super::ranks;
use crate::folder::{BESIDE, CheckpointOrigin, link_file};
use crate::report::hook::{AnnouncedWrite, FileChangeKind};

/// How many matches with other names are saved with a checkpoint, as `best.pt` is with `last.pt` if
/// the pattern is `*.pt`.
const OTHER_NAMES_MAX: usize = 2;
/// Number of bytes at the end of a copy that are compared with its file.
const COMPARED_BYTES: u64 = 4096;
/// Name of a checkpoint that has a file or folder for each process.
const PARTS: &str = "ranks";

/// A folder with copies of, or hard links to, the files of the newest checkpoint and the files that
/// are saved with that checkpoint.
#[derive(Default)]
pub(super) struct CheckpointFileCopies {
    work: PathBuf,
    folder: PathBuf,
    files: FingerprintsByPath,
    linked: BTreeSet<FileId>,
    /// Set once a linked file has changed unannounced.
    avoids_links: bool,
    processes: u32,
}

impl CheckpointFileCopies {
    pub fn new(work: PathBuf, folder: PathBuf, processes: u32) -> CheckpointFileCopies {
        CheckpointFileCopies {
            work,
            folder,
            processes,
            ..CheckpointFileCopies::default()
        }
    }

    /// Copies a checkpoint and what is saved with it, and deletes all other copies.
    ///
    /// # Errors
    /// A file has been deleted meanwhile, or the disk is full.
    pub fn update(
        &mut self,
        listing: &CheckpointListing,
        checkpoint: &Path,
        best: &[&Path],
        others: &OtherMembers,
        may_link: impl Fn(&Path) -> bool,
    ) -> io::Result<()> {
        let mut chosen = listing.by_age();
        // Matches that differ only in their numbers are earlier versions, for which a restart
        // should not wait.
        let mut names = BTreeSet::from([ranks::without_numbers(checkpoint)]);
        chosen.retain(|path| names.insert(ranks::without_numbers(path)));
        chosen.truncate(OTHER_NAMES_MAX);
        chosen.extend(best.iter().copied().chain([checkpoint]));
        let is_of_rank = |path: &&Path| {
            let mut chosen = chosen.iter();
            chosen.any(|chosen| ranks::compare(chosen, path, self.processes).is_some())
        };
        let all = listing.checkpoints.iter().map(PathBuf::as_path);
        let of_ranks: Vec<&Path> = all.filter(is_of_rank).collect();
        chosen.extend(of_ranks);

        chosen.extend(listing.others.iter().map(PathBuf::as_path));
        let is_chosen = |path: &Path| chosen.iter().any(|chosen| path.starts_with(chosen));
        for (path, fingerprint) in self.files.clone() {
            if !is_chosen(&path) || listing.files.get(&path) != Some(&fingerprint) {
                let kept = FileFingerprint::of(&fs::metadata(self.folder.join(&path))?);
                self.avoids_links |=
                    kept.inode == fingerprint.inode && kept.version() != fingerprint.version();
                // Writing into the old copy would change a checkpoint that links to the copy.
                fs::remove_file(self.folder.join(&path))?;
                self.files.remove(&path);
            }
        }

        for (path, fingerprint) in &listing.files {
            if is_chosen(path) && !self.files.contains_key(path) {
                let copy = with_parent(self.folder.join(path))?;
                if !(may_link(path)
                    && others.owner(path).is_none()
                    && self.link(path, &copy).unwrap_or(false))
                {
                    others.copy(&self.work, path, &copy)?;
                    File::open(&copy)?
                        .set_modified(SystemTime::UNIX_EPOCH + fingerprint.modified)?;
                }
                self.files.insert(path.clone(), *fingerprint);
            }
        }

        Ok(())
    }

    /// Links a file if only this trial can write the file, and returns whether the link was made.
    /// Other programs may write to a file that is behind a symbolic link or has a second name.
    fn link(&mut self, path: &Path, to: &Path) -> io::Result<bool> {
        let from = self.work.canonicalize()?.join(path);
        let file = fs::metadata(&from)?;
        let id = (file.dev(), file.ino());
        if self.avoids_links
            || from.canonicalize()? != from
            || (file.nlink() > 1 && !self.linked.contains(&id))
        {
            return Ok(false);
        }
        fs::hard_link(from, to)?;
        self.linked.insert(id);
        Ok(true)
    }

    /// Must be called before the program writes. The checkpoints keep the bytes of a linked file.
    /// If the program gets a copy in its place, returns the inode of that copy.
    ///
    /// # Errors
    /// The disk is full.
    pub fn release(&mut self, write: &AnnouncedWrite) -> io::Result<Option<u64>> {
        let file = matches!(write.change, FileChangeKind::Replace | FileChangeKind::Edit)
            .then(|| fs::metadata(&write.real).ok());
        let Some(file) = file
            .flatten()
            .filter(|file| self.linked.remove(&(file.dev(), file.ino())) && file.nlink() > 1)
        else {
            return Ok(None);
        };
        let new = self.folder.with_extension("new");
        if write.change == FileChangeKind::Edit {
            fs::copy(&write.real, &new)?;
            File::open(&new)?.set_modified(file.modified()?)?;
        } else {
            File::create(&new)?.set_permissions(file.permissions())?;
        }
        fs::rename(new, &write.real)?;
        Ok((write.change == FileChangeKind::Edit).then_some(fs::metadata(&write.real)?.ino()))
    }

    pub fn files(&self) -> &FingerprintsByPath {
        &self.files
    }

    /// Whether a file seems to begin with its copy.
    pub fn is_prefix(&self, path: &Path, others: &OtherMembers) -> bool {
        let end = self
            .files
            .get(path)
            .map_or(0, |fingerprint| fingerprint.bytes);
        let start = end.saturating_sub(COMPARED_BYTES);
        let read = |folder: &Path| {
            let mut bytes = vec![0; (end - start) as usize];
            File::open(folder.join(path))
                .ok()?
                .read_exact_at(&mut bytes, start)
                .ok()?;
            Some(bytes)
        };
        read(&self.folder) == others.read(&self.work, path, start, end - start).ok()
    }

    /// Arranges the copies in a new folder, as `bonfire.save` does. Returns the path of the
    /// checkpoint in that folder.
    ///
    /// - `parts`: the checkpoint, and the files or folders of the other processes that belong to
    ///   the checkpoint.
    ///
    /// # Errors
    /// The disk is full.
    pub fn arrange(
        &self,
        origin: &CheckpointOrigin,
        parts: &[PathBuf],
        folder: &Path,
    ) -> io::Result<PathBuf> {
        let (saved, from) = match &origin.parent {
            Some(parent) => (folder.join(PARTS), parent),
            None => (
                folder.join(origin.path.file_name().unwrap_or_default()),
                &origin.path,
            ),
        };
        for path in self.files.keys() {
            let link = with_parent(match path.strip_prefix(from) {
                Ok(_) if path == from => saved.clone(),
                Ok(name) if parts.iter().any(|part| path.starts_with(part)) => saved.join(name),
                _ => folder.join(BESIDE).join(path),
            })?;
            link_file(&self.folder.join(path), &link)?;
        }
        Ok(saved)
    }
}

fn with_parent(path: PathBuf) -> io::Result<PathBuf> {
    path.parent().map(fs::create_dir_all).transpose()?;
    Ok(path)
}
