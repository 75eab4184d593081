//! Finds the prepared data that is still needed, and deletes the rest.
//!
//! The keys of prepared data are derived from specs. A later version may derive other keys, but all
//! versions must apply a command alike. So the leader finds the unused keys, and the command lists
//! them.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{Cluster, Sweep, SweepState};
use crate::dataset::{Preparation, PreparedManifest, parse_version};
use crate::id::{Digest, SweepId};
use crate::spec::Spec;

/// Prepared data that nothing needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnusedPrepared {
    pub keys: Vec<Digest>,
    /// Total size of the blobs that only the unused data refers to.
    pub bytes: u64,
}

/// The prepared data that sweeps and models need.
#[derive(Default)]
struct PreparedInUse {
    keys: BTreeSet<Digest>,
    /// The dataset versions of running searches, and of specs that cannot be read. All data
    /// prepared from these versions stays.
    versions: BTreeSet<Digest>,
}

impl PreparedInUse {
    fn add(&mut self, spec: Option<&Spec>, version: Digest) {
        let Some(preparation) = spec.and_then(|spec| Preparation::of(spec, version)) else {
            self.versions.insert(version);
            return;
        };
        if self.keys.insert(preparation.key()) {
            let related = preparation
                .folds()
                .into_iter()
                .chain(preparation.sources_of_features());
            self.keys
                .extend(related.map(|preparation| preparation.key()));
        }
    }

    fn add_sweep(&mut self, sweep: &Sweep) {
        let Some(version) = sweep.dataset else {
            return;
        };
        if sweep.spec.program.is_some() {
            return;
        }

        if may_need_new_rows(sweep) {
            self.versions.extend(versions_of(sweep));
        }
        // Trials that do not exist yet need the data of the sweep's own spec.
        self.add(Some(&sweep.spec), version);
        // A trial's parameters may choose columns or a model, and so need other prepared rows.
        for trial in sweep.trials() {
            let spec = sweep.spec.with_parameters(&trial.parameters).ok();
            self.add(spec.as_ref(), version);
        }
    }
}

/// The size of a blob, and how often unused prepared data refers to the blob.
struct BlobUses {
    bytes: u64,
    count: u32,
}

impl Cluster {
    /// The prepared data that neither a sweep nor a model needs. Scans every trial.
    ///
    /// - `models`: each model's dataset version, and the model's spec if the spec can be read.
    pub fn unused_prepared(&self, models: &[(Digest, Option<Spec>)]) -> UnusedPrepared {
        let mut needed = PreparedInUse::default();
        for sweep in self.sweeps() {
            needed.add_sweep(sweep);
        }
        for (version, spec) in models {
            needed.add(spec.as_ref(), *version);
        }

        let manifests: Vec<PreparedManifest> = self
            .library
            .prepared
            .values()
            .filter_map(|text| serde_json::from_str(text).ok())
            .collect();

        // The features of a pretrained network are computed in chunks, which have keys of their
        // own. A sweep whose features are incomplete may resume from these chunks. So the chunks of
        // its dataset versions stay.
        let unfinished: BTreeSet<Digest> = self
            .sweeps()
            .filter(|sweep| self.lacks_features(sweep))
            .flat_map(versions_of)
            .collect();
        let is_unused = |manifest: &&PreparedManifest| {
            let is_feature_chunk =
                manifest.valid.rows == 0 && unfinished.contains(&manifest.version);
            !(needed.keys.contains(&manifest.key)
                || needed.versions.contains(&manifest.version)
                || is_feature_chunk)
        };

        let mut unused = UnusedPrepared::default();
        let mut blobs: BTreeMap<Digest, BlobUses> = BTreeMap::new();
        for manifest in manifests.iter().filter(is_unused) {
            unused.keys.push(manifest.key);
            for blob in manifest.blobs() {
                let uses = blobs.entry(blob.digest).or_insert(BlobUses {
                    bytes: blob.bytes,
                    count: 0,
                });
                uses.count += 1;
            }
        }

        for (digest, references) in self.library.blobs.referenced() {
            if let Some(uses) = blobs.get(digest)
                && uses.count == references
            {
                unused.bytes += uses.bytes;
            }
        }

        unused
    }

    /// Whether a sweep needs features of a pretrained network that are not complete.
    fn lacks_features(&self, sweep: &Sweep) -> bool {
        let version = sweep.dataset;
        let preparation = version.and_then(|version| Preparation::of(&sweep.spec, version));
        let sources =
            preparation.map_or(Vec::new(), |preparation| preparation.sources_of_features());
        let is_missing = |source: &Preparation| self.library.prepared(source.key()).is_none();
        sources.iter().any(is_missing)
    }

    /// Deletes prepared data. `newest` was the newest sweep when the leader found the unused
    /// `keys`.
    pub(in crate::cluster) fn delete_prepared(&mut self, keys: &[Digest], newest: Option<SweepId>) {
        // Since the leader found the keys, a sweep may have been submitted, or a search resumed.
        let may_need_data = |sweep: &&Sweep| Some(sweep.id) > newest || may_need_new_rows(sweep);
        let in_use: BTreeSet<Digest> = self
            .sweeps()
            .filter(may_need_data)
            .flat_map(versions_of)
            .collect();
        for key in keys {
            let text = self.library.prepared(*key);
            let manifest =
                text.and_then(|text| serde_json::from_str::<PreparedManifest>(text).ok());
            if let Some(manifest) = manifest
                && !in_use.contains(&manifest.version)
            {
                let digests: Vec<Digest> = manifest.blobs().map(|blob| blob.digest).collect();
                self.library.blobs.release(&digests);
                self.library.prepared.remove(key);
            }
        }
    }
}

/// Whether a new trial may at any moment need rows that no trial of this sweep has needed so far.
fn may_need_new_rows(sweep: &Sweep) -> bool {
    let is_search = sweep.spec.search.is_some() && sweep.spec.program.is_none();
    is_search && matches!(sweep.state, SweepState::Running)
}

/// The dataset versions with the rows of a sweep.
fn versions_of(sweep: &Sweep) -> impl Iterator<Item = Digest> {
    let separate = sweep
        .spec
        .data
        .iter()
        .flat_map(|data| data.separate().each());
    sweep
        .dataset
        .into_iter()
        .chain(separate.filter_map(|(_, text)| parse_version(text)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::id::{LogIndex, WallMs};
    use crate::messages::command::Command;

    fn version() -> Digest {
        Digest::of(b"dataset")
    }

    fn spec(label: &str) -> Spec {
        spec_with(label, "")
    }

    fn spec_with(label: &str, more: &str) -> Spec {
        let text = format!(
            "kind: sweep\nversion: 1\nname: s\ntask: classification\nmodel: {{ kind: linear }}\ndata: {{ dataset: d, label: {label} }}\n{more}"
        );
        crate::spec::check(text.as_bytes(), &[]).unwrap()
    }

    fn key(label: &str) -> Digest {
        Preparation::of(&spec(label), version()).unwrap().key()
    }

    /// Rows for the labels a and b. Each has 10 bytes of its own, and both have the same 5 bytes
    /// for validation.
    fn with_rows() -> Cluster {
        let mut cluster = Cluster::new();
        let part = |digest: Digest, bytes: u64| json!({ "rows": 1, "files": [{ "blob": { "digest": digest, "bytes": bytes }, "rows": 1 }] });
        let dataset = json!({ "version": version(), "rows": 1, "columns": [], "source": "", "source_digest": version(), "files": [] });
        cluster
            .library
            .add_dataset("d".to_owned(), &dataset.to_string(), crate::id::WallMs(0))
            .unwrap();
        for key in ["a", "b"].map(key) {
            let manifest = json!({
                "key": key, "version": version(), "input": { "features": 2 }, "output": "next_byte", "row_bytes": 12,
                "train": part(key, 10), "valid": part(Digest::of(b"valid"), 5), "encodings": [],
            });
            cluster.library.add_prepared(key, &manifest.to_string());
        }
        cluster
    }

    fn submit(cluster: &mut Cluster, spec: &Spec) {
        let command = Command::SubmitSweep {
            request: 1,
            name: "s".to_owned(),
            spec: spec.canonical(),
            dataset: Some(version()),
            origin: Default::default(),
            at: WallMs(0),
        };
        cluster.apply(LogIndex(1), command);
    }

    #[test]
    fn rows_of_sweeps_and_models_stay() {
        let mut cluster = with_rows();
        assert_eq!(cluster.unused_prepared(&[]).bytes, 25);
        submit(&mut cluster, &spec("a"));
        let keys = vec![key("b")];
        let bytes = 10;
        assert_eq!(cluster.unused_prepared(&[]), UnusedPrepared { keys, bytes });
        for model in [Some(spec("b")), None] {
            assert_eq!(
                cluster.unused_prepared(&[(version(), model)]),
                UnusedPrepared::default()
            );
        }
    }

    #[test]
    fn rows_that_a_running_search_may_choose_stay() {
        let mut cluster = with_rows();
        let search =
            "search: { limit: { trials: 2 }, parameters: { data.batch: { values: [8, 16] } } }";
        submit(&mut cluster, &spec_with("a", search));
        assert_eq!(cluster.unused_prepared(&[]), UnusedPrepared::default());
        let newest = cluster.sweeps().map(|sweep| sweep.id).max();
        cluster.delete_prepared(&[key("b")], newest);
        assert_eq!(cluster.library.prepared.len(), 2);
    }

    #[test]
    fn rows_stay_for_a_sweep_that_is_submitted_meanwhile() {
        let mut cluster = with_rows();
        submit(&mut cluster, &spec("a"));
        cluster.delete_prepared(&[key("a"), key("b")], None);
        assert_eq!(cluster.library.prepared.len(), 2);
        let newest = cluster.sweeps().map(|sweep| sweep.id).max();
        cluster.delete_prepared(&[key("b"), key("b")], newest);
        assert!(cluster.library.prepared.keys().eq([&key("a")]));
        assert!(cluster.library.blobs.garbage().iter().eq([&key("b")]));
    }
}
