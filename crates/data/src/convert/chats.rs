//! Writes the chats in a Parquet file as JSON, which is how those in JSON lines are stored.

use std::sync::Arc;

use serde_json::Value;

use super::as_text;
use crate::arrow::array::{Array, ArrayRef, AsArray, LargeStringArray};
use crate::arrow::datatypes::DataType;

/// The row of a problem, and the problem.
type Problem = (usize, String);

/// Whether these are lists of structs that have a `role`.
pub(super) fn is_chat(kind: &DataType) -> bool {
    let (DataType::List(item) | DataType::LargeList(item)) = kind else {
        return false;
    };
    matches!(item.data_type(), DataType::Struct(fields) if fields.find("role").is_some())
}

pub(super) fn as_json(chats: &ArrayRef) -> Result<ArrayRef, Problem> {
    let text = |chat: &Value| (!chat.is_null()).then(|| chat.to_string());
    let texts: LargeStringArray = values(chats)?.iter().map(text).collect();
    Ok(Arc::new(texts))
}

fn values(array: &ArrayRef) -> Result<Vec<Value>, Problem> {
    let list = |items: Option<ArrayRef>| {
        items.map_or(Ok(Value::Null), |items| values(&items).map(Value::Array))
    };
    match array.data_type() {
        DataType::List(_) => array.as_list::<i32>().iter().map(list).collect(),
        DataType::LargeList(_) => array.as_list::<i64>().iter().map(list).collect(),
        DataType::Struct(fields) => {
            let columns: Vec<Vec<Value>> = array
                .as_struct()
                .columns()
                .iter()
                .map(values)
                .collect::<Result<_, _>>()?;
            let object = |row: usize| {
                let entries = fields
                    .iter()
                    .zip(&columns)
                    // Each struct has the fields of all others, such as another tool's arguments.
                    .filter(|(_, column)| !column[row].is_null())
                    .map(|(field, column)| (field.name().clone(), column[row].clone()));
                if array.is_null(row) {
                    Value::Null
                } else {
                    Value::Object(entries.collect())
                }
            };
            Ok((0..array.len()).map(object).collect())
        }
        kind => {
            let is_literal = kind.is_numeric() || *kind == DataType::Boolean;
            let value = |text: &str| {
                if is_literal {
                    serde_json::from_str(text).unwrap_or_default()
                } else {
                    Value::from(text)
                }
            };
            let texts = as_text(array)?;
            Ok(texts
                .as_string::<i64>()
                .iter()
                .map(|text| text.map_or(Value::Null, value))
                .collect())
        }
    }
}
