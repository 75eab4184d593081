//! Requests that clients send to control the fleet.

use bonfire_domain::Digest;
use bonfire_domain::cluster::ARTIFACT_NAME_BYTES_MAX;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::{SweepAction, TrialAction};
use bonfire_domain::model::origin::{GitRevision, Origin};
use bonfire_domain::search::Assignment;

use super::{
    DETAIL_BYTES_MAX, MANIFEST_BYTES_MAX, NAME_BYTES_MAX, SPEC_BYTES_MAX, WireError, assignment,
    assignment_map, digest, digest_bytes, digest_or_none, required, text,
};
use crate::pb;

/// Maximum length of a text that selects a sweep, trial or worker, such as `last` or
/// `digits-k2f/3`.
pub const SELECTOR_BYTES_MAX: usize = 320;
/// Maximum length of the path of a JSON document, such as `/v1/sweeps/last`.
pub const PATH_BYTES_MAX: usize = 1_024;

/// Submits a sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submit {
    /// A random number. Repeating the request with the same number returns the same sweep.
    /// With 0, no request is a repeat.
    pub request_id: u64,
    /// If empty, the name in the spec.
    pub name: String,
    /// The canonical spec as JSON. In a call of `Submit`, also a spec as users write it.
    pub spec: String,
    pub dataset: Option<Digest>,
    /// Use exactly this name; otherwise a random suffix of three characters is added.
    pub fixed_name: bool,
    pub origin: Origin,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlSweep {
    pub sweep: String,
    pub action: SweepAction,
    /// Delete the sweep even if the MLflow server lacks some of its results.
    pub force: bool,
}

impl ControlSweep {
    pub fn new(sweep: impl Into<String>, action: SweepAction) -> ControlSweep {
        ControlSweep {
            sweep: sweep.into(),
            action,
            force: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlTrial {
    pub trial: String,
    pub action: TrialAction,
}

/// Creates a trial that starts from a checkpoint of another trial.
#[derive(Clone, Debug, PartialEq)]
pub struct Fork {
    /// A random number. Repeating the request with the same number returns the same trial.
    /// With 0, no request is a repeat.
    pub request_id: u64,
    pub trial: String,
    /// The step of the checkpoint; `None` for the latest.
    pub step: Option<u64>,
    /// Parameters that differ from those of `trial`.
    pub parameters: Assignment,
    /// The epochs of the fork's whole training; `None` for as many as are planned for `trial`.
    pub epochs: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddDataset {
    pub name: String,
    /// The manifest as JSON.
    pub manifest: String,
}

/// Attaches an uploaded file to a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddArtifact {
    pub trial: String,
    pub name: String,
    pub blob: BlobRef,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteCheckpoint {
    pub trial: String,
    pub step: u64,
}

/// Sets whether a worker or one of its GPUs gets new trials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAdmission {
    pub worker: String,
    pub gpu: Option<String>,
    pub admit: Admit,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admit {
    Open,
    Close,
    Drain,
    Quarantine,
    /// Forgets a worker that is lost or away.
    Remove,
}

impl From<Submit> for pb::SubmitRequest {
    fn from(submit: Submit) -> pb::SubmitRequest {
        pb::SubmitRequest {
            request: submit.request_id,
            name: submit.name,
            spec_json: submit.spec,
            dataset: submit.dataset.map(digest_bytes).unwrap_or_default(),
            fixed_name: submit.fixed_name,
            origin: Some(submit.origin.into()),
        }
    }
}

impl TryFrom<pb::SubmitRequest> for Submit {
    type Error = WireError;
    fn try_from(m: pb::SubmitRequest) -> Result<Submit, WireError> {
        Ok(Submit {
            request_id: m.request,
            name: text("name", m.name, NAME_BYTES_MAX)?,
            spec: non_empty_text("spec_json", m.spec_json, SPEC_BYTES_MAX)?,
            dataset: digest_or_none("dataset", &m.dataset)?,
            fixed_name: m.fixed_name,
            origin: Origin::try_from(m.origin.unwrap_or_default())?,
        })
    }
}

impl From<Origin> for pb::Origin {
    fn from(origin: Origin) -> pb::Origin {
        pb::Origin {
            git: origin.git.map(|git| pb::GitRevision {
                commit: git.commit,
                branch: git.branch.unwrap_or_default(),
                dirty: git.dirty,
            }),
            version: origin.version,
            system: origin.system,
        }
    }
}

impl TryFrom<pb::Origin> for Origin {
    type Error = WireError;
    fn try_from(m: pb::Origin) -> Result<Origin, WireError> {
        Ok(Origin {
            git: m.git.map(git_revision).transpose()?,
            version: text("version", m.version, NAME_BYTES_MAX)?,
            system: text("system", m.system, NAME_BYTES_MAX)?,
        })
    }
}

fn git_revision(git: pb::GitRevision) -> Result<GitRevision, WireError> {
    let branch = text("branch", git.branch, NAME_BYTES_MAX)?;
    Ok(GitRevision {
        commit: non_empty_text("commit", git.commit, NAME_BYTES_MAX)?,
        branch: (!branch.is_empty()).then_some(branch),
        dirty: git.dirty,
    })
}

impl From<ControlSweep> for pb::ControlSweepRequest {
    fn from(control: ControlSweep) -> pb::ControlSweepRequest {
        use pb::control_sweep_request::{Action, Cancel, Plain};
        let action = match control.action {
            SweepAction::Pause => Some(Action::Pause(Plain {})),
            SweepAction::Resume => Some(Action::Resume(Plain {})),
            SweepAction::Cancel { save } => Some(Action::Cancel(Cancel { save })),
            // Only the leader stops sweeps, so messages have no such action. The coordinator
            // rejects the resulting request.
            SweepAction::Stop { .. } => None,
            SweepAction::Delete => Some(Action::Delete(Plain {})),
            SweepAction::SetAside => Some(Action::SetAside(Plain {})),
            SweepAction::Extend { limits } => Some(Action::Extend(limits.into())),
            SweepAction::Retry { spec } => Some(Action::Retry(spec.unwrap_or_default())),
        };
        pb::ControlSweepRequest {
            sweep: control.sweep,
            action,
            force: control.force,
        }
    }
}

impl TryFrom<pb::ControlSweepRequest> for ControlSweep {
    type Error = WireError;
    fn try_from(m: pb::ControlSweepRequest) -> Result<ControlSweep, WireError> {
        use pb::control_sweep_request::Action;
        Ok(ControlSweep {
            sweep: non_empty_text("sweep", m.sweep, SELECTOR_BYTES_MAX)?,
            force: m.force,
            action: match required("action", m.action)? {
                Action::Pause(_) => SweepAction::Pause,
                Action::Resume(_) => SweepAction::Resume,
                Action::Cancel(m) => SweepAction::Cancel { save: m.save },
                Action::Delete(_) => SweepAction::Delete,
                Action::SetAside(_) => SweepAction::SetAside,
                Action::Extend(limits) => SweepAction::Extend {
                    limits: limits.into(),
                },
                Action::Retry(spec) => SweepAction::Retry {
                    spec: Some(text("retry", spec, SPEC_BYTES_MAX)?)
                        .filter(|spec| !spec.is_empty()),
                },
            },
        })
    }
}

impl From<ControlTrial> for pb::ControlTrialRequest {
    fn from(control: ControlTrial) -> pb::ControlTrialRequest {
        use pb::control_trial_request::Action;
        let (action, epochs) = match control.action {
            TrialAction::Stop => (Action::Stop, None),
            TrialAction::Resume => (Action::Resume, None),
            TrialAction::TrainTo { epochs } => (Action::Resume, Some(epochs)),
        };
        pb::ControlTrialRequest {
            trial: control.trial,
            action: action as i32,
            epochs,
        }
    }
}

impl TryFrom<pb::ControlTrialRequest> for ControlTrial {
    type Error = WireError;
    fn try_from(m: pb::ControlTrialRequest) -> Result<ControlTrial, WireError> {
        use pb::control_trial_request::Action;
        let action = match (m.action(), m.epochs) {
            (Action::Stop, _) => TrialAction::Stop,
            (Action::Resume, None) => TrialAction::Resume,
            (Action::Resume, Some(epochs)) => TrialAction::TrainTo { epochs },
            (Action::Unspecified, _) => return Err(WireError::missing("action")),
        };
        Ok(ControlTrial {
            trial: non_empty_text("trial", m.trial, SELECTOR_BYTES_MAX)?,
            action,
        })
    }
}

impl From<Fork> for pb::ForkRequest {
    fn from(fork: Fork) -> pb::ForkRequest {
        pb::ForkRequest {
            request: fork.request_id,
            trial: fork.trial,
            step: fork.step,
            parameters: assignment_map(fork.parameters),
            epochs: fork.epochs,
        }
    }
}

impl TryFrom<pb::ForkRequest> for Fork {
    type Error = WireError;
    fn try_from(m: pb::ForkRequest) -> Result<Fork, WireError> {
        Ok(Fork {
            request_id: m.request,
            trial: non_empty_text("trial", m.trial, SELECTOR_BYTES_MAX)?,
            step: m.step,
            parameters: assignment("parameters", m.parameters)?,
            epochs: m.epochs,
        })
    }
}

impl From<AddArtifact> for pb::AddArtifactRequest {
    fn from(request: AddArtifact) -> pb::AddArtifactRequest {
        pb::AddArtifactRequest {
            trial: request.trial,
            name: request.name,
            digest: digest_bytes(request.blob.digest),
            bytes: request.blob.bytes,
        }
    }
}

impl TryFrom<pb::AddArtifactRequest> for AddArtifact {
    type Error = WireError;
    fn try_from(m: pb::AddArtifactRequest) -> Result<AddArtifact, WireError> {
        Ok(AddArtifact {
            trial: non_empty_text("trial", m.trial, SELECTOR_BYTES_MAX)?,
            name: non_empty_text("name", m.name, ARTIFACT_NAME_BYTES_MAX)?,
            blob: BlobRef {
                digest: digest("digest", &m.digest)?,
                bytes: m.bytes,
            },
        })
    }
}

impl From<AddDataset> for pb::AddDatasetRequest {
    fn from(request: AddDataset) -> pb::AddDatasetRequest {
        pb::AddDatasetRequest {
            name: request.name,
            manifest_json: request.manifest,
        }
    }
}

impl TryFrom<pb::AddDatasetRequest> for AddDataset {
    type Error = WireError;
    fn try_from(m: pb::AddDatasetRequest) -> Result<AddDataset, WireError> {
        Ok(AddDataset {
            name: non_empty_text("name", m.name, NAME_BYTES_MAX)?,
            manifest: text("manifest_json", m.manifest_json, MANIFEST_BYTES_MAX)?,
        })
    }
}

impl From<DeleteCheckpoint> for pb::DeleteCheckpointRequest {
    fn from(source: DeleteCheckpoint) -> pb::DeleteCheckpointRequest {
        pb::DeleteCheckpointRequest {
            trial: source.trial,
            step: source.step,
        }
    }
}

impl TryFrom<pb::DeleteCheckpointRequest> for DeleteCheckpoint {
    type Error = WireError;
    fn try_from(m: pb::DeleteCheckpointRequest) -> Result<DeleteCheckpoint, WireError> {
        Ok(DeleteCheckpoint {
            trial: non_empty_text("trial", m.trial, SELECTOR_BYTES_MAX)?,
            step: m.step,
        })
    }
}

impl From<SetAdmission> for pb::AdmitRequest {
    fn from(request: SetAdmission) -> pb::AdmitRequest {
        use pb::admit_request::Admission as Wire;
        let admission = match request.admit {
            Admit::Open => Wire::Open,
            Admit::Close => Wire::Closed,
            Admit::Drain => Wire::Draining,
            Admit::Quarantine => Wire::Quarantined,
            Admit::Remove => Wire::Removed,
        };
        pb::AdmitRequest {
            worker: request.worker,
            admission: admission as i32,
            reason: request.reason,
            gpu: request.gpu,
        }
    }
}

impl TryFrom<pb::AdmitRequest> for SetAdmission {
    type Error = WireError;
    fn try_from(m: pb::AdmitRequest) -> Result<SetAdmission, WireError> {
        use pb::admit_request::Admission as Wire;
        let (admit, reason_bytes_max) = match m.admission() {
            Wire::Open => (Admit::Open, DETAIL_BYTES_MAX),
            Wire::Closed => (Admit::Close, super::LABEL_BYTES_MAX),
            Wire::Draining => (Admit::Drain, super::LABEL_BYTES_MAX),
            Wire::Quarantined | Wire::Removed if m.gpu.is_some() => {
                return Err(WireError::new("gpu", "a GPU can only be closed or drained"));
            }
            Wire::Quarantined => (Admit::Quarantine, DETAIL_BYTES_MAX),
            Wire::Removed => (Admit::Remove, DETAIL_BYTES_MAX),
            Wire::Unspecified => return Err(WireError::missing("admission")),
        };

        let gpu = |gpu| non_empty_text("gpu", gpu, SELECTOR_BYTES_MAX);
        Ok(SetAdmission {
            worker: non_empty_text("worker", m.worker, SELECTOR_BYTES_MAX)?,
            gpu: m.gpu.map(gpu).transpose()?,
            admit,
            reason: text("reason", m.reason, reason_bytes_max)?,
        })
    }
}

/// Checks a text that must not be empty.
pub(super) fn non_empty_text(
    field: &'static str,
    value: String,
    bytes_max: usize,
) -> Result<String, WireError> {
    if value.is_empty() {
        return Err(WireError::missing(field));
    }
    text(field, value, bytes_max)
}

#[cfg(test)]
mod tests;
