//! The folder with the inputs of a pipeline's step, as the coordinator describes it to a worker.
//!
//! Outputs may be *packed*: many files share a few blobs, and a manifest lists the byte range of
//! each file, and the symbolic links.

mod content;
mod trial_folder;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::content::{InputContent, InputQuery};
use self::trial_folder::TrialFolder;
use crate::cluster::{Input, InputWarnings, list_names};
use crate::dataset::BlobRef;
use crate::id::Digest;
use crate::model::checkpoint::Checkpoint;
use crate::model::outputs::{FileManifest, Omission, is_within};

/// The response to `POST /v1/inputs`: the content of the folder, keyed by path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InputFolder(pub BTreeMap<String, Content>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Content {
    /// A file that consists of these byte ranges of these blobs.
    Spans(Vec<(BlobRef, Range<u64>)>),
    Text(String),
    /// A folder with the files of a program's checkpoint.
    Checkpoint(Box<Checkpoint>),
    /// A symbolic link to this target. The target is not among the stored outputs.
    Link(String),
    /// Like `Spans`, for a file with the executable bit.
    Executable(Vec<(BlobRef, Range<u64>)>),
    EmptyFolder,
}

/// The manifests of packed outputs, by their digests.
pub type Manifests = BTreeMap<Digest, Arc<FileManifest>>;

impl InputFolder {
    /// Builds the folder for `inputs`, and the warnings about files that may be incomplete.
    /// `manifests` must have the manifests of all packed outputs among the inputs.
    ///
    /// # Errors
    /// Fails if an input has no files, or is known to lack some.
    pub fn of(
        inputs: &BTreeMap<String, Input>,
        manifests: &Manifests,
    ) -> Result<(InputFolder, InputWarnings), String> {
        let mut folder = InputFolder::default();
        let mut warnings = Vec::new();
        for (name, input) in inputs {
            let key = format!("inputs.{name}");
            let selection = Selection::of(input, manifests);
            if let Some(problem) = selection.why_empty().or_else(|| selection.why_incomplete()) {
                return Err(format!("{key}: {} {problem}", input.origin));
            }

            warnings.extend(selection.warnings(&key));
            let entries = selection.selected.entries.into_iter();
            folder
                .0
                .extend(entries.map(|(path, entry)| (path, entry.content)));
        }
        Ok((folder, warnings))
    }

    /// The size of the folder in bytes, if each entry takes `overhead` bytes more than its content.
    pub fn bytes(&self, overhead: u64) -> u64 {
        let size = |content: &Content| match content {
            Content::Spans(spans) | Content::Executable(spans) => {
                spans.iter().map(|(_, range)| range.end - range.start).sum()
            }
            Content::Text(text) | Content::Link(text) => text.len() as u64,
            Content::Checkpoint(checkpoint) => checkpoint.blobs().map(|blob| blob.bytes).sum(),
            Content::EmptyFolder => 0,
        };
        self.0
            .values()
            .map(|content| size(content) + overhead)
            .sum()
    }
}

/// The part of its trials' files that an input names. All paths begin with the input's name.
struct Selection<'a> {
    input: &'a Input,
    selected: TrialFolder,
    /// The stored files outside of that part.
    others: Vec<String>,
}

impl<'a> Selection<'a> {
    fn of(input: &'a Input, manifests: &Manifests) -> Selection<'a> {
        let place = &input.place;
        let mut selected = TrialFolder::default();
        let mut others = Vec::new();
        for trial in &input.trials {
            let folder = TrialFolder::of(trial, manifests);
            let full_path = |name: String| format!("{}{name}", trial.prefix);
            for (name, entry) in folder.entries {
                let path = full_path(name);
                let may_contain_place =
                    matches!(entry.content, Content::Checkpoint(_) | Content::Link(_));
                if is_within(&path, place) || (may_contain_place && is_within(place, &path)) {
                    selected.entries.insert(path, entry);
                } else {
                    others.push(path);
                }
            }

            let replaced = folder.replaced.into_iter().map(full_path);
            selected
                .replaced
                .extend(replaced.filter(|path| is_within(path, place)));
            // An input that names no folder is only the outputs, which never include the code.
            if place.starts_with(&trial.prefix) {
                let omitted = folder
                    .omitted
                    .into_iter()
                    .map(|(name, why)| (full_path(name), why));
                selected
                    .omitted
                    .extend(omitted.filter(|(path, _)| is_within(path, place)));
            }
        }
        Selection {
            input,
            selected,
            others,
        }
    }

    fn why_empty(&self) -> Option<String> {
        if !self.selected.entries.is_empty() {
            return None;
        }
        Some(match self.input.place.split_once('/') {
            Some((_, path)) if !self.others.is_empty() => {
                format!("has no {path}, but {}", list_paths(&self.others))
            }
            _ => "has stored no files".to_owned(),
        })
    }

    fn omitted(&self, reason: Omission) -> Option<String> {
        let omitted = self.selected.omitted.iter();
        let paths: Vec<_> = omitted
            .filter(|(_, why)| **why == reason)
            .map(|(path, _)| path)
            .collect();
        (!paths.is_empty()).then(|| list_paths(paths))
    }

    /// The files that a restart has replaced, and to which the program may have appended. One of
    /// several numbered parts was rather cut off, and then written again.
    fn begun_anew(&self) -> Vec<&String> {
        let TrialFolder {
            entries, replaced, ..
        } = &self.selected;
        if replaced.is_empty() {
            return Vec::new();
        }
        let series_of = |path: &String| {
            let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
            format!(
                "{folder}/{}",
                name.replace(|c: char| c.is_ascii_digit(), "")
            )
        };
        let whole = entries.keys().filter(|path| !replaced.contains(*path));
        let series: BTreeSet<String> = whole.map(series_of).collect();
        replaced
            .iter()
            .filter(|path| !series.contains(&series_of(path)))
            .collect()
    }

    fn why_incomplete(&self) -> Option<String> {
        let incomplete = self.begun_anew();
        if !incomplete.is_empty() {
            return Some(format!(
                "began these files anew after a restart, so they may lack their first part: {}; --resume runs that step again. \
                 If the program appends to a file, add the file to checkpoint.files, or write one file for each part",
                list_paths(incomplete)
            ));
        }

        let names = self.omitted(Omission::Uploaded)?;
        Some(format!(
            "has not stored {names}, which came with its code, because no step of its user named that folder yet. \
             Run both steps together; or name the sweep without a folder to take only its outputs"
        ))
    }

    fn warnings(&self, key: &str) -> InputWarnings {
        let origin = &self.input.origin;
        let mut warnings = Vec::new();
        if let Some(names) = self.omitted(Omission::NotKept) {
            let text = format!(
                "{key} lacks files that {origin} has left in that folder, but has not stored: {names}. If the step needs them, name them in keep"
            );
            warnings.push((format!("{key}.omitted"), text));
        }
        warnings
    }
}

/// Lists paths of the folder without the name of their input.
fn list_paths<'a>(paths: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<String> = paths
        .into_iter()
        .filter_map(|path| Some(path.split_once('/')?.1.to_owned()))
        .collect();
    list_names(&names)
}
