//! Puts the parameters of a trial into the user's own type.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::trial::{path_from_env, read_json};
use crate::{Error, Result};

/// The part of the file `BONFIRE_PARAMS` that [`configure`] reads.
#[derive(Default, Deserialize)]
struct ParameterFile {
    parameters: Map<String, Value>,
}

/// Returns `settings` with the parameters of the trial. The name of a parameter is the path of a field, such as `model.dropout` or
/// `widths.0`. Fails, with that name, if there is no such field or the value does not fit.
///
/// By hand, `BONFIRE_PARAMS` may name a file such as `{"parameters": {"lr": 0.01}}`.
///
/// The settings pass through JSON. So fields with `#[serde(skip)]` get their defaults, and numbers must be finite.
///
/// ```no_run
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Settings {
///     lr: f64,
///     widths: Vec<usize>,
/// }
///
/// let settings = bonfire_trial::configure(Settings { lr: 0.01, widths: vec![64, 32] })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn configure<S: Serialize + DeserializeOwned>(settings: S) -> Result<S> {
    let plan: ParameterFile = read_json(path_from_env("BONFIRE_PARAMS"))?;
    apply(settings, plan.parameters)
}

fn apply<S: Serialize + DeserializeOwned>(
    settings: S,
    mut parameters: Map<String, Value>,
) -> Result<S> {
    if parameters.is_empty() {
        return Ok(settings);
    }
    let to_tree = |settings: &S| {
        serde_json::to_value(settings)
            .map_err(|e| Error::cannot("convert", "the settings to JSON", e))
    };
    let mut tree = to_tree(&settings)?;
    // This parameter also has an effect without a field: it is the seed of the trial.
    parameters.retain(|name, _| name != "seed" || tree.get(name).is_some());
    // All at once, since a variant or an `Option` may need several parameters.
    for (name, value) in &parameters {
        let field = name.split('.').try_fold(&mut tree, make_field);
        let missing = || Error::new(format!("parameter {name}: the settings have no such field"));
        *field.ok_or_else(missing)? = value.clone();
    }
    let settings = serde_path_to_error::deserialize(tree).map_err(|error| {
        let field_path = error.path().to_string().replace('[', ".").replace(']', "");
        let names = parameters.keys().filter(|name| {
            field_path == "." || format!("{name}.").starts_with(&format!("{field_path}."))
        });
        Error::new(match names.cloned().collect::<Vec<_>>().join(", ") {
            names if names.is_empty() => format!(
                "the field {field_path} of the settings cannot pass through JSON: {}",
                error.inner()
            ),
            names => format!("parameter {names}: {}", error.inner()),
        })
    })?;
    // serde ignores unknown fields, so only the result shows whether a parameter has arrived.
    let tree = to_tree(&settings)?;
    parameters
        .keys()
        .try_for_each(|name| check_field(&tree, name))?;
    Ok(settings)
}

fn make_field<'a>(parent: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    match parent {
        Value::Array(items) => items.get_mut(key.parse::<usize>().ok()?),
        Value::Object(_) | Value::Null => Some(&mut parent[key]),
        _ => None,
    }
}

fn check_field(tree: &Value, name: &str) -> Result<()> {
    let mut parent = tree;
    for key in name.split('.') {
        let field = parent
            .get(key)
            .or_else(|| parent.get(key.parse::<usize>().ok()?));
        parent = field.ok_or_else(|| {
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
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Settings {
        lr: f64,
        widths: [u8; 2],
        decay: Option<Decay>,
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
            apply(Settings::default(), parameters.as_object().unwrap().clone())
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
    fn a_wrong_parameter_is_named() {
        check(
            json!({"lr": 1, "rl": 1}),
            "parameter rl: the settings have no field rl, only decay, lr, widths",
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
