//! The placeholders of inputs in `command`, `env` and the values of parameters. `{inputs.NAME}` is
//! a path. `{inputs.NAME.KEY}` is a *value*: the name of the input's trial, or one of that trial's
//! parameters.

use std::collections::BTreeSet;
use std::ops::Range;

use bonfire_search::Value;

use super::{INPUTS, InputSource, Step};
use crate::spec::problem::Sink;
use crate::spec::tree::Node;
use crate::spec::{Piece, Spec, parameter_names, pieces, suggest};

/// `{inputs.NAME.trial}` is the name of the input's trial, unless a parameter has this name.
pub const INPUT_TRIAL: &str = "trial";

impl Step {
    /// Splits a placeholder such as `inputs.winner.lr` into its input and `lr`.
    pub fn value_named<'a>(&self, placeholder: &'a str) -> Option<(InputSource<'_>, &'a str)> {
        // With these characters, the text is a flag or has the suffix `|python`.
        if placeholder.contains(['?', '|']) {
            return None;
        }
        let (input, key) = placeholder.strip_prefix(INPUTS)?.split_once('.')?;
        Some((self.sources().find(|source| source.name == input)?, key))
    }

    /// Why a placeholder that begins with `inputs.` cannot be filled in.
    pub(in crate::spec) fn unknown_placeholder(&self, placeholder: &str) -> Option<String> {
        let name = placeholder.strip_prefix(INPUTS)?.split('.').next()?;
        self.unknown_input(&format!("{INPUTS}{name}"))
    }
}

impl Spec {
    /// The placeholders for values that the spec uses, such as `inputs.winner.lr`.
    pub fn input_values(&self) -> BTreeSet<String> {
        let is_value = |name: &str| self.step.value_named(name).is_some();
        let mut placeholders = BTreeSet::new();
        for argument in self.program.iter().flat_map(|program| &program.command) {
            for piece in pieces(argument, is_value) {
                if let Piece::Parameter(name) | Piece::Python(name) | Piece::Flag { name, .. } =
                    piece
                {
                    placeholders.insert(name.to_owned());
                }
            }
        }
        for (_, text) in self.env_and_parameter_texts() {
            placeholders.extend(find_inputs(&text).map(|(_, name)| name.to_owned()));
        }

        let parameters = parameter_names(self);
        placeholders.retain(|name| is_value(name) && !parameters.contains(name.as_str()));
        placeholders
    }

    /// Whether the spec uses `{inputs.NAME.trial}`, which differs even if the files are equal.
    pub fn names_input_trial(&self) -> bool {
        self.input_values().iter().any(|placeholder| {
            let value = self.step.value_named(placeholder);
            value.is_some_and(|(_, name)| name == INPUT_TRIAL)
        })
    }

    /// The paths below an input that the spec names, such as `checkpoint/model.pt`, each with the
    /// text that follows it. An empty text stands for the whole input.
    pub fn paths_below(&self, source: InputSource<'_>) -> Vec<String> {
        let arguments = self.program.iter().flat_map(|program| &program.command);
        let others = self.env_and_parameter_texts();
        let placeholder = format!("{{{}}}", source.key());
        arguments
            .chain(others.iter().map(|(_, text)| text))
            .flat_map(|text| text.split(&placeholder).skip(1))
            .map(|rest| rest.strip_prefix('/').unwrap_or_default().to_owned())
            .collect()
    }

    /// The texts in a program's `env` and parameters, each after its key in the spec.
    fn env_and_parameter_texts(&self) -> Vec<(String, String)> {
        let Some(program) = &self.program else {
            return Vec::new();
        };
        let mut texts: Vec<_> = program
            .env
            .iter()
            .map(|(name, text)| (format!("env.{name}"), text.clone()))
            .collect();

        for parameter in self.searched_parameters() {
            let mut values = parameter.range.values().unwrap_or_default().to_vec();
            while let Some(value) = values.pop() {
                match value {
                    Value::Text(text) => {
                        texts.push((format!("search.parameters.{}", parameter.name), text));
                    }
                    Value::List(items) => values.extend(items),
                    _ => {}
                }
            }
        }
        texts
    }

    /// Why the sweep of this spec lacks a value that `follower` names for its input `key`.
    pub(super) fn why_no_values_for(&self, follower: &Spec, key: &str) -> Option<String> {
        let parameters = parameter_names(self);
        follower.input_values().iter().find_map(|placeholder| {
            let name = placeholder.strip_prefix(key)?.strip_prefix('.')?;
            if self.search.is_some() && !self.has_objective() {
                return Some(format!(
                    "is an array, and has no winning trial for {{{placeholder}}}: read parameters.json of each task"
                ));
            }
            if name == INPUT_TRIAL || parameters.contains(name) {
                return None;
            }
            let hint = suggest::hint(name, parameters.iter().copied().chain([INPUT_TRIAL]));
            Some(format!("has no parameter {name} for {{{placeholder}}}{hint}"))
        })
    }
}

/// The placeholders of inputs in a text, each after its place in the text. `${inputs.a}` belongs to
/// another tool, such as Hydra.
fn find_inputs(text: &str) -> impl Iterator<Item = (Range<usize>, &str)> {
    text.match_indices("{inputs.").filter_map(|(start, _)| {
        let (name, _) = text[start + 1..].split_once('}')?;
        let is_placeholder = !text[..start].ends_with('$') && !name.contains('{');
        is_placeholder.then_some((start..start + name.len() + 2, name))
    })
}

/// Fills the inputs into a value of `env` or of a parameter. Other braces stay as they are.
pub fn fill_inputs(text: &str, text_of: impl Fn(&str) -> String) -> String {
    let mut filled = String::new();
    let mut end = 0;
    for (place, name) in find_inputs(text) {
        filled += &text[end..place.start];
        filled += &text_of(name);
        end = place.end;
    }
    filled + &text[end..]
}

/// Reports the placeholders in `env` and in parameters that cannot be filled in.
pub(super) fn check(root: &Node, spec: &Spec, sink: &mut Sink) {
    // Without inputs, such a text is meant for the program itself.
    if spec.step.inputs.is_empty() {
        return;
    }
    for (key, text) in spec.env_and_parameter_texts() {
        for (_, name) in find_inputs(&text) {
            let problem = if name.contains(['?', '|']) {
                Some(format!("{{{name}}} only works in command"))
            } else {
                spec.step.unknown_placeholder(name)
            };
            if let Some(message) = problem {
                sink.refuse(root, &key, message);
            }
        }
    }
}
