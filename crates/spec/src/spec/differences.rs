//! The settings in which two specs differ, and which differences a checkpoint can continue with.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value as Json;

use super::edit::shown;
use super::{DataSpec, Spec, field, is_kept_by_forks, shards};

/// A setting with two values, in the form of a file. `None` means that the setting is not set.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    pub path: &'static str,
    pub old: Option<Json>,
    pub new: Option<Json>,
}

impl Difference {
    /// The old and the new value, shortened for a message.
    pub fn values(&self) -> (String, String) {
        let text = |value: &Option<Json>| match value {
            Some(Json::Object(_)) => "another value".to_owned(),
            value => shown(value.clone()),
        };
        (text(&self.old), text(&self.new))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.old.iter().chain(&self.new).any(Json::is_object) {
            return write!(f, "{} differs", self.path);
        }
        let (old, new) = self.values();
        write!(f, "{} is {new} instead of {old}", self.path)
    }
}

impl Spec {
    /// The settings that `new` changes, in the order of the reference.
    pub fn differences(&self, new: &Spec) -> Vec<Difference> {
        let old = self.resolved();
        let new = new.resolved();
        let difference = |path: &'static str| {
            let pointer = format!("/{}", path.replace('.', "/"));
            let old = old.pointer(&pointer);
            let new = new.pointer(&pointer);
            (old != new).then(|| Difference {
                path,
                old: old.cloned(),
                new: new.cloned(),
            })
        };

        // A path has one field for each kind that has the setting.
        let mut seen = BTreeSet::new();
        field::all()
            .map(|field| field.path)
            .filter(|path| seen.insert(*path))
            .filter_map(difference)
            .collect()
    }

    /// The changes of `new` with which a checkpoint of this spec cannot continue. A checkpoint has
    /// weights, the optimiser's state and a position in the rows. The caller compares the datasets.
    pub fn breaking_differences(&self, new: &Spec) -> Vec<Difference> {
        let has_new_dates = |spec: &Spec| spec.data.iter().any(DataSpec::has_dates_version_2);
        let is_breaking = |difference: &Difference| match difference.path {
            "data.dataset" | "data.valid" | "data.test" | "train.small_categories" => false,
            "data.augment.flip" | "data.augment.crop" | "train.seed" => !self.trains_network(),
            shards::PATH => self.virtual_shards() != new.virtual_shards(),
            "train.rows_version" => self.indexes_categories() != new.indexes_categories(),
            "train.trees_version" => self.has_tree_inputs() != new.has_tree_inputs(),
            "data.dates_version" => has_new_dates(self) != has_new_dates(new),
            "data.split.stratify" => self.has_stratified_groups() != new.has_stratified_groups(),
            "train.strategy" => true,
            path => is_kept_by_forks(path),
        };
        let mut differences = self.differences(new);
        differences.retain(is_breaking);
        differences
    }
}
