//! The library holds datasets, prepared data, artifacts and metric segments, all addressed by their
//! content. The library also holds the reference counts of their blobs.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Artifact, Blobs, Outcome};
use crate::dataset::{BlobRef, DatasetManifest, PreparedManifest};
use crate::id::{Digest, TrialId, WallMs};
use crate::messages::effect::{Effect, Refusal};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Library {
    /// Manifests of dataset versions as canonical JSON, by digest.
    pub(in crate::cluster) versions: BTreeMap<Digest, Arc<str>>,
    /// The versions registered under a name, oldest first.
    pub(in crate::cluster) datasets: BTreeMap<String, Vec<Digest>>,
    /// Manifests of prepared data as canonical JSON, by key. The first manifest for a key is kept.
    pub(in crate::cluster) prepared: BTreeMap<Digest, Arc<str>>,
    pub(in crate::cluster) blobs: Blobs,
    /// Segments with the metrics of trials, keyed by the number of the journal from which each
    /// segment was made.
    pub(in crate::cluster) segments: BTreeMap<u64, BlobRef>,
    pub(in crate::cluster) artifacts: BTreeMap<TrialId, Arc<BTreeMap<String, Artifact>>>,
    /// Where a version came from, by dataset name and version. Has an entry only if the version's
    /// manifest names a different source.
    pub(in crate::cluster) sources: BTreeMap<(String, Digest), String>,
    /// Name of the dataset that was added last.
    pub(in crate::cluster) newest: Option<String>,
    /// The creator of each dataset, if the creator used a named token.
    pub(in crate::cluster) owners: BTreeMap<String, String>,
    /// When the newest version of each dataset last changed.
    pub(in crate::cluster) updated: BTreeMap<String, WallMs>,
    /// When each earlier version of a dataset became its newest one, as far as that is known.
    #[serde(default)]
    pub(in crate::cluster) added: BTreeMap<(String, Digest), WallMs>,
}

impl Library {
    /// The manifest of a dataset version.
    pub fn version(&self, version: Digest) -> Option<DatasetManifest> {
        serde_json::from_str(self.versions.get(&version)?).ok()
    }

    /// The manifest of a dataset version as it was recorded.
    pub fn version_text(&self, version: Digest) -> Option<&str> {
        self.versions.get(&version).map(AsRef::as_ref)
    }

    /// Where a version of this dataset came from. `None` if the version's manifest already names
    /// that source.
    pub fn source(&self, name: &str, version: Digest) -> Option<&str> {
        let key = (name.to_owned(), version);
        self.sources.get(&key).map(String::as_str)
    }

    /// Dataset names with their versions, oldest first.
    pub fn datasets(&self) -> &BTreeMap<String, Vec<Digest>> {
        &self.datasets
    }

    /// When a version was added to a dataset, if that is known.
    pub fn added(&self, name: &str, version: Digest) -> Option<WallMs> {
        let is_newest = self.datasets.get(name)?.last() == Some(&version);
        match self.added.get(&(name.to_owned(), version)) {
            None if is_newest => self.updated(name),
            added => added.copied(),
        }
    }

    /// The name of the token that has created a dataset.
    pub fn owner(&self, name: &str) -> Option<&str> {
        self.owners.get(name).map(String::as_str)
    }

    /// When the newest version of a dataset last changed. Version 0.2.0 did not record this time.
    pub fn updated(&self, name: &str) -> Option<WallMs> {
        self.updated.get(name).copied()
    }

    /// The dataset that was added last, even if that version was already there.
    pub fn newest_dataset(&self) -> Option<&str> {
        self.newest.as_deref()
    }

    /// The manifest of prepared data as it was recorded.
    pub fn prepared(&self, key: Digest) -> Option<&str> {
        self.prepared.get(&key).map(AsRef::as_ref)
    }

    pub fn blobs(&self) -> &Blobs {
        &self.blobs
    }

    pub fn segments(&self) -> &BTreeMap<u64, BlobRef> {
        &self.segments
    }

    pub(in crate::cluster) fn add_dataset(
        &mut self,
        name: String,
        text: &str,
        at: WallMs,
    ) -> Outcome {
        let unreadable = |e: serde_json::Error| Refusal::ManifestUnreadable {
            problem: e.to_string(),
        };
        let manifest: DatasetManifest = serde_json::from_str(text).map_err(unreadable)?;
        let version = manifest.version;
        if !self.versions.contains_key(&version) {
            let digests: Vec<Digest> = manifest.files.iter().map(|f| f.blob.digest).collect();
            self.blobs.try_add_references(&digests)?;
            self.versions.insert(version, text.into());
        }

        self.set_source(&name, &manifest);
        let versions = self.datasets.entry(name.clone()).or_default();
        let changed = versions.last() != Some(&version);
        if changed {
            if let Some((last, since)) = versions.last().zip(self.updated.get(&name)) {
                self.added.insert((name.clone(), *last), *since);
            }
            self.added.remove(&(name.clone(), version));
            versions.retain(|v| *v != version);
            versions.push(version);
            self.updated.insert(name.clone(), at);
        }

        self.newest = Some(name.clone());
        Ok(vec![Effect::DatasetAdded {
            name,
            version,
            changed,
        }])
    }

    /// Refuses the first of these versions that is not stored.
    pub(in crate::cluster) fn check_versions(
        &self,
        versions: impl IntoIterator<Item = Digest>,
    ) -> Result<(), Refusal> {
        match versions
            .into_iter()
            .find(|version| !self.versions.contains_key(version))
        {
            Some(missing) => Err(Refusal::NoSuchDataset {
                version: missing.short(),
            }),
            None => Ok(()),
        }
    }

    /// Whether a dataset with another name has this version.
    pub(in crate::cluster) fn is_shared(&self, name: &str, version: Digest) -> bool {
        self.datasets
            .iter()
            .any(|(other, versions)| other != name && versions.contains(&version))
    }

    /// Removes versions from a dataset. A version that no other dataset has is deleted, together
    /// with the data that was prepared from that version.
    pub(in crate::cluster) fn delete_versions(&mut self, name: &str, versions: &[Digest]) {
        for version in versions {
            self.sources.remove(&(name.to_owned(), *version));
            self.added.remove(&(name.to_owned(), *version));
            if !self.is_shared(name, *version) {
                let manifest = self.version(*version);
                let files = manifest.iter().flat_map(|manifest| &manifest.files);
                let digests: Vec<Digest> = files.map(|file| file.blob.digest).collect();
                self.blobs.release(&digests);
                self.versions.remove(version);
            }
        }

        self.prepared.retain(|_, text| {
            let manifest = serde_json::from_str::<PreparedManifest>(text).ok();
            let Some(unused) = manifest.filter(|m| !self.versions.contains_key(&m.version)) else {
                return true;
            };
            let digests: Vec<Digest> = unused.blobs().map(|blob| blob.digest).collect();
            self.blobs.release(&digests);
            false
        });

        let remaining = self.datasets.entry(name.to_owned()).or_default();
        remaining.retain(|version| !versions.contains(version));
        if remaining.is_empty() {
            self.datasets.remove(name);
            self.owners.remove(name);
            self.updated.remove(name);
            self.newest.take_if(|newest| newest == name);
        }
    }

    /// Stores where a version came from. Datasets with equal rows share one manifest, which names
    /// only the first source.
    fn set_source(&mut self, name: &str, manifest: &DatasetManifest) {
        let first = self.version(manifest.version);
        let key = (name.to_owned(), manifest.version);
        if first.is_some_and(|first| first.source == manifest.source) {
            self.sources.remove(&key);
        } else {
            self.sources.insert(key, manifest.source.clone());
        }
    }

    /// Adds the manifest of prepared data. The first manifest for a key stays. The files of a later
    /// manifest are either the same files, or become garbage.
    pub(in crate::cluster) fn add_prepared(&mut self, key: Digest, text: &str) {
        let Ok(manifest) = serde_json::from_str::<PreparedManifest>(text) else {
            return;
        };
        if !self.prepared.contains_key(&key) && manifest.key == key {
            let digests: Vec<Digest> = manifest.blobs().map(|blob| blob.digest).collect();
            // If one of the manifest's files is being deleted, the worker will find that the key is
            // unknown, and upload everything again.
            if self.blobs.try_add_references(&digests).is_ok() {
                self.prepared.insert(key, text.into());
            }
        }
    }

    /// The blobs of all datasets and prepared data. A blob appears once for each use.
    pub fn dataset_files(&self) -> Vec<Digest> {
        let versions = self.versions.values().flat_map(|text| {
            let manifest = serde_json::from_str::<DatasetManifest>(text);
            let files = manifest.map(|m| m.files).unwrap_or_default();
            files.into_iter().map(|file| file.blob)
        });
        let prepared = self.prepared.values().flat_map(|text| {
            let manifest = serde_json::from_str::<PreparedManifest>(text);
            manifest
                .map(|m| m.blobs().collect::<Vec<_>>())
                .unwrap_or_default()
        });
        versions.chain(prepared).map(|blob| blob.digest).collect()
    }

    pub(in crate::cluster) fn add_segment(&mut self, journal: u64, blob: BlobRef) -> Outcome {
        if !self.segments.contains_key(&journal) {
            self.blobs.try_add_references(&[blob.digest])?;
            self.segments.insert(journal, blob);
        }
        Ok(vec![])
    }

    pub(in crate::cluster) fn replace_segment(
        &mut self,
        journal: u64,
        before: Digest,
        blob: BlobRef,
    ) -> Outcome {
        if self
            .segments
            .get(&journal)
            .is_none_or(|current| current.digest != before)
        {
            return Ok(vec![]);
        }

        self.blobs.try_add_references(&[blob.digest])?;
        self.blobs.release(&[before]);
        self.segments.insert(journal, blob);
        Ok(vec![Effect::SegmentReplaced { journal, blob }])
    }
}
