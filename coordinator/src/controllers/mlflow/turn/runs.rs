//! Finds or creates the runs of a sweep on the server, and sends one run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::TrialId;
use bonfire_domain::cluster::{Cluster, Sweep, Trial};
use bonfire_domain::model::metric::Point;
use bonfire_domain::view::{reported_values, run_id, time_of};
use bonfire_mlflow::{Failure, FailureKind};
use bonfire_records::{Pair, RunData, RunsError};
use bonfire_store::segment::AttemptReports;
use serde_json::json;

use super::progress::{RunProgress, SweepProgress};
use super::replacement::{OVERRULED_TAG, replace_if_misleading, replace_if_overruled};
use crate::controllers::mlflow::MlflowParts;
use crate::controllers::mlflow::description::{
    NOTE_TAG, PARENT_TAG, RUN_KEY_TAG, RunDescription, experiment_name, sweep_tag, trial_key,
};
use crate::controllers::mlflow::known_run::{KnownRun, RESTORE_TAG};
use crate::controllers::mlflow::run::{RunSender, StoredValues, Values};
use crate::controllers::mlflow::server::Server;
use crate::tracking::ancestors::chain;
use crate::tracking::tracker::Series;

/// How long the server gets to finish a request whose answer was lost. A server that has hung works
/// on such a request at the same time as on the first new requests.
const SETTLE_PAUSE: Duration = Duration::from_secs(2);

/// Searches the server for the runs that it has of a sweep. Returns the id of the experiment.
pub(super) async fn find_runs(
    server: &Server,
    sweep: &Sweep,
    progress: &mut SweepProgress,
) -> Result<String, Failure> {
    let mut experiment = None;
    if let Some(parent) = sweep.mlflow().and_then(|record| record.run.as_ref()) {
        experiment = server.experiment_of_run(parent).await?;
    }
    let experiment = match experiment {
        Some(experiment) => experiment,
        None => server.experiment(experiment_name(sweep)).await?,
    };

    if progress.may_be_creating {
        tokio::time::sleep(SETTLE_PAUSE).await;
    }

    let tag = sweep_tag(sweep);
    let mut page_token = None;
    loop {
        let page = server.search(&experiment, &tag, page_token).await?;
        for run in page.runs {
            let Some(key) = run.data.tags.iter().find(|tag| tag.key == RUN_KEY_TAG) else {
                continue;
            };
            let found = progress.runs.entry(key.value.clone()).or_default();
            if found.id.is_none() {
                found.id = Some(run.info.run_id.clone());
                found.has_ended = !["RUNNING", "SCHEDULED"].contains(&run.info.status.as_str());
                found.known = Some(Box::new(run.into()));
                found.retries_refused_names = progress.is_requested;
            }
        }

        page_token = page.next_page_token.filter(|token| !token.is_empty());
        if page_token.is_none() {
            progress.may_be_creating = false;
            return Ok(experiment);
        }
    }
}

/// What all runs of one turn share. Cheap to clone.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) parts: Arc<MlflowParts>,
    pub(super) server: Arc<Server>,
    /// An excerpt of the replicated state with the sweep.
    pub(super) cluster: Arc<Cluster>,
    pub(super) experiment: String,
    pub(super) sweep_tag: Pair,
    /// The id of the sweep's own run, once that run exists.
    pub(super) parent: Option<String>,
    pub(super) deadline: Instant,
}

impl Target {
    /// Creates a run with only those tags by which it is found again. After an error, the run may
    /// exist all the same.
    pub(super) async fn create(
        &self,
        wanted: &RunDescription,
        run: &mut RunProgress,
    ) -> Result<(), Failure> {
        // A leader that was replaced while it hung must not create the run a second time.
        self.parts.app.read(|_| ()).await.map_err(Failure::other)?;

        let tag = |key: &str, value: &str| json!({ "key": key, "value": value });
        let mut tags = vec![
            tag(&self.sweep_tag.key, &self.sweep_tag.value),
            tag(RUN_KEY_TAG, &wanted.key),
            tag("mlflow.runName", &wanted.name),
            tag(NOTE_TAG, &wanted.note),
        ];
        tags.extend(self.parent.iter().map(|parent| tag(PARENT_TAG, parent)));
        if !wanted.overruled.is_empty() {
            tags.push(tag(OVERRULED_TAG, &wanted.overruled));
        }
        let mut body = json!({
            "experiment_id": self.experiment,
            "run_name": wanted.name,
            "start_time": wanted.started,
            "tags": tags,
        });
        if let Some(owner) = &wanted.owner {
            body["user_id"] = owner.as_str().into();
        }

        let created = self.server.create_run(&body).await?;
        run.id = Some(created.info.run_id.clone());
        run.known = Some(Box::new(created.into()));
        Ok(())
    }

    /// Sends a trial. Returns whether nothing is left to send.
    ///
    /// - `runs`: the trial's own run and its nested runs, by key.
    pub(super) async fn send_trial(
        &self,
        id: TrialId,
        place: Option<u32>,
        runs: &mut BTreeMap<String, RunProgress>,
    ) -> Result<bool, Failure> {
        let Some((sweep, trial)) = self.cluster.sweep(id.sweep).zip(self.cluster.trial(id)) else {
            return Ok(true);
        };

        let run = runs.entry(trial_key(&trial)).or_default();
        let logged = self.logged_by_program(sweep, &trial).await?;
        let wanted = RunDescription::of_trial(
            &self.cluster,
            sweep,
            &trial,
            &logged,
            place,
            &self.parts.links,
        );
        let stored = if sweep.spec.is_external() {
            vec![self.external_values(sweep, &trial)]
        } else {
            self.stored_values(id).await?
        };

        if !wanted.overruled.is_empty() {
            replace_if_overruled(&self.server, &wanted, run).await?;
        }
        let may_have_lost_values =
            trial.attempt.without_member().0 > 1 || self.parts.restore_mark.0 != 0;
        if wanted.ended.is_some() && may_have_lost_values && !sweep.spec.is_external() {
            replace_if_misleading(&self.server, &wanted, &stored, run).await?;
        }
        if run.id.is_none() {
            self.create(&wanted, run).await?;
        }
        let is_complete = self.send(&wanted, Values::OfTrial(stored), run).await?;
        Ok(is_complete && self.send_nested(sweep, &trial, runs).await?)
    }

    /// Sends to a run that exists. Returns whether nothing is left to send.
    pub(super) async fn send(
        &self,
        wanted: &RunDescription,
        values: Values,
        run: &mut RunProgress,
    ) -> Result<bool, Failure> {
        let id = run.id.clone().unwrap_or_default();
        let mut known = match run.known.take() {
            Some(known) => known,
            None => Box::new(self.server.run(&id).await?.into()),
        };

        let mut is_complete = true;
        if !known.is_deleted {
            match self
                .send_parts(wanted, values, &mut known, &mut run.retries_refused_names)
                .await
            {
                Ok(has_sent_all) => is_complete = has_sent_all,
                Err(failure) if failure.kind == FailureKind::Invalid => {
                    *known = self.server.run(&id).await?.into();
                    if !known.is_deleted {
                        return Err(failure);
                    }
                }
                Err(failure) => return Err(failure),
            }
        }

        run.refusal = refusal(&wanted.name, &known);
        run.has_ended = is_complete && wanted.ended.is_some();
        // A deleted run is read again at its next change, since somebody may restore it.
        if !run.has_ended && !known.is_deleted {
            run.known = Some(known);
        }
        Ok(is_complete)
    }

    /// The status comes last, so that a finished run on the server has all its values.
    async fn send_parts(
        &self,
        wanted: &RunDescription,
        values: Values,
        known: &mut KnownRun,
        retries_refused_names: &mut bool,
    ) -> Result<bool, Failure> {
        let mut sender = RunSender {
            server: &self.server,
            metrics: &self.parts.metrics,
            known,
            deadline: self.deadline,
            has_sent: false,
        };

        // A restored fleet gives the numbers of attempts a second time, so the cursor may count
        // values that the fleet has lost.
        let mut restore = match self.parts.restore_mark.0 {
            0 => String::new(),
            mark => mark.to_string(),
        };
        // The order of logged values is not that of their arrival, so new ones void the cursor.
        if let Values::Logged(metrics) = &values {
            restore += &format!("/{}", metrics.len());
        }
        let has_names_to_retry = *retries_refused_names && !sender.known.refused_names.is_empty();
        if has_names_to_retry || !sender.known.has_tag(RESTORE_TAG, &restore) {
            sender.start_over(&restore).await?;
        }
        *retries_refused_names = false;
        sender.send_texts(wanted).await?;

        let is_complete = sender.send_values(values).await?;
        if is_complete {
            sender.send_status(&wanted.status, wanted.ended).await?;
        }
        Ok(is_complete)
    }

    /// The parameters and tags that the fleet's own tracker has for a trial.
    async fn logged_by_program(&self, sweep: &Sweep, trial: &Trial) -> Result<RunData, Failure> {
        let id = run_id(&sweep.label_of(trial.number));
        match self
            .parts
            .runs
            .read(move |db| bonfire_records::run(db, &id))
            .await
        {
            Ok(run) => Ok(run.data),
            // The tracker has no run for this trial yet.
            Err(RunsError::Refused(_)) => Ok(RunData::default()),
            Err(error) => Err(Failure::other(error)),
        }
    }

    /// The values of a trial, after those that it has inherited as a fork.
    async fn stored_values(&self, id: TrialId) -> Result<Vec<StoredValues>, Failure> {
        let mut trials = chain(&self.cluster, id);
        trials.reverse();

        let ids: Vec<TrialId> = trials.iter().map(|(trial, _)| *trial).collect();
        let overruled = self.cluster.overruled_attempts(&ids);
        let series = self
            .parts
            .tracker
            .find(ids, overruled)
            .await
            .map_err(Failure::other)?;
        let stored = trials
            .into_iter()
            .zip(series)
            .map(|((trial, last_step), series)| StoredValues {
                trial,
                series,
                last_step,
            });
        Ok(stored.collect())
    }

    /// The values of an external trial are in the replicated state.
    fn external_values(&self, sweep: &Sweep, trial: &Trial) -> StoredValues {
        let id = sweep.id_of(trial.number);
        let started = trial
            .history
            .last()
            .map_or(sweep.started, |attempt| attempt.started);
        let point = |value: serde_json::Value| Point {
            key: sweep.spec.objective.metric.clone(),
            step: value["step"].as_u64().unwrap_or_default(),
            epoch: 0.0,
            value: value["value"].as_f64().unwrap_or(f64::NAN),
            time: value["time"].as_str().and_then(time_of).unwrap_or(started),
        };
        let reports = AttemptReports {
            points: reported_values(&self.cluster, id)
                .into_iter()
                .map(point)
                .collect(),
            ..AttemptReports::default()
        };

        StoredValues {
            trial: id,
            series: Series {
                unsealed: vec![Arc::new([(trial.attempt, reports)].into())],
                ..Series::default()
            },
            last_step: None,
        }
    }
}

/// What the server refuses of a run for good.
fn refusal(name: &str, known: &KnownRun) -> Option<String> {
    if known.is_deleted {
        return Some(format!("{name}: its run was deleted on the server"));
    }

    let names: Vec<&str> = known.refused_names.iter().map(String::as_str).collect();
    (!names.is_empty()).then(|| format!("{name}: the server finds {} invalid", names.join(", ")))
}
