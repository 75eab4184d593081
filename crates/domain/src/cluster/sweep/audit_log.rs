//! The audit log: which user did what to a sweep. Edits are always recorded; other actions are
//! recorded only if the caller has a named token.

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::id::{LogIndex, SweepId, WallMs};
use crate::messages::command::{Command, StepAction, SweepAction, TrialAction};
use crate::messages::effect::Effect;

/// Maximum number of entries in the audit log of a sweep. The oldest entries are removed first.
const AUDIT_ENTRIES_MAX: usize = 100;
const SUBMITTED: &str = "submitted";

/// An action of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    pub at: WallMs,
    /// The name of the caller's token.
    pub by: String,
    /// What the user did, for example `paused`.
    pub what: String,
}

/// Describes a command for the audit log: the sweep (`None` for a new sweep), the action and the
/// time. Returns `None` for commands that are not logged.
pub fn audit_entry_of(command: &Command) -> Option<(Option<SweepId>, String, WallMs)> {
    let text = |text: &str| text.to_owned();
    Some(match command {
        Command::SubmitSweep { at, .. } | Command::SubmitSteps { at, .. } => {
            (None, text(SUBMITTED), *at)
        }
        Command::ControlStep {
            sweep,
            action: StepAction::Continue { .. },
            at,
        } => (Some(*sweep), text("resumed with its pipeline"), *at),
        Command::ControlSweep { sweep, action, at } => {
            let what = match action {
                SweepAction::Pause | SweepAction::SetAside => "paused",
                SweepAction::Resume => "resumed",
                SweepAction::Cancel { .. } => "cancelled",
                SweepAction::Extend { .. } => "raised the limits",
                SweepAction::Retry { .. } => "retried the failed trials",
                SweepAction::Stop { .. } | SweepAction::Delete => return None,
            };
            (Some(*sweep), text(what), *at)
        }
        Command::ControlTrial { trial, action, at } => {
            let what = match action {
                TrialAction::Stop => "stopped",
                TrialAction::Resume | TrialAction::TrainTo { .. } => "resumed",
            };
            let what = format!("{what} trial {}", trial.number);
            (Some(trial.sweep), what, *at)
        }
        Command::EditSweep {
            sweep, what, at, ..
        } => (Some(*sweep), what.clone(), *at),
        Command::WithoutStages(command) => return audit_entry_of(command),
        Command::Fork { parent, at, .. } => {
            let what = format!("forked trial {}", parent.number);
            (Some(parent.sweep), what, *at)
        }
        Command::DeleteCheckpoint { trial, step, at } => {
            let what = format!("deleted checkpoint {}@{step}", trial.number);
            (Some(trial.sweep), what, *at)
        }
        _ => return None,
    })
}

impl Cluster {
    pub(in crate::cluster) fn apply_by(
        &mut self,
        index: LogIndex,
        by: String,
        command: Command,
    ) -> Vec<Effect> {
        let entry = audit_entry_of(&command);
        let first_new_sweep = SweepId(self.sweeps.next);
        let new_dataset = match &command {
            Command::AddDataset { name, .. } if !self.library.datasets.contains_key(name) => {
                Some(name.clone())
            }
            _ => None,
        };

        let effects = self.apply_one(index, command);
        if let Some(name) = new_dataset
            && self.library.datasets.contains_key(&name)
        {
            self.library.owners.insert(name, by.clone());
        }

        // A repeated submission creates no sweep, and so changes no owner. A hand-over job belongs
        // to the owner of its step, no matter whose command triggered the job.
        let is_submission = matches!(entry, None | Some((None, ..)));
        if is_submission {
            for (_, sweep) in self.sweeps.all.range_mut(first_new_sweep..) {
                std::sync::Arc::make_mut(sweep).owner = Some(by.as_str().into());
            }
        }

        let is_refused = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Refused(_)));
        if !is_refused && let Some((sweep, what, at)) = entry {
            let entry = AuditEntry { at, by, what };
            match sweep {
                Some(sweep) => self.add_audit_entry(sweep, &entry),
                // A submission is logged in each sweep that it has created.
                None => {
                    for effect in &effects {
                        if let Effect::SweepCreated { sweep } = effect {
                            self.add_audit_entry(*sweep, &entry);
                        }
                    }
                }
            }
        }

        effects
    }

    fn add_audit_entry(&mut self, sweep: SweepId, entry: &AuditEntry) {
        let Ok(sweep) = self.sweep_mut(sweep) else {
            return;
        };
        let log = &mut sweep.audit_log;
        // A repeated submission returns the same sweep and must not be listed twice.
        if !log
            .iter()
            .any(|logged| logged.what == entry.what && logged.at == entry.at)
        {
            log.push(entry.clone());
        }
        let excess = log.len().saturating_sub(AUDIT_ENTRIES_MAX);
        log.drain(..excess);
    }

    /// The audit log of a sweep, oldest entry first.
    pub fn audit_log(&self, sweep: SweepId) -> &[AuditEntry] {
        self.sweep(sweep).map_or(&[], |sweep| &sweep.audit_log)
    }
}
