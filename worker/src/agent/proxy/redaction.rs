//! Hides a program's secrets in what it logs with MLflow's client. Scripts often log all their
//! settings, or their whole environment.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bonfire_domain::model::secrets::{hide_values, is_unusual};
use bonfire_launch::secrets::{SecretSearch, redact};
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use serde_json::Value;

/// The fields of calls in which programs write texts of their own.
const TEXT_FIELDS: [&str; 4] = ["value", "run_name", "description", "model_json"];

pub(super) const HAS_SECRET: &str = "the file contains a secret of the program, which all readers of the fleet could download: save it without the secret";

/// An upload that is too large to be held in memory. It breaks off before a secret is passed on
/// whole, so the coordinator stores nothing of it.
pub(super) struct SearchedUpload {
    pub body: Incoming,
    pub search: SecretSearch,
    pub has_secret: Arc<AtomicBool>,
}

impl Body for SearchedUpload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| {
            let frame = frame.map_err(io::Error::other)?;
            if frame.data_ref().is_some_and(|data| self.search.finds(data)) {
                self.has_secret.store(true, Ordering::Relaxed);
                return Err(io::Error::other(HAS_SECRET));
            }
            Ok(frame)
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a call or the content of an artifact, without secrets. Binary files stay as they
/// are, because a change would damage them.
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
