//! Finds the symbolic links that a program has made in its working directory.

use std::fs;
use std::path::Path;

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
            let is_output = initial_links.get(name)
                != Some(&stamp_of(&path.symlink_metadata().ok()?))
                && keep
                    .as_ref()
                    .is_none_or(|keep| keep.matched_path_or_any_parents(name, false).is_ignore())
                && check_artifact_name(name).is_ok()
                && (!is_function || link_target(name, &target).is_some());
            is_output.then(|| (name.to_owned(), target))
        };

        let mut links = Links::new();
        let mut folders = vec![work.clone()];
        while let Some(folder) = folders.pop() {
            let entries: Vec<_> = fs::read_dir(&folder)
                .into_iter()
                .flatten()
                .flatten()
                .collect();
            let paths: Vec<_> = entries.iter().map(fs::DirEntry::path).collect();
            if folder != work && is_cache(&folder, &paths) {
                continue;
            }

            for entry in entries {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => folders.push(entry.path()),
                    Ok(kind) if kind.is_symlink() && links.len() < FILES_MAX => {
                        links.extend(read(&entry.path()))
                    }
                    _ => {}
                }
            }
        }

        links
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
