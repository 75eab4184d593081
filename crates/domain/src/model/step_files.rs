//! The files that a step or a single spec finds and leaves outside its private folder: in its
//! user's folder, or on a shared disk. Workers list those files when an attempt starts and when it
//! ends.
//!
//! A *root* is a file or folder that the step's command names, or an entry of `files` in place. In
//! place without `files`, the user's folder is a root too, with only its code and its settings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::Digest;

/// The most files that a worker lists at once.
pub const LISTED_MAX: usize = 1_000;
/// In the listing of a folder with too many files, this name stands for all of them.
pub const ALL_FILES: &str = "*";
/// The most files in the record of a sweep. Roots beyond this limit are not recorded.
const RECORDED_MAX: usize = 20_000;

/// A version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub bytes: u64,
    pub modified_ns: i64,
    /// `None` for a large file.
    pub digest: Option<Digest>,
}

impl Stamp {
    /// Compares digests if both stamps have one, and otherwise sizes and times.
    pub fn has_content_of(&self, other: &Stamp) -> bool {
        match self.digest.zip(other.digest) {
            Some((own, other)) => own == other,
            None => (self.bytes, self.modified_ns) == (other.bytes, other.modified_ns),
        }
    }
}

/// The files of a root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// By path below the root. If the root is a file, that path is empty.
    pub files: BTreeMap<String, Stamp>,
    /// Whether the root has more files than these.
    pub is_partial: bool,
}

/// What a worker has found. All paths are absolute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileReport {
    pub roots: BTreeMap<String, Listing>,
    /// The roots that are entries of `files`.
    pub listed: BTreeSet<String>,
    /// `None` at the start of an attempt.
    pub outputs: Option<OutputsInPlace>,
}

/// What a trial has left in its user's folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputsInPlace {
    /// The matches of `keep`.
    pub kept: Vec<String>,
    /// Whether `keep` has more matches than these.
    pub is_partial: bool,
    /// The matches of `checkpoint.files`.
    pub checkpoints: Vec<String>,
}

/// All reports of a sweep.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FileRecord {
    pub roots: BTreeMap<String, RootRecord>,
    /// By the number of the trial. Has an entry for each trial that has started.
    pub outputs: BTreeMap<u32, OutputsInPlace>,
    /// The trials whose last attempt has not reported its end: the attempt runs, or was lost.
    pub unended: BTreeSet<u32>,
    /// Whether a report did not fit into the record.
    pub is_partial: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RootRecord {
    /// Whether the root is an entry of `files`.
    pub is_listed: bool,
    /// The trial that names the root; `None` if several trials name it.
    pub trial: Option<u32>,
    /// Before the sweep ran.
    pub first: Listing,
    /// At the newest report.
    pub last: Listing,
}

impl RootRecord {
    /// The files that were created, changed or deleted while the sweep ran.
    pub fn written(&self) -> impl Iterator<Item = &String> {
        let first = &self.first.files;
        let last = &self.last.files;
        let created = last.keys().filter(|name| !first.contains_key(*name));
        first
            .keys()
            .filter(|name| first.get(*name) != last.get(*name))
            .chain(created)
    }

    /// Takes the files that earlier attempts have not written as they are `now`.
    fn start_over(&mut self, now: &Listing) {
        let written: BTreeSet<String> = self.written().cloned().collect();
        let unwritten = now
            .files
            .iter()
            .filter(|(name, _)| !written.contains(*name));
        self.first.files.retain(|name, _| written.contains(name));
        self.first
            .files
            .extend(unwritten.map(|(name, stamp)| (name.clone(), *stamp)));
    }
}

impl FileRecord {
    /// - `starts_over`: whether the result will not build on any earlier attempt of the sweep.
    pub fn add(&mut self, trial: u32, report: FileReport, starts_over: bool) {
        let has_started = self.outputs.contains_key(&trial);
        // After a lost attempt, it is unknown whether that attempt or a user has changed a file.
        let is_fresh = report.outputs.is_none() && starts_over && self.unended.is_empty();
        let mut room = RECORDED_MAX.saturating_sub(self.size());

        for (path, listing) in report.roots {
            if let Some(root) = self.roots.get_mut(&path) {
                if is_fresh {
                    root.start_over(&listing);
                }
                if root.trial != Some(trial) {
                    root.trial = None;
                }
                root.last = listing;
            } else if listing.files.len() < room {
                room -= listing.files.len() + 1;
                let is_created = has_started && !is_fresh;
                let root = RootRecord {
                    is_listed: report.listed.contains(&path),
                    trial: Some(trial),
                    first: if is_created {
                        Listing::default()
                    } else {
                        listing.clone()
                    },
                    last: listing,
                };
                self.roots.insert(path, root);
            } else {
                self.is_partial = true;
            }
        }

        let recorded = self.outputs.entry(trial).or_default();
        let Some(outputs) = report.outputs else {
            self.unended.insert(trial);
            return;
        };
        self.unended.remove(&trial);
        if outputs.kept.len() + outputs.checkpoints.len() <= room {
            *recorded = outputs;
        } else {
            *recorded = OutputsInPlace::default();
            self.is_partial = true;
        }
    }

    fn size(&self) -> usize {
        let roots = self.roots.values().map(|root| root.last.files.len() + 1);
        let outputs = self.outputs.values();
        let outputs = outputs.map(|outputs| outputs.kept.len() + outputs.checkpoints.len());
        roots.chain(outputs).sum()
    }
}

/// The absolute path of a file in the [`Listing`] of `root`.
pub fn path_in(root: &str, name: &str) -> String {
    if name.is_empty() {
        root.to_owned()
    } else {
        format!("{root}/{name}")
    }
}
