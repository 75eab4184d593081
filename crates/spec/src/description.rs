//! The description of a trained model: the contract between training, export and serving.
//! `model.json` is its serialisation.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::dataset::{BlobRef, Encoding, InputShape, OutputShape};
use crate::drift::BaselineColumn;
use crate::id::Digest;
use crate::meaning::Accepted;

/// A key that earlier versions did not write, and whose value may be null. `None`: it is absent,
/// and stays so when it is written again.
pub type Added<T> = Option<Option<T>>;

/// What is needed to use the weights of a model. It contains no times, so that equal checkpoints
/// have equal descriptions.
///
/// The fields are in the order of the file. The registry names a model by the digest of these
/// bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelDescription {
    pub checkpoint: String,
    pub trial: String,
    pub step: u64,
    pub epoch: u64,
    /// The value of the objective, if the checkpoint was evaluated.
    pub value: Option<f64>,
    /// In the order of their evaluation. Numbers that are not finite are null.
    pub metrics: Map<String, Value>,
    pub parameters: BTreeMap<String, Value>,
    pub spec_digest: Digest,
    /// The spec of the trial. That of a program is no valid spec, because its command contains
    /// names of parameters.
    pub spec: Value,
    pub dataset_version: Option<Digest>,
    /// The digest of the files from which the dataset was imported.
    #[serde(default, deserialize_with = "present")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_digest: Added<Digest>,
    /// The digest of the manifest of the prepared rows.
    pub prepared: Option<Digest>,
    pub input: Option<InputShape>,
    pub output: Option<OutputShape>,
    /// The distributions of the dataset's columns, for comparisons with later data.
    #[serde(default, deserialize_with = "if_readable")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statistics: Option<Vec<BaselineColumn>>,
    /// See [`ModelDescription::accepted`].
    #[serde(default, deserialize_with = "present")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepts: Added<Vec<Accepted>>,
    /// Whether dates in the training data began with the day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub day_first: Option<bool>,
    /// The decimal separator of the training data.
    #[serde(default, deserialize_with = "present")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decimal: Added<String>,
    pub preprocessing: Vec<Encoding>,
    /// The numerics class in which it was trained.
    pub numerics: String,
    /// False if the trial has continued in another numerics class.
    pub exact: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub threshold: Option<ClassThreshold>,
    /// Set in packages, and in exports of registered models.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// `None` for bonfire's own weights.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<ModelFormat>,
    /// The digest of the definition of each feature view that the training rows were joined with.
    /// Earlier versions recorded none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub views: BTreeMap<String, String>,
    /// Earlier versions did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<ProgramNeeds>,
    /// In exports and packages: the digest of the weights in the file of safetensors that belongs
    /// to this description. Earlier versions did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weights_digest: Option<Digest>,
    /// How the trial stood when it was the best of its sweep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub results: Option<Results>,
    /// The keys of later versions, which exports and packages keep.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// What belongs to the value of a sweep's best checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Results {
    /// The mean of the objective over the seeds of `search.confirm`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mean: Option<f64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub test: BTreeMap<String, f64>,
    /// Settings with which the trial has not trained, although it was given them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub caveats: Vec<String>,
}

/// What a user's program had in training, besides its files and parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgramNeeds {
    /// The values that `env` took from the shell that submitted the sweep, without secrets.
    pub shell_env: BTreeMap<String, String>,
    /// The names in `secrets`, and those of the secrets that `env` took from the shell.
    pub secrets: Vec<String>,
    /// `image` in the spec, and the digest that it had.
    pub image: Option<String>,
    pub image_digest: Option<String>,
    /// Set if the image was uploaded with the sweep. A registered version has a copy.
    pub image_file: Option<BlobRef>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelFormat {
    /// The files that a user's program has saved.
    Program,
    Pytorch,
    Onnx,
}

/// One of two classes, and the probability from which it is predicted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClassThreshold {
    pub class: String,
    pub probability: f64,
    /// Set if the threshold was chosen for the best F1 score on the validation rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validation: Option<ThresholdScores>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ThresholdScores {
    pub f1: f64,
    pub precision: f64,
    pub recall: f64,
}

impl ModelDescription {
    /// Keeps only the statistics that monitoring needs: those of the model's inputs and its label.
    /// They contain values of the training data, and go wherever the model goes. Stored
    /// descriptions may have others, so this also applies to each one that is read.
    pub fn keep_used_statistics(&mut self) {
        // A program names its columns only when a server starts it, and is not exported.
        if self.model_kind().is_none() {
            return;
        }

        let used: BTreeSet<&str> = self
            .preprocessing
            .iter()
            // Short texts are stored as categories. That new ones differ from them is no drift.
            .filter(|encoding| encoding.embedded().is_none())
            .map(Encoding::column)
            .chain(self.spec["data"]["label"].as_str())
            .collect();
        if let Some(statistics) = &mut self.statistics {
            statistics.retain(|column| used.contains(column.name.as_str()));
        }
    }

    /// Empty for models of versions without statistics.
    pub fn statistics(&self) -> &[BaselineColumn] {
        self.statistics.as_deref().unwrap_or_default()
    }

    /// What the columns accept. For models of earlier versions, it follows from their statistics.
    pub fn accepted(&self) -> Vec<Accepted> {
        if let Some(Some(accepts)) = &self.accepts {
            return accepts.clone();
        }
        let of =
            |column: &BaselineColumn| Accepted::new(&column.name, column.missing, column.range);
        self.statistics().iter().map(of).collect()
    }

    /// The threshold of a model with two classes: the index of a class, and the probability from
    /// which it is predicted.
    pub fn threshold_for(&self, output: &OutputShape) -> Option<(usize, f32)> {
        let names = output.classes();
        let threshold = self.threshold.as_ref().filter(|_| names.len() == 2)?;
        let class = names.iter().position(|name| *name == threshold.class)?;
        Some((class, threshold.probability as f32))
    }

    /// `data.join` in the spec.
    pub fn joined_views(&self) -> Vec<String> {
        Vec::deserialize(&self.spec["data"]["join"]).unwrap_or_default()
    }

    /// The names of the secrets that the training had.
    pub fn secrets(&self) -> Vec<String> {
        match &self.program {
            Some(needs) => needs.secrets.clone(),
            None => Vec::deserialize(&self.spec["secrets"]).unwrap_or_default(),
        }
    }

    /// `model.kind` in the spec.
    pub fn model_kind(&self) -> Option<&str> {
        self.spec["model"]["kind"].as_str()
    }

    /// The number of folds, if the trial was cross-validated.
    pub fn folds(&self) -> Option<u64> {
        self.spec["data"]["split"]["folds"].as_u64()
    }

    /// One of `tracking.tags` in the spec.
    pub fn tag(&self, name: &str) -> Option<&str> {
        self.spec["tracking"]["tags"][name].as_str()
    }

    /// `search.objective.metric` in the spec.
    pub fn objective_metric(&self) -> Option<&str> {
        self.spec["search"]["objective"]["metric"].as_str()
    }
}

/// Reads a null as `Some(None)`.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Added<T>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// For a part without which the model still predicts. Numbers that were not finite are null in
/// JSON, and cannot be read.
fn if_readable<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(from)?).ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// A released description without some keys, and with others at its end.
    fn released(without: &[&str], with: &Value) -> String {
        let text = include_str!("../../../tests/released/model/model.json");
        let mut keys: Map<String, Value> = serde_json::from_str(text).unwrap();
        keys.retain(|key, _| !without.contains(&key.as_str()));
        keys.extend(with.as_object().unwrap().clone());
        Value::Object(keys).to_string()
    }

    /// Checks that the same bytes are written again.
    #[track_caller]
    fn check(without: &[&str], with: &Value) -> ModelDescription {
        let text = released(without, with);
        let description: ModelDescription = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&description).unwrap(), text);
        description
    }

    #[test]
    fn descriptions_of_released_versions_are_written_as_they_were() {
        let newest = check(&[], &json!({}));
        assert_eq!(newest.accepted().len(), 3);
        let without_accepts = check(&["source_digest", "accepts"], &json!({}));
        assert_eq!(without_accepts.accepted()[0], newest.accepted()[0]);
        let added = [
            "source_digest",
            "accepts",
            "statistics",
            "day_first",
            "decimal",
        ];
        assert_eq!(check(&added, &json!({})).accepted(), []);
    }

    #[test]
    fn nulls_and_the_keys_at_the_end_are_kept() {
        let program = json!({
            "value": null, "metrics": { "b": null, "a": 1.0 }, "dataset_version": null, "source_digest": null, "prepared": null,
            "input": null, "output": null, "accepts": null, "decimal": null, "format": "program",
        });
        assert_eq!(check(&[], &program).format, Some(ModelFormat::Program));
        let validation = json!({ "f1": 0.5, "precision": 0.25, "recall": 1.0 });
        let exported = json!({
            "threshold": { "class": "b", "probability": 0.25, "validation": validation },
            "version": "2", "format": "onnx", "later": [1],
        });
        let description = check(&[], &exported);
        let classes = |names: &[&str]| OutputShape::Classes {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            counts: vec![1; names.len()],
        };
        let threshold = |names| description.threshold_for(&classes(names));
        assert_eq!(threshold(&["a", "b"]), Some((1, 0.25)));
        assert_eq!(threshold(&["a", "b", "c"]), None);
    }

    #[test]
    fn a_model_can_be_read_without_its_statistics() {
        let text = released(&[], &json!({ "statistics": [{ "missing": null }] }));
        let description: ModelDescription = serde_json::from_str(&text).unwrap();
        assert_eq!(description.statistics(), []);
    }
}
