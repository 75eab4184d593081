//! The hyperparameters of a trial, as experiment trackers get them.

use std::collections::BTreeMap;

use serde_json::Value;

use super::parameters_json;
use super::provenance::text;
use crate::cluster::{Sweep, Trial};
use crate::id::Digest;
use crate::spec::Spec;

/// The parts of a spec that determine what a built-in model learns. The other parts say where and
/// when it trains, may change after a trial has ended, or have secrets.
const GROUPS: [&str; 7] = [
    "data",
    "task",
    "model",
    "loss",
    "optimizer",
    "schedule",
    "train",
];
/// The keys within [`GROUPS`] that are left out. The first three list files, and
/// `sweep edit` can change the device of a sweep after some trials have trained.
const LEFT_OUT: [&str; 4] = ["network", "source", "tokenizer_file", "device"];
/// Maps whose keys are the user's columns or classes. Each map is a single hyperparameter.
const WHOLE_MAPS: [&str; 2] = ["data.types", "loss.class_weights"];
/// A longer setting, such as a list of many columns, is shortened. All versions of MLflow accept
/// this length.
const VALUE_CHARS_MAX: usize = 250;

/// The parameters of a trial's run in a tracker, sorted by name.
pub fn run_parameters(sweep: &Sweep, trial: &Trial) -> Vec<(String, String)> {
    let as_text = |(name, value)| (name, text(&value));
    hyperparameters(sweep, trial)
        .into_iter()
        .map(as_text)
        .collect()
}

/// The parameters of a trial. A built-in model also has the other settings with which it trains, by
/// their keys in the spec. A trial that has started from other weights has `parent`.
pub(super) fn hyperparameters(sweep: &Sweep, trial: &Trial) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    // An invalid combination of parameters gives no spec. Such a trial never trains.
    if !sweep.spec.allows_any_names()
        && let Ok(spec) = sweep
            .trained_spec_of(trial)
            .with_parameters(&trial.parameters)
    {
        all = settings(&spec);
    }
    if let Some(parent) = parent(sweep, trial) {
        all.insert("parent".to_owned(), parent.into());
    }
    all.extend(parameters_json(&trial.parameters));
    all
}

fn settings(spec: &Spec) -> BTreeMap<String, Value> {
    let mut resolved = spec.resolved();
    resolved["train"]["virtual_shards"] = spec.virtual_shards().into();

    let mut settings = BTreeMap::new();
    for group in GROUPS {
        flatten(group.to_owned(), resolved[group].take(), &mut settings);
    }
    settings.retain(|path, _| spec.has_effect(path));
    settings
}

/// The checkpoint or the model from which a trial has started.
fn parent(sweep: &Sweep, trial: &Trial) -> Option<String> {
    if let Some((number, step)) = trial.parent {
        return Some(format!("{}@{step}", sweep.label_of(number)));
    }
    let continuation = &sweep.spec.continuation;
    let imported = continuation.checkpoint.as_ref().map(|from| &from.name);
    let warm_start = continuation.source.as_ref().map(|from| &from.name);
    imported.or(warm_start).cloned()
}

/// Adds the settings at and below a path, except for those that are empty.
fn flatten(path: String, value: Value, settings: &mut BTreeMap<String, Value>) {
    match value {
        Value::Null => {}
        Value::Array(items) if items.is_empty() => {}
        Value::Object(entries) if entries.is_empty() || !WHOLE_MAPS.contains(&path.as_str()) => {
            // The options of a custom model, and the columns in `data.embed`, may have any names.
            let has_any_names = path == "model.options" || path == "data.embed";
            for (key, value) in entries {
                if has_any_names || !LEFT_OUT.contains(&key.as_str()) {
                    flatten(format!("{path}.{key}"), value, settings);
                }
            }
        }
        value => _ = settings.insert(path, shortened(value)),
    }
}

/// A long value ends with a digest, so that different values stay different.
fn shortened(value: Value) -> Value {
    let text = match &value {
        Value::String(text) => text.clone(),
        Value::Array(_) | Value::Object(_) => value.to_string(),
        Value::Null | Value::Bool(_) | Value::Number(_) => return value,
    };
    if text.chars().count() <= VALUE_CHARS_MAX {
        return value;
    }
    let end = format!("... ({})", Digest::of(text.as_bytes()).short());
    let start: String = text.chars().take(VALUE_CHARS_MAX - end.len()).collect();
    (start + &end).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn settings_of(rest: &str) -> BTreeMap<String, Value> {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ntask: regression\ndata: {{ dataset: d, label: y }}\n{rest}"
        );
        settings(&crate::spec::check(text.as_bytes(), &[]).unwrap())
    }

    #[test]
    fn a_model_has_only_the_settings_that_apply_to_it() {
        let trees = settings_of("model.kind: trees");
        let network = settings_of("model.kind: mlp\noptimizer.kind: sgd");
        for (name, of_trees, of_network) in [
            ("train.seed", true, true),
            ("data.dataset", true, true),
            ("model.depth", true, false),
            ("model.hidden", false, true),
            ("data.batch", false, true),
            ("optimizer.momentum", false, true),
            ("optimizer.betas", false, false),
            ("loss.label_smoothing", false, false),
            ("train.device", false, false),
        ] {
            assert_eq!(trees.contains_key(name), of_trees, "{name}");
            assert_eq!(network.contains_key(name), of_network, "{name}");
        }
    }

    #[test]
    fn long_values_are_shortened_and_stay_different() {
        let features = |last: &str| {
            let columns = format!("{}{last}", "column, ".repeat(100));
            settings_of(&format!("model.kind: mlp\ndata.features: [{columns}]"))["data.features"]
                .clone()
        };
        assert_eq!(features("a").as_str().unwrap().len(), VALUE_CHARS_MAX);
        assert_ne!(features("a"), features("b"));
    }
}
