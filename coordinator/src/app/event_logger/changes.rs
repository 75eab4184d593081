//! Logs who asks for which change of a sweep or a trial.

use bonfire_domain::cluster::audit_entry_of;
use bonfire_domain::messages::command::{Command, SweepAction};
use bonfire_domain::{Cluster, SweepId};
use tracing::Span;

/// A change that a request proposes. The main loop logs it, because it knows the sweep's name.
#[derive(Debug)]
pub(crate) struct RequestedChange {
    sweep: SweepId,
    trial: Option<u32>,
    what: String,
    request: Span,
}

impl RequestedChange {
    /// `None` if the command changes no existing sweep. Call this in the span of the request.
    pub(in crate::app) fn of(command: &Command) -> Option<RequestedChange> {
        if let Command::By { command, .. } = command {
            return RequestedChange::of(command);
        }

        let (sweep, what) = match command {
            // A deleted sweep has no audit log, and so no entry for its deletion.
            Command::ControlSweep {
                sweep,
                action: SweepAction::Delete,
                ..
            } => (*sweep, "deleted".to_owned()),
            // The description of an edit quotes the spec, which may have secrets in `env`.
            Command::EditSweep { sweep, .. } => (*sweep, "edited".to_owned()),
            _ => {
                let (sweep, what, _) = audit_entry_of(command)?;
                (sweep?, what)
            }
        };
        let trial = match command {
            Command::ControlTrial { trial, .. }
            | Command::DeleteCheckpoint { trial, .. }
            | Command::Fork { parent: trial, .. } => Some(trial.number),
            _ => None,
        };

        Some(RequestedChange {
            sweep,
            trial,
            what,
            request: Span::current(),
        })
    }

    pub(in crate::app) fn log(&self, cluster: &Cluster) {
        if let Some(sweep) = cluster.sweep(self.sweep) {
            tracing::info!(
                parent: &self.request,
                sweep = sweep.name,
                trial = self.trial.map(|number| sweep.label_of(number)),
                change = self.what,
                "a change is requested"
            );
        }
    }
}
