//! Sends a span for each request to a trace collector, as OTLP over HTTP.
//! `OTEL_EXPORTER_OTLP_ENDPOINT` has its address.

use std::time::{Duration, SystemTime};

use bonfire_client::api;
use bonfire_web::reason;
use http::{HeaderMap, StatusCode, header};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::random_hex;

/// Maximum number of waiting spans. Further ones are dropped.
const QUEUE_MAX: usize = 10_000;
/// Maximum number of spans in a message.
const BATCH_MAX: usize = 500;
const PAUSE: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends spans, if a collector is configured.
#[derive(Clone, Default)]
pub struct Traces(Option<mpsc::Sender<Value>>);

/// The parent span from the header `traceparent` (<https://www.w3.org/TR/trace-context/>).
struct Parent {
    trace: String,
    span: String,
    is_sampled: bool,
}

fn parent(headers: &HeaderMap) -> Option<Parent> {
    let text = headers.get("traceparent")?.to_str().ok()?;
    let parts: Vec<&str> = text.split('-').collect();
    let is_hex = |part: &str, length| {
        part.len() == length && part.bytes().all(|byte| b"0123456789abcdef".contains(&byte))
    };
    let [version, trace, span, flags, ..] = parts.as_slice() else {
        return None;
    };
    let is_zero = |part: &str| part.bytes().all(|byte| byte == b'0');
    let fits = is_hex(version, 2) && is_hex(trace, 32) && is_hex(span, 16) && is_hex(flags, 2);
    (fits && *version != "ff" && !is_zero(trace) && !is_zero(span)).then(|| Parent {
        trace: (*trace).to_owned(),
        span: (*span).to_owned(),
        is_sampled: u8::from_str_radix(flags, 16).is_ok_and(|flags| flags & 1 == 1),
    })
}

/// A random id. If the system has no random numbers, the id is empty, which does not affect
/// requests.
fn random_id(bytes: usize) -> String {
    random_hex(bytes).unwrap_or_default()
}

impl Traces {
    /// Starts sending spans in the background.
    pub fn start(service: &str) -> Traces {
        let variable = std::env::var("OTEL_EXPORTER_OTLP_ENDPOINT").ok();
        let Some(endpoint) = variable.filter(|endpoint| !endpoint.is_empty()) else {
            return Traces(None);
        };
        let service = std::env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| service.to_owned());
        let (spans, queue) = mpsc::channel(QUEUE_MAX);
        let address = format!("{}/v1/traces", endpoint.trim_end_matches('/'));
        tokio::spawn(send(address, service, queue));
        Traces(Some(spans))
    }

    pub fn is_off(&self) -> bool {
        self.0.is_none()
    }

    /// Records a request that took `time` and has just been answered.
    pub fn record(&self, headers: &HeaderMap, name: &str, status: StatusCode, time: Duration) {
        let Some(spans) = &self.0 else {
            return;
        };
        let parent = parent(headers);
        if parent.as_ref().is_some_and(|parent| !parent.is_sampled) {
            return;
        }
        let ended = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let code = if status.is_server_error() { 2 } else { 0 };
        let mut span = json!({
            "traceId": parent.as_ref().map_or_else(|| random_id(16), |parent| parent.trace.clone()),
            "spanId": random_id(8),
            "name": name,
            "kind": 2,
            "startTimeUnixNano": ended.saturating_sub(time).as_nanos().to_string(),
            "endTimeUnixNano": ended.as_nanos().to_string(),
            "attributes": [{
                "key": "http.response.status_code",
                "value": { "intValue": status.as_u16().to_string() },
            }],
            "status": { "code": code },
        });
        if let Some(parent) = parent {
            span["parentSpanId"] = json!(parent.span);
        }
        // If the queue is full, the span is dropped.
        let _ = spans.try_send(span);
    }
}

async fn send(address: String, service: String, mut queue: mpsc::Receiver<Value>) {
    let http = match api::client() {
        Ok(http) => http,
        Err(failure) => {
            tracing::warn!(%failure, "traces cannot be sent");
            return;
        }
    };

    let mut is_reported = false;
    loop {
        let mut spans = Vec::new();
        if queue.recv_many(&mut spans, BATCH_MAX).await == 0 {
            return;
        }

        let resource = json!([{ "key": "service.name", "value": { "stringValue": service } }]);
        let body = json!({ "resourceSpans": [{
            "resource": { "attributes": resource },
            "scopeSpans": [{ "scope": { "name": "bonfire" }, "spans": spans }],
        }] });
        let request = http
            .post(&address)
            .timeout(RESPONSE_TIMEOUT)
            .header(header::CONTENT_TYPE, "application/json");
        let address = bonfire_domain::model::password::shown(&address);

        let problem = match request.body(body.to_string()).send().await {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("it answered {}", response.status())),
            Err(error) if error.is_builder() => {
                let error = reason(&error);
                tracing::warn!(address, error, "OTEL_EXPORTER_OTLP_ENDPOINT cannot be used");
                return;
            }
            Err(error) => Some(reason(&error)),
        };

        if problem.is_some() && !is_reported {
            tracing::warn!(
                address,
                problem,
                "the trace collector does not accept the spans; they are dropped"
            );
        }

        is_reported = problem.is_some();
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_valid_parents_are_used() {
        let find = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("traceparent", text.parse().unwrap());
            parent(&headers).map(|parent| (parent.trace, parent.is_sampled))
        };
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let span = "00f067aa0ba902b7";
        let sampled = find(&format!("00-{trace}-{span}-01"));
        assert_eq!(sampled, Some((trace.to_owned(), true)));
        assert_eq!(
            find(&format!("00-{trace}-{span}-00")).map(|p| p.1),
            Some(false)
        );
        assert_eq!(find(&format!("00-{trace}-{}-01", "0".repeat(16))), None);
        assert_eq!(find(&format!("00-{}-{span}-01", &trace[1..])), None);
        assert_eq!(find("nonsense"), None);
    }
}
