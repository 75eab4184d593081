//! The keys that a valid spec may have although they have no effect in that spec.
//!
//! Most such keys are refused. Earlier releases have accepted the keys here, so they only get a
//! warning.

use serde_json::Value as Json;

use super::external::is_in;
use super::field::{self, Field};
use super::problem::{Problem, Sink};
use super::{ModelSpec, Spec, SpecText, SplitBy, Task, defaults, value_text};

/// The keys of programs, each with what a spec with a built-in model can use instead.
const PROGRAM_KEYS: [(&str, &str); 9] = [
    (
        "files",
        "A built-in model reads only data.dataset, data.valid and data.test",
    ),
    (
        "setup",
        "A built-in model needs no packages; to run a program first, use after",
    ),
    (
        "env",
        "Set variables in the environment of the workers; for MLflow, use --mlflow URL of bonfire coordinator, up or run",
    ),
    ("secrets", "Set variables in the environment of the workers"),
    (
        "keep",
        "Use checkpoint.keep to choose which checkpoints stay",
    ),
    (
        "metrics",
        "A built-in model reports its metrics by itself; choose one with search.objective",
    ),
    (
        "parameter_file",
        "Set the parameters in this spec, or with --set",
    ),
    (
        "image",
        "A built-in model runs in the worker; for a column of images, use data.image",
    ),
    (
        "serve.command",
        "bonfire serve needs no program for a built-in model",
    ),
];
const TO_TENSORBOARD: &str =
    "For TensorBoard, use bonfire sweep export SWEEP FOLDER --format tensorboard";
const TO_WANDB: &str = "To copy a sweep to W&B, use examples/wandb";
const TO_MLFLOW: &str = "for MLflow, use --mlflow URL of bonfire coordinator, up or run";

/// The keys about gradients and batches. Trees and the noop model have neither.
pub(super) const NETWORK_KEYS: [&str; 10] = [
    "optimizer",
    "schedule",
    "data.batch",
    "data.shuffle",
    "train.engine",
    "train.precision",
    "train.strategy",
    "train.virtual_shards",
    "train.log_every",
    "train.rows_version",
];
const TREES_VERSION: &str = "train.trees_version";
/// A submission sets these for a search over kinds of models, so the spec of each trial has them.
/// Such a spec gets no warning if it is submitted again.
const SET_AT_SUBMISSION: [&str; 2] = [TREES_VERSION, "train.rows_version"];

impl Spec {
    /// Whether a key that this spec may have has an effect on any of its trials.
    pub fn has_effect(&self, path: &str) -> bool {
        self.why_no_effect(path).is_none()
    }

    fn why_no_effect(&self, path: &str) -> Option<&'static str> {
        match path {
            "resources.gpu_memory" if self.resources.gpu == 0.0 => {
                Some("has no effect without a GPU; set resources.gpu, or remove it")
            }
            "notify.on" | "notify.secret" if self.tracking.notify.url.is_empty() => {
                Some("has no effect without notify.url; set that, or remove it")
            }
            "checkpoint.keep.best" if !self.has_objective() => Some(
                "has no effect without an objective; set search.objective, or use checkpoint.keep.last",
            ),
            _ if self.allows_any_names() => None,
            "train.small_categories" => {
                Some("has no effect, because trees always learn small categories; remove it")
            }
            _ => self.why_no_effect_on_model(path),
        }
    }

    fn why_no_effect_on_model(&self, path: &str) -> Option<&'static str> {
        let searched: Vec<String> = self.kinds_of_search().iter().map(value_text).collect();
        let (has_trees, has_networks) = match &searched[..] {
            [] => (self.model.is_trees(), self.trains_network()),
            kinds => (
                kinds.iter().any(|kind| kind == "trees"),
                kinds.iter().any(|kind| kind != "trees"),
            ),
        };
        let is_noop = matches!(self.model, ModelSpec::Noop { .. });
        let is_split_at_random = !self.joins_texts()
            && self
                .data
                .iter()
                .all(|data| matches!(data.split.by, SplitBy::Row | SplitBy::Group));

        if is_noop && (is_in(&NETWORK_KEYS, path) || is_in(&["loss"], path)) {
            Some("has no effect on the noop model, which is not trained; remove it")
        } else if !has_networks && is_in(&NETWORK_KEYS, path) {
            Some(
                "has no effect on trees, whose rounds use model.learning_rate and model.row_share; remove it",
            )
        } else if !has_trees && path == TREES_VERSION {
            Some("only has an effect on trees; remove it")
        } else if self.task != Some(Task::Classification) && is_in(&["loss"], path) {
            Some("only has an effect on a classification; remove it")
        } else if !is_split_at_random && path == "data.split.seed" {
            Some(
                "has no effect, because these rows are not split at random; for the training, use train.seed",
            )
        } else {
            None
        }
    }
}

impl SpecText {
    /// A warning for each key of the text that has no effect, unless the key has its default value.
    /// A resolved spec lists all defaults.
    ///
    /// - `spec`: what [`super::check`] has returned for this text.
    pub fn keys_without_effect(&self, spec: &Spec) -> Vec<Problem> {
        let defaults = defaults::spec(spec.model.clone(), spec.task);
        let warning = |field: &Field| {
            let node = self.root.find(field.path)?;
            let message = match PROGRAM_KEYS.iter().find(|(key, _)| *key == field.path) {
                Some((_, advice)) if spec.program.is_none() => {
                    let value = field.ty.read(node, field.path, &mut Sink::default());
                    program_key_warning(field.path, value.as_ref(), advice)
                }
                _ => {
                    let message = spec.why_no_effect(field.path)?;
                    let is_default = (field.get)(spec) == (field.get)(&defaults);
                    if is_default || SET_AT_SUBMISSION.contains(&field.path) {
                        return None;
                    }
                    message.to_owned()
                }
            };
            Some(Problem::at_path(field.path, message))
        };
        field::all().filter_map(warning).collect()
    }
}

fn program_key_warning(path: &str, value: Option<&Json>, advice: &str) -> String {
    let advice = match (path, value.and_then(Json::as_str)) {
        ("metrics", Some("tensorboard")) => format!("{TO_TENSORBOARD}; {TO_MLFLOW}"),
        ("metrics", Some("wandb")) => format!("{TO_WANDB}; {TO_MLFLOW}"),
        _ => advice.to_owned(),
    };
    format!("has no effect without a command. {advice}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spec::{check, program};

    const ROWS: &str = "task: classification\ndata: { dataset: d.csv, label: y }\n";

    fn warned(body: &str) -> Vec<String> {
        let text = format!("kind: sweep\nversion: 1\nname: a\n{body}");
        let spec = check(text.as_bytes(), &[]).unwrap();
        let written = SpecText::of(text.as_bytes(), &[]).unwrap();
        let warnings = written.keys_without_effect(&spec);
        warnings.into_iter().map(|warning| warning.path).collect()
    }

    fn model(kind: &str, rest: &str) -> String {
        format!("{ROWS}model: {{ kind: {kind} }}\n{rest}")
    }

    #[test]
    fn each_key_of_programs_gets_a_warning_beside_a_model_only() {
        for (key, value) in [
            ("files", "[a]"),
            ("setup", "make"),
            ("env", "{ A: b }"),
            ("secrets", "[A]"),
            ("keep", "[a]"),
            ("metrics", "wandb"),
            ("metrics", "{ loss: '(.*)' }"),
            ("parameter_file", "a.yaml"),
            ("image", "a"),
            ("serve.command", "[a]"),
        ] {
            let line = format!("{key}: {value}");
            for kind in ["mlp", "trees"] {
                assert_eq!(warned(&model(kind, &line)), [key]);
            }
            assert!(warned(&format!("command: [a]\n{line}")).is_empty(), "{key}");
        }
    }

    /// A spec without a program has no place for such a key, so its value would be dropped.
    #[test]
    fn no_key_of_programs_is_forgotten() {
        let mut refused = vec![
            "command",
            "build",
            "workdir",
            "checkpoint.files",
            "checkpoint.resume",
        ];
        refused.extend(program::DATA_KEYS);
        let warned = PROGRAM_KEYS.map(|(key, _)| key);
        for field in crate::spec::fields::PROGRAM {
            assert!(
                is_in(&refused, field.path) || is_in(&warned, field.path),
                "{}",
                field.path
            );
        }
    }

    #[test]
    fn other_keys_get_a_warning_where_they_have_no_effect() {
        let kinds = "search: { limit: { trials: 2 }, parameters: { model.kind: { values: [trees, mlp] } } }";
        let by_time = "data.split: { by: time, column: t, seed: 1 }";
        let job = |rest: &str| format!("command: [a]\n{rest}");
        for (body, expected) in [
            (
                model("trees", "data.batch: 8\ntrain.log_every: 3"),
                &["data.batch", "train.log_every"][..],
            ),
            (
                model("trees", "data.shuffle: 2\nloss.label_smoothing: 0.1"),
                &["data.shuffle"],
            ),
            (model("trees", &format!("data.batch: 8\n{kinds}")), &[]),
            (model("mlp", "data.batch: 8\ndata.split.seed: 1"), &[]),
            (model("mlp", by_time), &["data.split.seed"]),
            (model("mlp", "notify.on: [best]"), &["notify.on"]),
            (model("mlp", "notify: { on: [best], url: 'http://a' }"), &[]),
            (
                "model.kind: noop\noptimizer.lr: 0.1".to_owned(),
                &["optimizer.lr"],
            ),
            (job("resources.gpu_memory: 8GB"), &["resources.gpu_memory"]),
            (job("resources: { gpu: 1, gpu_memory: 8GB }"), &[]),
            (job("checkpoint.keep.best: 2"), &["checkpoint.keep.best"]),
            (job("workdir: here\nkeep: [a]"), &[]),
        ] {
            assert_eq!(warned(&body), expected, "{body}");
        }
    }

    #[test]
    fn a_resolved_spec_gets_no_warning() {
        let noop = "model.kind: noop".to_owned();
        for body in [
            model("trees", ""),
            model("mlp", ""),
            noop,
            "command: [a]".to_owned(),
        ] {
            let text = format!("kind: sweep\nversion: 1\nname: a\n{body}");
            let spec = check(text.as_bytes(), &[]).unwrap();
            let written = SpecText::of(spec.resolved_yaml().as_bytes(), &[]).unwrap();
            assert_eq!(written.keys_without_effect(&spec), [], "{body}");
        }
    }
}
