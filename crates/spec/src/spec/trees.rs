//! Gradient-boosted trees: their settings, the settings that they do not have, and searches over
//! `model.kind`.

use bonfire_search::{Condition, Parameter, Value};
use serde::{Deserialize, Serialize};

use super::clash::Clash;
use super::problem::Sink;
use super::tree::Node;
use super::{DeviceSpec, EngineSpec, ModelSpec, Precision, Spec, defaults, field};

const KIND: &str = "model.kind";
/// The kinds that one search can compare. They read the same columns.
const COMPARABLE: [&str; 3] = ["trees", "mlp", "linear"];

/// The settings of gradient-boosted trees. An epoch is a round, which adds one tree, or one for
/// each of more than two classes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TreesSpec {
    /// Factor for the leaves of each tree.
    pub learning_rate: f64,
    pub depth: u32,
    /// Minimum sum of the second derivatives of the loss in a leaf. Above 0.
    pub min_leaf_weight: f64,
    pub l2: f64,
    /// Share of the rows that a round draws.
    pub row_share: f64,
    /// Share of the features that a tree draws.
    pub column_share: f64,
}

impl Default for TreesSpec {
    fn default() -> TreesSpec {
        TreesSpec {
            learning_rate: 0.1,
            depth: 6,
            min_leaf_weight: 1.0,
            l2: 1.0,
            row_share: 1.0,
            column_share: 1.0,
        }
    }
}

impl ModelSpec {
    pub fn is_trees(&self) -> bool {
        matches!(self, ModelSpec::Trees(_))
    }
}

impl Spec {
    /// Whether all trials can read a column with any number of categories.
    pub(crate) fn takes_many_categories(&self) -> bool {
        let is_trees = |kind: &Value| super::value_text(kind) == "trees";
        self.has_tree_inputs()
            && self.model.is_trees()
            && self.kinds_of_search().iter().all(is_trees)
    }

    pub(crate) fn kinds_of_search(&self) -> &[Value] {
        searched_kinds(self.searched_parameters())
    }
}

/// Whether a setting only has an effect on neural networks, although all specs have it.
fn is_for_networks(path: &str) -> bool {
    path.starts_with("optimizer.") || path.starts_with("schedule.") || path == "data.batch"
}

/// The values of `model.kind` in a search; empty if it is not searched.
fn searched_kinds(parameters: &[Parameter]) -> &[Value] {
    let kind = parameters.iter().find(|parameter| parameter.name == KIND);
    kind.and_then(|kind| kind.range.values())
        .unwrap_or_default()
}

/// If `model.kind` is searched, a parameter only exists for the kinds that have it. Adds this
/// condition to parameters without it.
pub(super) fn add_conditions(parameters: &mut [Parameter]) {
    let kinds = searched_kinds(parameters).to_vec();
    for parameter in parameters {
        let Some((path, _)) = field::split_index(&parameter.name) else {
            continue;
        };
        let has_it = |kind: &&Value| match kind {
            Value::Text(kind) if is_for_networks(path) => kind != "trees",
            Value::Text(kind) if path.starts_with("model.") => {
                field::at(path).any(|field| field.exists_for(kind))
            }
            _ => true,
        };
        let any_of: Vec<Value> = kinds.iter().filter(has_it).cloned().collect();
        let has_condition = parameter.when.iter().any(|when| when.parameter == KIND);
        if !has_condition && (1..kinds.len()).contains(&any_of.len()) {
            parameter.when.push(Condition {
                parameter: KIND.to_owned(),
                any_of,
            });
        }
    }
}

/// Reports kinds that a search cannot compare, and settings that would have no effect.
pub(super) fn check_written(root: &Node, spec: &Spec, sink: &mut Sink) {
    if spec.allows_any_names() {
        return;
    }

    let parameters = spec.searched_parameters();
    let searched = searched_kinds(parameters);
    let written = spec.model.kind();
    let kinds: Vec<String> = searched.iter().map(super::value_text).collect();
    let mut push = |name: &str, message: String| {
        let at = super::space::position_of(root, name);
        sink.push(at, format!("search.parameters.{name}"), message);
    };
    if kinds.iter().all(|kind| kind == "trees") && (!kinds.is_empty() || spec.model.is_trees()) {
        for parameter in parameters.iter().filter(|p| is_for_networks(&p.name)) {
            push(&parameter.name, NO_EFFECT.to_owned());
        }
    }

    if kinds.is_empty() {
        return;
    }

    let mut all = kinds.iter().map(String::as_str).chain([written]);
    if let Some(kind) = all.find(|kind| !COMPARABLE.contains(kind)) {
        let message = format!("a search can compare trees, mlp and linear, but not {kind}");
        return push(KIND, message);
    }

    for entry in root
        .get("model")
        .map_or(&[][..], |model| model.value.entries())
    {
        let path = field::join("model", &entry.key);
        let is_of = |kind: &str| field::at(&path).any(|field| field.exists_for(kind));
        if !is_of(written) && kinds.iter().any(|kind| is_of(kind)) {
            let message = format!(
                "{written} does not have this setting; to set it for another kind, move it to search.parameters, as {path}: {{ values: [VALUE] }}"
            );
            sink.push(entry.at, path, message);
        }
    }
}

const NO_EFFECT: &str =
    "has no effect on trees, which have model.learning_rate and model.row_share; remove it";

/// Reports settings that trees do not support.
pub(super) fn find_clashes(spec: &Spec, found: &mut Vec<Clash>) {
    if !spec.model.is_trees() {
        return;
    }

    let train = &spec.train;
    let on_one_worker = "trees train on the CPU of one worker, in f32; remove this setting";
    let mut refuse = |path, is_set: bool, message: &str| {
        found.extend(is_set.then(|| Clash::new(&[path, KIND], message)));
    };
    // `train.device: gpu` also sets `resources.gpu`, which the user then has not written.
    match train.device {
        DeviceSpec::Gpu(_) | DeviceSpec::Cuda(_) => refuse("train.device", true, on_one_worker),
        DeviceSpec::Auto | DeviceSpec::Cpu => {
            refuse("resources.gpu", spec.resources.gpu > 0.0, on_one_worker);
        }
    }

    refuse(
        "resources.workers",
        spec.resources.workers > 1,
        on_one_worker,
    );
    refuse(
        "train.virtual_shards",
        train.virtual_shards > 1,
        on_one_worker,
    );
    refuse("train.strategy", train.strategy.is_some(), on_one_worker);
    refuse(
        "train.precision",
        train.precision != Precision::F32,
        on_one_worker,
    );

    refuse(
        "train.engine",
        train.engine == EngineSpec::Torch,
        on_one_worker,
    );

    // In a search over kinds, these are for the other kinds.
    if spec.kinds_of_search().is_empty() {
        refuse(
            "optimizer",
            spec.optimizer != defaults::OPTIMIZER,
            NO_EFFECT,
        );
        refuse("schedule", spec.schedule != defaults::SCHEDULE, NO_EFFECT);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_search::Assignment;

    use super::*;
    use crate::spec::check;

    fn read(rest: &str) -> Result<Spec, String> {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ndata: {{ dataset: a.csv, label: y }}\ntask: regression\n{rest}"
        );
        let spec = check(text.as_bytes(), &[]);
        spec.map_err(|problems| format!("{}: {}", problems[0].path, problems[0].message))
    }

    fn search(model: &str, parameters: &str) -> Result<Spec, String> {
        read(&format!(
            "model: {{ {model} }}\nsearch: {{ limit: {{ trials: 9 }}, parameters: {{ {parameters} }} }}"
        ))
    }

    #[test]
    fn one_search_compares_trees_and_networks() {
        let parameters = "model.kind: { values: [trees, mlp, linear] }, model.l2: { min: 1, max: 9 }, \
                          'model.hidden[0]': { values: [8, 16] }, optimizer.lr: { min: 0.01, max: 0.1 }";
        let spec = search("kind: trees, depth: 3", parameters).unwrap();
        let space = &spec.search.as_ref().unwrap().space;
        let kinds_of = |name: &str| {
            let parameter = space.parameters().iter().find(|p| p.name == name).unwrap();
            let kinds = parameter.when[0].any_of.iter();
            kinds.map(crate::spec::value_text).collect::<Vec<_>>()
        };
        assert_eq!(kinds_of("model.l2"), ["trees"]);
        assert_eq!(kinds_of("model.hidden[0]"), ["mlp"]);
        assert_eq!(kinds_of("optimizer.lr"), ["mlp", "linear"]);
        let trial = |kind: &str| {
            let kind = Assignment::from([(KIND.to_owned(), Value::Text(kind.to_owned()))]);
            spec.with_parameters(&kind).unwrap().model
        };
        assert!(matches!(trial("trees"), ModelSpec::Trees(trees) if trees.depth == 3));
        assert_eq!(trial("linear"), ModelSpec::Linear);
        assert_eq!(check(spec.resolved_yaml().as_bytes(), &[]), Ok(spec));
    }

    #[test]
    fn settings_without_an_effect_are_refused() {
        let kinds = "model.kind: { values: [trees, mlp] }";
        for (found, expected) in [
            (
                search("kind: trees, dropout: 0.2", kinds),
                "model.dropout: trees does not have",
            ),
            (search("kind: cnn", kinds), "but not cnn"),
            (
                search("kind: trees", "optimizer.lr: { values: [0.1] }"),
                "no effect on trees",
            ),
            (
                read("model: { kind: trees }\noptimizer: { lr: 0.1 }"),
                "no effect on trees",
            ),
            (
                read("model: { kind: trees }\nresources: { workers: 2 }"),
                "one worker",
            ),
        ] {
            assert!(
                found.as_ref().is_err_and(|e| e.contains(expected)),
                "{found:?}"
            );
        }
    }
}
