//! Logs who asks for which change of a sweep or a trial.

use bonfire_domain::cluster::audit_entry_of;
use bonfire_domain::messages::command::Command;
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

        let (sweep, what, _) = audit_entry_of(command)?;
        let what = match command {
            // The description of an edit quotes the spec, which may have secrets in `env`.
            Command::EditSweep { .. } | Command::ContinueSweep { .. } => "edited".to_owned(),
            _ => what,
        };
        let trial = match command {
            Command::ControlTrial { trial, .. }
            | Command::TrainLonger { trial, .. }
            | Command::DeleteCheckpoint { trial, .. }
            | Command::Fork { parent: trial, .. }
            | Command::ForkWithStages { parent: trial, .. } => Some(trial.number),
            _ => None,
        };

        Some(RequestedChange {
            sweep: sweep?,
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
