//! Finds the symbolic links and the empty folders that a program has left in its working directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bonfire_domain::cluster::check_artifact_name;
use bonfire_domain::model::outputs::{FILES_MAX, Links, link_target};
use bonfire_runtime::protocol::spool::{sent_links, stamp_of, work_folder};

use super::AttemptFolders;
use super::list::{FUNCTION_FOLDER, is_cache};
use super::selection::compile_patterns;

impl AttemptFolders {
    pub(super) fn links(&self) -> Links {
        let Some(initial_links) = sent_links(&self.spool) else {
            return Links::new();
        };

        let work = self.work();
        // The working directory's path as the program saw it. Unlike `work`, this path stays the
        // same after the folder is set aside.
        let original_work =
            fs::read_link(work_folder(&self.spool)).unwrap_or_else(|_| work.clone());

        // `bonfire.tune` makes symlinks to its caller's files. So for a function, symlinks that
        // lead out of the outputs are skipped.
        let is_function = work.join(FUNCTION_FOLDER).exists();
        let keep = self
            .record
            .keep
            .as_ref()
            .map(|patterns| compile_patterns(patterns, &mut Vec::new()));

        let read = |path: &Path| {
            let name = path.strip_prefix(&work).ok()?.to_str()?;
            let target = fs::read_link(path).ok()?;
            let target = match target.strip_prefix(&original_work) {
                Ok(inner_target) => relative_target(name, inner_target)?,
                Err(_) => target.to_str()?.to_owned(),
            };
            let is_new = initial_links.get(name) != Some(&stamp_of(&path.symlink_metadata().ok()?));
            let is_kept = keep
                .as_ref()
                .is_none_or(|keep| keep.matched_path_or_any_parents(name, false).is_ignore());
            let is_output = ((is_new && is_kept) || self.record.is_named_by_step(name))
                && check_artifact_name(name).is_ok()
                && (!is_function || link_target(name, &target).is_some());
            is_output.then(|| (name.to_owned(), target))
        };

        let (links, _) = self.links_and_empty_folders();
        links
            .iter()
            .filter_map(|path| read(path))
            .take(FILES_MAX)
            .collect()
    }

    pub(super) fn empty_folders(&self) -> BTreeSet<String> {
        // The working directory belongs to another member.
        if sent_links(&self.spool).is_none() {
            return BTreeSet::new();
        }

        let work = self.work();
        let patterns = self.record.keep.as_ref();
        let keep = patterns.map(|patterns| compile_patterns(patterns, &mut Vec::new()));
        let (_, folders) = self.links_and_empty_folders();
        let is_output = |name: &&str| {
            let is_kept = keep
                .as_ref()
                .is_none_or(|keep| keep.matched_path_or_any_parents(name, true).is_ignore());
            check_artifact_name(name).is_ok() && (is_kept || self.record.is_named_by_step(name))
        };
        folders
            .iter()
            .filter_map(|path| path.strip_prefix(&work).ok()?.to_str())
            .filter(is_output)
            .take(FILES_MAX)
            .map(str::to_owned)
            .collect()
    }

    /// All symbolic links and all empty folders in the working directory, except those in caches.
    fn links_and_empty_folders(&self) -> (Vec<PathBuf>, Vec<PathBuf>) {
        let work = self.work();
        let mut links = Vec::new();
        let mut empty_folders = Vec::new();
        let mut folders = vec![work.clone()];
        while let Some(folder) = folders.pop() {
            let Ok(entries) = fs::read_dir(&folder) else {
                continue;
            };
            let entries: Vec<_> = entries.flatten().collect();
            let paths: Vec<_> = entries.iter().map(fs::DirEntry::path).collect();
            let name = folder
                .strip_prefix(&work)
                .unwrap_or(&folder)
                .to_string_lossy();
            if folder != work && is_cache(&folder, &paths) && !self.record.is_named_by_step(&name) {
                continue;
            }

            for entry in &entries {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => folders.push(entry.path()),
                    Ok(kind) if kind.is_symlink() => links.push(entry.path()),
                    _ => {}
                }
            }
            if entries.is_empty() {
                empty_folders.push(folder);
            }
        }
        (links, empty_folders)
    }
}

/// The relative path from the link `name` to `target`. Both arguments are relative to the working
/// directory.
fn relative_target(name: &str, target: &Path) -> Option<String> {
    let mut ancestors = Path::new(name).ancestors().skip(1).enumerate();
    let path = ancestors.find_map(|(levels, folder)| {
        Some("../".repeat(levels) + target.strip_prefix(folder).ok()?.to_str()?)
    })?;
    Some(if path.is_empty() {
        ".".to_owned()
    } else {
        path
    })
}
