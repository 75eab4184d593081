//! Copies trials to the database of runs, so that MLflow clients find them. The copies are updated
//! when a client searches for runs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::cluster::{Cluster, Sweep, Trial, TrialState};
use bonfire_domain::view::{job_command, parameters_json, run_id, value_name};
use bonfire_domain::{TrialId, WallMs};
use bonfire_records::{Metric, Pair, RunsError, TrialRun, Write};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::app::App;
use crate::tracking::runs::Runs;
use crate::tracking::tracker::{Points, Tracker};

/// Usual minimum time between two updates.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of trials in one change of the database.
const TRIALS_MAX: usize = 1_000;

/// Keeps the copies of trials up to date. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TrialRuns {
    app: App,
    tracker: Tracker,
    runs: Runs,
    /// This coordinator belongs to a group of coordinators.
    is_in_group: bool,
    copied: Arc<Mutex<Copied>>,
}

#[derive(Default)]
struct Copied {
    /// When the copies were last updated.
    updated: Option<Instant>,
    trials: HashMap<TrialId, Fingerprint>,
}

/// State, attempts, epochs and value of a trial. If these fields have not changed, the trial's copy
/// is still correct.
type Fingerprint = (TrialState, u32, u64, Option<u64>);

fn fingerprint(trial: &Trial) -> Fingerprint {
    let value = trial.value.map(f64::to_bits);
    (trial.state, trial.attempt.0, trial.epochs(), value)
}

impl TrialRuns {
    pub(crate) fn new(app: App, tracker: Tracker, runs: Runs, is_in_group: bool) -> TrialRuns {
        TrialRuns {
            app,
            tracker,
            runs,
            is_in_group,
            copied: Arc::default(),
        }
    }

    /// Updates the copies before runs are read.
    pub(crate) async fn update_for_reading(&self) -> Result<(), RunsError> {
        let updated = self.update(PAUSE).await;
        // A single coordinator ignores the error, so that runs can still be read while the disk is
        // full. In a group, the error may mean that this coordinator is no longer the leader.
        if self.is_in_group { updated } else { Ok(()) }
    }

    /// Copies trials that have changed, unless the last update was less than `pause` ago.
    pub(crate) async fn update(&self, pause: Duration) -> Result<(), RunsError> {
        let mut copied = self.copied.lock().await;
        if copied
            .updated
            .is_some_and(|updated| updated.elapsed() < pause)
        {
            return Ok(());
        }

        let Ok(cluster) = self.app.snapshot().await else {
            return Ok(()); // the coordinator stops
        };

        let mut changed = Vec::new();
        for sweep in cluster.sweeps() {
            for trial in sweep.trials().iter() {
                let id = TrialId {
                    sweep: sweep.id,
                    number: trial.number,
                };
                let fingerprint = fingerprint(trial);
                if copied.trials.get(&id) != Some(&fingerprint) {
                    changed.push((id, fingerprint));
                }
            }
        }

        let count = copied.trials.len();
        copied
            .trials
            .retain(|id, _| cluster.sweep(id.sweep).is_some());
        let sweeps: Vec<String> = cluster.sweeps().map(|sweep| sweep.name.clone()).collect();
        // Each change of the database also hides the copies of sweeps that no longer exist.
        let is_first = copied.updated.is_none();
        if changed.is_empty() && (is_first || count != copied.trials.len()) {
            let trials = Vec::new();
            let sweeps = sweeps.clone();
            self.runs.write(Write::Trials { trials, sweeps }).await?;
        }

        let cluster = Arc::new(cluster);
        for changed in changed.chunks(TRIALS_MAX) {
            let trials = read(&self.tracker, &cluster, changed.iter().map(|(id, _)| *id)).await;
            let sweeps = sweeps.clone();
            self.runs.write(Write::Trials { trials, sweeps }).await?;
            copied.trials.extend(changed.iter().copied());
        }

        copied.updated = Some(Instant::now());
        Ok(())
    }
}

/// Reads trials and the last values of their metrics.
async fn read(
    tracker: &Tracker,
    cluster: &Arc<Cluster>,
    ids: impl Iterator<Item = TrialId>,
) -> Vec<TrialRun> {
    let ids: Vec<TrialId> = ids.collect();
    // If the tracker has ended, only the objective is known.
    let series = tracker.find(ids.clone()).await.unwrap_or_default();

    let cluster = Arc::clone(cluster);
    let runs = spawn_blocking(move || {
        let mut series = series.into_iter();
        let run = |id: TrialId| {
            let points = series
                .next()
                .map(|series| Points::open([(series, None)]))
                .and_then(Result::ok);
            let last_values: Vec<(String, f64)> = points
                .iter()
                .flat_map(Points::last_values)
                .map(|(key, value)| (key.to_owned(), value))
                .collect();
            let sweep = cluster.sweep(id.sweep)?;
            Some(trial_run(sweep, &*sweep.trial(id.number)?, last_values))
        };
        ids.into_iter().filter_map(run).collect()
    });
    runs.await.unwrap_or_default()
}

fn trial_run(sweep: &Sweep, trial: &Trial, mut last_values: Vec<(String, f64)>) -> TrialRun {
    let label = sweep.label_of(trial.number);
    let time = |at: WallMs| i64::try_from(at.0).unwrap_or(i64::MAX);
    let first_attempt = trial.history.first();
    let last_attempt = trial.history.last();
    let ended = last_attempt.and_then(|attempt| Some(time(attempt.ended.as_ref()?.0)));
    let objective = &sweep.spec.objective.metric;
    let value = sweep.value_of(trial);
    // A trial that fails may lose its value.
    let name = value.map_or_else(|| format!("last {objective}"), |_| value_name(&sweep.spec));
    let tags = [
        ("bonfire.objective", (!objective.is_empty()).then_some(name)),
        ("bonfire.command", job_command(&sweep.spec)),
    ];

    let tag = |(key, value): (&str, Option<String>)| {
        Some(Pair {
            key: key.to_owned(),
            value: value?,
        })
    };

    if let Some(value) = value {
        // A run shows the trial's value, which need not be the last reported value.
        last_values.retain(|(key, _)| key != objective);
        last_values.push((objective.clone(), value));
    }

    let epochs = i64::try_from(trial.epochs()).unwrap_or(i64::MAX);
    let metric = |(key, value)| Metric {
        key,
        value,
        time: ended.unwrap_or(0),
        step: epochs,
        ..Metric::default()
    };

    let parameter = |(key, value): (String, serde_json::Value)| Pair {
        key,
        value: match value {
            serde_json::Value::String(text) => text,
            value => value.to_string(),
        },
    };

    TrialRun {
        id: run_id(&label),
        experiment: match sweep.spec.tracking.experiment.as_str() {
            "" => sweep.name.clone(),
            name => name.to_owned(),
        },
        sweep: sweep.name.clone(),
        owner: sweep.owner().map(str::to_owned),
        trial: label,
        tags: tags.into_iter().filter_map(tag).collect(),
        status: match trial.state {
            TrialState::Pending | TrialState::Paused => "SCHEDULED",
            TrialState::Running => "RUNNING",
            TrialState::Completed | TrialState::Pruned => "FINISHED",
            TrialState::Failed => "FAILED",
            TrialState::Cancelled => "KILLED",
        }
        .to_owned(),
        state: trial.state.name().to_owned(),
        started: first_attempt.map(|attempt| time(attempt.started)),
        ended: ended.filter(|_| trial.state.is_terminal()),
        parameters: parameters_json(&trial.parameters)
            .into_iter()
            .map(parameter)
            .collect(),
        metrics: last_values.into_iter().map(metric).collect(),
    }
}
