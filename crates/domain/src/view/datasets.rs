//! The documents of datasets.

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::dataset::{DatasetManifest, total_bytes};
use crate::id::Digest;
use crate::spec::Task;

/// The output of `dataset show NAME -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatasetDocument {
    pub name: String,
    /// The name of the token that created the dataset, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    pub version: String,
    pub versions: Vec<String>,
    /// When the dataset's newest version last changed, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated: Option<String>,
    pub rows: u64,
    pub files: u64,
    pub bytes: u64,
    pub source: String,
    pub columns: Vec<serde_json::Value>,
    /// The label column in the newest sweep that uses this version.
    pub label: Option<String>,
    /// The number of classes of `label`, if that sweep classifies.
    pub classes: Option<u64>,
    /// Set if the version holds files as they are, instead of rows. `files` and `bytes` above then
    /// count the version's blobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree: Option<TreeDocument>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeDocument {
    pub files: u64,
    pub bytes: u64,
    /// Whether the files are used in place, so that the fleet has no copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
}

/// A dataset in its newest or the given version.
pub fn dataset(cluster: &Cluster, name: &str, version: Option<Digest>) -> Option<DatasetDocument> {
    let versions = cluster.library().datasets().get(name)?;
    let version = version.or(versions.last().copied())?;
    let manifest: DatasetManifest = cluster.library().version(version)?;
    // A dataset version has no label column of its own. The label comes from the newest sweep that
    // uses the version.
    let newest_sweep = cluster
        .sweeps()
        .rev()
        .find(|sweep| sweep.dataset == Some(manifest.version));
    let is_classification =
        newest_sweep.is_some_and(|sweep| sweep.spec.task == Some(Task::Classification));
    let label = newest_sweep.and_then(|sweep| sweep.spec.data.as_ref()?.label.clone());
    let classes = match &label {
        Some(label) if is_classification => manifest
            .columns
            .iter()
            .find(|column| column.name == *label)
            .and_then(|column| column.distinct),
        _ => None,
    };

    Some(DatasetDocument {
        name: name.to_owned(),
        owner: cluster.library().owner(name).map(str::to_owned),
        version: version.hex(),
        versions: versions.iter().map(Digest::hex).collect(),
        updated: cluster.library().updated(name).map(super::time_text),
        rows: manifest.rows,
        files: manifest.files.len() as u64,
        bytes: total_bytes(&manifest.files),
        source: cluster
            .library()
            .source(name, version)
            .map_or(manifest.source, str::to_owned),
        columns: manifest
            .columns
            .iter()
            .filter_map(|column| serde_json::to_value(column).ok())
            .collect(),
        classes,
        label,
        tree: manifest.tree.map(|tree| TreeDocument {
            files: tree.files,
            bytes: tree.bytes,
            in_place: tree.place.is_some(),
        }),
    })
}

/// A version in the history of a dataset.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VersionDocument {
    pub version: String,
    pub added: Option<String>,
    /// `None` for files that are kept as they are.
    pub rows: Option<u64>,
    pub bytes: u64,
    pub source: String,
}

/// The versions of a dataset, oldest first.
pub fn versions(cluster: &Cluster, name: &str) -> Vec<VersionDocument> {
    let document = |version: &Digest| {
        let found = dataset(cluster, name, Some(*version))?;
        let added = cluster.library().added(name, *version);
        Some(VersionDocument {
            version: found.version,
            added: added.map(super::time_text),
            rows: found.tree.is_none().then_some(found.rows),
            bytes: found.tree.map_or(found.bytes, |tree| tree.bytes),
            source: found.source,
        })
    };
    let all = cluster.library().datasets().get(name).into_iter().flatten();
    all.filter_map(document).collect()
}

/// All datasets in their newest versions, by name.
pub fn datasets(cluster: &Cluster) -> Vec<DatasetDocument> {
    cluster
        .library()
        .datasets()
        .keys()
        .filter_map(|name| dataset(cluster, name, None))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::id::{LogIndex, WallMs};
    use crate::messages::command::Command;
    use crate::view::selector;

    /// Registers the same rows under these names and from these sources, in order.
    fn with_datasets(added: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::new();
        for (i, (name, source)) in added.iter().enumerate() {
            let manifest = DatasetManifest {
                version: Digest::of(b"rows"),
                rows: 0,
                files: vec![],
                columns: vec![],
                source: (*source).to_owned(),
                source_digest: Digest::of(b"bytes"),
                day_first: false,
                decimal: None,
                tree: None,
            };
            let add = Command::AddDataset {
                name: (*name).to_owned(),
                manifest: serde_json::to_string(&manifest).unwrap(),
                at: WallMs(0),
            };
            cluster.apply(LogIndex(i as u64 + 1), add);
        }
        cluster
    }

    #[track_caller]
    fn check(added: &[(&str, &str)], expected: &[(&str, &str)]) {
        let cluster = with_datasets(added);
        let restored = Cluster::decode(&cluster.encode()).unwrap();
        assert_eq!(restored, cluster);
        for (name, source) in expected {
            let found = dataset(&restored, name, None).unwrap().source;
            assert_eq!(found, *source, "{name} of {added:?}");
        }
    }

    #[test]
    fn equal_rows_have_a_source_for_each_name() {
        check(&[("a", "a.csv")], &[("a", "a.csv")]);
        let both = [("a", "a.csv"), ("b", "b.parquet")];
        check(&both, &[("a", "a.csv"), ("b", "b.parquet")]);
        // If the name is the same, the last source counts.
        check(
            &[("a", "a.csv"), ("b", "b.parquet"), ("b", "c.csv")],
            &[("a", "a.csv"), ("b", "c.csv")],
        );
        check(
            &[("a", "a.csv"), ("a", "b.csv"), ("a", "a.csv")],
            &[("a", "a.csv")],
        );
    }

    #[test]
    fn last_selects_the_dataset_that_was_added_last() {
        let check = |added: &[(&str, &str)], expected: Result<&str, &str>| {
            let restored = Cluster::decode(&with_datasets(added).encode()).unwrap();
            let found = selector::dataset(&restored, "last").map_err(|error| error.to_string());
            assert_eq!(found, expected.map_err(str::to_owned), "{added:?}");
        };
        check(&[], Err("no dataset is named last"));
        check(&[("b", "b.csv"), ("a", "a.csv")], Ok("a"));
        // Adding the same rows again counts, too.
        check(&[("b", "b.csv"), ("a", "a.csv"), ("b", "b.csv")], Ok("b"));
        // A dataset may be named `last`.
        check(&[("last", "b.csv"), ("a", "a.csv")], Ok("last"));
        check(&[("last-year", "b.csv"), ("a", "a.csv")], Ok("a"));
    }
}
