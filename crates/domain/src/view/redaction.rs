//! Hides the values in `env` from readers who may not see them.
//!
//! The files of a program with `env` are hidden too, because the files usually include the spec.

use serde_json::Value;

use super::TrialDocument;
use crate::model::secrets::shown_value;

const HIDDEN: &str = "***";

/// Hides the values of the `env` in a spec, a program or a deployment. Returns whether `env` has
/// any variables.
pub fn hide_env(parent: &mut Value) -> bool {
    match parent.get_mut("env") {
        Some(Value::Object(values)) => {
            values.values_mut().for_each(|value| *value = HIDDEN.into());
            !values.is_empty()
        }
        Some(Value::Array(items)) => {
            for item in items.iter_mut() {
                if let Some((name, _)) = item.as_str().and_then(|text| text.split_once('=')) {
                    *item = format!("{name}={HIDDEN}").into();
                }
            }
            !items.is_empty()
        }
        _ => false,
    }
}

/// A canonical spec without what no reader may see of the submitter's shell: all variables of a
/// program in place, and the secrets that `env` has taken from it.
pub fn without_shell(canonical: String) -> String {
    let Ok(stored) = serde_json::from_str::<Value>(&canonical) else {
        return canonical;
    };
    let mut spec = stored.clone();
    if let Some(shell) = spec.pointer_mut("/program/here/shell") {
        *shell = serde_json::json!({});
    }

    let names = stored["program"]["env_names"].as_array();
    for name in names.into_iter().flatten().filter_map(Value::as_str) {
        if let Some(value) = stored["program"]["env"][name].as_str() {
            spec["program"]["env"][name] = shown_value(name, value).into();
        }
    }

    if spec == stored {
        canonical
    } else {
        spec.to_string()
    }
}

/// [`hide_env`] for a canonical spec.
pub fn without_env(canonical: &str) -> String {
    let mut spec: Value = serde_json::from_str(canonical).unwrap_or_default();
    if !spec.get_mut("program").is_some_and(hide_env) {
        return canonical.to_owned();
    }
    spec["program"]["archive"] = Value::Null;
    spec.to_string()
}

/// [`hide_env`] for the description of a registered model. Returns whether the model's spec has any
/// variables.
pub fn hide_env_of_model(description: &mut Value) -> bool {
    if let Some(Value::Object(values)) = description.pointer_mut("/program/shell_env") {
        values.values_mut().for_each(|value| *value = HIDDEN.into());
    }
    description.get_mut("spec").is_some_and(hide_env)
}

impl TrialDocument {
    pub fn hide_env(&mut self) {
        self.env_hidden = hide_env(&mut self.spec);
        if self.env_hidden {
            self.files = None;
        }
    }
}
