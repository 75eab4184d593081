//! Finds the field of each parameter in the user's settings. No I/O.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::{Error, Result};

/// The order matters: `optimizer` chooses a variant before `optimizer.Sgd.momentum` fills the
/// variant.
pub(super) type Parameters = BTreeMap<String, Value>;

/// The result of [`apply`].
#[derive(Debug)]
pub(super) struct AppliedParameters<S> {
    pub settings: S,
    /// The parameters for which the settings have no field, each with the text of an error.
    pub left: BTreeMap<String, String>,
}

pub(super) fn apply<S: Serialize + DeserializeOwned>(
    settings: S,
    parameters: &Parameters,
) -> Result<AppliedParameters<S>> {
    let mut left = BTreeMap::new();
    if parameters.is_empty() {
        return Ok(AppliedParameters { settings, left });
    }
    let defaults = to_tree(&settings)?;
    // The first try has all parameters, because serde leaves some fields out of the tree while they
    // are `None`. That try fails if the settings deny unknown fields, or if a parameter leads to
    // another variant of an enum.
    let settings = fill(defaults.clone(), parameters).or_else(|_| {
        let mut own = parameters.clone();
        own.retain(|name, _| {
            name.split('.')
                .next()
                .is_some_and(|key| child(&defaults, key).is_some())
        });
        let mut tree = defaults.clone();
        for name in own.keys() {
            clear_other_variant(&mut tree, name);
        }
        fill(tree, &own)
    })?;
    // serde ignores unknown fields, so only the result shows whether a parameter has arrived.
    let tree = to_tree(&settings)?;
    for name in parameters.keys() {
        if let Err(error) = check_field(&tree, name) {
            left.insert(name.clone(), error.to_string());
        }
    }
    Ok(AppliedParameters { settings, left })
}

fn to_tree(settings: &impl Serialize) -> Result<Value> {
    serde_json::to_value(settings).map_err(|e| Error::cannot("convert", "the settings to JSON", e))
}

/// Sets all parameters at once, since a variant or an `Option` may need several.
fn fill<S: DeserializeOwned>(mut tree: Value, parameters: &Parameters) -> Result<S> {
    for (name, value) in parameters {
        let field = name.split('.').try_fold(&mut tree, make_field);
        let missing = || Error::new(format!("parameter {name}: the settings have no such field"));
        let field = field.ok_or_else(missing)?;
        // The name of the present variant keeps that variant's fields.
        if value
            .as_str()
            .is_none_or(|chosen| variant_of(field) != Some(chosen))
        {
            *field = value.clone();
        }
    }
    serde_path_to_error::deserialize(tree).map_err(|error| {
        let field_path = error.path().to_string().replace('[', ".").replace(']', "");
        let names = parameters.keys().filter(|name| {
            field_path == "." || format!("{name}.").starts_with(&format!("{field_path}."))
        });
        Error::new(match names.cloned().collect::<Vec<_>>().join(", ") {
            _ if error.inner().to_string().contains("invalid type: unit variant") => format!(
                "the chosen variant {field_path} has fields: give each a parameter, such as {field_path}.FIELD"
            ),
            names if names.is_empty() => format!(
                "the field {field_path} of the settings cannot pass through JSON: {}",
                error.inner()
            ),
            names => format!("parameter {names}: {}", error.inner()),
        })
    })
}

/// In JSON, a variant is its name, or an object with its name as the only key.
fn variant_of(value: &Value) -> Option<&str> {
    match value {
        Value::Object(fields) if fields.len() == 1 => fields.keys().next().map(String::as_str),
        _ => value.as_str(),
    }
}

/// Removes the variant at which the path of a parameter turns off to another variant.
fn clear_other_variant(tree: &mut Value, name: &str) {
    let (key, rest) = name.split_once('.').unwrap_or((name, ""));
    if variant_of(tree).is_some_and(|present| present != key) {
        *tree = Value::Null;
    } else if !rest.is_empty()
        && let Some(field) = tree.pointer_mut(&format!("/{key}"))
    {
        clear_other_variant(field, rest);
    }
}

fn child<'a>(parent: &'a Value, key: &str) -> Option<&'a Value> {
    parent
        .get(key)
        .or_else(|| parent.get(key.parse::<usize>().ok()?))
}

fn make_field<'a>(parent: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    // An earlier parameter has chosen this variant by its name.
    if parent == key {
        *parent = Value::Null;
    }
    match parent {
        Value::Array(items) => items.get_mut(key.parse::<usize>().ok()?),
        Value::Object(_) | Value::Null => Some(&mut parent[key]),
        _ => None,
    }
}

fn check_field(tree: &Value, name: &str) -> Result<()> {
    let mut parent = tree;
    for key in name.split('.') {
        parent = child(parent, key).ok_or_else(|| {
            let known = parent.as_object().into_iter().flat_map(Map::keys);
            let known = known.cloned().collect::<Vec<_>>().join(", ");
            Error::new(format!(
                "parameter {name}: the settings have no field {key}, only {known}"
            ))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Settings {
        lr: f64,
        widths: [u8; 2],
        decay: Option<Decay>,
        rule: Rule,
    }

    #[derive(Debug, Serialize, Deserialize)]
    enum Rule {
        Adam { beta: f32 },
        Sgd { momentum: f32, nesterov: bool },
        Plain,
    }

    impl Default for Rule {
        fn default() -> Rule {
            Rule::Adam { beta: 0.75 }
        }
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Decay {
        rate: f32,
        steps: u32,
    }

    #[track_caller]
    fn check(parameters: Value, expected: &str) {
        let found = format!(
            "{:?}",
            apply(
                Settings::default(),
                &serde_json::from_value(parameters).unwrap()
            )
        );
        assert!(found.contains(expected), "{found}");
    }

    #[test]
    fn parameters_reach_their_fields() {
        check(
            json!({"lr": 1, "widths.1": 8, "seed": 3}),
            "lr: 1.0, widths: [0, 8], decay: None",
        );
        check(
            json!({"decay.rate": 0.5, "decay.steps": 2}),
            "Some(Decay { rate: 0.5, steps: 2 })",
        );
    }

    #[test]
    fn a_path_or_a_name_chooses_a_variant() {
        let sgd = "Sgd { momentum: 0.5, nesterov: true } }, left: {}";
        check(
            json!({"rule.Sgd.momentum": 0.5, "rule.Sgd.nesterov": true}),
            sgd,
        );
        check(
            json!({"rule": "Sgd", "rule.Sgd.momentum": 0.5, "rule.Sgd.nesterov": true}),
            sgd,
        );
        check(json!({"rule": "Adam"}), "Adam { beta: 0.75 }");
        check(json!({"rule": "Plain"}), "rule: Plain");
        check(json!({"rule": "Sgd"}), "such as rule.Sgd.FIELD");
        check(
            json!({"rule.Sgd.momentum": 0.5}),
            "missing field `nesterov`",
        );
        check(json!({"rule.Sdg.momentum": 0.5}), "unknown variant `Sdg`");
        check(
            json!({"rule": "Adam", "rule.Sgd.momentum": 0.5, "rule.Sgd.nesterov": true}),
            "Err(parameter rule.Sgd.momentum",
        );
    }

    #[test]
    fn a_wrong_parameter_is_named() {
        check(
            json!({"lr": 1, "rl": 1}),
            "parameter rl: the settings have no field rl, only decay, lr, rule, widths",
        );
        check(
            json!({"lr": 1, "widths.0": 300}),
            "parameter widths.0: invalid value: integer `300`",
        );
        check(json!({"widths.0": 1.5}), "parameter widths.0: invalid type");
        check(
            json!({"widths.2": 1}),
            "parameter widths.2: the settings have no such field",
        );
        check(
            json!({"lr.start": 1}),
            "parameter lr.start: the settings have no such field",
        );
        check(
            json!({"decay.rate": 1}),
            "parameter decay.rate: missing field `steps`",
        );
    }
}
