//! Decides what still depends on versions of a dataset. Here, the "users" of a dataset are these
//! dependents, not people. No I/O.

use bonfire_domain::dataset::parse_version;
use bonfire_domain::leader::retraining::Retraining;
use bonfire_domain::{Cluster, Digest};
use bonfire_records::{Deployment, Retrain, is_view};
use serde::Serialize;
use serde_json::{Map, Value};

/// Something that needs a dataset, with its name.
#[derive(Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(tag = "kind", content = "name", rename_all = "snake_case")]
pub(in crate::api::http) enum DatasetDependent {
    #[display("the sweep {_0}")]
    Sweep(String),
    #[display("the feature view {_0}")]
    FeatureView(String),
    /// A dataset whose next update continues from these rows.
    #[display("the next update of the dataset {_0}")]
    Dataset(String),
    /// A deployment that retrains on the dataset after an alert, or needs the dataset to compare
    /// the new model.
    #[display("the deployment {_0}")]
    Deployment(String),
    /// A version of a registered model that looks up features.
    #[display("the registered model {_0}")]
    Model(String),
}

/// Versions of a dataset that are to be deleted.
pub(super) struct Deletion<'a> {
    pub name: &'a str,
    pub versions: &'a [Digest],
    /// Whether these are all the versions of the dataset.
    pub is_whole: bool,
}

impl Deletion<'_> {
    /// The dependents of these versions. The caller must add the dependents that are only known
    /// from the descriptions of registered models.
    ///
    /// - `sources`: the sources of datasets, and the feature views, by name.
    pub fn users(
        &self,
        cluster: &Cluster,
        sources: &Map<String, Value>,
        deployments: &[Deployment],
    ) -> Vec<DatasetDependent> {
        let sweeps = cluster.sweeps_using(self.name, self.versions).into_iter();
        let mut users: Vec<DatasetDependent> = sweeps.map(DatasetDependent::Sweep).collect();
        for (name, source) in sources {
            let versions = cluster.library().datasets().get(name);
            let newest = versions.and_then(|versions| versions.last().copied());
            if self.is_used_by_source(name, source, newest) {
                users.push(if is_view(source) {
                    DatasetDependent::FeatureView(name.clone())
                } else {
                    DatasetDependent::Dataset(name.clone())
                });
            }
        }

        for deployment in deployments {
            let retrain = deployment.retrain.as_ref();
            if retrain.is_some_and(|retrain| self.is_used_by_retraining(retrain))
                || self.is_chosen_by_retraining(deployment)
            {
                users.push(DatasetDependent::Deployment(deployment.name.clone()));
            }
        }

        users
    }

    /// Whether the next update from `source` needs one of these versions.
    ///
    /// - `name`, `newest`: the dataset that has this source, and its newest version.
    fn is_used_by_source(&self, name: &str, source: &Value, newest: Option<Digest>) -> bool {
        if name == self.name {
            return !self.is_whole && self.includes(newest);
        }

        let version = |hex: &Value| Digest::parse(hex.as_str()?);
        if let Some(input) = source["from"].get(self.name) {
            return self.is_whole || self.includes(version(input));
        }

        // The rows that an import has left out are in the datasets NAME.quarantine and
        // NAME.unreadable. A long NAME is shortened there, so only its start is compared.
        let Some((origin, kind @ ("quarantine" | "unreadable"))) = self.name.rsplit_once('.')
        else {
            return false;
        };
        let mut states = source["states"].as_array().into_iter().flatten();
        let state = states.rfind(|state| version(&state["version"]) == newest);
        name.starts_with(origin) && state.is_some_and(|state| self.includes(version(&state[kind])))
    }

    fn is_used_by_retraining(&self, retrain: &Value) -> bool {
        let retrain = Retrain::read(Some(retrain));
        let spec = retrain.spec.as_deref().unwrap_or_default();
        let spec: Value = serde_json::from_str(spec).unwrap_or_default();
        let valid = retrain
            .valid
            .as_deref()
            .filter(|valid| valid.split('@').next() == Some(self.name));
        let uses_newest = retrain.dataset.as_deref() == Some(self.name) || joins(&spec, self.name);
        (self.is_whole && uses_newest) || self.includes(valid.and_then(parse_version))
    }

    /// Whether an unfinished retraining has chosen one of these versions, and has not registered
    /// its model yet. Its jobs ask for the rows by this dataset's name, so a copy elsewhere does
    /// not help.
    fn is_chosen_by_retraining(&self, deployment: &Deployment) -> bool {
        let last = Retraining::read_all(&deployment.retrainings).pop();
        let unfinished = last.filter(|last| !last.has_ended() && last.version.is_none());
        let Some(data) = unfinished.and_then(|unfinished| unfinished.data) else {
            return false;
        };
        let chosen = [Some(data.all), data.held_out, data.held_out_of_served];
        chosen.iter().flatten().any(|rows| {
            rows.split('@').next() == Some(self.name) && self.includes(parse_version(rows))
        })
    }

    /// Whether no dataset has `version` after this deletion.
    pub fn removes_last_copy(&self, cluster: &Cluster, version: Digest) -> bool {
        let mut datasets = cluster.library().datasets().iter();
        self.versions.contains(&version)
            && !datasets.any(|(name, versions)| name != self.name && versions.contains(&version))
    }

    fn includes(&self, version: Option<Digest>) -> bool {
        version.is_some_and(|version| self.versions.contains(&version))
    }
}

/// The versions of the training and validation rows in the description of a model. Empty for
/// programs, image models and language models, which are never compared.
pub(super) fn compared_rows(description: &Value) -> Vec<Digest> {
    let data = &description["spec"]["data"];
    if description["format"] == "program" || !data["image"].is_null() || data["label"].is_null() {
        return Vec::new();
    }
    let training = description["dataset_version"]
        .as_str()
        .and_then(Digest::parse);
    let valid = data["valid"].as_str().and_then(parse_version);
    training.into_iter().chain(valid).collect()
}

/// Whether `data.join` of a spec has this feature view.
pub(super) fn joins(spec: &Value, view: &str) -> bool {
    let mut views = spec["data"]["join"].as_array().into_iter().flatten();
    views.any(|name| name == view)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn retraining_uses_its_datasets_and_views() {
        let valid = Digest::of(b"valid");
        let other = Digest::of(b"other");
        let spec = json!({ "data": { "join": ["view"] } }).to_string();
        let retrain =
            json!({ "spec": spec, "dataset": "a", "valid": format!("v@{}", valid.hex()) });
        for (name, version, is_whole, expected) in [
            ("a", other, true, true),
            ("a", other, false, false),
            ("view", other, true, true),
            ("v", valid, false, true),
            ("v", other, false, false),
            ("b", valid, true, false),
        ] {
            let versions = &[version];
            let deletion = Deletion {
                name,
                versions,
                is_whole,
            };
            assert_eq!(deletion.is_used_by_retraining(&retrain), expected, "{name}");
        }
    }

    #[test]
    fn updates_use_the_newest_version_and_its_quarantine() {
        let [old, new, bad] = [b"old", b"new", b"bad"].map(|rows| Digest::of(rows));
        let states =
            json!([{ "version": old, "quarantine": old }, { "version": new, "quarantine": bad }]);
        let source = json!({ "states": states });
        for (name, version, is_whole, expected) in [
            ("a", old, false, false),
            ("a", new, false, true),
            ("a", new, true, false),
            ("a.quarantine", old, false, false),
            ("a.quarantine", bad, true, true),
            ("b.quarantine", bad, true, false),
        ] {
            let versions = &[version];
            let deletion = Deletion {
                name,
                versions,
                is_whole,
            };
            let found = deletion.is_used_by_source("a", &source, Some(new));
            assert_eq!(found, expected, "{name} {is_whole}");
        }
    }
}
