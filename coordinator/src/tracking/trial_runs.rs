//! Copies trials to the database of runs, so that MLflow clients find them. The copies are updated
//! when a client searches for runs.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::cluster::{Cluster, Sweep, Trial, TrialState};
use bonfire_domain::view::{exclusion_text, job_command, run_id, run_parameters, value_name};
use bonfire_domain::{Digest, TrialId, WallMs};
use bonfire_records::{Metric, Pair, RunsError, TrialRun, Write};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::app::App;
use crate::tracking::runs::Runs;
use crate::tracking::tracker::{Points, Series, Tracker};

/// The tag that says why a trial with a value cannot win.
pub(crate) const EXCLUDED_TAG: &str = "bonfire.excluded";
/// The tag with the [`pauses`] of a trial, which the pages leave out of its duration.
pub(crate) const PAUSES_TAG: &str = "bonfire.pauses";

/// Usual minimum time between two updates.
const UPDATE_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of trials in one change of the database.
const TRIALS_PER_WRITE_MAX: usize = 1_000;

/// Keeps the copies of trials up to date. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TrialRuns {
    app: App,
    tracker: Tracker,
    runs: Runs,
    /// This coordinator belongs to a group of coordinators.
    is_in_group: bool,
    copied: Arc<Mutex<CopyState>>,
}

#[derive(Default)]
struct CopyState {
    /// When the copies were last updated.
    updated: Option<Instant>,
    trials: HashMap<TrialId, Fingerprint>,
}

/// If these fields of a trial have not changed, the trial's copy is still correct.
#[derive(Clone, Copy, PartialEq)]
struct Fingerprint {
    state: TrialState,
    attempt: u32,
    epochs: u64,
    value_bits: Option<u64>,
    /// The run's parameters follow from the sweep's spec and the trial's planned epochs.
    spec: Digest,
    planned_epochs: u32,
}

/// - `spec`: the digest of the sweep's spec.
fn fingerprint(sweep: &Sweep, spec: Digest, trial: &Trial) -> Fingerprint {
    Fingerprint {
        state: trial.state,
        attempt: trial.attempt.0,
        epochs: trial.epochs(),
        value_bits: trial.value.map(f64::to_bits),
        spec,
        planned_epochs: sweep.trained_spec_of(trial).train.epochs,
    }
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
        let updated = self.update(UPDATE_PAUSE).await;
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
            let spec = Digest::of(sweep.spec_text.as_bytes());
            for trial in sweep.trials().iter() {
                let id = TrialId {
                    sweep: sweep.id,
                    number: trial.number,
                };
                let fingerprint = fingerprint(sweep, spec, trial);
                if copied.trials.get(&id) != Some(&fingerprint) {
                    changed.push((id, fingerprint));
                }
            }
        }

        let count_before = copied.trials.len();
        copied
            .trials
            .retain(|id, _| cluster.sweep(id.sweep).is_some());
        let sweeps: Vec<String> = cluster.sweeps().map(|sweep| sweep.name.clone()).collect();
        // Each `Write::Trials` also hides the copies of sweeps that no longer exist. So if a sweep
        // may have been deleted, a write is needed even without changed trials.
        let is_first = copied.updated.is_none();
        if changed.is_empty() && (is_first || count_before != copied.trials.len()) {
            let trials = Vec::new();
            let sweeps = sweeps.clone();
            self.runs.write(Write::Trials { trials, sweeps }).await?;
        }

        let cluster = Arc::new(cluster);
        for batch in changed.chunks(TRIALS_PER_WRITE_MAX) {
            let trials =
                read_trial_runs(&self.tracker, &cluster, batch.iter().map(|(id, _)| *id)).await;
            let sweeps = sweeps.clone();
            self.runs.write(Write::Trials { trials, sweeps }).await?;
            copied.trials.extend(batch.iter().copied());
        }

        copied.updated = Some(Instant::now());
        Ok(())
    }
}

/// Reads trials and the last values of their metrics.
async fn read_trial_runs(
    tracker: &Tracker,
    cluster: &Arc<Cluster>,
    ids: impl Iterator<Item = TrialId>,
) -> Vec<TrialRun> {
    let ids: Vec<TrialId> = ids.collect();
    let overruled = cluster.overruled_attempts(&ids);
    // If the tracker has ended, only the objective is known.
    let series = tracker
        .find(ids.clone(), overruled)
        .await
        .unwrap_or_default();

    let cluster = Arc::clone(cluster);
    let runs = spawn_blocking(move || {
        let mut series = series.into_iter();
        let run = |id: TrialId| {
            let last_values = series.next().map(read_last_values).unwrap_or_default();
            let sweep = cluster.sweep(id.sweep)?;
            Some(trial_run(sweep, &*sweep.trial(id.number)?, last_values))
        };
        ids.into_iter().filter_map(run).collect()
    });
    runs.await.unwrap_or_default()
}

/// The last value of each metric of a trial. Empty if the reports cannot be read.
fn read_last_values(series: Series) -> Vec<(String, f64)> {
    let Ok(points) = Points::open([(series, None)]) else {
        return Vec::new();
    };
    points
        .last_values()
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

/// The times in which a trial has waited between its attempts, in milliseconds since 1970.
pub(crate) fn pauses(trial: &Trial) -> Vec<Range<u64>> {
    let mut attempts: Vec<_> = trial.history.iter().collect();
    attempts.sort_by_key(|attempt| attempt.started);

    let mut pauses = Vec::new();
    let mut last_end = None;
    for attempt in attempts {
        pauses.extend(last_end.map(|end| end..attempt.started.0));
        let end = attempt.ended.as_ref().map_or(u64::MAX, |(at, _)| at.0);
        last_end = last_end.max(Some(end));
    }
    pauses.retain(|pause| !pause.is_empty());
    pauses
}

pub(crate) fn trial_run(
    sweep: &Sweep,
    trial: &Trial,
    mut last_values: Vec<(String, f64)>,
) -> TrialRun {
    let label = sweep.label_of(trial.number);
    let time = |wall: WallMs| i64::try_from(wall.0).unwrap_or(i64::MAX);
    let first_attempt = trial
        .history
        .iter()
        .min_by_key(|record| record.attempt.without_member());
    let last_attempt = trial.history.last();
    let ended = last_attempt.and_then(|attempt| Some(time(attempt.ended.as_ref()?.0)));

    let objective = &sweep.spec.objective.metric;
    let standing = sweep.standing(trial);
    let value = standing.value;
    // A failed trial may have no value any more. The tag then names its last reported objective.
    let name = value.map_or_else(|| format!("last {objective}"), |_| value_name(&sweep.spec));
    let pauses = pauses(trial).into_iter();
    let pauses: Vec<String> = pauses
        .map(|pause| format!("{}-{}", pause.start, pause.end))
        .collect();
    let tags = [
        ("bonfire.objective", (!objective.is_empty()).then_some(name)),
        ("bonfire.command", job_command(&sweep.spec)),
        (EXCLUDED_TAG, exclusion_text(sweep, &standing)),
        (PAUSES_TAG, (!pauses.is_empty()).then(|| pauses.join(" "))),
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
        sweep_tags: (sweep.spec.tracking.tags.iter())
            .filter(|(key, _)| !key.starts_with("bonfire.") && !key.starts_with("mlflow."))
            .filter_map(|(key, value)| tag((key, Some(value.clone()))))
            .collect(),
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
        ended: if trial.state.is_terminal() {
            ended
        } else {
            None
        },
        parameters: run_parameters(sweep, trial)
            .into_iter()
            .map(|(key, value)| Pair { key, value })
            .collect(),
        metrics: last_values.into_iter().map(metric).collect(),
    }
}
