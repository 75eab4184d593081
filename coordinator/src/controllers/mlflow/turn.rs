//! A turn of a sweep: sends what has changed, for a few seconds at most.

mod nested;
mod progress;
mod replacement;
mod runs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::SweepId;
use bonfire_domain::cluster::Sweep;
use bonfire_domain::model::mlflow::MlflowRecord;
use bonfire_mlflow::{Failure, FailureKind};
use bonfire_records::Pair;
use tokio::task::JoinSet;

use super::Mlflow;
use super::bodies::Batch;
use super::description::{PARENT_KEY, RunDescription, STATE_TAG, sweep_tag, trial_key};
use super::run::Values;
use super::server::Server;
use progress::UnsentTrial;
use runs::{Target, find_runs};

pub(super) use progress::SweepProgress;

/// After this time, a turn begins no more of its backlog, so that new values get their turn.
const TURN_TIME: Duration = Duration::from_secs(3);
/// Maximum number of trials of a sweep that are sent at a time.
const TRIALS_MAX: usize = 4;

/// How a turn has ended.
pub(super) enum TurnEnd {
    /// The sweep does not run, and the server has all of it. Or the sweep is deleted.
    Complete,
    /// The server has everything so far, but the sweep still runs.
    UpToDate,
    /// The time of the turn was too short for everything.
    Backlog,
}

/// Sends a sweep, and publishes what is left.
pub(super) async fn take_turn(
    mlflow: &Mlflow,
    server: &Arc<Server>,
    id: SweepId,
    progress: &mut SweepProgress,
) -> Result<TurnEnd, Failure> {
    let mut turn = Turn {
        mlflow,
        server,
        id,
        progress,
        run_failure: None,
    };
    let end = turn.run().await;
    let failure = end.as_ref().err().cloned().or(turn.run_failure);

    // The server has lost a run or the experiment, so nothing that is remembered can be trusted.
    if failure
        .as_ref()
        .is_some_and(|failure| failure.kind == FailureKind::Missing)
    {
        *progress = SweepProgress::new(true);
    }

    mlflow.update_status(id, |status| {
        match (&status.failure, &failure) {
            (None, Some(failure)) => {
                tracing::warn!(
                    sweep = status.name,
                    problem = failure.text,
                    "cannot send to the MLflow server yet"
                );
            }
            (Some(_), None) => {
                tracing::info!(sweep = status.name, "sending to the MLflow server goes on")
            }
            _ => {}
        }
        status.failure = failure;
    });
    end
}

struct Turn<'a> {
    mlflow: &'a Mlflow,
    server: &'a Arc<Server>,
    id: SweepId,
    progress: &'a mut SweepProgress,
    /// The last failure that concerns a single run.
    run_failure: Option<Failure>,
}

impl Turn<'_> {
    async fn run(&mut self) -> Result<TurnEnd, Failure> {
        // The batches are counted before any values are read. A batch that arrives later then
        // counts as unsent.
        let parts = &self.mlflow.parts;
        let id = self.id;
        let batches = parts
            .tracker
            .count_batches(Some(id))
            .await
            .map_err(Failure::other)?;
        let batches: BTreeMap<u32, u64> = batches
            .into_iter()
            .map(|(trial, count)| (trial.number, count))
            .collect();
        let cluster = parts.app.read(move |view| view.cluster.excerpt(id)).await;
        let cluster = Arc::new(cluster.map_err(Failure::other)?);
        let Some(sweep) = cluster.sweep(id) else {
            return self.close_deleted_sweep().await;
        };

        let unsent = tokio::task::block_in_place(|| self.progress.unsent_trials(sweep, &batches));
        self.mlflow.update_status(id, |status| {
            status.name.clone_from(&sweep.name);
            status.unsent_trials = u32::try_from(unsent.len()).ok();
            status.is_parent_unsent = true;
        });

        let experiment = match &self.progress.experiment {
            Some(experiment) => experiment.clone(),
            None => find_runs(self.server, sweep, self.progress).await?,
        };
        self.progress.experiment = Some(experiment.clone());
        let mut target = Target {
            parts: Arc::clone(parts),
            server: Arc::clone(self.server),
            cluster: Arc::clone(&cluster),
            experiment,
            sweep_tag: sweep_tag(sweep),
            parent: None,
            deadline: Instant::now() + TURN_TIME,
        };

        let mut wanted = RunDescription::of_sweep(&cluster, sweep, &parts.links);
        let parent_id = self.create_parent(&target, &wanted).await?;
        let page = self.server.page(&target.experiment, &parent_id);
        self.mlflow
            .update_status(id, |status| status.page = Some(page.clone()));
        let mut record = MlflowRecord {
            run: Some(parent_id.clone()),
            page: Some(page),
            ..self.mlflow.new_record()
        };
        if sweep.mlflow().is_none_or(|stored| stored.run != record.run) {
            self.mlflow
                .store_record(id, record.clone())
                .await
                .map_err(Failure::other)?;
        }
        target.parent = Some(parent_id);

        let left = self.send_trials(&target, sweep, &unsent).await?;
        // A sweep that has finished on the server has all its trials there.
        if left.failed + left.backlog > 0 {
            "RUNNING".clone_into(&mut wanted.status);
            wanted.ended = None;
        }
        let parent = self.progress.runs.entry(PARENT_KEY.to_owned()).or_default();
        let parent_result = target
            .send(&wanted, Values::OfTrial(Vec::new()), parent)
            .await;

        let refused = self.progress.refusals();
        self.mlflow.update_status(id, |status| {
            status.is_parent_unsent = parent_result.is_err();
            status.refused.clone_from(&refused);
        });
        if left.backlog > 0 {
            self.run_failure = self.run_failure.take().or(parent_result.err());
            return Ok(TurnEnd::Backlog);
        }
        parent_result?;
        if let Some(failure) = &self.run_failure {
            return Err(failure.clone());
        }

        let Some(revision) = sweep.results_revision(batches.values().sum()) else {
            return Ok(TurnEnd::UpToDate);
        };
        record.sent = Some(revision);
        record.refused = refused;
        self.mlflow
            .store_record(id, record)
            .await
            .map_err(Failure::other)?;
        Ok(TurnEnd::Complete)
    }

    /// Returns the id of the sweep's own run, which is created if necessary.
    async fn create_parent(
        &mut self,
        target: &Target,
        wanted: &RunDescription,
    ) -> Result<String, Failure> {
        let parent = self.progress.runs.entry(PARENT_KEY.to_owned()).or_default();
        if parent.id.is_none()
            && let Err(failure) = target.create(wanted, parent).await
        {
            self.search_before_creating();
            return Err(failure);
        }
        Ok(parent.id.clone().unwrap_or_default())
    }

    /// A request to create a run has failed, but the server may have created the run all the same.
    fn search_before_creating(&mut self) {
        self.progress.experiment = None;
        self.progress.may_be_creating = true;
    }

    /// Sends each running trial, and other trials until the deadline.
    ///
    /// # Errors
    /// A failure that affects all runs.
    async fn send_trials(
        &mut self,
        target: &Target,
        sweep: &Sweep,
        unsent: &[UnsentTrial],
    ) -> Result<Left, Failure> {
        let mut waiting = unsent.iter();
        let mut sending = JoinSet::new();
        let mut left = Left {
            backlog: unsent.len(),
            failed: 0,
        };
        let mut general_failure = None;

        loop {
            while sending.len() < TRIALS_MAX
                && general_failure.is_none()
                && let Some(next) = waiting.next()
                && (next.is_running() || Instant::now() < target.deadline)
            {
                let Some(trial) = sweep.trial(next.number) else {
                    continue;
                };
                let key = trial_key(&trial);
                // The keys of nested runs go on with a slash, which comes just before a zero.
                let family = key.clone()..format!("{key}0");
                let mut runs: BTreeMap<_, _> =
                    self.progress.runs.extract_if(family, |_, _| true).collect();
                let target = target.clone();
                let id = sweep.id_of(next.number);
                let fingerprint = next.fingerprint;
                sending.spawn(async move {
                    let result = target.send_trial(id, fingerprint.place, &mut runs).await;
                    (id.number, fingerprint, runs, result)
                });
            }

            let Some(finished) = sending.join_next().await else {
                return general_failure.map_or(Ok(left), Err);
            };
            let (number, fingerprint, runs, result) = finished.map_err(|panic| {
                self.search_before_creating();
                Failure::other(panic)
            })?;

            match result {
                Ok(true) => {
                    left.backlog -= 1;
                    self.progress.sent.insert(number, fingerprint);
                    self.progress.failures.remove(&number);
                    let count = u32::try_from(left.backlog + left.failed).ok();
                    self.mlflow
                        .update_status(self.id, |status| status.unsent_trials = count);
                }
                Ok(false) => {}
                Err(failure) => {
                    left.backlog -= 1;
                    left.failed += 1;
                    self.progress.note_failure(number, &failure);
                    if runs.values().any(|run| run.id.is_none()) {
                        self.search_before_creating();
                    }

                    if failure.kind.affects_all_runs() {
                        general_failure = Some(failure);
                    } else {
                        let text = format!("{}: {}", sweep.label_of(number), failure.text);
                        self.run_failure = Some(Failure { text, ..failure });
                    }
                }
            }
            self.progress.runs.extend(runs);
        }
    }

    /// Ends the open runs of a sweep that was deleted before its end was sent. They would otherwise
    /// stay `RUNNING` for ever.
    async fn close_deleted_sweep(&mut self) -> Result<TurnEnd, Failure> {
        let batch = Batch {
            tags: vec![Pair::new(STATE_TAG, "deleted")],
            ..Batch::default()
        };

        for run in self.progress.runs.values_mut().filter(|run| !run.has_ended) {
            let Some(id) = &run.id else {
                continue;
            };
            let closed = async {
                self.server.log(id, &batch).await?;
                self.server.set_status(id, "KILLED", None).await
            };
            match closed.await {
                Err(failure) if failure.kind.affects_all_runs() => return Err(failure),
                // Nobody could be told of another failure, because the sweep is gone.
                _ => run.has_ended = true,
            }
        }
        Ok(TurnEnd::Complete)
    }
}

/// The numbers of trials that a turn has not sent completely.
struct Left {
    /// Trials for which the time was too short.
    backlog: usize,
    failed: usize,
}
