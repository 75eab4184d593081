//! The versions of a model that answer requests: the current one and, during a rollout, a candidate
//! that is compared with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::dataset::OutputShape;
use bonfire_proto::bodies::{Counts, FailedRequest, Version};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::Problem;
use super::batches::{ModelMetadata, ServedModel};
use super::limits::check_rows;
use crate::model::language::Answer;

/// A version only counts as slower if the difference is larger than this.
const DELAY_MIN: Duration = Duration::from_millis(2);
/// Values are equal if they differ by less than this share of the target's standard deviation.
const TOLERANCE: f64 = 0.1;

/// Identifies a version. Its number does not: a model that is deleted and registered again begins
/// with 1 again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionId {
    number: String,
    source: String,
    created: i64,
}

impl VersionId {
    pub fn of(version: &Version) -> VersionId {
        VersionId {
            number: version.version.clone(),
            source: version.source.clone(),
            created: version.creation_timestamp,
        }
    }
}

#[derive(Clone)]
pub struct Versions {
    pub current: ServedModel,
    /// The new version during a rollout.
    pub candidate: Option<Arc<Candidate>>,
}

/// The predictions of one version.
pub struct Prediction {
    pub model: Arc<ModelMetadata>,
    pub values: Vec<f64>,
    /// A language model has these instead of values.
    pub answers: Vec<Answer>,
    /// About columns whose values are unknown, far out or missing.
    pub notes: Vec<String>,
}

impl Prediction {
    /// One for each row.
    pub fn as_json(&self) -> Vec<Value> {
        let names = match &self.model.columns.output {
            OutputShape::Classes { names, .. } => names,
            OutputShape::Value { .. } => {
                return self
                    .values
                    .iter()
                    .map(|value| json!({ "value": value }))
                    .collect();
            }
            _ => return self.answers.iter().map(|answer| json!(answer)).collect(),
        };
        let row = |row: &[f64]| {
            let probabilities: Map<_, _> = names
                .iter()
                .zip(row)
                .map(|(name, p)| (name.clone(), json!(p)))
                .collect();
            json!({ "class": names[self.model.rule.class(row)], "probabilities": probabilities })
        };
        self.values.chunks(names.len().max(1)).map(row).collect()
    }
}

/// A new version that gets a share of the requests.
pub struct Candidate {
    pub served: ServedModel,
    /// When its rollout was started. Another rollout may be of the same version.
    pub started: Option<i64>,
    /// In percent.
    pub share: AtomicU8,
    /// Whether clients get the predictions of the old version.
    pub is_shadow: bool,
    /// Number of requests so far, including those that only the old version answers.
    requests: AtomicUsize,
    comparison: Mutex<Counts>,
}

impl Candidate {
    pub fn new(served: ServedModel, started: Option<i64>, share: u8, is_shadow: bool) -> Candidate {
        Candidate {
            served,
            started,
            share: share.into(),
            is_shadow,
            requests: AtomicUsize::new(0),
            comparison: Mutex::default(),
        }
    }

    /// Returns the counts since the last call.
    pub fn take(&self) -> Counts {
        std::mem::take(&mut self.comparison.lock())
    }

    /// Adds counts back that could not be reported.
    pub fn put_back(&self, unsent: &Counts) {
        self.comparison.lock().add(unsent);
    }
}

async fn predict_timed(
    served: &ServedModel,
    rows: Vec<Map<String, Value>>,
) -> (Result<Prediction, Problem>, Duration) {
    let began = Instant::now();
    let prediction = served.predict(rows).await;
    (prediction, began.elapsed())
}

/// Whether the predictions of two versions differ for a row.
fn differ(old: &Prediction, new: &Prediction, row: usize) -> bool {
    match (&old.model.columns.output, &new.model.columns.output) {
        (
            OutputShape::Classes { names, .. },
            OutputShape::Classes {
                names: new_names, ..
            },
        ) => {
            let class = |names: &[String], of: &Prediction| {
                let row = of.values.chunks(names.len().max(1)).nth(row);
                row.and_then(|row| names.get(of.model.rule.class(row)))
                    .cloned()
            };
            class(names, old) != class(new_names, new)
        }
        (OutputShape::Value { std, .. }, OutputShape::Value { .. }) => {
            let distance = old.values[row] - new.values[row];
            distance.is_nan() || distance.abs() > TOLERANCE * std
        }
        (OutputShape::NextByte, OutputShape::NextByte) => {
            old.answers[row].text != new.answers[row].text
        }
        _ => true,
    }
}

/// Describes a request that has failed, with the row that the error names, or else the first one.
fn failed_request(problem: &Problem, rows: &[Map<String, Value>]) -> FailedRequest {
    let named = problem.text.strip_prefix("row ").and_then(|rest| {
        let number: usize = rest.split([' ', ',', ':']).next()?.parse().ok()?;
        rows.get(number.checked_sub(1)?)
    });
    let row = serde_json::to_string(&named.or(rows.first())).unwrap_or_default();
    FailedRequest::new(&problem.text, &row)
}

impl Versions {
    pub fn only(current: ServedModel) -> Versions {
        Versions {
            current,
            candidate: None,
        }
    }

    pub async fn predict(&self, rows: Vec<Map<String, Value>>) -> Result<Prediction, Problem> {
        self.predict_each(rows, None).await
    }

    /// - `of_candidate`: the same rows with the features of the candidate, if it has its own.
    pub async fn predict_each(
        &self,
        rows: Vec<Map<String, Value>>,
        of_candidate: Option<Vec<Map<String, Value>>>,
    ) -> Result<Prediction, Problem> {
        let count = rows.len();
        check_rows(count).map_err(Problem::bad_request)?;
        let Some(candidate) = &self.candidate else {
            return self.current.predict(rows).await;
        };

        let number = candidate.requests.fetch_add(1, Ordering::Relaxed);
        // 37 and 100 have no common divisor, so the share is exact and evenly spread over each
        // hundred requests.
        if number * 37 % 100 >= candidate.share.load(Ordering::Relaxed).into() {
            return self.current.predict(rows).await;
        }

        let of_candidate = of_candidate.as_ref().unwrap_or(&rows);
        // Whichever version runs first is slower, because it reads the rows into the cache. So they
        // take turns.
        let ((old, old_time), (new, new_time)) = if number % 2 == 0 {
            tokio::join!(
                predict_timed(&self.current, rows.clone()),
                predict_timed(&candidate.served, of_candidate.clone())
            )
        } else {
            let (new, old) = tokio::join!(
                predict_timed(&candidate.served, of_candidate.clone()),
                predict_timed(&self.current, rows.clone())
            );
            (old, new)
        };

        match (old, new) {
            (Ok(old), Ok(new)) => {
                let is_slower =
                    |time: Duration, other: Duration| time > 2 * other && time > other + DELAY_MIN;
                let mut comparison = candidate.comparison.lock();
                comparison.requests += 1;
                comparison.new_slower += u64::from(is_slower(new_time, old_time));
                comparison.old_slower += u64::from(is_slower(old_time, new_time));
                comparison.differed += u64::from(differ(&old, &new, number % count));
                Ok(if candidate.is_shadow { old } else { new })
            }
            (Ok(old), Err(problem)) => {
                let example = failed_request(&problem, of_candidate);
                let mut comparison = candidate.comparison.lock();
                comparison.requests += 1;
                comparison.new_failed += 1;
                comparison.example = Some(example);
                Ok(old)
            }
            (Err(_), Ok(new)) if !candidate.is_shadow => {
                let mut comparison = candidate.comparison.lock();
                comparison.requests += 1;
                comparison.old_failed += 1;
                Ok(new)
            }
            // A request that is invalid for both versions says nothing about them.
            (Err(problem), _) => Err(problem),
        }
    }
}
