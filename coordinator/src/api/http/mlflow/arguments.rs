//! The arguments of a call, from the query or the JSON body of a request.

use axum::body::Bytes;
use bonfire_records::{LifecycleStage, Metric, Pair};
use http::{Method, Uri};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Failure;

/// The arguments by name.
pub(super) struct Arguments(Map<String, Value>);

impl Arguments {
    pub fn read(method: &Method, uri: &Uri, body: &Bytes) -> Result<Arguments, Failure> {
        if *method == Method::GET || body.is_empty() {
            return Ok(Arguments(from_query(uri.query().unwrap_or(""))));
        }
        let invalid = |problem: String| Failure::invalid(format!("the request body {problem}"));
        match serde_json::from_slice(body) {
            Ok(Value::Object(fields)) => Ok(Arguments(fields)),
            Ok(_) => Err(invalid("must be a JSON object".to_owned())),
            Err(error) => Err(invalid(format!("is not valid JSON: {error}"))),
        }
    }

    /// A string or number argument, as a string. `None` if the argument is missing or of another
    /// type.
    pub fn text(&self, name: &str) -> Option<String> {
        match self.0.get(name)? {
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        }
    }

    /// Like [`Arguments::text`], but missing and empty arguments are errors.
    pub fn required_text(&self, name: &str) -> Result<String, Failure> {
        self.text(name)
            .filter(|text| !text.is_empty())
            .ok_or_else(|| Failure::invalid(format!("the argument {name} is missing")))
    }

    /// `None` if the argument is missing or null.
    pub fn integer(&self, name: &str) -> Result<Option<i64>, Failure> {
        match self.0.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => match integer(value) {
                Some(number) => Ok(Some(number)),
                None => Err(Failure::invalid(format!(
                    "{name} is {value}, not a whole number"
                ))),
            },
        }
    }

    pub fn required_integer(&self, name: &str) -> Result<i64, Failure> {
        let missing = || Failure::invalid(format!("the argument {name} is missing"));
        self.integer(name)?.ok_or_else(missing)
    }

    /// Whether the argument is `true`. A missing argument counts as false.
    pub fn is_true(&self, name: &str) -> bool {
        self.0.get(name) == Some(&Value::Bool(true))
    }

    /// The id of the run. Old clients send the id as `run_uuid`.
    pub fn run(&self) -> Result<String, Failure> {
        match self.text("run_id").filter(|id| !id.is_empty()) {
            Some(id) => Ok(id),
            None => self
                .text("run_uuid")
                .ok_or_else(|| Failure::invalid("the argument run_id is missing")),
        }
    }

    /// The values of an argument that is a string or a list of strings.
    pub fn texts(&self, name: &str) -> Vec<String> {
        match self.0.get(name) {
            Some(Value::Array(items)) => items
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            Some(Value::String(text)) => vec![text.clone()],
            _ => Vec::new(),
        }
    }

    pub fn items(&self, name: &str) -> &[Value] {
        self.0
            .get(name)
            .and_then(Value::as_array)
            .map_or(&[], Vec::as_slice)
    }

    /// A list of parameters or tags.
    pub fn pairs(&self, name: &str) -> Result<Vec<Pair>, Failure> {
        let pairs: Option<Vec<Pair>> = self.items(name).iter().map(pair).collect();
        pairs.ok_or_else(|| Failure::invalid(format!("an entry of {name} has no key")))
    }

    pub fn metrics(&self) -> Result<Vec<Metric>, Failure> {
        self.items("metrics")
            .iter()
            .map(|item| metric(&|name| item.get(name)))
            .collect()
    }

    /// The metric of a `log-metric` call.
    pub fn metric(&self) -> Result<Metric, Failure> {
        metric(&|name| self.0.get(name))
    }

    /// Whether a search finds active or deleted objects, or both.
    pub fn view_type(&self, name: &str) -> Result<LifecycleStage, Failure> {
        match self.text(name).as_deref() {
            None | Some("" | "ACTIVE_ONLY" | "1") => Ok(LifecycleStage::Active),
            Some("DELETED_ONLY" | "2") => Ok(LifecycleStage::Deleted),
            Some("ALL" | "3") => Ok(LifecycleStage::All),
            Some(other) => Err(Failure::invalid(format!(
                "{name} is {other:?}; it can be ACTIVE_ONLY, DELETED_ONLY or ALL"
            ))),
        }
    }
}

/// Shortens values that are too long, like MLflow's server.
pub(super) fn shorten(pairs: &mut [Pair], characters_max: usize) {
    for Pair { value, .. } in pairs {
        if let Some((end, _)) = value.char_indices().nth(characters_max) {
            value.truncate(end);
        }
    }
}

/// Parses a parameter or a tag. `None` if the item has no key.
fn pair(item: &Value) -> Option<Pair> {
    let key = item["key"].as_str()?.to_owned();
    let value = match &item["value"] {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    Some(Pair { key, value })
}

fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Number(number) => number.as_i64().or_else(|| {
            let number = number.as_f64()?;
            (number.fract() == 0.0 && number.abs() < 9e15).then_some(number as i64)
        }),
        Value::String(text) => text.parse().ok(),
        _ => None,
    }
}

fn metric<'a>(field: &impl Fn(&str) -> Option<&'a Value>) -> Result<Metric, Failure> {
    let key = field("key").and_then(Value::as_str).unwrap_or_default();
    let invalid = |what: &str| {
        Failure::invalid(format!(
            "{what} of the metric {key:?} is missing or not a number"
        ))
    };

    // MLflow's clients send NaN and infinite numbers as strings.
    let value = match field("value") {
        Some(Value::Number(number)) => number.as_f64(),
        Some(Value::String(text)) => text.parse().ok(),
        _ => None,
    };
    let time = field("timestamp").and_then(integer);
    let step = match field("step") {
        None | Some(Value::Null) => Some(0),
        Some(step) => integer(step),
    };

    let text = |name: &str| field(name).and_then(Value::as_str).map(str::to_owned);
    Ok(Metric {
        key: key.to_owned(),
        value: value.ok_or_else(|| invalid("the value"))?,
        time: time.ok_or_else(|| invalid("the timestamp"))?,
        step: step.ok_or_else(|| invalid("the step"))?,
        model_id: text("model_id"),
        dataset_name: text("dataset_name"),
        dataset_digest: text("dataset_digest"),
    })
}

/// Parses a query. The values of a name that appears several times become a list.
fn from_query(query: &str) -> Map<String, Value> {
    let mut fields = Map::new();
    for part in query.split('&').filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let decode = |text: &str| crate::access::paths::decode(&text.replace('+', " "));
        let name = decode(name);
        let value = Value::String(decode(value));
        match fields.get_mut(&name) {
            None => _ = fields.insert(name, value),
            Some(Value::Array(items)) => items.push(value),
            Some(first) => *first = Value::Array(vec![first.take(), value]),
        }
    }
    fields
}

/// The body of a `log-batch` call that only contains metrics. Parsing into this type is about ten
/// times faster than parsing into `Arguments`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MetricsBatch {
    pub run_id: String,
    pub metrics: Vec<Metric>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn arguments_can_be_in_the_query_or_the_body() {
        let uri = "/x?run_id=a%20b&order_by=a&order_by=b&max_results=7"
            .parse()
            .unwrap();
        let body = Bytes::from(r#"{"run_id":"a b","order_by":["a","b"],"max_results":"7"}"#);
        for arguments in [
            Arguments::read(&Method::GET, &uri, &Bytes::new()),
            Arguments::read(&Method::POST, &"/x".parse().unwrap(), &body),
        ] {
            let arguments = arguments.ok().unwrap();
            assert_eq!(arguments.run().ok().unwrap(), "a b");
            assert_eq!(arguments.texts("order_by"), ["a", "b"]);
            assert_eq!(arguments.integer("max_results").ok().unwrap(), Some(7));
        }
    }

    #[test]
    fn long_values_are_shortened() {
        for (value, expected) in [("äöü", "äö"), ("äö", "äö"), ("", "")] {
            let key = String::new();
            let value = value.to_owned();
            let mut pairs = [Pair { key, value }];
            shorten(&mut pairs, 2);
            assert_eq!(pairs[0].value, expected);
        }
    }

    #[test]
    fn infinite_metrics_are_accepted() {
        let read = |body: &'static str| {
            let arguments = Arguments::read(&Method::POST, &"/".parse().unwrap(), &body.into());
            arguments
                .ok()
                .unwrap()
                .metric()
                .ok()
                .map(|metric| (metric.value, metric.step))
        };
        let found = read(r#"{"key":"a","value":"-Infinity","timestamp":"1","step":"-2"}"#);
        assert_eq!(found, Some((f64::NEG_INFINITY, -2)));
        assert_eq!(read(r#"{"key":"a","value":true,"timestamp":1}"#), None);
        assert_eq!(read(r#"{"key":"a","value":1}"#), None);
    }
}
