//! Checks the token and the permission of each gRPC and HTTP request, and limits the duration of
//! gRPC calls. Callers can set a shorter limit (`grpc-timeout`). When a token is revoked, expires
//! or is replaced, the gRPC streams that use the token end.
//!
//! Each route belongs to a permission [`Group`], and each caller may use some of the groups.

use std::future::pending;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bonfire_domain::model::secrets::token::PROOF_HEADER;
use bonfire_proto::bodies::{ErrorBody, ErrorCode};
use bonfire_proto::forwarded_for;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, Uri, header};
use hyper::body::Frame;
use tonic::Status;
use tracing::{Instrument, Span};

use crate::access::caller::{CALLER, Caller, current};
use crate::access::permissions::{self, Group, Principal};
use crate::access::tokens::{Role, TokenHolder, Tokens, file_keys, system_time};
use crate::api::{grants, old_cookies, request_span};
use crate::app::{App, AppError};

/// Parameters of [`guard`]. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AuthRules {
    tokens: Tokens,
    deadline_max: Duration,
    /// Used to look up the running attempts. `None` on the port that serves other coordinators.
    app: Option<App>,
}

impl AuthRules {
    pub(crate) fn new(tokens: Tokens, deadline_max: Duration, app: Option<App>) -> AuthRules {
        AuthRules {
            app,
            tokens,
            deadline_max,
        }
    }
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|v| v.as_bytes().starts_with(b"application/grpc"))
}

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthError {
    #[error(
        "missing or unknown token (it may have expired, or been revoked or replaced): send `Authorization: Bearer TOKEN`, with the token in the coordinator's data directory or one from `bonfire token create`"
    )]
    InvalidToken,
    #[error("{0}: ask the owner of the fleet for a new one")]
    EndedToken(String),
    /// The text says what is not allowed, and what the user can do instead.
    #[error("{0}")]
    Forbidden(String),
    /// The permission table has no entry for the request.
    #[error("bonfire does not support {0}")]
    Unknown(String),
    #[error(transparent)]
    App(#[from] AppError),
}

impl Caller {
    /// Builds the error for an action that this caller is not allowed to take.
    fn forbid(&self, group: Option<Group>, action: &str) -> AuthError {
        AuthError::Forbidden(match &self.principal {
            _ if group == Some(Group::Administer) => {
                format!("only the fleet's own token allows {action}")
            }
            Principal::Token(role) => format!(
                "the token {} has the role {}, which does not allow {action}: use a token with another role (bonfire token create NAME --role ROLE)",
                self.name.as_deref().unwrap_or_default(),
                format!("{role:?}").to_lowercase(),
            ),
            _ => format!(
                "the permissions of a trial do not allow {action}: do this outside of the trial, or give the program a token of the role user, with MLFLOW_TRACKING_URI and MLFLOW_TRACKING_TOKEN in its secrets"
            ),
        })
    }
}

/// Extracts the secret part of the token in a request's authorization header. Clients may send the
/// whole content of the token file, `SECRET.FINGERPRINT`.
pub(crate) fn bearer_secret(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(header::AUTHORIZATION)?;
    let token = value.as_bytes().strip_prefix(b"Bearer ")?;
    token.split(|byte| *byte == b'.').next()
}

/// To whom the file key in the query of a request belongs.
fn key_holder(tokens: &Tokens, uri: &Uri) -> Option<TokenHolder> {
    let key = uri.query()?.strip_prefix("key=")?;
    file_keys::holder(tokens, key, file_keys::scope(uri.path())?, system_time())
}

/// Authenticates a request by its token or its file key, and returns the caller. Cookies never
/// count, because browsers send them to all ports of a host.
fn authenticate(rules: &AuthRules, headers: &HeaderMap, uri: &Uri) -> Result<Caller, AuthError> {
    let holder = match bearer_secret(headers) {
        Some(secret) => rules.tokens.find(secret),
        None => key_holder(&rules.tokens, uri),
    };
    let (name, principal) = match holder {
        Some(TokenHolder::Fleet) => (None, Principal::Owner),
        Some(TokenHolder::Named(name, role)) => (Some(name), Principal::Token(role)),
        None => {
            let ended = bearer_secret(headers).and_then(|secret| rules.tokens.why_ended(secret));
            return Err(ended.map_or(AuthError::InvalidToken, AuthError::EndedToken));
        }
    };

    let submitter = name.as_ref().and_then(|name| rules.tokens.submitter(name));
    Ok(Caller {
        name,
        principal,
        submitter,
    })
}

/// Checks the token and the permission of a request. Returns `None` if the request needs no token.
async fn authorize(
    rules: &AuthRules,
    headers: &HeaderMap,
    method: &Method,
    uri: &Uri,
) -> Result<Option<Caller>, AuthError> {
    let path = uri.path();
    let group = permissions::group(method, path);
    if group == Some(Group::Public) {
        return Ok(None);
    }

    let mut caller = authenticate(rules, headers, uri)?;
    Span::current().record("user", caller.name.as_deref());

    // Workers upload files and forward metrics all the time. Those requests are not written to the
    // text log below; only a worker's request to open a session is.
    let is_routine =
        caller.principal == Principal::Token(Role::Worker) && !path.ends_with("/Session");

    // A request that a worker forwards for an attempt gets the permissions of that attempt, even if
    // the worker has the fleet's own token.
    if let Some(value) = headers.get(forwarded_for::HEADER) {
        let (Some(app), Some((worker, id))) = (&rules.app, forwarded_for::read(value)) else {
            return Err(caller.forbid(None, "this request for a trial"));
        };
        if !caller.principal.may(Group::Work) {
            return Err(caller.forbid(None, "this request for a trial"));
        }

        let tokens = rules.tokens.clone();
        let grant = app.read_local(move |view| {
            if grants::may_resume(view.cluster, worker, id) {
                // The worker is lost, but may rejoin and keep the attempt. Clients retry after
                // `Busy`, whereas a refusal would end the trial's program.
                Err(AppError::Busy)
            } else {
                Ok(grants::for_attempt(view.cluster, &tokens, worker, id))
            }
        });
        let ended = || AuthError::Forbidden("this attempt of the trial has ended".to_owned());
        let grant = grant.await??.ok_or_else(ended)?;
        caller.principal = grant.principal;
        caller.submitter = grant.submitter;
    }

    let request = || format!("{method} {path}");
    match group {
        Some(group) if caller.principal.may_request(group, path) => {}
        None if caller.principal == Principal::Owner => {}
        None if caller.principal.may(Group::ReadModels) => {
            return Err(AuthError::Unknown(request()));
        }
        _ => return Err(caller.forbid(group, &request())),
    }

    let only_reads = group.is_some_and(|group| Principal::Token(Role::Read).may(group));
    if caller.name.is_some() && !only_reads && !is_routine {
        tracing::info!("a request that may change something");
    }

    Ok(Some(caller))
}

/// Parses the `grpc-timeout` header: up to eight digits and a unit. Any other value is ignored.
fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 {
        return None;
    }

    let n: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(n * 3_600),
        "M" => Duration::from_secs(n * 60),
        "S" => Duration::from_secs(n),
        "m" => Duration::from_millis(n),
        "u" => Duration::from_micros(n),
        "n" => Duration::from_nanos(n),
        _ => return None,
    })
}

impl AuthError {
    /// Converts the error to an HTTP response.
    ///
    /// - `is_mlflow`: whether the client expects MLflow's error format.
    pub(crate) fn response(&self, is_mlflow: bool) -> Response {
        let text = format!("{self}\n");
        let (status, code) = match self {
            AuthError::InvalidToken | AuthError::EndedToken(_) => {
                let bearer = [(header::WWW_AUTHENTICATE, "Bearer")];
                return (StatusCode::UNAUTHORIZED, bearer, text).into_response();
            }
            AuthError::Forbidden(_) => (StatusCode::FORBIDDEN, ErrorCode::PermissionDenied),
            AuthError::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::EndpointNotFound),
            AuthError::App(_) => (
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorCode::TemporarilyUnavailable,
            ),
        };

        let json = ErrorBody::mlflow(code, self.to_string());
        if is_mlflow {
            (status, axum::Json(json)).into_response()
        } else {
            (status, text).into_response()
        }
    }

    /// Clients of a served model expect errors as JSON.
    fn inference_response(&self) -> Response {
        let (mut parts, _) = self.response(false).into_parts();
        parts.headers.remove(header::CONTENT_TYPE);
        (parts, axum::Json(ErrorBody::new(self.to_string()))).into_response()
    }

    fn grpc_response(&self) -> Response {
        let text = self.to_string();
        let status = match self {
            AuthError::InvalidToken | AuthError::EndedToken(_) => Status::unauthenticated(text),
            AuthError::Forbidden(_) => Status::permission_denied(text),
            AuthError::Unknown(_) => Status::unimplemented(text),
            AuthError::App(_) => Status::unavailable(text),
        };
        status.into_http()
    }
}

/// A gRPC response body that ends when the request's token becomes invalid. The handler of a stream
/// then sees that its stream is closed.
struct RevocableBody {
    body: Body,
    /// Completes when the token becomes invalid.
    revoked: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revoked.as_mut().poll(cx).is_pending() {
            return Pin::new(&mut self.body).poll_frame(cx);
        }

        self.revoked = Box::pin(pending());
        self.body = Body::empty();

        let mut trailers = HeaderMap::new();
        // Cannot fail, because tonic percent-encodes the text into a valid header value.
        let _ = Status::unauthenticated("the token is no longer valid").add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Checks that the caller has the permissions of `group`, in addition to those that the route
/// needs. Handlers call this when the method and the path do not show what a request does.
///
/// - `action`: describes the action, for the error message.
pub(crate) fn require(group: Group, action: &str) -> Result<(), AuthError> {
    let caller = current().ok_or(AuthError::InvalidToken)?;
    if caller.principal.may(group) {
        Ok(())
    } else {
        Err(caller.forbid(Some(group), action))
    }
}

/// Middleware that refuses requests without permission, and limits the duration of gRPC calls. It
/// must be the outermost layer of a router.
pub(crate) async fn guard(
    State(rules): State<AuthRules>,
    request: Request,
    next: Next,
) -> Response {
    let question = request.headers().get(PROOF_HEADER);
    if let Some(answer) = question.and_then(|text| rules.tokens.prove(text.to_str().ok()?)) {
        return [(PROOF_HEADER, answer)].into_response();
    }

    let span = request_span::of(request.method(), request.uri().path());
    let began = Instant::now();
    let deletions = old_cookies::deletions(request.headers());
    let mut response = check_and_run(rules, request, next)
        .instrument(span.clone())
        .await;
    response.headers_mut().extend(deletions);
    request_span::log_response(&span, &response, began.elapsed());
    response
}

async fn check_and_run(rules: AuthRules, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let path = request.uri().path();
    let method = request.method();
    let caller = authorize(&rules, headers, method, request.uri())
        .await
        .inspect_err(|error| tracing::debug!(reason = %error, "a request is refused"));
    let caller = match caller {
        Ok(caller) => caller,
        Err(error) if is_grpc(headers) => return error.grpc_response(),
        Err(error) if path.starts_with("/serve/") => return error.inference_response(),
        Err(error) => return error.response(path.starts_with("/api/")),
    };

    // HTTP requests have no deadline; stalled uploads are ended by `STALL_TIMEOUT` in
    // `http/blobs.rs`. For gRPC streams, the deadline only covers the response headers.
    let deadline_max = rules.deadline_max;
    let deadline = is_grpc(headers)
        .then(|| grpc_timeout(headers).map_or(deadline_max, |t| t.min(deadline_max)));
    let secret = caller
        .as_ref()
        .and(bearer_secret(headers))
        .map(<[u8]>::to_vec);
    let response = CALLER.scope(caller, next.run(request));
    let Some(deadline) = deadline else {
        return response.await;
    };

    // The handler is dropped at the deadline. Commands that the handler has already proposed are
    // still applied.
    let text = "the call took longer than its deadline";
    let expired = |_| Status::deadline_exceeded(text).into_http();
    let response = tokio::time::timeout(deadline, response)
        .await
        .unwrap_or_else(expired);
    let Some(secret) = secret else {
        return response;
    };

    let revoked = Box::pin(rules.tokens.wait_invalid(secret));
    response.map(|body| Body::new(RevocableBody { body, revoked }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_proto::Token;
    use http::HeaderValue;

    use super::*;

    #[track_caller]
    fn check_timeout(text: &'static str, expected: Option<Duration>) {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", HeaderValue::from_static(text));
        assert_eq!(grpc_timeout(&headers), expected, "{text}");
    }

    #[test]
    fn invalid_deadlines_are_ignored() {
        check_timeout("20S", Some(Duration::from_secs(20)));
        check_timeout("150m", Some(Duration::from_millis(150)));
        check_timeout("99999999H", Some(Duration::from_secs(99_999_999 * 3_600)));
        check_timeout("999999999S", None);
        check_timeout("-1S", None);
        check_timeout("S", None);
        check_timeout("", None);
        check_timeout("10x", None);
    }

    #[track_caller]
    fn check_token(value: Option<&str>, is_accepted: bool) {
        let dir = tempfile::tempdir().unwrap();
        let token = Token::parse(&"ab".repeat(32)).unwrap();
        let rules = AuthRules::new(Tokens::watch(dir.path(), token), Duration::ZERO, None);
        let mut headers = HeaderMap::new();
        if let Some(value) = value {
            headers.insert(header::AUTHORIZATION, HeaderValue::from_str(value).unwrap());
        }
        match authenticate(&rules, &headers, &Uri::from_static("/v1/sweeps")) {
            Ok(caller) => assert!(
                is_accepted && caller.principal == Principal::Owner,
                "{value:?}"
            ),
            Err(error) => {
                let is_invalid = matches!(error, AuthError::InvalidToken);
                assert!(!is_accepted && is_invalid, "{value:?}: {error}");
            }
        }
    }

    #[tokio::test]
    async fn only_complete_tokens_are_accepted() {
        let secret = "ab".repeat(32);
        check_token(Some(&format!("Bearer {secret}")), true);
        let fingerprint = "cd".repeat(32);
        check_token(Some(&format!("Bearer {secret}.{fingerprint}")), true);
        check_token(Some(&format!("Bearer {fingerprint}.{secret}")), false);
        check_token(Some(&format!("Bearer {}", "ab".repeat(31))), false);
        check_token(Some(&"ab".repeat(32)), false);
        check_token(Some("Bearer "), false);
        check_token(None, false);
    }
}
