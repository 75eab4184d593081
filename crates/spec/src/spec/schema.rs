//! Creates the JSON schema for editors from the table of fields, so that it always matches `check`.

use itertools::Itertools;
use serde_json::{Map, Value as Json, json};

use super::FileKind;
use super::deployment::NAME_BYTES_MAX;
use super::field::{self, Field, Table};
use super::field_type::FieldType;
use super::tree::TEXT_BYTES_MAX;

/// The JSON schema (draft 2020-12) for a kind of file.
///
/// It describes keys, types and ranges, and which keys are required. Other rules between fields are
/// only checked by `check`.
pub fn json_schema(kind: FileKind) -> Json {
    let mut schema = group_json(kind.table(), "");
    let what = match kind {
        FileKind::Dataset => "a dataset and the source of its rows",
        FileKind::FeatureView => "features by entity and time",
        FileKind::Sweep => "a sweep of trials, or a single trial without search",
        FileKind::Deployment => "a registered model that the fleet serves",
    };

    schema["$schema"] = json!("https://json-schema.org/draft/2020-12/schema");
    schema["title"] = json!(format!("bonfire {}", kind.name()));
    schema["description"] = json!(format!("{what}; at most {TEXT_BYTES_MAX} bytes"));
    match kind {
        FileKind::Sweep => {
            for (key, value) in trial_rules() {
                schema[key] = value;
            }
            allow_sharing(&mut schema);
        }
        FileKind::Dataset => {
            schema["allOf"] = json!([{ "required": ["source"] }]);
            schema["properties"]["source"]["anyOf"] = either("url", "command");
        }
        FileKind::FeatureView => {
            let has_text = |key: &str| json!({ "required": [key], "properties": { key: { "type": "string" } } });
            schema["oneOf"] = json!([has_text("sql"), has_text("dataset")]);
            schema["properties"]["ttl"]["pattern"] = json!("^[0-9]+[smhdw]$");
            schema["properties"]["incremental"]["const"] = json!(false);
        }
        FileKind::Deployment => {
            let keys = &mut schema["properties"];
            keys["name"]["pattern"] = json!(format!("^[A-Za-z0-9._-]{{1,{NAME_BYTES_MAX}}}$"));
            keys["monitor"]["allOf"] = json!([
                { "anyOf": either("drift", "accuracy") },
                { "anyOf": either("notify", "on_drift") },
            ]);
            for group in ["monitor", "resources"] {
                keys[group]["type"] = json!(["object", "null"]);
            }
        }
    }

    schema
}

/// Adds `extends` and `variants`. A file that extends another one needs no other key.
fn allow_sharing(schema: &mut Json) {
    schema["properties"]["extends"] = json!({
        "description": "files whose settings this one inherits, relative to this file",
        "type": ["string", "array"],
        "items": { "type": "string" },
    });
    schema["properties"]["variants"] = json!({
        "description": "a sweep for each name, with the settings that it changes",
        "type": "object",
        "additionalProperties": { "type": ["object", "null"] },
    });
    let rules = ["required", "if", "then", "else"].map(|key| {
        let rule = schema.as_object_mut().and_then(|all| all.remove(key));
        (key.to_owned(), rule.unwrap_or_default())
    });
    schema["if"] = json!({ "required": ["extends"] });
    schema["else"] = Map::from_iter(rules).into();
}

/// The alternatives of an `anyOf` that requires one of two keys.
fn either(first: &str, second: &str) -> Json {
    json!([{ "required": [first] }, { "required": [second] }])
}

/// Rules that depend on who runs the trials: external clients, commands or built-in models.
fn trial_rules() -> Map<String, Json> {
    let search = |rules: Json| json!({ "search": rules });
    let mut rules = Map::new();
    rules.insert("if".into(), json!({ "required": ["trials"] }));
    let objectives = [
        json!({ "required": ["objective"] }),
        json!({ "required": ["objectives"] }),
    ];
    let then = search(json!({ "anyOf": objectives, "required": ["parameters"] }));
    rules.insert(
        "then".into(),
        json!({ "required": ["search"], "properties": then }),
    );
    let names = json!({ "parameters": { "propertyNames": { "pattern": names_pattern() } } });
    let otherwise = search(json!({ "properties": names }));
    let built_in = json!({ "required": ["model"], "properties": otherwise });
    let is_command = json!({ "required": ["command"] });
    rules.insert("else".into(), json!({ "if": is_command, "else": built_in }));
    rules
}

/// A pattern for the parameters that can be searched.
fn names_pattern() -> String {
    let names = field::all()
        .filter(|field| field.searchable)
        .map(|field| field.path)
        .dedup()
        .join("|")
        .replace('.', "\\.");
    format!("^(({names})(\\[[0-9]+\\])?|model\\.options\\..+)$")
}

fn group_json(table: Table, group: &str) -> Json {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for key in table.keys_of(group) {
        let path = field::join(group, key);
        let fields: Vec<&Field> = table
            .at(&path)
            .filter(|field| !matches!(field.ty, FieldType::Unsupported))
            .collect();
        let value = match fields.as_slice() {
            [] if table.is_group(&path) => group_json(table, &path),
            [] => continue,
            [only] => field_json(only),
            several => {
                json!({ "anyOf": several.iter().map(|field| field_json(field)).collect::<Vec<_>>() })
            }
        };
        properties.insert(key.to_owned(), value);
        if fields.iter().any(|field| field.required) {
            required.push(key);
        }
    }

    let mut schema = json!({
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
    });
    if !required.is_empty() {
        schema["required"] = json!(required);
    }

    if group == "search" {
        let single_trial = json!({ "required": ["objective"], "maxProperties": 1 });
        schema["anyOf"] = json!([{ "required": ["parameters"] }, single_trial]);
    }

    schema
}

fn field_json(field: &Field) -> Json {
    let mut schema = type_json(&field.ty);
    if field.nullable {
        schema = json!({ "anyOf": [schema, { "type": "null" }] });
    }
    let doc = match field.kinds {
        [] => field.doc.to_owned(),
        kinds => format!("{} ({})", field.doc, kinds.join(", ")),
    };
    schema["description"] = Json::from(doc);
    schema
}

fn type_json(ty: &FieldType) -> Json {
    match ty {
        FieldType::Bool => json!({ "type": "boolean" }),
        FieldType::Int { min, max } if min == max => json!({ "const": min }),
        FieldType::Int { min, max: i64::MAX } => json!({ "type": "integer", "minimum": min }),
        FieldType::Int { min, max } => json!({ "type": "integer", "minimum": min, "maximum": max }),
        FieldType::Real {
            min,
            above,
            max,
            below,
        } => {
            let mut schema = json!({ "type": "number" });
            if *min > f64::MIN {
                schema[if *above {
                    "exclusiveMinimum"
                } else {
                    "minimum"
                }] = json!(min);
            }
            if *max < f64::MAX {
                schema[if *below {
                    "exclusiveMaximum"
                } else {
                    "maximum"
                }] = json!(max);
            }
            schema
        }
        FieldType::Text => json!({ "type": "string", "minLength": 1 }),
        FieldType::Name => {
            json!({ "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$" })
        }
        FieldType::AnyScalarAsText | FieldType::Scalar => {
            json!({ "type": ["string", "number", "boolean"] })
        }
        FieldType::Any => any_json(),
        FieldType::Choice { words, .. } => json!({ "enum": words }),
        FieldType::Duration { .. } => {
            json!({ "type": "string", "pattern": "^[0-9.]+ *(ms|s|m|h|d|w)$" })
        }
        FieldType::Bytes => json!({ "type": ["string", "integer"] }),
        FieldType::Period => {
            json!({ "type": "string", "pattern": "^(never|[0-9]+ +(epochs?|steps?))$" })
        }
        FieldType::Device => {
            json!({ "type": "string", "pattern": "^(auto|cpu|(gpu|cuda)(:[0-9]+)?)$" })
        }
        FieldType::Or("none", inner) => {
            json!({ "anyOf": [{ "enum": ["none", null] }, type_json(inner)] })
        }
        FieldType::Or(word, inner) => json!({ "anyOf": [{ "const": word }, type_json(inner)] }),
        FieldType::List { of, min, max } => {
            json!({ "type": "array", "items": type_json(of), "minItems": min, "maxItems": max })
        }
        FieldType::Map { of } => json!({ "type": "object", "additionalProperties": type_json(of) }),
        FieldType::OneOrList(of) => {
            json!({ "anyOf": [type_json(of), { "type": "array", "items": type_json(of) }] })
        }
        FieldType::MapOrList { values, list } => {
            json!({ "anyOf": [type_json(&FieldType::Map { of: values }), type_json(list)] })
        }
        FieldType::IntOrRange { min, max } => {
            let one = json!({ "type": "integer", "minimum": min, "maximum": max });
            let both = json!({
                "type": "object",
                "properties": { "min": one, "max": one },
                "required": ["min", "max"],
                "additionalProperties": false,
            });
            json!({ "anyOf": [one, both] })
        }
        FieldType::Record(fields) => record_json(fields),
        FieldType::Required(inner) => type_json(inner),
        FieldType::OneKeyOf(fields) => {
            let mut schema = record_json(fields);
            schema["minProperties"] = json!(1);
            schema["maxProperties"] = json!(1);
            schema
        }
        FieldType::ScalarOrMap { scalar, map } => {
            json!({ "anyOf": [type_json(scalar), type_json(map)] })
        }
        FieldType::False => json!({ "const": false }),
        FieldType::Parameters => parameters_json(),
        FieldType::Unsupported => json!(false),
    }
}

fn record_json(fields: &[(&str, FieldType)]) -> Json {
    let properties = fields
        .iter()
        .map(|(key, ty)| ((*key).to_owned(), type_json(ty)));
    let mut schema = json!({
        "type": "object",
        "properties": properties.collect::<Map<_, _>>(),
        "additionalProperties": false,
    });
    let required: Vec<&str> = fields
        .iter()
        .filter(|(_, ty)| matches!(ty, FieldType::Required(_)))
        .map(|(key, _)| *key)
        .collect();
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    schema
}

/// The schema for a value of any parameter.
fn any_json() -> Json {
    json!({ "type": ["string", "number", "boolean", "null", "array"] })
}

fn parameters_json() -> Json {
    let any = any_json();
    json!({
        "type": "object",
        "minProperties": 1,
        "additionalProperties": {
            "type": "object",
            "properties": {
                "min": { "type": "number" },
                "max": { "type": "number" },
                "step": {
                    "type": "number",
                    "exclusiveMinimum": 0,
                    "description": "use only min, min + step, ... up to max; cannot be combined with log",
                },
                "log": { "type": "boolean", "description": "sample on a logarithmic scale" },
                "values": {
                    "type": "array",
                    "items": any,
                    "minItems": 1,
                    "description": "the choices; one may be none if the field allows that, and each is a list if the field is a list",
                },
                "ordered": {
                    "type": "boolean",
                    "description": "neighbours in values give similar results; default: true for numbers",
                },
                "distance": {
                    "type": "array",
                    "items": { "type": "array", "items": { "type": "number", "minimum": 0 } },
                    "description": "distances between the values: a symmetric matrix with zeros on its diagonal",
                },
                "when": {
                    "type": "object",
                    "description": "the parameter is used only if each of these parameters has the given value, or one of the listed ones",
                    "additionalProperties": any,
                },
            },
            "additionalProperties": false,
        },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeSet;

    /// Paths of the leaves: everything except the maps with fixed keys that are no field
    /// themselves.
    fn leaves(table: Table, schema: &Json, path: &str, found: &mut BTreeSet<String>) {
        let is_group = table.at(path).next().is_none();
        match schema["properties"].as_object().filter(|_| is_group) {
            Some(properties) => {
                assert_eq!(schema["additionalProperties"], json!(false), "{path}");
                for (key, inner) in properties {
                    let path = field::join(path, key);
                    leaves(table, inner, &path, found);
                }
            }
            None => drop(found.insert(path.to_owned())),
        }
    }

    #[test]
    fn the_schema_has_exactly_the_supported_fields() {
        for kind in FileKind::ALL {
            let mut found = BTreeSet::new();
            leaves(kind.table(), &json_schema(kind), "", &mut found);
            let mut supported: BTreeSet<String> = kind
                .table()
                .all()
                .filter(|field| !matches!(field.ty, FieldType::Unsupported))
                .map(|field| field.path.to_owned())
                .collect();
            if kind == FileKind::Sweep {
                supported.extend(["extends", "variants"].map(str::to_owned));
            }
            assert_eq!(found, supported);
        }
    }

    #[test]
    fn fields_have_types_ranges_and_descriptions() {
        let schema = json_schema(FileKind::Sweep);
        let whole = &schema["else"];
        assert_eq!(schema["if"]["required"], json!(["extends"]));
        assert_eq!(whole["required"], json!(["kind", "version", "name"]));
        assert_eq!(whole["else"]["else"]["required"], json!(["model"]));
        let lr = &schema["properties"]["optimizer"]["properties"]["lr"];
        assert_eq!(lr["exclusiveMinimum"], json!(0.0));
        assert_eq!(lr["description"], json!("learning rate after the warm-up"));
        let hidden = &schema["properties"]["model"]["properties"]["hidden"]["anyOf"];
        assert_eq!(hidden[0]["type"], json!("array"));
        assert_eq!(hidden[1]["type"], json!("integer"));
    }
}
