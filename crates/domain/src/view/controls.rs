//! What users may do with a sweep, and who has stopped it.

use serde::{Deserialize, Serialize};

use crate::cluster::{Sweep, SweepState, TrialState};
use crate::model::reason::user_action;

/// An action on a sweep. Its name is the end of its path in the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SweepControl {
    Pause,
    Resume,
    Retry,
    Cancel,
}

/// Whether the sweep runs in place, under an account or with a terminal.
pub(super) fn is_personal(sweep: &Sweep) -> bool {
    let mut program = sweep.spec.program.iter();
    program.any(|program| program.here.is_some() || program.account.is_some() || program.console)
}

/// The actions that would do what they say, for a user who may change the sweep.
pub fn sweep_controls(sweep: &Sweep, is_owner: bool) -> Vec<SweepControl> {
    // A deployment replaces its sweeps when they stop.
    if sweep.spec.kind().is_of_deployment() {
        return Vec::new();
    }

    let is_interactive = sweep.spec.program.iter().any(|program| program.console);
    let has_failures = sweep.counts().get(&TrialState::Failed) > Some(&0);
    let may_retry = has_failures && !is_interactive && (is_owner || !is_personal(sweep));
    let (first, last) = match sweep.state {
        SweepState::Running => (Some(SweepControl::Pause), Some(SweepControl::Cancel)),
        SweepState::Paused => (Some(SweepControl::Resume), Some(SweepControl::Cancel)),
        SweepState::Stopping { .. } | SweepState::Cancelled => return Vec::new(),
        _ => (None, None),
    };
    let retry = may_retry.then_some(SweepControl::Retry);
    [first, retry, last].into_iter().flatten().collect()
}

/// The reason of a sweep's state, with the name of the user who has paused or cancelled it.
pub(super) fn reason(sweep: &Sweep) -> Option<String> {
    let reason = sweep.reason.as_ref()?;
    let named = user_action(reason).and_then(|what| {
        let mut entries = sweep.audit_log.iter().rev();
        let last = entries.find(|entry| entry.what == what || entry.what.starts_with("resumed"))?;
        (last.what == what).then(|| format!("{what} by {}", last.by))
    });
    Some(named.unwrap_or_else(|| reason.clone()))
}
