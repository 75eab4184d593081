//! Metrics about requests, for `/metrics`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bonfire_coordinator::escape_label;
use http::StatusCode;

/// Upper bounds of the histogram's buckets, in seconds.
const BUCKETS: [f64; 10] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5, 10.0,
];

#[derive(Default)]
struct Totals {
    by_status: BTreeMap<u16, u64>,
    buckets: [u64; BUCKETS.len()],
    seconds: f64,
}

#[derive(Default)]
pub struct Counts(Mutex<Totals>);

impl Counts {
    pub fn count(&self, status: StatusCode, time: Duration) {
        let mut totals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *totals.by_status.entry(status.as_u16()).or_default() += 1;
        totals.seconds += time.as_secs_f64();
        for (bucket, end) in totals.buckets.iter_mut().zip(BUCKETS) {
            *bucket += u64::from(time.as_secs_f64() <= end);
        }
    }

    /// The metrics in Prometheus format.
    pub fn text(&self, model: &str, version: &str) -> String {
        let totals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let labels = format!("model=\"{}\"", escape_label(model));
        let version = escape_label(version);
        let mut out = "# TYPE bonfire_inference_model_version gauge\n".to_owned();
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "bonfire_inference_model_version{{{labels},version=\"{version}\"}} 1"
        );
        out.push_str("# TYPE bonfire_inference_requests_total counter\n");
        for (code, count) in &totals.by_status {
            let _ = writeln!(
                out,
                "bonfire_inference_requests_total{{{labels},code=\"{code}\"}} {count}"
            );
        }
        out.push_str("# TYPE bonfire_inference_duration_seconds histogram\n");
        for (count, end) in totals.buckets.iter().zip(BUCKETS) {
            let _ = writeln!(
                out,
                "bonfire_inference_duration_seconds_bucket{{{labels},le=\"{end}\"}} {count}"
            );
        }
        let requests: u64 = totals.by_status.values().sum();
        let _ = writeln!(
            out,
            "bonfire_inference_duration_seconds_bucket{{{labels},le=\"+Inf\"}} {requests}"
        );
        let _ = writeln!(
            out,
            "bonfire_inference_duration_seconds_sum{{{labels}}} {}",
            totals.seconds
        );
        let _ = writeln!(
            out,
            "bonfire_inference_duration_seconds_count{{{labels}}} {requests}"
        );
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let text = Counts::default().text("\"a\\b\"\nc", "\"");
        let expected = r#"{model="\"a\\b\"\nc",version="\""} 1"#;
        assert!(text.contains(expected), "{text}");
    }
}
