//! Finds the sweeps that use a dataset, and deletes dataset versions that no sweep uses.

use crate::cluster::{Cluster, Outcome, Sweep};
use crate::dataset::parse_version;
use crate::id::Digest;
use crate::messages::effect::Refusal;

impl Cluster {
    /// The names of the sweeps that need these versions of a dataset. Sweeps that have ended count
    /// too, because users can still continue these sweeps and export their models.
    pub fn sweeps_using(&self, name: &str, versions: &[Digest]) -> Vec<String> {
        let deletes_all_versions = self
            .library
            .datasets
            .get(name)
            .into_iter()
            .flatten()
            .all(|version| versions.contains(version));

        // Several dataset names may share one version. If a sweep's spec names this dataset, the
        // sweep needs the version. If the spec names another dataset, the sweep needs the version
        // only if this is the last dataset that has it.
        let needs = |reference: &str, version: Option<Digest>| {
            let version = version.filter(|version| versions.contains(version));
            let is_named = reference.split('@').next() == Some(name);
            version.is_some_and(|version| is_named || !self.library.is_shared(name, version))
        };

        let uses_dataset = |sweep: &&Sweep| {
            let Some(data) = &sweep.spec.data else {
                let mut sources = sweep.spec.file_sources();
                return needs("", sweep.dataset)
                    || sources.any(|source| needs(source.text, source.version()));
            };
            let mut separate = data.separate().each();
            needs(&data.dataset, sweep.dataset)
                || separate.any(|(_, text)| needs(text, parse_version(text)))
                // The sweep has its own copy of the rows that it joined from a feature view. But
                // predictions join the view's newest version, so one version must remain.
                || (deletes_all_versions && data.join.iter().any(|view| view == name))
        };

        self.sweeps()
            .filter(uses_dataset)
            .map(|sweep| sweep.name.clone())
            .collect()
    }

    pub(in crate::cluster) fn delete_dataset(
        &mut self,
        name: &str,
        versions: &[Digest],
    ) -> Outcome {
        let existing = self.library.datasets.get(name);
        let is_missing = |version: &&Digest| existing.is_none_or(|all| !all.contains(version));
        if let Some(missing) = versions.iter().find(is_missing) {
            let version = missing.short();
            return Err(Refusal::NoSuchDataset { version });
        }

        let sweeps = self.sweeps_using(name, versions);
        if !sweeps.is_empty() {
            return Err(Refusal::DatasetInUse { sweeps });
        }

        self.library.delete_versions(name, versions);
        Ok(vec![])
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::id::{LogIndex, WallMs};
    use crate::messages::command::Command;
    use crate::messages::effect::Effect;

    fn version(rows: &str) -> Digest {
        Digest::of(rows.as_bytes())
    }

    /// Datasets with a name and rows. The only file of a version has the digest of the version.
    fn with_datasets(added: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::new();
        for (name, rows) in added {
            let digest = version(rows);
            let manifest = json!({
                "version": digest, "rows": 1, "columns": [], "source": name, "source_digest": digest,
                "files": [{ "blob": { "digest": digest, "bytes": 1 }, "rows": 1 }],
            });
            let name = (*name).to_owned();
            let manifest = manifest.to_string();
            let at = WallMs(0);
            cluster.apply(LogIndex(1), Command::AddDataset { name, manifest, at });
        }
        cluster
    }

    fn delete(cluster: &mut Cluster, name: &str, rows: &[&str]) -> Vec<Effect> {
        let versions = rows.iter().map(|rows| version(rows)).collect();
        let name = name.to_owned();
        cluster.apply(LogIndex(1), Command::DeleteDataset { name, versions })
    }

    #[test]
    fn rows_become_garbage_with_their_last_name() {
        let mut cluster = with_datasets(&[("a", "old"), ("a", "new"), ("b", "old")]);
        assert_eq!(delete(&mut cluster, "a", &["old"]), []);
        assert!(cluster.library.blobs.garbage().is_empty());
        assert_eq!(delete(&mut cluster, "b", &["old", "old"]), []);
        assert!(cluster.library.blobs.garbage().iter().eq([&version("old")]));
        assert!(cluster.library.datasets.keys().eq(["a"]));
        assert_eq!(cluster.library.newest_dataset(), None);
        let refused = delete(&mut cluster, "b", &["new"]);
        assert!(matches!(
            refused[..],
            [Effect::Refused(Refusal::NoSuchDataset { .. })]
        ));
        assert_eq!(cluster.library.dataset_files(), [version("new")]);
        assert_eq!(Cluster::decode(&cluster.encode()).unwrap(), cluster);
    }

    #[test]
    fn versions_of_a_sweep_are_not_deleted() {
        let added = [("a", "old"), ("a", "new"), ("b", "old"), ("v", "valid")];
        let mut cluster = with_datasets(&added);
        let text = format!(
            "kind: sweep\nversion: 1\nname: s\ntask: classification\nmodel: {{ kind: linear }}\n\
             data: {{ dataset: a@{}, valid: v@{}, label: y }}\n",
            version("old").short(),
            version("valid").hex()
        );
        let submit = Command::SubmitSweep {
            request: 1,
            name: "s".to_owned(),
            spec: crate::spec::check(text.as_bytes(), &[])
                .unwrap()
                .canonical(),
            dataset: Some(version("old")),
            origin: Default::default(),
            at: WallMs(0),
        };
        cluster.apply(LogIndex(1), submit);
        let sweeps = vec!["s".to_owned()];
        let refused = [Effect::Refused(Refusal::DatasetInUse { sweeps })];
        assert_eq!(delete(&mut cluster, "a", &["old", "new"]), refused);
        assert_eq!(delete(&mut cluster, "v", &["valid"]), refused);
        assert_eq!(delete(&mut cluster, "a", &["new"]), []);
        assert_eq!(delete(&mut cluster, "b", &["old"]), []);
        assert!(cluster.library.version(version("old")).is_some());
    }
}
