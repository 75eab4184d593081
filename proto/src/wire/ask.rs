//! Requests for external trials, which a client runs itself: the client asks for parameters, and
//! tells the result.

use std::collections::BTreeMap;

use bonfire_domain::Attempt;
use bonfire_domain::messages::command::ClientReport;

use super::control::non_empty_text;
use super::{DETAIL_BYTES_MAX, SELECTOR_BYTES_MAX, WireError, required, text};
use crate::pb;

/// Maximum position of an intermediate value, such as its epoch. Floating-point numbers can
/// represent all integers up to this limit.
pub const INTERMEDIATE_AT_MAX: u64 = 1 << 53;

/// Asks for a trial of an external sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// A random number. Repeating the request with the same number returns the same trial.
    pub request_id: Option<u64>,
    pub sweep: String,
}

/// Reports a result of an external trial.
#[derive(Clone, Debug, PartialEq)]
pub struct Tell {
    pub trial: String,
    pub attempt: Attempt,
    pub report: ClientReport,
    /// Metrics that `search.require` and `search.objectives` use.
    pub metrics: BTreeMap<String, f64>,
}

impl Ask {
    /// Creates a request and validates it.
    ///
    /// # Errors
    /// The selector is empty or too long.
    pub fn new(sweep: String, request_id: Option<u64>) -> Result<Ask, WireError> {
        let sweep = non_empty_text("sweep", sweep, SELECTOR_BYTES_MAX)?;
        Ok(Ask { request_id, sweep })
    }
}

impl Tell {
    /// Creates a report and validates it.
    ///
    /// # Errors
    /// - The attempt is 0, or the value is not finite.
    /// - The trial's name is empty.
    /// - The name, the position or the reason exceeds its limit.
    pub fn new(trial: String, attempt: u32, report: ClientReport) -> Result<Tell, WireError> {
        if attempt == 0 {
            return Err(WireError::new("attempt", "must be at least 1"));
        }
        match &report {
            ClientReport::Value { value } | ClientReport::Intermediate { value, .. }
                if !value.is_finite() =>
            {
                let problem = "must be a finite number: if the trial has no usable result, report it as failed";
                return Err(WireError::new("value", problem));
            }
            ClientReport::Intermediate { at, .. } if *at > INTERMEDIATE_AT_MAX => {
                let problem = format!("{at} exceeds the limit of {INTERMEDIATE_AT_MAX}");
                return Err(WireError::new("at", problem));
            }
            _ => {}
        }

        let report = match report {
            ClientReport::Failed { reason } => ClientReport::Failed {
                reason: text("reason", reason, DETAIL_BYTES_MAX)?,
            },
            report => report,
        };
        Ok(Tell {
            trial: non_empty_text("trial", trial, SELECTOR_BYTES_MAX)?,
            attempt: Attempt(attempt),
            report,
            metrics: BTreeMap::new(),
        })
    }

    /// Adds metrics and validates them.
    ///
    /// # Errors
    /// A metric is not finite, there are too many, a name is too long, or the trial has failed.
    pub fn with_metrics(self, metrics: BTreeMap<String, f64>) -> Result<Tell, WireError> {
        if matches!(self.report, ClientReport::Failed { .. }) && !metrics.is_empty() {
            let problem = "can only be sent with a value, not with a failure";
            return Err(WireError::new("metrics", problem));
        }
        let metrics = super::check_metrics("metrics", metrics)?;
        if let Some((name, _)) = metrics.iter().find(|(_, value)| !value.is_finite()) {
            let problem = format!("{name} must be a finite number");
            return Err(WireError::new("metrics", problem));
        }
        Ok(Tell { metrics, ..self })
    }
}

impl From<Ask> for pb::AskRequest {
    fn from(ask: Ask) -> pb::AskRequest {
        pb::AskRequest {
            request: ask.request_id,
            sweep: ask.sweep,
        }
    }
}

impl TryFrom<pb::AskRequest> for Ask {
    type Error = WireError;
    fn try_from(m: pb::AskRequest) -> Result<Ask, WireError> {
        Ask::new(m.sweep, m.request)
    }
}

impl From<Tell> for pb::TellRequest {
    fn from(tell: Tell) -> pb::TellRequest {
        use pb::tell_request::{Failed, Intermediate, Told};
        let report = match tell.report {
            ClientReport::Value { value } => Told::Value(value),
            ClientReport::Intermediate { at, value } => {
                Told::Intermediate(Intermediate { at, value })
            }
            ClientReport::Failed { reason } => Told::Failed(Failed { reason }),
        };
        pb::TellRequest {
            trial: tell.trial,
            attempt: tell.attempt.0,
            told: Some(report),
            metrics: tell.metrics,
        }
    }
}

impl TryFrom<pb::TellRequest> for Tell {
    type Error = WireError;
    fn try_from(m: pb::TellRequest) -> Result<Tell, WireError> {
        use pb::tell_request::Told;
        let report = match required("told", m.told)? {
            Told::Value(value) => ClientReport::Value { value },
            Told::Intermediate(m) => ClientReport::Intermediate {
                at: m.at,
                value: m.value,
            },
            Told::Failed(m) => ClientReport::Failed { reason: m.reason },
        };
        Tell::new(m.trial, m.attempt, report)?.with_metrics(m.metrics)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{METRIC_BYTES_MAX, METRICS_MAX};
    use super::*;

    fn tell(attempt: u32, report: ClientReport) -> Result<Tell, WireError> {
        Tell::new("a/1".into(), attempt, report)
    }

    #[test]
    fn requests_round_trip() {
        let ask = Ask {
            request_id: Some(u64::MAX),
            sweep: "last".into(),
        };
        assert_eq!(Ask::try_from(pb::AskRequest::from(ask.clone())), Ok(ask));
        let reason = "out of memory".to_owned();
        for report in [
            ClientReport::Value { value: -0.5 },
            ClientReport::Intermediate {
                at: 0,
                value: 1e300,
            },
            ClientReport::Failed { reason },
        ] {
            let tell = tell(2, report).unwrap();
            assert_eq!(
                Tell::try_from(pb::TellRequest::from(tell.clone())),
                Ok(tell)
            );
        }
    }

    #[test]
    fn metrics_are_only_accepted_with_a_value() {
        let tell_with_metrics = |report, metrics: &[(&str, f64)]| {
            let metrics = metrics
                .iter()
                .map(|(name, value)| ((*name).to_owned(), *value));
            tell(2, report).unwrap().with_metrics(metrics.collect())
        };

        let value = || ClientReport::Value { value: 0.5 };
        let report = tell_with_metrics(value(), &[("latency_ms", 12.5), ("mb", -1.0)]).unwrap();
        assert_eq!(
            Tell::try_from(pb::TellRequest::from(report.clone())),
            Ok(report)
        );
        let failed = || ClientReport::Failed {
            reason: String::new(),
        };
        assert!(tell_with_metrics(failed(), &[]).is_ok());
        assert_eq!(
            tell_with_metrics(failed(), &[("mb", 1.0)])
                .unwrap_err()
                .field,
            "metrics"
        );

        assert_eq!(
            tell_with_metrics(value(), &[("mb", f64::NAN)])
                .unwrap_err()
                .field,
            "metrics"
        );
        let long = "x".repeat(METRIC_BYTES_MAX + 1);
        assert_eq!(
            tell_with_metrics(value(), &[(long.as_str(), 1.0)])
                .unwrap_err()
                .field,
            "metrics"
        );

        let many: Vec<String> = (0..=METRICS_MAX).map(|i| i.to_string()).collect();
        let many: Vec<(&str, f64)> = many.iter().map(|name| (name.as_str(), 1.0)).collect();
        assert_eq!(
            tell_with_metrics(value(), &many).unwrap_err().field,
            "metrics"
        );
    }

    #[track_caller]
    fn check_rejected(attempt: u32, report: ClientReport, field: &str) {
        assert_eq!(tell(attempt, report).unwrap_err().field, field);
    }

    #[test]
    fn invalid_reports_are_rejected() {
        let value = 1.0;
        check_rejected(0, ClientReport::Value { value }, "attempt");
        check_rejected(1, ClientReport::Value { value: f64::NAN }, "value");
        let value = f64::NEG_INFINITY;
        check_rejected(1, ClientReport::Intermediate { at: 1, value }, "value");
        let at = INTERMEDIATE_AT_MAX + 1;
        check_rejected(1, ClientReport::Intermediate { at, value: 1.0 }, "at");
        let reason = "x".repeat(DETAIL_BYTES_MAX + 1);
        check_rejected(1, ClientReport::Failed { reason }, "reason");
        let nothing = pb::TellRequest {
            trial: "a/1".into(),
            attempt: 1,
            told: None,
            metrics: [].into(),
        };
        assert_eq!(Tell::try_from(nothing).unwrap_err().field, "told");
    }
}
