//! Sends sweeps to an MLflow server: a run for each sweep, with a nested run for each trial.
//!
//! Nothing is queued. The leader compares what the fleet has stored with what the server has, and
//! sends the difference. The replicated state only says which sweeps are meant for the server. Tags
//! on the server say which trial a run is, and how many of the trial's values have arrived. So a
//! new leader, or a leader that has lost an answer, finds out from the server how to go on.

mod bodies;
mod description;
mod known_run;
mod run;
mod schedule;
mod server;
mod turn;
mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_domain::cluster::{Cluster, Sweep};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::restore_mark::RestoreMark;
use bonfire_domain::model::mlflow::MlflowRecord;
use bonfire_domain::view::MlflowDocument;
use bonfire_domain::{SweepId, WallMs};
use bonfire_mlflow::Failure;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::app::{App, AppError};
use crate::observe::metrics::Metrics;
use crate::observe::metrics::mlflow::UnsentRuns;
use crate::tracking::runs::Runs;
use crate::tracking::tracker::Tracker;

pub(crate) use description::Links;
pub(crate) use server::Server;

/// Parameters of [`Mlflow::new`].
pub(crate) struct MlflowParts {
    /// `None` if this coordinator sends nothing. It still reports what the server lacks.
    pub(crate) server: Option<Arc<Server>>,
    pub(crate) app: App,
    pub(crate) tracker: Tracker,
    pub(crate) runs: Runs,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) links: Links,
    /// When this coordinator began to lead.
    pub(crate) leader_since: WallMs,
    pub(crate) restore_mark: RestoreMark,
}

/// Why a user's request to send a sweep is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("the coordinator has no MLflow server: start it with --mlflow URL")]
    NoServer,
    #[error("the sweep was deleted")]
    Deleted,
    #[error("{problem}. The sweep stays with its MLflow server {earlier}")]
    OtherServer { earlier: String, problem: String },
    #[error(transparent)]
    App(#[from] AppError),
}

/// The handle of the sender. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Mlflow {
    parts: Arc<MlflowParts>,
    statuses: Arc<Mutex<BTreeMap<SweepId, SweepStatus>>>,
    /// The sweeps that a user has asked for, and that have not been compared with the server since.
    /// With each sweep, whether a part of it may have been sent before.
    requested: Arc<Mutex<BTreeMap<SweepId, bool>>>,
}

/// What the last turn of a sweep has found.
#[derive(Clone, Default)]
struct SweepStatus {
    name: String,
    page: Option<String>,
    unsent_trials: Option<u32>,
    /// Whether the sweep's own run lacks something.
    is_parent_unsent: bool,
    failure: Option<Failure>,
    refused: Vec<String>,
}

impl Mlflow {
    pub(crate) fn new(parts: MlflowParts) -> Mlflow {
        Mlflow {
            parts: Arc::new(parts),
            statuses: Arc::default(),
            requested: Arc::default(),
        }
    }

    /// The address of the server to which this coordinator sends.
    pub(crate) fn address(&self) -> Option<&str> {
        self.parts.server.as_deref().map(Server::address)
    }

    /// Sends sweeps until the coordinator stops.
    pub(crate) async fn run(self, stop: CancellationToken) {
        if let Some(server) = self.parts.server.clone() {
            schedule::run(self, server, stop).await;
        }
    }

    /// Has a sweep compared with the server and sent, even if the sweep has ended. Returns the
    /// sweep's name.
    pub(crate) async fn send(&self, id: SweepId) -> Result<String, SendError> {
        let server = self.parts.server.as_ref().ok_or(SendError::NoServer)?;
        let read = self.parts.app.read(move |view| {
            let sweep = view.cluster.sweep(id)?;
            let experiment = description::experiment_name(sweep).to_owned();
            Some((sweep.name.clone(), experiment, sweep.mlflow().cloned()))
        });
        let (name, experiment, earlier) = read.await?.ok_or(SendError::Deleted)?;

        let is_known_to_server = earlier.is_some();
        let record = match earlier {
            Some(earlier) if earlier.server == server.address() => MlflowRecord {
                sent: None,
                ..earlier
            },
            // A mistyped address must not replace the record of the server that has the sweep.
            Some(earlier) => {
                if let Err(failure) = server.experiment(&experiment).await {
                    return Err(SendError::OtherServer {
                        earlier: earlier.server,
                        problem: failure.text,
                    });
                }
                self.new_record()
            }
            None => self.new_record(),
        };
        self.store_record(id, record).await?;

        self.requested.lock().insert(id, is_known_to_server);
        self.update_status(id, |status| status.failure = None);
        Ok(name)
    }

    fn new_record(&self) -> MlflowRecord {
        MlflowRecord {
            server: self.address().unwrap_or_default().to_owned(),
            ..MlflowRecord::default()
        }
    }

    async fn store_record(&self, sweep: SweepId, record: MlflowRecord) -> Result<(), AppError> {
        let command = Command::RecordMlflow { sweep, record };
        self.parts.app.propose(command).await?;
        Ok(())
    }

    /// Whether a sweep is meant for this coordinator's server, but has no record of that yet. The
    /// time of the end matters for a sweep that was over before the sender first saw it.
    fn lacks_record(&self, sweep: &Sweep) -> bool {
        let Some(address) = self.address() else {
            return false;
        };
        let is_recorded = sweep
            .mlflow()
            .is_some_and(|record| record.server == address);
        let had_ended = sweep.state.is_terminal()
            && sweep
                .ended
                .is_none_or(|ended| ended < self.parts.leader_since);
        !is_recorded && !had_ended && !sweep.spec.kind().is_internal()
    }

    fn update_status(&self, id: SweepId, change: impl FnOnce(&mut SweepStatus)) {
        change(self.statuses.lock().entry(id).or_default());
    }

    /// Why a sweep is not sent at present. A server that hangs is reported before the timeout.
    fn failure_of(&self, status: &SweepStatus) -> Option<Failure> {
        let silence = self
            .parts
            .server
            .as_ref()
            .and_then(|server| server.silence());
        silence.or_else(|| status.failure.clone())
    }

    /// What the server lacks of a sweep. `None` if the sweep is not meant for a server.
    pub(crate) async fn document(&self, cluster: &Cluster, id: SweepId) -> Option<MlflowDocument> {
        let sweep = cluster.sweep(id)?;
        let record = if self.lacks_record(sweep) {
            self.new_record()
        } else {
            sweep.mlflow()?.clone()
        };

        let batches = self.parts.tracker.count_batches(Some(id)).await.ok()?;
        let revision = sweep.results_revision(batches.iter().map(|(_, count)| count).sum());
        let is_requested = self.requested.lock().contains_key(&id);
        let is_settled = revision.is_some() && revision == record.sent && !is_requested;
        let mut document = MlflowDocument {
            complete: is_settled && record.refused.is_empty(),
            settled: is_settled,
            sending: self.address() == Some(&record.server),
            server: record.server,
            page: record.page,
            unsent_trials: None,
            problem: None,
            refused: record.refused,
        };

        if is_settled {
            document.unsent_trials = Some(0);
        } else if document.sending {
            let status = self.statuses.lock().get(&id).cloned().unwrap_or_default();
            document.problem = self.failure_of(&status).map(|failure| failure.text);
            document.page = status.page.or(document.page);
            document.unsent_trials = status.unsent_trials;
            document.refused = status.refused;
        } else {
            document.problem = Some("no running coordinator sends to this server".to_owned());
        }
        Some(document)
    }

    /// For Prometheus: what the server lacks of each sweep.
    pub(crate) fn unsent_runs(&self) -> Vec<UnsentRuns> {
        let mut unsent = Vec::new();
        for status in self.statuses.lock().values() {
            let waiting = status.unsent_trials.unwrap_or(0) + u32::from(status.is_parent_unsent);
            let refused = u32::try_from(status.refused.len()).unwrap_or(u32::MAX);
            let failure = self.failure_of(status);
            let reason = failure.map_or("queued", |failure| failure.kind.label());

            for (reason, count) in [(reason, waiting), ("refused", refused)] {
                if count > 0 {
                    let sweep = status.name.clone();
                    unsent.push(UnsentRuns {
                        sweep,
                        reason,
                        count,
                    });
                }
            }
        }
        unsent
    }
}
