//! Reads values that consist of several others: ranges, lists and records.

use serde_json::{Value as Json, json};

use super::super::problem::Sink;
use super::super::suggest::hint;
use super::super::tree::Node;
use super::FieldType;

impl FieldType {
    pub(super) fn read_range(
        &self,
        of: FieldType,
        node: &Node,
        path: &str,
        sink: &mut Sink,
    ) -> Option<Json> {
        let keys = ["min", "max"];
        if node.entries().len() != 2 || keys.iter().any(|key| node.get(key).is_none()) {
            sink.push(node.at, path, self.mismatch(&node.describe()));
            return None;
        }
        let [min, max] = keys.map(|key| {
            let entry = node.get(key)?;
            of.read(&entry.value, &format!("{path}.{key}"), sink)
        });
        let min = min?;
        let max = max?;
        if min.as_i64() > max.as_i64() {
            let message = format!("min {min} is above max {max}");
            sink.push(node.at, path, message);
            return None;
        }
        Some(json!({ "min": min, "max": max }))
    }
}

pub(super) fn read_items(
    of: &FieldType,
    items: &[Node],
    path: &str,
    sink: &mut Sink,
) -> Option<Json> {
    let item = |(i, item)| of.read(item, &format!("{path}[{i}]"), sink);
    // First all, so that every problem is reported.
    let read: Vec<_> = items.iter().enumerate().map(item).collect();
    read.into_iter().collect()
}

pub(super) fn read_record(
    fields: &[(&str, FieldType)],
    node: &Node,
    path: &str,
    sink: &mut Sink,
) -> Option<Json> {
    let read: Vec<_> = node
        .entries()
        .iter()
        .map(|entry| {
            let path = format!("{path}.{}", entry.key);
            let Some((_, ty)) = fields.iter().find(|(key, _)| *key == entry.key) else {
                let hint = hint(&entry.key, fields.iter().map(|field| field.0));
                sink.push(entry.at, path, format!("unknown key{hint}"));
                return None;
            };
            Some((entry.key.clone(), ty.read(&entry.value, &path, sink)?))
        })
        .collect(); // first all, so that every problem is reported
    let mut is_complete = true;
    for (key, ty) in fields {
        if matches!(ty, FieldType::Required(_)) && node.get(key).is_none() {
            sink.push(node.at, format!("{path}.{key}"), "is required");
            is_complete = false;
        }
    }
    read.into_iter()
        .collect::<Option<Json>>()
        .filter(|_| is_complete)
}
