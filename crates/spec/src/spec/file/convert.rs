//! Converts values that a sweep would refuse, but that the other kinds of file accept: `name: 2024`
//! and `replicas: "2"`.

use serde_json::Value as Json;

use super::super::field_type::FieldType;
use super::super::tree::{Content, Node, Scalar};

/// Gives a value the form that its type expects, if that is possible.
pub(super) fn to_type(ty: &FieldType, node: &mut Node) {
    if let Some(word) = word_of_map(ty, node) {
        node.content = Content::Scalar(Scalar::Text(word.clone()), word);
    }

    match (ty, &mut node.content) {
        (FieldType::Required(inner), _) => to_type(inner, node),
        (FieldType::ScalarOrMap { scalar, map }, _) => {
            to_type(scalar, node);
            to_type(map, node);
        }
        (FieldType::List { of, .. }, Content::List(items)) => {
            items.iter_mut().for_each(|item| to_type(of, item));
        }
        (FieldType::Record(fields) | FieldType::OneKeyOf(fields), Content::Map(entries)) => {
            for entry in entries {
                if let Some((_, ty)) = fields.iter().find(|(key, _)| *key == entry.key) {
                    to_type(ty, &mut entry.value);
                }
            }
        }
        (_, Content::Scalar(Scalar::Null, _)) => {}
        (FieldType::Text | FieldType::Name, Content::Scalar(scalar, raw)) => {
            *scalar = Scalar::Text(raw.clone());
        }
        (
            FieldType::Bool | FieldType::Int { .. } | FieldType::Real { .. },
            Content::Scalar(scalar, raw),
        ) => match Scalar::plain_leniently(raw.trim()) {
            Scalar::Null | Scalar::Text(_) => {}
            parsed => *scalar = parsed,
        },
        _ => {}
    }
}

/// The choice in `{ word: null }`.
fn word_of_map(ty: &FieldType, node: &Node) -> Option<String> {
    let (FieldType::Choice { words, .. }, [only]) = (ty, node.entries()) else {
        return None;
    };
    (only.value.is_null() && words.contains(&only.key.as_str())).then(|| only.key.clone())
}

/// A value as it is written, with the keys in their order.
pub(super) fn to_json(node: &Node) -> Json {
    match &node.content {
        Content::Scalar(Scalar::Null, _) => Json::Null,
        Content::Scalar(Scalar::Bool(value), _) => (*value).into(),
        Content::Scalar(Scalar::Int(value), _) => (*value).into(),
        Content::Scalar(Scalar::Real(value), _) => (*value).into(),
        Content::Scalar(Scalar::Text(value), _) => value.as_str().into(),
        Content::List(items) => items.iter().map(to_json).collect(),
        Content::Map(entries) => {
            let entries = entries.iter();
            entries
                .map(|entry| (entry.key.clone(), to_json(&entry.value)))
                .collect()
        }
    }
}
