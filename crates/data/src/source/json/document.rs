//! Converts a single JSON document to rows. Supports the layouts that `to_json` of pandas writes.

use std::borrow::Cow;

use bonfire_spec::json::replace_non_finite;
use bonfire_spec::spec::language_model::{MESSAGES, PROMPT};
use serde_json::{Map, Value};

/// Maximum size in bytes of a document that is a single object. Arrays and lines are read as a
/// stream.
pub(super) const BYTES_MAX: usize = 1 << 30;

/// The rows of a document:
///
/// - An object of objects: each is a column that maps row index to value (`to_json()`).
/// - `columns` and `data`: names, and a list per row (`orient="split"`).
/// - An object that contains one list of objects: these are the rows.
/// - Any other object: a single row.
///
/// # Errors
/// The number of values in a row differs from the number of columns.
pub(super) fn rows(document: Value) -> Result<Vec<Map<String, Value>>, String> {
    let Value::Object(mut object) = document else {
        return Err("not a JSON object".to_owned());
    };

    if let (Some(Value::Array(_)), Some(Value::Array(_))) =
        (object.get("columns"), object.get("data"))
    {
        let data = object["data"].take();
        return from_split(&object["columns"], data);
    }

    // `orient="table"` says which columns are the index.
    let key = object
        .get("schema")
        .and_then(|schema| schema.get("primaryKey"));
    let index: Vec<String> = key
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(|name| name.as_str().map(str::to_owned))
        .collect();
    let is_list = |value: &Value| {
        let list = value.as_array();
        list.is_some_and(|l| !l.is_empty() && l.iter().all(Value::is_object))
    };
    let mut lists = object.iter().filter(|(_, value)| is_list(value));
    if let (Some((name, _)), None) = (lists.next(), lists.next()) {
        let name = name.clone();
        let Value::Array(rows) = object[&name].take() else {
            return Ok(Vec::new());
        };
        let mut rows: Vec<Map<String, Value>> = rows.into_iter().filter_map(into_object).collect();
        for row in &mut rows {
            row.retain(|name, _| !index.contains(name));
        }
        return Ok(rows);
    }

    if object.is_empty() || !object.values().all(Value::is_object) {
        return Ok(vec![object]);
    }

    let first = object.values().next().and_then(Value::as_object);
    let index: Vec<String> = first.map_or_else(Vec::new, |o| o.keys().cloned().collect());
    let mut rows = vec![Map::new(); index.len()];
    for (name, column) in &mut object {
        for (row, key) in rows.iter_mut().zip(&index) {
            let value = column.get_mut(key).map_or(Value::Null, Value::take);
            row.insert(name.clone(), value);
        }
    }

    Ok(rows)
}

/// Whether an object is clearly a whole table, and not one row.
pub(super) fn is_table(object: &Map<String, Value>) -> bool {
    let has = |key: &str| object.contains_key(key);
    let has_objects = |value: &Value| value.get(0).is_some_and(Value::is_object);
    let is_column = |value: &Value| value.get("0").is_some();
    let is_chat = has(MESSAGES) || has(PROMPT);
    (object.get("data").is_some_and(Value::is_array) && (has("columns") || has("schema")))
        || (object.len() == 1 && !is_chat && object.values().all(has_objects))
        || (!object.is_empty() && object.values().all(is_column))
}

/// The objects of a text that has one after the other, as `jq` writes them.
pub(super) fn objects(text: &str) -> Option<Vec<Map<String, Value>>> {
    let objects = serde_json::Deserializer::from_str(text).into_iter();
    objects.collect::<Result<_, _>>().ok()
}

fn into_object(value: Value) -> Option<Map<String, Value>> {
    match value {
        Value::Object(object) => Some(object),
        _ => None,
    }
}

fn from_split(columns: &Value, data: Value) -> Result<Vec<Map<String, Value>>, String> {
    let name = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let names: Vec<String> = columns.as_array().into_iter().flatten().map(name).collect();
    let Value::Array(data) = data else {
        return Ok(Vec::new());
    };
    let mut rows = Vec::with_capacity(data.len());
    for (i, row) in data.into_iter().enumerate() {
        match row {
            Value::Array(values) if values.len() == names.len() => {
                rows.push(names.iter().cloned().zip(values).collect());
            }
            _ => {
                return Err(format!(
                    "row {} of `data` does not have one value per column",
                    i + 1
                ));
            }
        }
    }
    Ok(rows)
}

/// Replaces NaN and Infinity outside quotes by null. `None` if there are none.
pub(super) fn nan_to_null(text: &str) -> Option<String> {
    match replace_non_finite(text.as_bytes(), |_| "null".to_owned()) {
        Cow::Owned(corrected) => String::from_utf8(corrected).ok(),
        Cow::Borrowed(_) => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(document: &str, expected: &str) {
        let found = rows(serde_json::from_str(document).unwrap()).unwrap();
        assert_eq!(serde_json::to_string(&found).unwrap(), expected);
    }

    #[test]
    fn pandas_layouts_are_converted_to_rows() {
        let table = r#"[{"x":1,"c":"a"},{"x":2,"c":null}]"#;
        check(r#"{"x":{"0":1,"1":2},"c":{"0":"a","1":null}}"#, table);
        check(
            r#"{"columns":["x","c"],"index":[0,1],"data":[[1,"a"],[2,null]]}"#,
            table,
        );
        check(
            r#"{"source":"s","rows":[{"x":1,"c":"a"},{"x":2,"c":null}]}"#,
            table,
        );
        check(
            r#"{"schema":{"fields":[{"name":"index"}],"primaryKey":["index"]},"data":[{"index":0,"x":1,"c":"a"},{"index":1,"x":2,"c":null}]}"#,
            table,
        );
        check(r#"{"x":1,"y":[1,2]}"#, r#"[{"x":1,"y":[1,2]}]"#);
    }

    #[test]
    fn nan_is_null_outside_quotes() {
        let corrected = nan_to_null(r#"{"a":NaN,"b":"NaN \" NaN","c":[-Infinity,Infinity]}"#);
        let expected = r#"{"a":null,"b":"NaN \" NaN","c":[null,null]}"#;
        assert_eq!(corrected.as_deref(), Some(expected));
        assert_eq!(nan_to_null(r#"{"a":"NaN"}"#), None);
    }
}
