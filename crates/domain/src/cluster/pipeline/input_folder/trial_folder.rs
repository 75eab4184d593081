//! Merges the outputs of a trial's attempts, its checkpoint and its parameters into one folder.

use std::collections::{BTreeMap, BTreeSet};

use super::{Content, Manifests};
use crate::cluster::pipeline::inputs::{CHECKPOINT, PARAMETERS};
use crate::cluster::{TrialFiles, check_artifact_name};
use crate::dataset::BlobRef;
use crate::id::Digest;
use crate::model::outputs::{
    FILES_MAX, FileKind, FileManifest, FileSet, Links, Omission, UNSTORED, follow_links, is_within,
};

#[derive(Clone)]
pub(super) struct Entry {
    pub content: Content,
    /// The digest of an output file. Its spans depend on how the file was packed.
    pub digest: Option<Digest>,
    kind: Option<FileKind>,
}

impl From<Content> for Entry {
    fn from(content: Content) -> Entry {
        Entry {
            content,
            digest: None,
            kind: None,
        }
    }
}

type Entries = BTreeMap<String, Entry>;

#[derive(Default)]
pub(super) struct TrialFolder {
    pub entries: Entries,
    /// The files that an attempt has written without having the version of the attempt before it.
    pub replaced: BTreeSet<String>,
    /// The files that the program has left in its folders, and that no attempt has stored.
    pub omitted: BTreeMap<String, Omission>,
}

impl TrialFolder {
    pub fn of(trial: &TrialFiles, manifests: &Manifests) -> TrialFolder {
        let mut folder = TrialFolder::default();
        let no_manifest = FileManifest::default();
        for set in &trial.outputs {
            let packed = set.packed.as_ref();
            let manifest = packed.and_then(|packed| manifests.get(&packed.manifest.digest));
            folder.add_set(set, manifest.map_or(&no_manifest, AsRef::as_ref));
        }

        let entries = &mut folder.entries;
        let mut links = Links::new();
        entries.retain(|name, entry| {
            let Content::Link(target) = &entry.content else {
                return true;
            };
            links.insert(name.clone(), target.clone());
            false
        });
        resolve_links(entries, &links);
        folder
            .omitted
            .retain(|name, _| below(entries, name).next().is_none());

        if let Some(checkpoint) = &trial.checkpoint {
            let content = Content::Checkpoint(Box::new(checkpoint.clone()));
            entries.insert(CHECKPOINT.to_owned(), content.into());
            folder
                .omitted
                .retain(|name, _| !is_within(name, CHECKPOINT));
        }

        // If the program wrote its own `parameters.json`, the next step expects that file, so do
        // not replace it.
        if let Some(json) = &trial.parameters {
            entries
                .entry(PARAMETERS.to_owned())
                .or_insert_with(|| Content::Text(format!("{json}\n")).into());
        }
        folder
    }

    fn add_set(&mut self, set: &FileSet, manifest: &FileManifest) {
        let details = &manifest.details;
        let chunks: BTreeMap<Digest, BlobRef> = manifest
            .chunks
            .iter()
            .map(|chunk| (chunk.digest, *chunk))
            .collect();
        let whole_blobs = set
            .entries
            .iter()
            .map(|(name, blob)| (name, *blob, vec![(*blob, 0..blob.bytes)]));
        let packed = manifest.files.iter().map(|file| {
            let spans = manifest.spans(file.offset, file.content.bytes).into_iter();
            let spans = spans.map(|(chunk, range)| (chunks[&chunk], range));
            (&file.name, file.content, spans.collect())
        });

        for (name, blob, spans) in whole_blobs.chain(packed) {
            let content = if details.executables.contains(name) {
                Content::Executable(spans)
            } else {
                Content::Spans(spans)
            };
            let entry = Entry {
                content,
                digest: Some(blob.digest),
                kind: details.kinds.get(name).copied(),
            };
            self.add(name, entry);
        }
        for (name, target) in &manifest.links {
            self.add(name, Content::Link(target.clone()).into());
        }
        for name in &details.empty_folders {
            self.add(name, Content::EmptyFolder.into());
        }
        self.omitted.extend(details.omitted.clone());
    }

    /// Adds an entry, which replaces whatever an earlier attempt has left in its way.
    fn add(&mut self, name: &str, entry: Entry) {
        // The names in a manifest have not been validated yet. And a run without an outage would
        // not have stored the rescued files.
        let is_rescued = entry.kind == Some(FileKind::Rescued) || is_within(name, UNSTORED);
        if check_artifact_name(name).is_err() || is_rescued {
            return;
        }

        // Each attempt begins with the uploaded files, and without the earlier outputs. So neither
        // an uploaded file nor an empty folder is newer than an earlier output.
        let earlier: Vec<String> = below(&self.entries, name)
            .map(|(path, _)| path.clone())
            .collect();
        let is_initial =
            entry.kind == Some(FileKind::Uploaded) || entry.content == Content::EmptyFolder;
        if is_initial && !earlier.is_empty() {
            return;
        }

        if let Some(old) = self.entries.get(name)
            && old
                .digest
                .zip(entry.digest)
                .is_some_and(|(old, new)| old != new)
            && old.kind.is_none()
            && entry.kind.is_none()
        {
            self.replaced.insert(name.to_owned());
        }

        for path in earlier {
            self.entries.remove(&path);
        }
        for (end, _) in name.match_indices('/') {
            self.entries.remove(&name[..end]);
        }
        self.entries.insert(name.to_owned(), entry);
    }
}

/// The entry `path`, and the entries below that path.
fn below<'a>(entries: &'a Entries, path: &str) -> impl Iterator<Item = (&'a String, &'a Entry)> {
    // `0` is the character after `/`.
    let inner = entries.range(format!("{path}/")..format!("{path}0"));
    entries.get_key_value(path).into_iter().chain(inner)
}

/// Replaces each symbolic link with a copy of its target, because an input may select the link but
/// not the target. A link stays a link if its target is not stored, such as a file on a shared
/// disk.
fn resolve_links(files: &mut Entries, links: &Links) {
    let mut link_targets: Vec<_> = links
        .keys()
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
            copies.extend(below(files, &target).map(|(path, content)| {
                (format!("{name}{}", &path[target.len()..]), content.clone())
            }));
        }
        if copies.is_empty() {
            files
                .entry(name.clone())
                .or_insert_with(|| Content::Link(links[name].clone()).into());
        }
        files.extend(copies);
    }
}
