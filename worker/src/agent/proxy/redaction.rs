//! Hides a program's secrets in what it logs with MLflow's client. Scripts often log all their
//! settings, or their whole environment.

use bonfire_domain::model::secrets::{hide_values, is_unusual};
use bonfire_launch::secrets::redact;
use bytes::Bytes;
use serde_json::Value;

/// The fields of calls in which programs write texts of their own.
const TEXT_FIELDS: [&str; 4] = ["value", "run_name", "description", "model_json"];

/// The body of a call or the content of an artifact, without secrets. Binary files stay as they
/// are.
pub(super) fn without_secrets(body: Bytes, is_artifact: bool, secrets: &[String]) -> Bytes {
    if is_artifact {
        // An artifact may be code or a vocabulary, so nothing is hidden that only looks secret.
        let known: Vec<&String> = secrets.iter().filter(|it| is_unusual(it)).collect();
        return match str::from_utf8(&body) {
            Ok(text) if !known.is_empty() && !text.contains('\0') => {
                let mut text = text.to_owned();
                hide_values(&mut text, &known);
                text.into()
            }
            _ => body,
        };
    }

    // A short secret may also be in a number or an id, so the call is not redacted as a whole.
    let Ok(mut call) = serde_json::from_slice(&body) else {
        return body;
    };
    if hide_in_fields(&mut call, secrets) {
        call.to_string().into()
    } else {
        body
    }
}

/// Returns whether anything was hidden.
fn hide_in_fields(value: &mut Value, secrets: &[String]) -> bool {
    let mut has_hidden = false;
    match value {
        Value::Array(items) => {
            for item in items {
                has_hidden |= hide_in_fields(item, secrets);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Value::String(text) if TEXT_FIELDS.contains(&name.as_str()) => {
                        let shown = redact(text, secrets);
                        has_hidden |= shown != *text;
                        *text = shown;
                    }
                    _ => has_hidden |= hide_in_fields(field, secrets),
                }
            }
        }
        _ => {}
    }
    has_hidden
}
