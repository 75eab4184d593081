//! A request that edits a sweep's settings and, in the same step, applies an action such as a fork.

use super::{ControlSweep, ControlTrial, Fork, SPEC_BYTES_MAX, WireError, check_max, required};
use crate::pb;
use crate::pb::change_request::{Setting, With};

/// Edits a sweep, and resumes or forks. If either the edit or the action is refused, neither
/// happens.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Settings of the sweep by their paths, as in `--set`. May be empty.
    pub settings: Vec<(String, String)>,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Applied before the edit.
    Sweep(ControlSweep),
    /// Applied after the edit.
    Trial(ControlTrial),
    /// Applied after the edit.
    Fork(Fork),
}

impl From<Change> for pb::ChangeRequest {
    fn from(change: Change) -> pb::ChangeRequest {
        let setting = |(path, value)| Setting { path, value };
        pb::ChangeRequest {
            settings: change.settings.into_iter().map(setting).collect(),
            with: Some(match change.action {
                Action::Sweep(control) => With::Sweep(control.into()),
                Action::Trial(control) => With::Trial(control.into()),
                Action::Fork(fork) => With::Fork(fork.into()),
            }),
        }
    }
}

impl TryFrom<pb::ChangeRequest> for Change {
    type Error = WireError;
    fn try_from(m: pb::ChangeRequest) -> Result<Change, WireError> {
        // Count the settings as they would be written: `path=value`.
        let bytes = m.settings.iter().map(|s| s.path.len() + 1 + s.value.len());
        check_max("settings", bytes.sum(), SPEC_BYTES_MAX)?;
        Ok(Change {
            settings: m.settings.into_iter().map(|s| (s.path, s.value)).collect(),
            action: match required("with", m.with)? {
                With::Sweep(control) => Action::Sweep(control.try_into()?),
                With::Trial(control) => Action::Trial(control.try_into()?),
                With::Fork(fork) => Action::Fork(fork.try_into()?),
            },
        })
    }
}
