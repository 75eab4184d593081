//! The folder with the inputs of a pipeline's step, as the coordinator describes it to a worker.
//!
//! Outputs may be *packed*: many files share a few blobs, and a manifest lists the byte range of
//! each file, and the symbolic links.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Input, TrialFiles, check_artifact_name, list_names};
use crate::dataset::BlobRef;
use crate::id::Digest;
use crate::model::checkpoint::Checkpoint;
use crate::model::outputs::{FILES_MAX, FileManifest, Links, follow_links};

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
}

type Manifests = BTreeMap<Digest, Arc<FileManifest>>;

impl InputFolder {
    /// Builds the folder for `inputs`. `manifests` must have the manifests of all packed outputs
    /// among the inputs.
    ///
    /// # Errors
    /// Fails if an input has no files.
    pub fn of(
        inputs: &BTreeMap<String, Input>,
        manifests: &Manifests,
    ) -> Result<InputFolder, String> {
        let mut folder = InputFolder::default();
        for (name, input) in inputs {
            let all = input
                .trials
                .iter()
                .flat_map(|trial| contents(trial, manifests));
            let (selected, other_files): (Vec<_>, Vec<_>) = all.partition(|(path, content)| {
                is_within(path, &input.place)
                    || (matches!(content, Content::Checkpoint(_) | Content::Link(_))
                        && is_within(&input.place, path))
            });

            if selected.is_empty() {
                let other_files: Vec<String> = other_files
                    .iter()
                    .filter_map(|(path, _)| Some(path.split_once('/')?.1.to_owned()))
                    .collect();
                let problem = match input.place.split_once('/') {
                    Some((_, path)) if !other_files.is_empty() => {
                        format!("has no {path}, but {}", list_names(&other_files))
                    }
                    _ => "has stored no files".to_owned(),
                };
                return Err(format!("inputs.{name}: {} {problem}", input.origin));
            }
            folder.0.extend(selected);
        }
        Ok(folder)
    }

    /// The size of the folder in bytes, if each entry takes `overhead` bytes more than its content.
    pub fn bytes(&self, overhead: u64) -> u64 {
        let size = |content: &Content| match content {
            Content::Spans(spans) => spans.iter().map(|(_, range)| range.end - range.start).sum(),
            Content::Text(text) | Content::Link(text) => text.len() as u64,
            Content::Checkpoint(checkpoint) => checkpoint.blobs().map(|blob| blob.bytes).sum(),
        };
        self.0
            .values()
            .map(|content| size(content) + overhead)
            .sum()
    }
}

fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn contents(trial: &TrialFiles, manifests: &Manifests) -> Vec<(String, Content)> {
    let mut files = BTreeMap::new();
    let mut links = Links::new();
    for set in &trial.outputs {
        for (name, blob) in &set.entries {
            files.insert(name.clone(), Content::Spans(vec![(*blob, 0..blob.bytes)]));
        }

        let Some(manifest) = set
            .packed
            .as_ref()
            .and_then(|packed| manifests.get(&packed.manifest.digest))
        else {
            continue;
        };

        links.extend(manifest.links.clone());
        let chunks: BTreeMap<Digest, BlobRef> = manifest
            .chunks
            .iter()
            .map(|chunk| (chunk.digest, *chunk))
            .collect();

        // The file names in a manifest have not been validated yet.
        for file in manifest
            .files
            .iter()
            .filter(|file| check_artifact_name(&file.name).is_ok())
        {
            let spans = manifest
                .spans(file.offset, file.content.bytes)
                .into_iter()
                .map(|(chunk, range)| (chunks[&chunk], range))
                .collect();
            files.insert(file.name.clone(), Content::Spans(spans));
        }
    }

    resolve_links(&mut files, &links);
    if let Some(checkpoint) = &trial.checkpoint {
        let content = Content::Checkpoint(Box::new(checkpoint.clone()));
        files.insert("checkpoint".to_owned(), content);
    }

    // If the program wrote its own `parameters.json`, the next step expects that file, so do not
    // replace it.
    if let Some(json) = &trial.parameters {
        files
            .entry("parameters.json".to_owned())
            .or_insert_with(|| Content::Text(format!("{json}\n")));
    }

    files
        .into_iter()
        .map(|(name, content)| (format!("{}{name}", trial.prefix), content))
        .collect()
}

/// Replaces each symbolic link with a copy of its target, because an input may select the link but
/// not the target. A link stays a link if its target is not stored, such as a file on a shared
/// disk.
fn resolve_links(files: &mut BTreeMap<String, Content>, links: &Links) {
    let mut link_targets: Vec<_> = links
        .keys()
        .filter(|name| check_artifact_name(name).is_ok())
        .map(|name| {
            let target = follow_links(links, name).filter(|target| !is_within(name, target));
            (name, target)
        })
        .collect();
    // Links to folders are handled last, deepest link first, so that the copy of a folder includes
    // the links inside that folder.
    link_targets.sort_by_cached_key(|(name, target)| {
        let may_be_folder = target
            .as_ref()
            .is_some_and(|target| !files.contains_key(target));
        (may_be_folder, std::cmp::Reverse(name.matches('/').count()))
    });

    let files_max = files.len() + FILES_MAX;
    for (name, target) in link_targets {
        let mut copies = Vec::new();
        if let Some(target) = target
            && files.len() < files_max
        {
            // `0` is the character after `/`, so this range includes every path under the target.
            let below = files
                .range(target.clone()..format!("{target}0"))
                .filter(|(path, _)| is_within(path, &target));
            copies.extend(below.map(|(path, content)| {
                (format!("{name}{}", &path[target.len()..]), content.clone())
            }));
        }
        if copies.is_empty() {
            files
                .entry(name.clone())
                .or_insert_with(|| Content::Link(links[name].clone()));
        }
        files.extend(copies);
    }
}
