//! `POST /v1/sweeps/NAME/ask`, `/edit`, `/pause`, `/resume`, `/retry`, `/cancel` and `/send`, and
//! `POST /v1/trials/NAME/NUMBER/tell`. Requests and responses are JSON.
//!
//! `ask` and `tell` are for external trials, which a client runs by itself.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::messages::effect::Refusal;
use bonfire_proto::bodies::{EditBody, Edited, ErrorBody, ProblemBody};
use bonfire_proto::wire::{self, Ask, ControlSweep, Tell};
use bytes::Bytes;
use http::{StatusCode, Uri};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error_response;
use super::tell_body::{TellBody, ValidTell, quote_non_finite};
use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::{asks, changes};
use crate::app::AppError;

/// Maximum size of a body.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct AskBody {
    /// An idempotency key, which the client chooses at random. Repeating the request with the same
    /// key returns the same trial.
    request: Option<u64>,
}

/// The action that a path stands for.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    Ask(String),
    Tell(String),
    Edit(String),
    Send(String),
    Control(String, SweepAction),
}

fn parse(path: &str) -> Option<Action> {
    let parts: Vec<&str> = path.strip_prefix("/v1/")?.split('/').collect();
    match parts.as_slice() {
        ["sweeps", name, "ask"] => Some(Action::Ask((*name).to_owned())),
        ["sweeps", name, "edit"] => Some(Action::Edit((*name).to_owned())),
        ["sweeps", name, "send"] => Some(Action::Send((*name).to_owned())),
        ["sweeps", name, action] => {
            let action = match *action {
                "pause" => SweepAction::Pause,
                "resume" => SweepAction::Resume,
                "retry" => SweepAction::Retry { spec: None },
                "cancel" => SweepAction::Cancel { save: true },
                _ => return None,
            };
            Some(Action::Control((*name).to_owned(), action))
        }
        ["trials", "last", "tell"] => Some(Action::Tell("last".to_owned())),
        ["trials", name, number, "tell"] => Some(Action::Tell(format!("{name}/{number}"))),
        _ => None,
    }
}

pub(super) async fn post(State(context): State<Context>, uri: Uri, body: Bytes) -> Response {
    let answer = match parse(uri.path()) {
        Some(Action::Ask(sweep)) => ask(&context, sweep, &body).await.map(json_response),
        Some(Action::Tell(trial)) => tell(&context, trial, &body).await.map(json_response),
        Some(Action::Edit(sweep)) => edit(&context, sweep, &body).await.map(json_response),
        Some(Action::Send(sweep)) => changes::send_to_mlflow(&context, sweep)
            .await
            .map(|name| json_response(json!({ "sweep": name }))),
        Some(Action::Control(sweep, action)) => {
            let action = wire::Action::Sweep(ControlSweep::new(sweep, action));
            changes::act(&context, action)
                .await
                .map(|name| json_response(json!({ "sweep": name })))
        }
        None => {
            let text = format!("POST is not supported at {}", uri.path());
            return error_response(StatusCode::NOT_FOUND, text);
        }
    };
    answer.into_response()
}

/// An error as JSON. The problems of a spec are also listed one by one.
impl IntoResponse for CommandError {
    fn into_response(self) -> Response {
        let mut body = ErrorBody::new(self.to_string());
        if let CommandError::Problems(problems) = &self {
            body.problems = problems.iter().map(ProblemBody::from).collect();
        }
        (status_code(&self), axum::Json(body)).into_response()
    }
}

fn json_response(answer: impl Serialize) -> Response {
    axum::Json(answer).into_response()
}

async fn ask(
    context: &Context,
    sweep: String,
    body: &[u8],
) -> Result<impl Serialize + use<>, CommandError> {
    // An empty body is allowed, because all fields have defaults.
    let body = if body.is_empty() { b"{}" } else { body };
    let request_id = read::<AskBody>(body)?.request;
    let request = Ask::new(sweep, request_id).map_err(CommandError::invalid)?;
    asks::ask(context, request).await
}

async fn tell(
    context: &Context,
    trial: String,
    body: &[u8],
) -> Result<impl Serialize + use<>, CommandError> {
    let body = read::<TellBody>(&quote_non_finite(body))?;
    let ValidTell {
        attempt,
        report,
        metrics,
    } = body.check().map_err(CommandError::InvalidRequest)?;
    let tell = Tell::new(trial, attempt, report).and_then(|tell| tell.with_metrics(metrics));
    asks::tell(context, tell.map_err(CommandError::invalid)?).await
}

async fn edit(context: &Context, sweep: String, body: &[u8]) -> Result<Edited, CommandError> {
    let as_text = |(path, value)| match value {
        Value::String(text) => (path, text),
        value => (path, value.to_string()),
    };
    let overrides = read::<EditBody>(body)?.set.into_iter().map(as_text);
    let changed = changes::edit(context, sweep, overrides.collect()).await?;
    Ok(Edited {
        sweep: changed.name,
        changes: changed.changes,
        warnings: changed.warnings,
    })
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, CommandError> {
    // Checked here, because serde would also accept a JSON array of the field values.
    if body.trim_ascii_start().first() != Some(&b'{') {
        return Err(CommandError::invalid(
            "the request body must be a JSON object",
        ));
    }
    serde_json::from_slice(body)
        .map_err(|e| CommandError::invalid(format!("the request body is invalid: {e}")))
}

pub(super) fn status_code(error: &CommandError) -> StatusCode {
    match error {
        CommandError::InvalidRequest(_) | CommandError::Problems(_) => StatusCode::BAD_REQUEST,
        CommandError::Select(select) if select.is_wrong_request() => StatusCode::BAD_REQUEST,
        CommandError::Select(_) => StatusCode::NOT_FOUND,
        CommandError::Forbidden(_) => StatusCode::FORBIDDEN,
        CommandError::MissingBlobs { .. } | CommandError::EditRefused(_) => StatusCode::CONFLICT,
        CommandError::OutdatedPlan(_) => StatusCode::PRECONDITION_FAILED,
        CommandError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        CommandError::App(error) => match error {
            AppError::Refused(Refusal::NoSuchSweep | Refusal::NoSuchTrial) => StatusCode::NOT_FOUND,
            AppError::Refused(
                Refusal::NotExternal
                | Refusal::NotFinite
                | Refusal::NoSuchSource { .. }
                | Refusal::NoSource { .. }
                | Refusal::NoSuchMetric { .. }
                | Refusal::MetricMissing { .. },
            ) => StatusCode::BAD_REQUEST,
            AppError::Refused(_) => StatusCode::CONFLICT,
            AppError::Busy => StatusCode::TOO_MANY_REQUESTS,
            AppError::DiskFull | AppError::Queued => StatusCode::INSUFFICIENT_STORAGE,
            AppError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            AppError::SamplerBusy | AppError::NotLeader | AppError::Stopping => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn paths_are_parsed() {
        let ask = Action::Ask("a-k2f".into());
        assert_eq!(parse("/v1/sweeps/a-k2f/ask"), Some(ask));
        let tell = Action::Tell("a-k2f/17".into());
        assert_eq!(parse("/v1/trials/a-k2f/17/tell"), Some(tell));
        for path in ["/v1/sweeps/a", "/v1/trials/a/tell", "/v1/x", "/", ""] {
            assert_eq!(parse(path), None, "{path}");
        }
    }

    #[test]
    fn invalid_bodies_are_rejected() {
        for junk in [
            r#"{"attempt":1,"valu":1}"#,
            r#"{"attempt":1,"value":1,"value":2}"#,
            "[1, 2.0]",
            "[]x",
            "{",
        ] {
            assert!(read::<TellBody>(junk.as_bytes()).is_err(), "{junk}");
        }
    }
}
