//! The JSON bodies of the HTTP requests and responses that the command line uses. The documents of
//! sweeps, trials and datasets are in `bonfire_domain::view`.
//!
//! Field names do not change once they are released.

use bonfire_domain::admission::Notices;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::leader::deployment::Status;
use bonfire_domain::spec::Problem;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use bonfire_records::{
    AliasChange, Check, CheckKind, ColumnDrift, Counts, Deployment, Experiment, FailedRequest,
    FeaturesWrite, Garbage, MonitorReport, NewestRow, Quality, RegisteredModel, Report, Retrain,
    Rollout, RolloutState, Run, Version, is_view,
};

/// The data from which the command line decides whether its user has accepted the source of a
/// dataset.
#[derive(Debug, Serialize, Deserialize)]
pub struct SourceConsent {
    /// Identifies the fleet, whatever its address is.
    pub fleet: String,
    /// The source, if it has not changed since the upgrade from a version without consent.
    pub unchanged: Option<Value>,
}

/// `POST /v1/blobs/bundle`. The response has the bytes of one file after the other. A file that
/// the coordinator cannot read has zeros, so the client must check each digest.
#[derive(Debug, Serialize, Deserialize)]
pub struct Bundle {
    pub files: Vec<BlobRef>,
}

impl Bundle {
    pub const FILES_MAX: usize = 1_000;
    pub const BYTES_MAX: u64 = 16 << 20;

    pub fn is_within_limits(&self) -> bool {
        let sizes = self.files.iter().map(|file| file.bytes);
        self.files.len() <= Bundle::FILES_MAX
            && sizes.fold(0, u64::saturating_add) <= Bundle::BYTES_MAX
    }
}

/// The body of an error response. Some errors are sent as plain text instead.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorBody {
    /// A copy of the message, for clients of served models. MLflow's API does not have this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Only in MLflow's API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_code: Option<ErrorCode>,
    pub message: String,
    /// What prevents a deletion, each with its `kind` and `name`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub used_by: Vec<Value>,
    /// Why a spec is refused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<ProblemBody>,
}

/// A problem of a spec.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProblemBody {
    /// The key; empty for the whole spec.
    pub path: String,
    /// The line number, from 1. `None` if the text of the spec does not contain the key.
    pub line: Option<u32>,
    pub column: Option<u32>,
    pub message: String,
}

impl From<&Problem> for ProblemBody {
    fn from(problem: &Problem) -> ProblemBody {
        let has_position = problem.line > 0;
        ProblemBody {
            path: problem.path.clone(),
            line: has_position.then_some(problem.line),
            column: has_position.then_some(problem.column),
            message: problem.message.clone(),
        }
    }
}

impl ErrorBody {
    pub fn new(message: String) -> ErrorBody {
        ErrorBody {
            error: Some(message.clone()),
            message,
            ..ErrorBody::default()
        }
    }

    pub fn mlflow(code: ErrorCode, message: String) -> ErrorBody {
        ErrorBody {
            error_code: Some(code),
            message,
            ..ErrorBody::default()
        }
    }
}

/// MLflow's error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ErrorCode {
    EndpointNotFound,
    InvalidParameterValue,
    PermissionDenied,
    ResourceAlreadyExists,
    ResourceDoesNotExist,
    TemporarilyUnavailable,
    /// A code of a later version.
    #[serde(other)]
    Unknown,
}

/// The response of `POST /v1/sweeps`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Submitted {
    pub sweep: String,
    #[serde(flatten)]
    pub notices: Notices,
}

/// The request of `POST /v1/sweeps/NAME/edit`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EditBody {
    /// New values by path. Texts are read as YAML, like the values of `--set`.
    pub set: Map<String, Value>,
}

/// The response to an [`EditBody`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Edited {
    pub sweep: String,
    /// A description of each change.
    pub changes: Vec<String>,
    /// Probable mistakes that the edit introduces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The response of `DELETE /v1/datasets/NAME` and `DELETE /v1/features/NAME`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeletedDataset {
    pub name: String,
    pub versions: Vec<String>,
    pub deleted: bool,
}

/// The request of `POST /v1/features`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeatureQuery {
    pub views: Vec<String>,
    /// The keys of the entities: texts or numbers.
    pub entities: Vec<Value>,
}

/// The response to a [`FeatureQuery`].
#[derive(Debug, Serialize, Deserialize)]
pub struct FeatureRows {
    /// For each entity, its features by view.
    pub rows: Vec<Map<String, Value>>,
}

/// The response of `POST /v1/gc`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Removed {
    #[serde(flatten)]
    pub garbage: Garbage,
    /// `None` without a store, or if it cannot be reached.
    pub backups: Option<BackupSpace>,
    /// Size of the prepared rows that no sweep or registered model needs.
    #[serde(default)]
    pub prepared_bytes: u64,
    /// Size of the log lines and metrics of deleted sweeps.
    #[serde(default)]
    pub report_bytes: u64,
}

/// The request of `POST /v1/rollouts/MODEL`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum RolloutChange {
    Start {
        alias: String,
        version: i64,
        steps: Vec<u8>,
        #[serde(default)]
        shadow: bool,
        differ: f64,
        /// In milliseconds. Earlier coordinators refuse the key.
        #[serde(skip_serializing_if = "Option::is_none")]
        step_time: Option<i64>,
    },
    /// The counts that a server reports.
    Count { version: i64, counts: Counts },
    /// A server cannot start the new version.
    Fail { version: i64, error: String },
    /// An action of a user: `pause`, `resume`, `promote` or `abort`.
    Act(String),
}

/// The response of `/v1/rollouts/MODEL`. The methods of [`Rollout`] explain the fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct RolloutDocument {
    #[serde(flatten)]
    pub rollout: Rollout,
    pub share: u8,
    #[serde(default)]
    pub checks: Vec<Check>,
    #[serde(default)]
    pub extended: bool,
    #[serde(default)]
    pub report_due: bool,
}

/// The response of `/v1/deployments/NAME`.
#[derive(Debug, Serialize, Deserialize)]
pub struct DeploymentDocument {
    #[serde(flatten)]
    pub deployment: Deployment,
    /// The newest sweep with wanted servers; empty if there is none.
    #[serde(default)]
    pub sweep: String,
    #[serde(default)]
    pub status: Status,
    pub replicas: Vec<ServerDocument>,
}

/// A running server of a deployment: its last [`Announcement`], without the token.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServerDocument {
    pub address: String,
    pub version: String,
    pub trial: String,
    pub leaves: bool,
}

/// The request of `POST /v1/deployments/NAME/replicas`: a server as it describes itself.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Announcement {
    /// `HOST:PORT`.
    pub address: String,
    /// The token that the server expects in requests.
    #[serde(default)]
    pub token: String,
    /// The fingerprint of the server's certificate, if it encrypts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// The trial that runs the server.
    #[serde(default)]
    pub trial: String,
    /// The version of the model.
    pub version: String,
    /// The server is about to end, and must get no more requests.
    #[serde(default)]
    pub leaves: bool,
}

/// What `gc` says about backups.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct BackupSpace {
    /// The number of backups whose blobs are kept.
    pub count: usize,
    /// The size of the blobs that only the kept backups need.
    pub bytes: u64,
    /// The size of the blobs that only the discarded backups needed.
    pub freed_bytes: u64,
}

/// Responses of MLflow's API. Its requests have no types, because MLflow's clients send the same
/// arguments in several forms.
pub mod mlflow {
    use serde::{Deserialize, Serialize};

    use super::{AliasChange, Experiment, RegisteredModel, Run, Version};

    #[derive(Debug, Serialize, Deserialize)]
    pub struct ExperimentResponse {
        pub experiment: Experiment,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct CreatedExperiment {
        pub experiment_id: String,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct RunResponse {
        pub run: Run,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct ModelResponse {
        pub registered_model: RegisteredModel,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct ModelsPage {
        pub registered_models: Vec<RegisteredModel>,
        pub next_page_token: Option<String>,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct VersionResponse {
        pub model_version: Version,
    }

    #[derive(Debug, Serialize, Deserialize)]
    pub struct VersionsPage {
        pub model_versions: Vec<Version>,
        pub next_page_token: Option<String>,
    }

    /// The response of `registered-models/history`, which MLflow itself does not have.
    #[derive(Debug, Serialize, Deserialize)]
    pub struct AliasHistory {
        pub changes: Vec<AliasChange>,
    }
}

/// An entry of `POST /v1/steps`: a canonical spec that a client has completed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepBody {
    /// Repeating a request with the same numbers returns the same sweeps.
    pub request: u64,
    pub name: String,
    pub spec: String,
    pub dataset: Option<bonfire_domain::Digest>,
    pub origin: bonfire_domain::model::origin::Origin,
    /// The values that the step's file has for the settings that may change later.
    #[serde(default)]
    pub submitted: bonfire_domain::model::step_settings::Submitted,
    /// The sweeps that must have ended before this step starts.
    #[serde(default)]
    pub replaced: Vec<String>,
    /// Earlier sweeps of the step, newest first. The step does not run if one of those sweeps had
    /// the same inputs.
    #[serde(default)]
    pub candidates: Vec<String>,
}

/// `POST /v1/steps/resume`: all that `--resume` changes. The response has the names of the new
/// sweeps.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ResumeBody {
    pub steps: Vec<StepBody>,
    pub continued: Vec<ContinuedStep>,
    pub cancelled: Vec<String>,
    /// The plan only holds if these sweeps have still not started,
    pub not_started: Vec<String>,
    /// and if these sweeps have still not taken their inputs.
    pub without_inputs: Vec<String>,
    /// All variants in the order of their file: the name of their spec, and a sweep or the name of
    /// one of `steps`.
    #[serde(default)]
    pub variants: Vec<(String, String)>,
}

/// A sweep that goes on with its unfinished trials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ContinuedStep {
    pub sweep: String,
    /// The canonical spec of the step's file.
    pub spec: String,
    /// The keys, such as `limits.time`, for which the sweep gets the values of that spec.
    pub steering: Vec<String>,
    /// More trials or epochs.
    pub limits: bonfire_domain::spec::Limits,
    /// Other ranges, as in `sweep edit`.
    pub edits: Vec<(String, String)>,
    pub submitted: bonfire_domain::model::step_settings::Submitted,
    /// The completed tasks that run again.
    #[serde(default)]
    pub redone: Vec<u32>,
}

/// `POST /v1/steps/NAME/rows`: what the hand-over job of a step has imported, and the canonical
/// spec that the job has completed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepRows {
    /// The digest of the spec from which the job has begun.
    pub before: bonfire_domain::Digest,
    pub spec: String,
    pub dataset: bonfire_domain::Digest,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;

    /// Reads a response of an earlier release, and checks that writing it again keeps each of its
    /// values.
    #[track_caller]
    fn check<T: Serialize + DeserializeOwned>(released: &Value) {
        let read: T = serde_json::from_str(&released.to_string()).unwrap();
        let written = json!(read);
        for (key, value) in released.as_object().unwrap() {
            assert_eq!(&written[key], value, "{key}");
        }
    }

    #[test]
    fn responses_of_earlier_coordinators_are_read() {
        let counts = json!({ "requests": 9, "new_failed": 9, "old_failed": 0, "new_slower": 0, "old_slower": 0, "differed": 0 });
        check::<RolloutDocument>(&json!({
            "model": "m", "alias": "a", "version": 2, "before": 1, "steps": [5, 100], "step": 0, "shadow": false, "differ": 0.1,
            "state": "rolled back", "all": counts, "now": counts, "missing": 0, "events": [{ "time": 1, "what": "", "by": "" }], "share": 0,
        }));
        check::<DeploymentDocument>(&json!({
            "name": "d", "model": "m", "spec": { "kind": "deployment", "version": 1, "name": "d", "model": "m@a", "replicas": 1 },
            "sweep": "serve-d-k2f", "alerts": {}, "every": 1_000, "retrain": null, "retraining": "",
            "replicas": [{ "address": "a:1", "version": "1", "trial": "serve-d-k2f/0", "leaves": false }],
        }));
        check::<MonitorReport>(&json!({
            "model": "m", "version": 1, "since": 0, "columns": [], "answers": null, "labelled": 0, "accuracy": null, "mae": null, "rmse": null,
        }));
        let mut column = json!({
            "name": "x", "rows": 1, "missing_before": 0.0, "missing": 0.0, "unknown": 0.0, "bins": { "ends": [1.0] },
            "shares_before": [0.5, 0.5], "shares": [1.0, 0.0],
        });
        check::<ColumnDrift>(&column);
        column["psi"] = json!(0.3);
        column["distance"] = json!(0.5);
        check::<ColumnDrift>(&column);
    }
}
