//! `model.from`: the settings that must be those of the source, because its weights would mean
//! something else with other values.

use super::clash::Clash;
use super::differences::Difference;
use super::layers;
use super::pipeline::is_input;
use super::tree::Node;
use super::{ModelSpec, Problem, Spec, field, parameter_names, shards};
use crate::network::NetworkInput;

pub const MODEL_FROM: &str = "model.from";
const LAYERS: &str = "model.layers";

/// The settings that determine the tensors of a network, and what they compute.
const LAYOUT: [&str; 13] = [
    "model.name",
    "model.tokenizer",
    "model.hidden",
    "model.channels",
    "model.kernel",
    LAYERS,
    "model.heads",
    "model.width",
    "model.activation",
    "model.norm",
    "data.image.shape",
    "data.image.size",
    "data.text.context",
];
/// The source gives the default of these settings. A model has only one such column, so the column
/// may have a new name.
const ONLY_COLUMN: [&str; 2] = ["data.image.column", "data.text.column"];

impl Spec {
    pub fn is_warm_start(&self) -> bool {
        !self.continuation.from.is_empty()
    }

    /// Whether `model.from` names an input that the step has not got yet.
    pub fn awaits_source(&self) -> bool {
        is_input(&self.continuation.from) && self.continuation.source.is_none()
    }

    /// Whether the spec leaves settings to a source that can be read before the submission.
    pub fn awaits_layout(&self) -> bool {
        !self.continuation.inherited.is_empty() && !self.awaits_source()
    }

    /// Whether the spec leaves a setting to a source that is not known yet.
    pub(super) fn inherits(&self, path: &str) -> bool {
        self.continuation.inherited.iter().any(|own| own == path)
    }

    /// Takes the layout from the spec of the source.
    ///
    /// # Errors
    /// The written settings that differ from those of the source.
    pub fn take_layout(&mut self, source: &Spec) -> Result<(), Vec<Problem>> {
        let inherited = std::mem::take(&mut self.continuation.inherited);
        let refusal = |difference: Difference, remedy: &str| {
            let (old, new) = difference.values();
            let message = format!("is {new}, but {old} in the model of {MODEL_FROM}: {remedy}");
            Problem::at_path(difference.path, message)
        };

        let is_kind = |one: &Difference| matches!(one.path, "task" | "model.kind");
        if let Some(other_kind) = source.differences(self).into_iter().find(is_kind) {
            return Err(vec![refusal(other_kind, "write the same")]);
        }

        self.take_networks_of(source);
        for field in field::all().filter(|field| inherited.iter().any(|path| path == field.path)) {
            if let Some(value) = (field.get)(source).filter(|value| !value.is_null()) {
                (field.set)(self, value);
            }
        }
        shards::choose(self);
        self.take_equal_image_size(source);

        let problems: Vec<Problem> = source
            .differences(self)
            .into_iter()
            .filter(|difference| LAYOUT.contains(&difference.path))
            .map(|difference| refusal(difference, "remove it, so that the value is taken over"))
            .collect();
        if !problems.is_empty() {
            return Err(problems);
        }
        self.check_clashes()
    }

    /// One spec may write the size that the other leaves to its pretrained network.
    fn take_equal_image_size(&mut self, source: &Spec) {
        let Some(NetworkInput::Images(published)) = source
            .model
            .network()
            .map(|network| network.architecture.input())
        else {
            return;
        };
        let old = source.data.as_ref().and_then(|data| data.image.as_ref());
        let new = self.data.as_mut().and_then(|data| data.image.as_mut());
        if let Some((old, new)) = old.zip(new)
            && old.size.unwrap_or(published.size) == new.size.unwrap_or(published.size)
        {
            new.size = old.size;
        }
    }
}

/// Notes which settings the text leaves to the source.
pub(super) fn complete(root: &Node, spec: &mut Spec) {
    if !spec.is_warm_start() || spec.continuation.source.is_some() {
        return;
    }

    // For these models, `model.layers` is only another way to write the length of a list.
    let list = layers::widths(&mut spec.model).map(|(path, _)| path);
    let is_written = |path: &str| match list {
        Some(list) if path == list || path == LAYERS => {
            root.find(list).is_some() || root.find(LAYERS).is_some()
        }
        _ => root.find(path).is_some(),
    };
    let paths = LAYOUT.into_iter().chain(ONLY_COLUMN);
    let inherited = paths.filter(|path| !is_written(path));
    spec.continuation.inherited = inherited.map(str::to_owned).collect();
}

/// Reports models that cannot start from other weights, and parameters that change the layout.
pub(super) fn find_clashes(spec: &Spec, found: &mut Vec<Clash>) {
    let mut refuse = |message: String| found.push(Clash::new(&[MODEL_FROM], message));
    if !spec.is_warm_start() {
        if spec.continuation.source.is_some() {
            refuse("is required with model.source; or remove that setting".to_owned());
        }
        return;
    }

    match spec.model {
        ModelSpec::Trees(_) => refuse(
            "trees cannot start from another model, because their splits and bins come from their own rows: train them anew, or \
             add rounds with bonfire trial resume --epochs"
                .to_owned(),
        ),
        ModelSpec::Custom { .. } | ModelSpec::Noop { .. } => refuse(
            "is for the built-in networks: linear, mlp, cnn, transformer, llama and pretrained".to_owned(),
        ),
        _ => {}
    }

    for name in parameter_names(spec) {
        let path = name.split('[').next().unwrap_or(name);
        if path == "model.kind" || LAYOUT.contains(&path) {
            refuse(format!(
                "gives all trials the layout of one model, so {name} cannot be searched: remove it from search.parameters"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn check(model: &str) -> Result<Spec, Vec<Problem>> {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ntask: classification\ndata: {{ dataset: d, label: y }}\nmodel: {model}\n"
        );
        crate::spec::check(text.as_bytes(), &[])
    }

    fn started_from(source: &str, model: &str) -> Result<ModelSpec, String> {
        let first = |problems: Vec<Problem>| problems[0].to_string();
        let mut spec = check(model).map_err(first)?;
        let written = crate::spec::check(spec.resolved_yaml().as_bytes(), &[]).unwrap();
        assert_eq!(written, spec);
        spec.take_layout(&check(source).unwrap()).map_err(first)?;
        Ok(spec.model)
    }

    #[test]
    fn the_layout_that_is_not_written_comes_from_the_source() {
        for (source, model, expected) in [
            (
                "{ kind: mlp, hidden: [5], norm: layer, dropout: 0.3 }",
                "{ kind: mlp, from: a }",
                "{ kind: mlp, hidden: [5], norm: layer }",
            ),
            (
                "{ kind: transformer, heads: 3, width: 12 }",
                "{ kind: transformer, heads: 3, from: a }",
                "{ kind: transformer, heads: 3, width: 12 }",
            ),
        ] {
            let expected = check(expected).unwrap().model;
            assert_eq!(started_from(source, model), Ok(expected));
        }
    }

    #[test]
    fn another_layout_is_refused_by_name() {
        let searched = "{ kind: mlp, from: a }\nsearch: { parameters: { 'model.hidden[0]': { values: [4, 5] } } }";
        for (model, part) in [
            // The default counts too, if it is written.
            (
                "{ kind: mlp, hidden: [128, 64], from: a }",
                "model.hidden: is [128,64], but [5]",
            ),
            (
                "{ kind: mlp, layers: 1, from: a }",
                "model.hidden: is [128]",
            ),
            (
                "{ kind: linear, from: a }",
                "model.kind: is linear, but mlp",
            ),
            ("{ kind: trees, from: a }", "trees cannot start"),
            (searched, "model.hidden[0] cannot be searched"),
        ] {
            let problem = started_from("{ kind: mlp, hidden: [5] }", model).unwrap_err();
            assert!(problem.contains(part), "{problem}");
        }
    }
}
