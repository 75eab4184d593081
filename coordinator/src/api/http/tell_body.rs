//! Parses and validates the body of a `tell` request, in which a client reports a result of an
//! external trial. The error lists all problems at once.

use std::collections::BTreeMap;
use std::fmt::Display;

use bonfire_domain::json::NON_FINITE;
pub(super) use bonfire_domain::json::quote_non_finite;
use bonfire_domain::messages::command::ClientReport;
use serde::Deserialize;
use serde_json::Value;

/// The fields as they were sent. [`TellBody::check`] validates them.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct TellBody {
    attempt: Option<Value>,
    value: Option<Value>,
    at: Option<Value>,
    failed: Option<Value>,
    reason: Option<Value>,
    metrics: Option<Value>,
}

/// A valid report.
#[derive(Debug, PartialEq)]
pub(super) struct ValidTell {
    pub(super) attempt: u32,
    pub(super) report: ClientReport,
    /// Metrics that `search.require` and `search.objectives` use.
    pub(super) metrics: BTreeMap<String, f64>,
}

impl TellBody {
    /// Validates the fields.
    ///
    /// # Errors
    /// All problems, separated by semicolons.
    pub(super) fn check(self) -> Result<ValidTell, String> {
        let mut problems = Vec::new();
        let attempt = whole_number("attempt", self.attempt.as_ref(), &mut problems)
            .and_then(|attempt| u32::try_from(attempt).ok());
        if attempt.is_none() && problems.is_empty() {
            problems.push("attempt is missing: send the one that ask returned".to_owned());
        }

        let failed = match &self.failed {
            None => false,
            Some(Value::Bool(failed)) => *failed,
            Some(other) => {
                problems.push(format!("failed must be true or false, found {other}"));
                true // so that a missing value is not reported as a second problem
            }
        };

        let reason = match &self.reason {
            None => None,
            Some(Value::String(reason)) => Some(reason.clone()),
            Some(other) => {
                problems.push(format!("reason must be text, found {other}"));
                None
            }
        };

        let at = whole_number("at", self.at.as_ref(), &mut problems);
        let value = self
            .value
            .as_ref()
            .and_then(|value| finite_number("value", value, &mut problems));
        let metrics = metrics(self.metrics.as_ref(), &mut problems);

        if failed {
            for (key, is_present) in [
                ("value", self.value.is_some()),
                ("at", self.at.is_some()),
                ("metrics", !metrics.is_empty()),
            ] {
                if is_present {
                    problems.push(format!("a failed trial has no {key}: leave it out"));
                }
            }
        } else {
            if self.value.is_none() {
                problems.push(
                    "value is missing: send the result, or \"failed\": true if there is none"
                        .to_owned(),
                );
            }
            if self.reason.is_some() {
                problems.push("reason is only for \"failed\": true".to_owned());
            }
        }

        let report = match (value, at) {
            _ if failed => Some(ClientReport::Failed {
                reason: reason.unwrap_or_default(),
            }),
            (Some(value), Some(at)) => Some(ClientReport::Intermediate { at, value }),
            (Some(value), None) => Some(ClientReport::Value { value }),
            (None, _) => None,
        };

        match (attempt, report) {
            (Some(attempt), Some(report)) if problems.is_empty() => Ok(ValidTell {
                attempt,
                report,
                metrics,
            }),
            _ => Err(problems.join("; ")),
        }
    }
}

fn whole_number(key: &str, value: Option<&Value>, problems: &mut Vec<String>) -> Option<u64> {
    let value = value?;
    let whole_number = value.as_u64();
    if whole_number.is_none() {
        problems.push(format!(
            "{key} must be a whole number, 0 or more, found {value}"
        ));
    }
    whole_number
}

fn finite_number(key: impl Display, value: &Value, problems: &mut Vec<String>) -> Option<f64> {
    if let Some(number) = value.as_f64().filter(|number| number.is_finite()) {
        return Some(number);
    }
    let problem = match value.as_str().filter(|text| NON_FINITE.contains(text)) {
        Some(text) => format!(
            "{key} is {text}, and must be a finite number: if the trial has no usable result, send \"failed\": true and no value"
        ),
        None => format!("{key} must be a number, found {value}"),
    };
    problems.push(problem);
    None
}

fn metrics(value: Option<&Value>, problems: &mut Vec<String>) -> BTreeMap<String, f64> {
    let entries = match value {
        None => return BTreeMap::new(),
        Some(Value::Object(entries)) => entries,
        Some(other) => {
            let message = "metrics must be an object such as {\"latency_ms\": 12.5}";
            problems.push(format!("{message}, found {other}"));
            return BTreeMap::new();
        }
    };
    entries
        .iter()
        .filter_map(|(name, value)| {
            let number = finite_number(format!("metrics.{name}"), value, problems)?;
            Some((name.clone(), number))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(body: &str, expected: Result<ClientReport, &str>) {
        let read: TellBody = serde_json::from_slice(&quote_non_finite(body.as_bytes())).unwrap();
        let found = read.check().map(|checked| checked.report);
        assert_eq!(found, expected.map_err(str::to_owned), "{body}");
    }

    #[test]
    fn valid_reports_are_parsed() {
        check(
            r#"{"attempt":1,"value":2}"#,
            Ok(ClientReport::Value { value: 2.0 }),
        );
        let intermediate = ClientReport::Intermediate { at: 3, value: -0.5 };
        check(r#"{"attempt":1,"value":-0.5,"at":3}"#, Ok(intermediate));
        for (body, reason) in [
            (r#"{"attempt":1,"failed":true,"reason":"x"}"#, "x"),
            (r#"{"attempt":1,"failed":true,"value":null}"#, ""),
            (
                r#"{"attempt":1,"failed":true,"reason":"a \" NaN"}"#,
                "a \" NaN",
            ),
        ] {
            let reason = reason.to_owned();
            check(body, Ok(ClientReport::Failed { reason }));
        }
    }

    #[test]
    fn errors_name_values_that_are_not_finite() {
        for text in NON_FINITE {
            let expected = format!(
                "value is {text}, and must be a finite number: if the trial has no usable result, send \"failed\": true and no value"
            );
            check(
                &format!("{{\"attempt\": 1, \"value\": {text}}}"),
                Err(&expected),
            );
        }
        check(
            r#"{"attempt":1,"value":1,"metrics":{"ms":NaN}}"#,
            Err(
                "metrics.ms is NaN, and must be a finite number: if the trial has no usable result, send \"failed\": true and no value",
            ),
        );
    }

    #[test]
    fn all_problems_are_reported_together() {
        check(
            r#"{"attempt":"1","at":-1,"metrics":{"ms":"fast","mb":[]}}"#,
            Err("attempt must be a whole number, 0 or more, found \"1\"; \
                 at must be a whole number, 0 or more, found -1; \
                 metrics.ms must be a number, found \"fast\"; \
                 metrics.mb must be a number, found []; \
                 value is missing: send the result, or \"failed\": true if there is none"),
        );
        check(
            "{}",
            Err("attempt is missing: send the one that ask returned; \
                 value is missing: send the result, or \"failed\": true if there is none"),
        );
        check(
            r#"{"attempt":1,"failed":true,"value":1,"at":2}"#,
            Err(
                "a failed trial has no value: leave it out; a failed trial has no at: leave it out",
            ),
        );
        check(
            r#"{"attempt":1,"value":1,"reason":"x"}"#,
            Err("reason is only for \"failed\": true"),
        );
    }
}
