//! Reads the [reasons](crate::model::reason) in documents.

use super::{SweepDocument, TrialRow, TrialStatus};
use crate::model::fault::Failure;
use crate::model::reason::{EDIT, PAUSED_IN_PLACE};
use crate::spec::SearchLimit;

impl TrialRow {
    /// What a restart would risk, if the trial is paused to protect its folder.
    pub fn risk_of_restart(&self) -> Option<&str> {
        let reason = self.reason.as_ref()?.strip_prefix(PAUSED_IN_PLACE)?;
        // The reason's last sentence only says which command resumes the trial, so it is dropped.
        Some(reason.rsplit_once(". ")?.0)
    }
}

impl SweepDocument {
    /// The only trial, if the sweep just runs a program once, without an objective or parameters.
    pub fn only_trial(&self) -> Option<&TrialRow> {
        if !self.objective.metric.is_empty() {
            return None;
        }
        self.trials
            .first()
            .filter(|trial| trial.parameters.is_empty())
    }

    /// The exit code of the program, if the sweep's only trial has failed.
    pub fn exit_code(&self) -> Option<u8> {
        let trial = self
            .only_trial()
            .filter(|trial| trial.state == TrialStatus::Failed)?;
        let prefix = format!("{}: exit code ", Failure::Command);
        let (_, rest) = trial.reason.as_ref()?.split_once(&prefix)?;
        rest.split(|c: char| !c.is_ascii_digit())
            .next()?
            .parse()
            .ok()
    }

    /// Whether the sweep was edited, so that its spec file is out of date.
    pub fn was_edited(&self) -> bool {
        self.history
            .iter()
            .any(|entry| entry.what.starts_with(EDIT))
    }

    /// Whether no trial has a value, although a program has run to its end.
    pub fn has_missed_objective(&self) -> bool {
        let failure = Failure::NoObjective.to_string();
        let mut reasons = self
            .trials
            .iter()
            .filter_map(|trial| trial.reason.as_deref());
        self.best.is_none() && reasons.any(|reason| reason.starts_with(&failure))
    }

    /// Whether the sweep was stopped at `search.limit.failed_trials`.
    pub fn has_too_many_failures(&self) -> bool {
        let reason = self.reason.as_deref();
        reason.is_some_and(|reason| reason.contains(SearchLimit::FAILED))
    }
}
