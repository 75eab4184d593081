//! Describes an attempt's outputs for later steps: their executable bits, their relation to the
//! code and to the checkpoints, and the files beside them that are not stored.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_domain::model::outputs::{FileDetails, FileKind, Omission};
use bonfire_runtime::protocol::spool::{checkpoint_sources, sent_files, uncopied_files};

use super::folder::AttemptFolders;
use super::list::{OutputFile, OutputRole};
use super::selection::{compile_patterns, matches};

/// A few names are enough to tell a user that a folder is incomplete.
const OMITTED_PER_FOLDER_MAX: usize = 100;
const OMITTED_MAX: usize = 10_000;

impl AttemptFolders {
    /// The details of these files. Does blocking I/O.
    ///
    /// - `is_broken`: whether the attempt has failed or was lost.
    pub(super) fn details_of(&self, files: &[OutputFile], is_broken: bool) -> FileDetails {
        let sent = sent_files(&self.spool).unwrap_or_default();
        let sources = checkpoint_sources(&self.spool);
        let patterns = self.record.keep.as_deref().unwrap_or_default();
        let keep = compile_patterns(patterns, &mut Vec::new());
        // The first attempt replaces no files, so it needs no list of its checkpoints' files.
        let is_restart = self
            .id()
            .is_some_and(|id| id.attempt.without_member().0 > 1);

        let kind_of = |file: &OutputFile| {
            let is_checkpoint = Path::new(&file.name)
                .ancestors()
                .any(|path| sources.contains(path));
            let is_wanted = file.role == OutputRole::Other
                || matches(&keep, file)
                || self.record.is_named_by_step(&file.name);
            if file.is_among(&sent) {
                Some(FileKind::Uploaded)
            } else if is_checkpoint && is_broken && !is_wanted {
                Some(FileKind::Rescued)
            } else {
                (is_checkpoint && is_restart).then_some(FileKind::Checkpoint)
            }
        };

        let mut details = FileDetails::default();
        for file in files {
            if file
                .path
                .metadata()
                .is_ok_and(|file| file.mode() & 0o100 != 0)
            {
                details.executables.insert(file.name.clone());
            }
            details
                .kinds
                .extend(kind_of(file).map(|kind| (file.name.clone(), kind)));
        }
        details
    }

    /// The files that are not stored, although their top folder has outputs. An input that names
    /// any other folder has no file at all, which its step reports. Does blocking I/O.
    ///
    /// - `stored`: the names of the outputs. `dropped`: those of the other files that the program
    ///   has written.
    pub(super) fn omitted(
        &self,
        stored: &[String],
        dropped: Vec<String>,
    ) -> BTreeMap<String, Omission> {
        let top_folder = |name: &str| Some(name.split_once('/')?.0.to_owned());
        let folders: BTreeSet<String> = stored.iter().filter_map(|name| top_folder(name)).collect();
        let stored: BTreeSet<&String> = stored.iter().collect();

        let work = self.work();
        let not_kept = dropped.into_iter().chain(uncopied_files(&self.spool));
        let sent = if self.record.is_in_place {
            None
        } else {
            sent_files(&self.spool)
        };
        let uploaded = sent.unwrap_or_default().into_keys();
        let candidates = not_kept
            .map(|name| (name, Omission::NotKept))
            .chain(uploaded.map(|name| (name, Omission::Uploaded)));

        let mut omitted = BTreeMap::new();
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for (name, why) in candidates {
            let Some((parent, file_name)) = name.rsplit_once('/') else {
                continue;
            };
            // A file such as `.gitkeep` only makes its folder exist.
            let is_left = why == Omission::NotKept
                || (!file_name.starts_with('.') && work.join(&name).exists());
            let is_beside_outputs = top_folder(&name).is_some_and(|top| folders.contains(&top));
            if !is_beside_outputs || stored.contains(&name) || !is_left {
                continue;
            }

            let count = counts.entry(parent.to_owned()).or_default();
            *count += 1;
            if *count <= OMITTED_PER_FOLDER_MAX && omitted.len() < OMITTED_MAX {
                omitted.entry(name).or_insert(why);
            }
        }
        omitted
    }
}
