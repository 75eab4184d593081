//! Metrics about requests, for `/metrics`.

use std::time::Duration;

use http::StatusCode;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Upper bounds of the histogram's buckets, in seconds.
const BUCKETS: [f64; 10] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5, 10.0,
];

pub struct Counts {
    requests: Family<[(&'static str, u16); 1], Counter>,
    duration: Histogram,
}

impl Default for Counts {
    fn default() -> Counts {
        Counts {
            requests: Family::default(),
            duration: Histogram::new(BUCKETS),
        }
    }
}

impl Counts {
    pub fn count(&self, status: StatusCode, time: Duration) {
        self.requests
            .get_or_create(&[("code", status.as_u16())])
            .inc();
        self.duration.observe(time.as_secs_f64());
    }

    /// The metrics in Prometheus' text format.
    pub fn text(&self, model: &str, version: &str) -> String {
        let labels = [("model".into(), model.to_owned().into())];
        let mut registry =
            Registry::with_prefix_and_labels("bonfire_inference", labels.into_iter());
        registry.register(
            "requests",
            "Requests, by status code",
            self.requests.clone(),
        );
        registry.register(
            "duration_seconds",
            "Duration of requests",
            self.duration.clone(),
        );

        registry
            .sub_registry_with_label(("version".into(), version.to_owned().into()))
            .register(
                "model_version",
                "The version that is served",
                ConstGauge::new(1_i64),
            );
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode_registry(&mut text, &registry);

        // The library writes OpenMetrics, which describes a counter without its suffix, and has
        // another label for a whole number.
        text.replace(
            "# HELP bonfire_inference_requests ",
            "# HELP bonfire_inference_requests_total ",
        )
        .replace(
            "# TYPE bonfire_inference_requests ",
            "# TYPE bonfire_inference_requests_total ",
        )
        .replace(r#"le="10.0""#, r#"le="10""#)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_types_and_labels_stay_the_same() {
        let counts = Counts::default();
        counts.count(StatusCode::OK, Duration::from_millis(250));
        counts.count(StatusCode::OK, Duration::from_millis(500));
        counts.count(StatusCode::BAD_REQUEST, Duration::from_secs(11));
        let text = counts.text("m", "3");
        for line in [
            "# TYPE bonfire_inference_model_version gauge",
            "# TYPE bonfire_inference_requests_total counter",
            "# TYPE bonfire_inference_duration_seconds histogram",
            r#"bonfire_inference_model_version{model="m",version="3"} 1"#,
            r#"bonfire_inference_requests_total{model="m",code="200"} 2"#,
            r#"bonfire_inference_requests_total{model="m",code="400"} 1"#,
            r#"bonfire_inference_duration_seconds_bucket{model="m",le="0.0005"} 0"#,
            r#"bonfire_inference_duration_seconds_bucket{model="m",le="0.5"} 2"#,
            r#"bonfire_inference_duration_seconds_bucket{model="m",le="10"} 2"#,
            r#"bonfire_inference_duration_seconds_bucket{model="m",le="+Inf"} 3"#,
            r#"bonfire_inference_duration_seconds_sum{model="m"} 11.75"#,
            r#"bonfire_inference_duration_seconds_count{model="m"} 3"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn labels_are_escaped() {
        let text = Counts::default().text("\"a\\b\"\nc", "\"");
        let expected = r#"{model="\"a\\b\"\nc",version="\""} 1"#;
        assert!(text.contains(expected), "{text}");
    }
}
