//! The states of sweeps and trials as clients see them. A client may be older than its coordinator,
//! so clients accept unknown states.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::{SweepState, TrialState};

/// The state of a sweep in a document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SweepStatus {
    Running,
    Paused,
    Completed,
    Cancelled,
    Failed,
    /// A state that only a newer coordinator knows, with its name.
    #[serde(untagged)]
    Unknown(String),
}

impl SweepStatus {
    pub fn name(&self) -> &str {
        match self {
            SweepStatus::Running => "running",
            SweepStatus::Paused => "paused",
            SweepStatus::Completed => "completed",
            SweepStatus::Cancelled => "cancelled",
            SweepStatus::Failed => "failed",
            SweepStatus::Unknown(name) => name,
        }
    }

    /// Whether the sweep is running or paused.
    pub fn is_open(&self) -> bool {
        matches!(self, SweepStatus::Running | SweepStatus::Paused)
    }
}

impl fmt::Display for SweepStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl From<&SweepState> for SweepStatus {
    fn from(state: &SweepState) -> SweepStatus {
        match state {
            SweepState::Running | SweepState::Stopping { .. } => SweepStatus::Running,
            SweepState::Paused => SweepStatus::Paused,
            SweepState::Completed => SweepStatus::Completed,
            SweepState::Cancelled => SweepStatus::Cancelled,
            SweepState::Failed => SweepStatus::Failed,
        }
    }
}

/// The state of a trial in a document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TrialStatus {
    Pending,
    Running,
    Paused,
    Completed,
    Pruned,
    Failed,
    Cancelled,
    /// A state that only a newer coordinator knows, with its name.
    #[serde(untagged)]
    Unknown(String),
}

impl TrialStatus {
    pub fn name(&self) -> &str {
        match self {
            TrialStatus::Pending => "pending",
            TrialStatus::Running => "running",
            TrialStatus::Paused => "paused",
            TrialStatus::Completed => "completed",
            TrialStatus::Pruned => "pruned",
            TrialStatus::Failed => "failed",
            TrialStatus::Cancelled => "cancelled",
            TrialStatus::Unknown(name) => name,
        }
    }

    /// Whether the trial is pending, running or paused.
    pub fn is_open(&self) -> bool {
        matches!(
            self,
            TrialStatus::Pending | TrialStatus::Running | TrialStatus::Paused
        )
    }
}

impl fmt::Display for TrialStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl From<TrialState> for TrialStatus {
    fn from(state: TrialState) -> TrialStatus {
        match state {
            TrialState::Pending => TrialStatus::Pending,
            TrialState::Running => TrialStatus::Running,
            TrialState::Paused => TrialStatus::Paused,
            TrialState::Completed => TrialStatus::Completed,
            TrialState::Pruned => TrialStatus::Pruned,
            TrialState::Failed => TrialStatus::Failed,
            TrialState::Cancelled => TrialStatus::Cancelled,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check<T>(status: T, name: &str)
    where
        T: Serialize + DeserializeOwned + PartialEq + fmt::Debug + fmt::Display,
    {
        assert_eq!(json!(status), json!(name));
        assert_eq!(status.to_string(), name);
        assert_eq!(serde_json::from_value::<T>(json!(name)).unwrap(), status);
    }

    #[test]
    fn each_state_is_its_name_in_json() {
        for state in TrialState::ALL {
            check(TrialStatus::from(state), state.name());
        }
        let stopping = SweepState::Stopping {
            cancelled: true,
            failed: false,
            reason: String::new(),
        };
        for state in [
            stopping,
            SweepState::Running,
            SweepState::Paused,
            SweepState::Completed,
            SweepState::Cancelled,
            SweepState::Failed,
        ] {
            check(SweepStatus::from(&state), state.name());
        }
    }

    #[test]
    fn a_state_of_a_newer_coordinator_keeps_its_name() {
        check(SweepStatus::Unknown("archived".to_owned()), "archived");
        check(TrialStatus::Unknown("archived".to_owned()), "archived");
    }
}
