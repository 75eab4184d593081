//! Keeps the files that a program has written, as artifacts of its trial. The agent does this, so it also works after the executor was killed.

mod choose;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use bonfire_domain::dataset::BlobRef;
use serde::{Deserialize, Serialize};

pub use self::choose::LargeFiles;
use self::choose::{Choice, Role, Rules, WrittenFile};
use super::blobs::fetcher::BlobFetcher;
use crate::machine::disk::blob_of;
use crate::protocol::secrets::{has_secret, secrets_of};
use crate::protocol::spool::{
    RIVAL, Version, checkpoint_names, saved_versions, work_folder, written_files,
};

/// Larger files are not searched for secrets.
const SEARCHED_BYTES_MAX: u64 = 16 << 20;

/// The files of an attempt.
#[derive(Clone, Serialize, Deserialize)]
pub struct FilesToKeep {
    pub spool: PathBuf,
    /// `keep` in the spec.
    pub patterns: Option<Vec<String>>,
    pub large: LargeFiles,
    /// The start of the names of its artifacts.
    pub prefix: String,
    /// `secrets` in the spec. Not their values, because this may be written to disk.
    pub secrets: Vec<String>,
    /// Known at its end: the steps of its checkpoints that the fleet has, whether it has failed, and whether it has given up the others.
    pub stored_steps: Vec<u64>,
    pub has_failed: bool,
    pub is_discarded: bool,
}

/// Uploaded files by name, and lines for the trial's log.
#[derive(Default)]
pub struct KeptFiles {
    pub files: Vec<(String, BlobRef)>,
    /// The names of those that are beyond the usual limit.
    pub large: Vec<String>,
    pub messages: Vec<String>,
    /// The messages about files that the user has not chosen to leave out.
    pub lost: Vec<String>,
}

impl FilesToKeep {
    /// Chooses the files and uploads them. The program must have ended.
    pub async fn upload(self, fetcher: &BlobFetcher) -> KeptFiles {
        let (work, prefix) = (work_folder(&self.spool), self.prefix.clone());
        let read = tokio::task::spawn_blocking(move || self.read()).await;
        let Ok(Some((blobs, mut choice))) = read else {
            return KeptFiles::default();
        };
        let bytes = blobs.iter().map(|(_, blob)| blob.bytes).sum();
        fetcher.left_bytes.store(bytes, Ordering::Relaxed);
        let mut files = Vec::new();
        for (name, blob) in blobs {
            match fetcher.upload(blob.digest, &work.join(&name)).await {
                Ok(()) => files.push((format!("{prefix}{name}"), blob)),
                Err(error) => choice.lose(name, &format!("the upload failed: {error}")),
            }
        }
        KeptFiles {
            files,
            large: choice
                .large
                .iter()
                .map(|name| format!("{prefix}{name}"))
                .collect(),
            lost: choice.losses(),
            messages: choice.messages(),
        }
    }

    /// The versions of files that need not be kept because of a checkpoint, each with the reason.
    fn saved_versions(&self) -> BTreeMap<Version, &'static str> {
        let newest = self.stored_steps.iter().copied().max();
        let explain = |(version, step): (Version, Option<u64>)| match step {
            None => Some((version, "belongs to a shared checkpoint")),
            Some(step) if self.stored_steps.contains(&step) => {
                Some((version, "saved as a checkpoint instead"))
            }
            Some(_) if step < newest => Some((version, "replaced by a newer checkpoint")),
            Some(_) => None,
        };
        let versions = saved_versions(&self.spool).into_iter();
        versions.filter_map(explain).collect()
    }

    /// The chosen files with their digests. `None` if the program has not started.
    fn read(&self) -> Option<(Vec<(String, BlobRef)>, Choice)> {
        let work = work_folder(&self.spool);
        let written = written_files(&self.spool)?.into_iter();
        let (names, saved) = (checkpoint_names(&self.spool), self.saved_versions());
        let names: BTreeSet<&str> = names.lines().collect();
        let written = written.map(|(name, (bytes, changed))| {
            let file = name.rsplit('/').next().unwrap_or_default().to_owned();
            let role = match saved.get(&(file, bytes, changed)) {
                // It is also a checkpoint, but one that the fleet may delete, because it has another value.
                _ if name.split('/').next() == Some(RIVAL) => Role::PossiblyBest,
                Some(reason) => Role::Saved(reason),
                None if !name.split('/').any(|part| names.contains(part)) => Role::Other,
                None if self.is_discarded => {
                    Role::Saved("belongs to a checkpoint that was given up")
                }
                None => Role::Unsaved,
            };
            WrittenFile {
                name,
                bytes,
                changed,
                role,
            }
        });
        let rules = Rules {
            patterns: self.patterns.as_deref(),
            prefix: &self.prefix,
            large: self.large,
            has_failed: self.has_failed,
        };
        let (chosen, mut choice) = rules.choose(written.collect());
        let (mut blobs, secrets) = (Vec::new(), secrets_of(&self.secrets));
        for file in chosen {
            let path = work.join(&file.name);
            let is_searched = !secrets.is_empty() && file.bytes <= SEARCHED_BYTES_MAX;
            let bytes = is_searched.then(|| fs::read(&path).ok()).flatten();
            if bytes.is_some_and(|bytes| has_secret(&String::from_utf8_lossy(&bytes), &secrets)) {
                choice.lose(file.name, "contains a secret");
                continue;
            }
            match blob_of(&path) {
                Ok(blob) => blobs.push((file.name, blob)),
                Err(error) => choice.lose(file.name, &format!("cannot be read: {error}")),
            }
        }
        Some((blobs, choice))
    }
}
