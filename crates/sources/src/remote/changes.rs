//! Understands the messages of change streams: which rows they add, and which they delete.

use serde_json::{Map, Value};

use super::pages;

pub type Row = Map<String, Value>;

/// What a message does.
#[derive(Debug, PartialEq)]
pub enum Change {
    Add(Row),
    /// The earlier values of a row that the next change adds again, perhaps with another key.
    Replace(Row),
    /// With those values of the row that the message has.
    Delete(Row),
    /// A message without a value. It deletes the row that the key of the message names.
    Tombstone,
    /// Deletes all rows.
    Truncate,
}

/// The changes in a message. Its rows are an object or a list of objects, at the given path.
///
/// - `has_key`: whether columns identify a row. Otherwise a row that is marked as deleted is a row
///   like others.
///
/// # Errors
/// The problem, if the message has no rows.
pub fn changes(message: &[u8], path: Option<&str>, has_key: bool) -> Result<Vec<Change>, String> {
    if message.is_empty() {
        return Ok(vec![Change::Tombstone]);
    }

    let value: Value = serde_json::from_slice(message).map_err(|_| match message.first() {
        Some(0) => "it is written with a schema registry, not as JSON".to_owned(),
        _ => "it is not JSON".to_owned(),
    })?;
    // The object that contains the rows, and says what happened to them.
    let (event, field) = match path.and_then(|path| path.rsplit_once('.')) {
        Some((outer, field)) => (pages::find(&value, outer), Some(field)),
        None => (Some(&value), path),
    };
    let missing = || format!("it has no {}", path.unwrap_or_default());
    let event = event.ok_or_else(missing)?;
    if event.is_null() {
        return Ok(vec![Change::Tombstone]);
    }

    // Debezium has the values before and after a change.
    let is_debezium = field == Some("after");
    if is_debezium && event["op"] == "t" {
        return Ok(vec![Change::Truncate]);
    }

    let before = event["before"].as_object().filter(|_| is_debezium).cloned();
    let found = field.map_or(Some(event), |field| event.get(field));
    if is_debezium && (event["op"] == "d" || (before.is_some() && found.is_none_or(Value::is_null)))
    {
        return Ok(vec![Change::Delete(before.unwrap_or_default())]);
    }

    let list = match found.ok_or_else(missing)? {
        Value::Array(list) => list.as_slice(),
        Value::Null if field == Some("payload") => return Ok(vec![Change::Tombstone]),
        Value::Null => &[],
        one => std::slice::from_ref(one),
    };

    // Maxwell and Canal name the table and the type of the change.
    let is_delete = field == Some("data")
        && event["table"].is_string()
        && (event["type"] == "delete" || event["type"] == "DELETE");
    let change = |value: &Value| {
        let row = value
            .as_object()
            .cloned()
            .ok_or_else(|| "it has no JSON object".to_owned())?;
        // Debezium's messages have this column if they are flattened.
        let is_marked = value["__deleted"] == "true" || value["__deleted"] == true;
        Ok(if is_delete || (is_marked && has_key) {
            Change::Delete(row)
        } else {
            Change::Add(row)
        })
    };

    let replaced = before.map(|row| Ok(Change::Replace(row)));
    replaced
        .into_iter()
        .chain(list.iter().map(change))
        .collect()
}

/// The values of the columns `key` in a row, as texts. `None` if one is missing, or if there is no
/// key.
pub fn key_of(row: &Row, key: &[String]) -> Option<Vec<String>> {
    let text = |name: &String| match row.get(name)? {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        // 2.0 is the same key as 2.
        Value::Number(number) if number.is_f64() => number.as_f64().map(|x| x.to_string()),
        other => Some(other.to_string()),
    };
    let values: Option<Vec<String>> = key.iter().map(text).collect();
    values.filter(|values| !values.is_empty())
}

/// The columns in the key of a message, if it is a JSON object, with or without a schema.
pub fn columns_in(message_key: &[u8]) -> Option<Row> {
    let value: Value = serde_json::from_slice(message_key).ok()?;
    let columns = value["payload"].as_object().or(value.as_object());
    columns.cloned()
}

/// The key of a message as a single value, with or without the quotation marks of JSON.
pub fn plain(message_key: &[u8]) -> String {
    let quoted = serde_json::from_slice(message_key);
    quoted.unwrap_or_else(|_| String::from_utf8_lossy(message_key).into_owned())
}

#[cfg(test)]
mod tests {
    use super::Change::{Add, Delete, Replace, Tombstone, Truncate};
    use super::*;

    #[track_caller]
    fn check(message: &str, path: Option<&str>, expected: Result<&[Change], &str>) {
        let found = changes(message.as_bytes(), path, true);
        assert_eq!(found.as_deref().map_err(String::as_str), expected);
    }

    fn row(a: i32) -> Row {
        Row::from_iter([("a".to_owned(), a.into())])
    }

    #[test]
    fn rows_are_found_in_messages() {
        check(r#"{"a":1}"#, None, Ok(&[Add(row(1))]));
        let two = [Add(row(1)), Add(row(2))];
        check(r#"[{"a":1},{"a":2}]"#, None, Ok(&two));
        let change = r#"{"payload":{"after":{"a":1}}}"#;
        check(change, Some("payload.after"), Ok(&[Add(row(1))]));
        check(r#"{"after":null}"#, Some("after"), Ok(&[]));
        check("{}", Some("after"), Err("it has no after"));
        check("7", None, Err("it has no JSON object"));
        check("{", None, Err("it is not JSON"));
        let binary = "\0\0\0\0\u{1}";
        let problem = "it is written with a schema registry, not as JSON";
        check(binary, None, Err(problem));
    }

    #[test]
    fn deletes_are_found_in_messages() {
        let after = Some("after");
        let delete = r#"{"op":"d","before":{"a":1},"after":null}"#;
        check(delete, after, Ok(&[Delete(row(1))]));
        let update = r#"{"op":"u","before":{"a":1},"after":{"a":2}}"#;
        check(update, after, Ok(&[Replace(row(1)), Add(row(2))]));
        check(r#"{"op":"t"}"#, after, Ok(&[Truncate]));
        check("", after, Ok(&[Tombstone]));
        let empty = r#"{"schema":null,"payload":null}"#;
        check(empty, Some("payload.after"), Ok(&[Tombstone]));
        let maxwell = r#"{"table":"t","type":"delete","data":{"a":1}}"#;
        check(maxwell, Some("data"), Ok(&[Delete(row(1))]));
        // An event of an application, not of a database.
        let event = r#"{"type":"delete","data":{"a":1}}"#;
        check(event, Some("data"), Ok(&[Add(row(1))]));
        let marked = br#"{"a":1,"__deleted":"true"}"#;
        let found = [true, false].map(|has_key| changes(marked, None, has_key));
        let found = found.each_ref().map(Result::as_deref);
        assert!(matches!(found, [Ok([Delete(_)]), Ok([Add(_)])]));
    }
}
