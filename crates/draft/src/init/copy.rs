//! The copy of a project in which `init` runs its command, and which of its ignored files the
//! command has read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, FileTimes};
use std::io;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bonfire_client::sweep::files::{IGNORE_FILE, entries_of, is_environment, is_excluded};
use bonfire_client::text;
use bonfire_store::credentials::is_credentials;
use ignore::WalkBuilder;
use tokio_util::sync::CancellationToken;

use super::page::{Page, list};
use crate::survey::Survey;
use crate::survey::checkpoints::looks_like_weights;
use crate::survey::names::has_word;

/// As much is copied as a trial can be sent. Of the other files, the copy has read-only views.
const BYTES_MAX: u64 = 512 << 20;
const NAMED_MAX: usize = 20;

pub(super) struct ProjectCopy {
    pub work: PathBuf,
    /// The size of each file of the project.
    sizes: BTreeMap<PathBuf, u64>,
    /// The files that no ignore file excludes.
    sent: BTreeSet<PathBuf>,
    /// The files that are neither copied nor viewed.
    pub left_out: Vec<PathBuf>,
    /// The words before the command, which make the views.
    pub launcher: Vec<std::ffi::OsString>,
    made: SystemTime,
}

impl ProjectCopy {
    /// Copies the current folder. `is_built`: whether the program is a finished binary of Cargo, so
    /// that `target` is not needed.
    pub fn make(
        work: PathBuf,
        is_built: bool,
        stop: &CancellationToken,
    ) -> io::Result<ProjectCopy> {
        let root = std::env::current_dir()?;
        let scratch = work.parent().unwrap_or(&work);
        let mut sizes = BTreeMap::new();
        let mut left_out = Vec::new();
        let mut room = BYTES_MAX;

        for (path, found) in walk(&root, scratch, false) {
            if is_built && path.starts_with("target") {
                continue;
            }
            if found.is_dir() {
                fs::create_dir_all(work.join(path))?;
            } else if found.is_file() && !path.ancestors().any(is_credentials) {
                sizes.insert(path, found.len());
            }
        }

        for entry in fs::read_dir(&root)?
            .flatten()
            .filter(|entry| is_environment(&entry.path()))
        {
            symlink(entry.path(), work.join(entry.file_name()))?;
        }

        let sent: BTreeSet<_> = walk(&root, scratch, true)
            .filter(|(_, found)| found.is_file())
            .map(|(path, _)| path)
            .collect();

        // Python resolves the link of a script, and would then work beside the original. So sources
        // come first.
        let mut files: Vec<_> = sizes.iter().collect();
        files.sort_by_cached_key(|(path, bytes)| {
            (
                path.extension().is_none_or(|end| end != "py"),
                !sent.contains(*path),
                path.components().count(),
                **bytes,
            )
        });

        for (path, &bytes) in files {
            let from = root.join(path);
            let to = work.join(path);
            if stop.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            } else if bytes <= room {
                room -= bytes;
                let modified = from.metadata().and_then(|found| found.modified());
                let modified = match modified.and_then(|time| fs::copy(&from, &to).map(|_| time)) {
                    // The file is another user's, or was temporary and is deleted by now.
                    Err(error) if matches!(error.kind(), PermissionDenied | NotFound) => continue,
                    copied => copied?,
                };
                // The time of access shows reads outside Python.
                File::open(to)?.set_times(
                    FileTimes::new()
                        .set_accessed(SystemTime::UNIX_EPOCH)
                        .set_modified(modified),
                )?;
            } else {
                left_out.push(path.clone());
            }
        }

        let mut launcher = Vec::new();
        if !left_out.is_empty()
            && let Some(words) = super::views::link(&left_out, &work)?
        {
            launcher = words;
            left_out = Vec::new();
        }

        Ok(ProjectCopy {
            launcher,
            made: work.metadata()?.modified()?,
            work,
            sizes,
            sent,
            left_out,
        })
    }

    /// Adds the reads and writes that no Python has noted.
    pub fn complete(&self, survey: &mut Survey) {
        let steps = survey
            .written
            .values()
            .flat_map(|file| &file.steps)
            .max()
            .copied()
            .unwrap_or(0);

        for entry in WalkBuilder::new(&self.work)
            .standard_filters(false)
            .build()
            .flatten()
        {
            let path = entry
                .path()
                .strip_prefix(&self.work)
                .unwrap_or(entry.path());
            let name = path.to_string_lossy().into_owned();
            let Some(found) = entry
                .metadata()
                .ok()
                .filter(|found| found.is_file() && !survey.written.contains_key(&name))
            else {
                continue;
            };
            if !self.sizes.contains_key(path) || found.modified().is_ok_and(|time| time > self.made)
            {
                survey.add_write(&name, steps, false, None);
            } else if found.atime() > 0 {
                survey.read.insert(name);
            }
        }
    }

    /// Writes `files`, if the script needs ignored ones.
    pub fn describe(&self, survey: &Survey, page: &mut Page) {
        let read: BTreeSet<_> = survey
            .read
            .iter()
            .filter(|path| !(survey.written.contains_key(*path) && looks_like_weights(path)))
            .map(Path::new)
            .collect();

        let is_secret = |path: &Path| {
            path.ancestors().any(is_credentials)
                || path
                    .iter()
                    .any(|name| looks_secret(&name.to_string_lossy()))
        };

        // A later epoch may read other files of the same folder, but a folder with anything private
        // is not sent whole.
        let private = self.sizes.keys().filter(|path| {
            is_secret(path)
                || (!read.contains(path.as_path()) && looks_like_weights(&path.to_string_lossy()))
        });

        let mixed: BTreeSet<_> = private
            .flat_map(|path| path.ancestors().skip(1))
            .chain([Path::new("")])
            .collect();
        let mut entries = BTreeSet::new();

        for path in read
            .iter()
            .filter(|path| !self.sent.contains(**path) && self.sizes.contains_key(**path))
        {
            if is_secret(path) {
                page.todo(format!("the script has read {}, which may have credentials and is not sent: use secrets", path.display()));
            } else {
                entries.extend(
                    path.ancestors()
                        .filter(|above| !mixed.contains(above))
                        .last(),
                );
            }
        }

        let mut sizes = BTreeMap::<_, u64>::new();
        for (path, bytes) in self.sizes.iter().filter(|(path, _)| {
            self.sent.contains(*path) || path.ancestors().any(|above| entries.contains(above))
        }) {
            *sizes
                .entry(path.iter().next().unwrap_or_default())
                .or_default() += bytes;
        }

        if let Some((name, bytes)) = sizes
            .iter()
            .max_by_key(|(_, bytes)| **bytes)
            .filter(|_| sizes.values().sum::<u64>() > BYTES_MAX)
        {
            entries.retain(|entry| !entry.starts_with(name));
            let name = name.display();
            let size = text::bytes(*bytes);
            page.todo(format!("{name} has {size}, too much for files. Give the script its absolute path on a shared disk and list it in {IGNORE_FILE}, or set data.files and read $BONFIRE_DATA"));
        }

        if !entries.is_empty() {
            let names = entries
                .iter()
                .take(NAMED_MAX)
                .map(|path| path.to_string_lossy());
            page.seen(
                format!("files: {}", list([".".into()].into_iter().chain(names))),
                "the script has read ignored files there",
            );
        }

        if entries.len() > NAMED_MAX {
            page.todo(format!(
                "add to files {} more ignored files or folders that the script has read",
                entries.len() - NAMED_MAX
            ));
        }
    }
}

pub(super) fn looks_secret(name: &str) -> bool {
    name.starts_with(".env")
        || name.ends_with(".env")
        || has_word(
            name,
            "secret secrets token credential credentials password passwd key keys apikey pem auth account",
        )
}

/// The entries of a project by their relative paths, with what their links lead to. `scratch` may
/// be within the project.
fn walk(
    root: &Path,
    scratch: &Path,
    ignores: bool,
) -> impl Iterator<Item = (PathBuf, fs::Metadata)> + use<> {
    let scratch = scratch.to_owned();
    let is_wanted =
        move |entry: &ignore::DirEntry| entry.path() != scratch && !is_excluded(entry.path());
    let entries: Vec<_> = if ignores {
        entries_of(root, true, is_wanted).flatten().collect()
    } else {
        let mut all = WalkBuilder::new(root);
        all.standard_filters(false).follow_links(true);
        all.filter_entry(is_wanted).build().flatten().collect()
    };

    let root = root.to_owned();
    entries.into_iter().filter_map(move |entry| {
        Some((
            entry.path().strip_prefix(&root).ok()?.to_owned(),
            entry.metadata().ok()?,
        ))
    })
}
