//! Converts messages to domain types and back. Every received message is validated.

mod ask;
mod change;
mod checkpoint;
mod control;
mod event;
mod health_condition;
mod limits;
mod loading;
mod order;
mod report;
mod run;
mod session;
mod stacks;

pub use ask::{Ask, INTERMEDIATE_AT_MAX, Tell};
pub use change::{Action, Change};
pub use control::{
    AddArtifact, AddDataset, Admit, ControlSweep, ControlTrial, DeleteCheckpoint, Fork,
    PATH_BYTES_MAX, SELECTOR_BYTES_MAX, SetAdmission, Submit,
};
pub use report::{Ack, REPORT_BYTES_MAX};
pub use session::{FromWorker, ToWorker, Welcome};

use std::collections::BTreeMap;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::search::{Assignment, PARAMETERS_MAX, Value};
use bonfire_domain::{Attempt, AttemptId, Digest, SweepId, TrialId};
use bytes::Bytes;

use crate::pb;

/// The response to a [`Change`].
pub type Changed = pb::ChangeReply;
/// A JSON document. Its `revision` is the log index of the state that it shows.
pub type Document = pb::Document;

/// Maximum size of a message. The largest messages contain a manifest. Replies of the control
/// service have the limit [`DOCUMENT_BYTES_MAX`] instead.
pub const MESSAGE_BYTES_MAX: usize = MANIFEST_BYTES_MAX + (2 << 20);
/// Maximum size of a JSON document.
pub const DOCUMENT_BYTES_MAX: usize = 256 << 20;
/// The maximum number of lines in a response to `logs?after=`. This many lines of maximum length
/// still fit into a document.
pub const LOG_PAGE_LINES: usize = 50_000;
/// Maximum size of a canonical spec.
pub const SPEC_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a manifest. A dataset with 65,536 columns needs about 20 MiB.
pub const MANIFEST_BYTES_MAX: usize = 32 << 20;
/// Maximum length of names and other short texts.
pub const NAME_BYTES_MAX: usize = 256;
/// Maximum length of a description, such as a reason or the last log lines of a failed attempt.
pub const DETAIL_BYTES_MAX: usize = 16 << 10;
/// Maximum number of slots of a worker.
pub const SLOTS_MAX: usize = 1_024;
/// Maximum number of labels of a worker, including those that describe each of its GPUs.
pub const LABELS_MAX: usize = 512;
/// Maximum length of the value of a label.
pub const LABEL_BYTES_MAX: usize = 1_024;
/// Maximum number of attempts that a worker reports as running.
pub const RUNNING_MAX: usize = 4 * SLOTS_MAX;
/// Maximum number of workers that run an attempt together.
pub const MEMBERS_MAX: usize = 1_024;
/// Maximum number of events in a message.
pub const EVENTS_MAX: usize = 4_096;
/// Maximum number of metrics that are reported together with the objective.
pub const METRICS_MAX: usize = 64;
/// Maximum length of the name of such a metric.
pub const METRIC_BYTES_MAX: usize = 256;
/// Maximum number of chunks in a checkpoint.
pub const CHUNKS_MAX: usize = 65_536;
/// Maximum number of entries in a list value of a parameter.
pub const LIST_MAX: usize = 1_024;

/// A received message is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct WireError {
    /// The invalid field.
    pub field: &'static str,
    pub problem: String,
}

impl WireError {
    pub fn new(field: &'static str, problem: impl Into<String>) -> WireError {
        WireError {
            field,
            problem: problem.into(),
        }
    }

    pub fn missing(field: &'static str) -> WireError {
        WireError::new(field, "is missing")
    }
}

impl From<WireError> for tonic::Status {
    fn from(error: WireError) -> tonic::Status {
        tonic::Status::invalid_argument(error.to_string())
    }
}

fn required<T>(field: &'static str, value: Option<T>) -> Result<T, WireError> {
    value.ok_or_else(|| WireError::missing(field))
}

/// Checks the length of a received text.
fn text(field: &'static str, value: String, bytes_max: usize) -> Result<String, WireError> {
    check_max(field, value.len(), bytes_max).map(|()| value)
}

/// Truncates a text before it is sent, because the receiver rejects a message with a longer text.
fn truncate(mut value: String, bytes_max: usize) -> String {
    value.truncate(value.floor_char_boundary(bytes_max));
    value
}

/// Checks a number or length against its maximum.
fn check_max(field: &'static str, value: usize, max: usize) -> Result<(), WireError> {
    if value > max {
        return Err(WireError::new(
            field,
            format!("{value} exceeds the limit of {max}"),
        ));
    }
    Ok(())
}

/// Checks the number of metrics and the length of their names. Infinite values and NaN are allowed,
/// because `search.require` handles them: NaN never meets a requirement, and infinity is compared
/// like other numbers.
fn check_metrics(
    field: &'static str,
    metrics: BTreeMap<String, f64>,
) -> Result<BTreeMap<String, f64>, WireError> {
    check_max(field, metrics.len(), METRICS_MAX)?;
    for name in metrics.keys() {
        check_max(field, name.len(), METRIC_BYTES_MAX)?;
    }
    Ok(metrics)
}

/// Maximum number of blobs in a query for unused blobs (`Worker.FindUnused`).
pub const UNUSED_QUERY_BLOBS_MAX: usize = 4_096;

impl From<Vec<Digest>> for pb::Digests {
    fn from(digests: Vec<Digest>) -> pb::Digests {
        let digests = digests.into_iter().map(digest_bytes).collect();
        pb::Digests { digests }
    }
}

impl TryFrom<pb::Digests> for Vec<Digest> {
    type Error = WireError;
    fn try_from(m: pb::Digests) -> Result<Vec<Digest>, WireError> {
        check_max("digests", m.digests.len(), UNUSED_QUERY_BLOBS_MAX)?;
        m.digests.iter().map(|d| digest("digests", d)).collect()
    }
}

pub(crate) fn digest(field: &'static str, value: &Bytes) -> Result<Digest, WireError> {
    let bytes: [u8; 32] = value.as_ref().try_into().map_err(|_| {
        WireError::new(field, format!("a digest has 32 bytes, not {}", value.len()))
    })?;
    Ok(Digest(bytes))
}

fn digest_or_none(field: &'static str, value: &Bytes) -> Result<Option<Digest>, WireError> {
    if value.is_empty() {
        Ok(None)
    } else {
        digest(field, value).map(Some)
    }
}

pub(crate) fn digest_bytes(digest: Digest) -> Bytes {
    Bytes::copy_from_slice(&digest.0)
}

fn assignment(
    field: &'static str,
    map: BTreeMap<String, pb::Value>,
) -> Result<Assignment, WireError> {
    check_max(field, map.len(), PARAMETERS_MAX)?;
    map.into_iter()
        .map(|(name, value)| {
            let name = text(field, name, NAME_BYTES_MAX)?;
            Ok((name, value.try_into()?))
        })
        .collect()
}

fn assignment_map(assignment: Assignment) -> BTreeMap<String, pb::Value> {
    assignment
        .into_iter()
        .map(|(name, value)| (name, value.into()))
        .collect()
}

impl From<Value> for pb::Value {
    fn from(value: Value) -> pb::Value {
        use pb::value::Kind;
        pb::Value {
            kind: Some(match value {
                Value::Bool(x) => Kind::Boolean(x),
                Value::Int(x) => Kind::Integer(x),
                Value::Real(x) => Kind::Real(x),
                Value::Text(x) => Kind::Text(x),
                Value::Null => Kind::Null(true),
                Value::List(items) => Kind::List(pb::Values {
                    items: items.into_iter().map(Into::into).collect(),
                }),
            }),
        }
    }
}

impl TryFrom<pb::Value> for Value {
    type Error = WireError;
    fn try_from(value: pb::Value) -> Result<Value, WireError> {
        use pb::value::Kind;
        Ok(match required("value.kind", value.kind)? {
            Kind::Boolean(x) => Value::Bool(x),
            Kind::Integer(x) => Value::Int(x),
            Kind::Real(x) if x.is_nan() => {
                return Err(WireError::new("value.real", "is not a number"));
            }
            Kind::Real(x) => Value::Real(x),
            Kind::Text(x) => Value::Text(text("value.text", x, DETAIL_BYTES_MAX)?),
            Kind::Null(_) => Value::Null,
            Kind::List(list) => {
                check_max("value.list", list.items.len(), LIST_MAX)?;
                let items = list.items.into_iter().map(Value::try_from);
                Value::List(items.collect::<Result<_, _>>()?)
            }
        })
    }
}

impl From<TrialId> for pb::TrialId {
    fn from(id: TrialId) -> pb::TrialId {
        pb::TrialId {
            sweep: id.sweep.0,
            number: id.number,
        }
    }
}

impl From<pb::TrialId> for TrialId {
    fn from(id: pb::TrialId) -> TrialId {
        TrialId {
            sweep: SweepId(id.sweep),
            number: id.number,
        }
    }
}

impl From<AttemptId> for pb::TrialAttempt {
    fn from(id: AttemptId) -> pb::TrialAttempt {
        pb::TrialAttempt {
            trial: Some(id.trial.into()),
            attempt: id.attempt.0,
        }
    }
}

/// The attempt that a message is about. Attempts are numbered from 1.
fn attempt_id(
    field: &'static str,
    attempt: Option<pb::TrialAttempt>,
) -> Result<AttemptId, WireError> {
    let attempt = required(field, attempt)?;
    if attempt.attempt == 0 {
        return Err(WireError::new(
            field,
            "has the attempt 0, but attempts are numbered from 1",
        ));
    }
    Ok(AttemptId {
        trial: required(field, attempt.trial)?.into(),
        attempt: Attempt(attempt.attempt),
    })
}

impl From<BlobRef> for pb::BlobRef {
    fn from(blob: BlobRef) -> pb::BlobRef {
        pb::BlobRef {
            digest: digest_bytes(blob.digest),
            bytes: blob.bytes,
        }
    }
}

impl TryFrom<pb::BlobRef> for BlobRef {
    type Error = WireError;
    fn try_from(blob: pb::BlobRef) -> Result<BlobRef, WireError> {
        Ok(BlobRef {
            digest: digest("blob.digest", &blob.digest)?,
            bytes: blob.bytes,
        })
    }
}
