//! The span of a gRPC or HTTP request. It never has the query or a header, which may be secret.

use std::time::Duration;

use axum::response::Response;
use http::Method;
use tracing::Span;
use tracing::field::Empty;

/// The field `user` is recorded when the token is known.
pub(super) fn of(method: &Method, path: &str) -> Span {
    let parts: Vec<&str> = path.splitn(6, '/').collect();
    let (sweep, trial) = match parts[..] {
        ["", "v1", "trials", sweep, number, ..] => (Some(sweep), Some(format!("{sweep}/{number}"))),
        ["", "v1", "sweeps", sweep, ..] => (Some(sweep), None),
        _ => (None, None),
    };
    let method = method.as_str();
    tracing::error_span!(parent: None, "request", method, path, sweep, trial, user = Empty)
}

pub(super) fn log_response(span: &Span, response: &Response, elapsed: Duration) {
    let grpc_code = || response.headers().get("grpc-status")?.to_str().ok();
    tracing::debug!(
        parent: span,
        status = response.status().as_u16(),
        grpc_code = grpc_code(),
        seconds = elapsed.as_micros() as f64 / 1e6,
        "a request is answered"
    );
}
