//! The values of the placeholders that begin with `inputs.`.

use std::path::Path;

use super::text_of;
use crate::search::{Assignment, Value};
use crate::spec::{Program, Spec, fill_inputs};

/// The paths of a step's inputs and the values of the inputs' trials, by placeholder.
pub struct InputPlaceholders(pub(super) Assignment);

impl InputPlaceholders {
    /// - `folder`: the folder of all inputs. With `None`, paths show the environment variable for
    ///   that folder.
    /// - `values`: see [`Sweep::input_values`](crate::cluster::Sweep::input_values).
    pub fn new(spec: &Spec, folder: Option<&Path>, mut values: Assignment) -> InputPlaceholders {
        let folder = folder.unwrap_or("$BONFIRE_INPUTS".as_ref());
        for source in spec.step.sources() {
            let path = folder.join(source.place());
            values.insert(source.key(), Value::Text(path.display().to_string()));
        }
        InputPlaceholders(values)
    }

    /// For showing a command whose inputs are not known: each value stays a placeholder.
    pub fn unfilled(spec: &Spec) -> InputPlaceholders {
        let values = spec.input_values().into_iter().map(|name| {
            let text = Value::Text(format!("{{{name}}}"));
            (name, text)
        });
        InputPlaceholders::new(spec, None, values.collect())
    }

    /// Fills the inputs into a program's `env`, and into the values of a trial's parameters.
    pub fn fill(&self, program: &mut Program, parameters: &mut Assignment) {
        // Without inputs, such a placeholder is meant for the program itself.
        if self.0.is_empty() {
            return;
        }
        for value in parameters.values_mut() {
            self.fill_value(program, value);
        }
        let env = program.env.iter();
        program.env = env
            .map(|(name, text)| (name.clone(), self.fill_text(program, text)))
            .collect();
    }

    fn fill_value(&self, program: &Program, value: &mut Value) {
        match value {
            Value::Text(text) => {
                // A value that is only a placeholder takes the type of what it names.
                let name = text
                    .strip_prefix('{')
                    .and_then(|rest| rest.strip_suffix('}'));
                let whole = name.and_then(|name| self.0.get(name)).cloned();
                *value = whole.unwrap_or_else(|| Value::Text(self.fill_text(program, text)));
            }
            Value::List(items) => items
                .iter_mut()
                .for_each(|item| self.fill_value(program, item)),
            _ => {}
        }
    }

    /// A conditional parameter that the input's trial does not have becomes an empty text.
    fn fill_text(&self, program: &Program, text: &str) -> String {
        fill_inputs(text, |name| {
            let value = self.0.get(name);
            value
                .map(|value| text_of(program, value))
                .unwrap_or_default()
        })
    }
}
