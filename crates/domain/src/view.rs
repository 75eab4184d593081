//! The JSON documents that scripts read, built from the replicated state. Field names do not change
//! once they are released.

pub mod alerts;
mod artifacts;
mod attempts;
mod best;
pub mod comparison;
mod confirmation;
mod controls;
mod datasets;
mod description;
mod external;
pub mod figures;
mod fleet;
mod holds;
mod hours;
mod hyperparameters;
pub mod importance;
mod machines;
mod mlflow;
mod objective;
mod outline;
mod provenance;
mod queue;
mod reasons;
mod redaction;
mod reported_values;
mod row;
mod sample;
pub mod selector;
mod space;
mod stages;
mod status;
mod step_runs;
mod steps;
mod suggestions;
mod trial;
pub mod trial_table;
mod warnings;
mod weights;

use std::collections::BTreeMap;

use bonfire_search::{Goal, RungPlan};
use serde::{Deserialize, Serialize};

use crate::classes::uses_positive;
use crate::cluster::{AuditEntry, Cluster, EarlierSweep, Sweep, TrialState};
use crate::id::{Digest, SweepId, WallMs};
use crate::model::origin::Origin;
use crate::spec::{Objective, TrialValue};

pub use crate::cluster::{ExtraTraining, TrainingUnit};
pub use crate::leader::pool::{JobDocument, PoolDocument};
pub use crate::leader::{HoldDocument, LoadingDocument, RUNNING_MAX};
pub use crate::model::time::{time_of, time_text};
pub use crate::spec::{parameters_json, value_from_json, value_json};
pub use artifacts::{ArtifactDocument, artifacts_of, links_of};
pub use attempts::AttemptDocument;
pub use best::{BestDocument, MeanDocument, best, exclusion_text};
pub use confirmation::{CandidateDocument, ConfirmationDocument};
pub use controls::{SweepControl, sweep_controls};
pub use datasets::{DatasetDocument, TreeDocument, VersionDocument, dataset, datasets, versions};
pub use description::describe;
pub use external::{AskDocument, TellDocument, ask_document};
pub use fleet::{
    FleetDocument, NodeDocument, WorkerDocument, absent_workers, cordoned_workers, lost_workers,
    used_slots, workers,
};
pub use holds::{HoldKey, UnsavedDocument, notable_holds};
pub use hours::{HoursDocument, UserHours, hours, parse_period};
pub use hyperparameters::run_parameters;
pub use machines::{GpuCell, GpuState, JobOnMachine, MachineDocument, machines};
pub use mlflow::MlflowDocument;
pub use objective::ObjectiveDocument;
pub use outline::SpecOutline;
pub use provenance::{
    CodeDiff, Facts, FileDiff, Provenance, StoredFile, hides_program, job_command, provenance,
    stored_files, value_name,
};
pub use queue::{QueueDocument, RunningEntry, UserEntry, WaitingEntry, queue};
pub use redaction::{hide_env, hide_env_of_model, without_env, without_shell};
pub use reported_values::reported_values;
pub use row::{TrialRow, trial_row, trial_rows};
pub use sample::keep_sample;
pub use space::SpaceDocument;
pub use stages::StageDocument;
pub use status::{SweepStatus, TrialStatus};
pub use step_runs::{StepRun, StepRuns, StepRunsQuery, step_runs};
pub use steps::{RelatedSweep, StepDocument, steps};
pub use suggestions::{
    NeighbourDocument, SUGGESTIONS_MAX, SuggestionDocument, SuggestionsDocument, suggestions,
};
pub use trial::{
    CheckpointDocument, EARLIER_SUFFIX, TrialDocument, checkpoints, earlier_checkpoint, run_id,
    trial,
};
pub use warnings::{SEVERAL_MODELS, WarningDocument};

/// The output of `run SPEC -o json` and `sweep show NAME -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepDocument {
    pub sweep: String,
    pub state: SweepStatus,
    /// The name of the token that submitted the sweep, unless that was the fleet's own token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Whether the sweep's state is `running` while none of its trials has a worker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loading: Vec<LoadingDocument>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepDocument>,
    pub objective: ObjectiveDocument,
    /// All objectives, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub objectives: Vec<ObjectiveDocument>,
    /// `data.positive`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub positive: Option<String>,
    pub best: Option<BestDocument>,
    pub trials: Vec<TrialRow>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<SpaceDocument>,
    /// `limit.trials`, if it is set.
    #[serde(default)]
    pub limit: Option<u32>,
    /// See [`SweepRow::done`].
    #[serde(default)]
    pub done: u32,
    pub started: String,
    pub seconds: f64,
    /// Digest of the spec with its overrides, by which `run --resume` finds the sweep.
    pub spec_digest: String,
    /// `tracking.experiment`
    #[serde(default)]
    pub experiment: String,
    /// `tracking.tags`
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// How the sweep was submitted.
    pub origin: Option<Origin>,
    /// Epochs (or units) after which trials are compared, and the full length of the training.
    #[serde(default)]
    pub rungs: Vec<RungDocument>,
    /// The sweep's audit log: the actions of callers with named tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<AuditEntryDocument>,
    /// Signs that the sweep's results are not what the user wants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<WarningDocument>,
    /// Earlier sweeps whose trials this sweep has reused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<SourceDocument>,
    /// The results of `search.confirm`, once the confirmation has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmation: Option<ConfirmationDocument>,
    /// Set by the coordinator if the sweep is sent to an MLflow server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mlflow: Option<MlflowDocument>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AuditEntryDocument {
    pub time: String,
    /// The name of the caller's token.
    pub by: String,
    /// The action, for example `paused`.
    pub what: String,
}

/// The trials that a sweep has reused from an earlier sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SourceDocument {
    pub sweep: String,
    /// Number of trials.
    pub trials: u32,
}

/// A rung (a training length at which trials are compared), and how many trials reach it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RungDocument {
    /// The training length, in the sweep's unit.
    pub at: u64,
    /// The number of trials that have reached the rung.
    pub trials: u32,
    /// The number of trials expected to reach the rung, if the sweep's number of trials is known.
    pub planned: Option<u32>,
}

/// An entry of `sweep list`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepRow {
    pub sweep: String,
    pub state: SweepStatus,
    /// The name of the token that submitted the sweep, unless that was the fleet's own token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Whether the sweep's state is `running` while none of its trials has a worker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loading: Vec<LoadingDocument>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepDocument>,
    pub objective: ObjectiveDocument,
    pub best: Option<BestDocument>,
    /// The number of trials in each state. `trials` is the total.
    pub counts: BTreeMap<String, u32>,
    pub trials: u32,
    /// `limit.trials`, if it is set.
    pub limit: Option<u32>,
    /// The forks and repeats, which come on top of `limit`.
    #[serde(default)]
    pub added: u32,
    /// The trials that have ended, and those that wait at a rung, since most of these never
    /// continue.
    #[serde(default)]
    pub done: u32,
    /// `limit` and `added`. `None` without a limit, and for the servers of a deployment.
    #[serde(default)]
    pub planned: Option<u32>,
    /// What the reader may do with the sweep now. Set by the coordinator.
    #[serde(default)]
    pub actions: Vec<SweepControl>,
    /// Whether external clients run the trials.
    #[serde(default)]
    pub external: bool,
    pub started: String,
    pub seconds: f64,
    pub spec_digest: String,
    #[serde(default)]
    pub experiment: String,
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// The version of the sweep's dataset.
    #[serde(default)]
    pub dataset: Option<String>,
    /// The warnings that the sweep's trials have reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<WarningDocument>,
    /// Some of the running trials.
    #[serde(default)]
    pub running: Vec<TrialRow>,
    /// Whether the value of a trial is its mean over folds or seeds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub averages: bool,
    /// Whether the sweep runs in place, under an account or with a terminal. Only the owner may
    /// retry such a sweep.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub personal: bool,
    /// The command line, if the sweep runs a program without a search.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

impl SweepRow {
    /// Number of trials in a state.
    pub fn count(&self, state: TrialState) -> u32 {
        self.counts.get(state.name()).copied().unwrap_or(0)
    }
}

fn objective(sweep: &Sweep, objective: &Objective) -> ObjectiveDocument {
    let class = if uses_positive(&objective.metric) {
        sweep.spec.positive()
    } else {
        None
    };
    ObjectiveDocument {
        class: class.map(str::to_owned),
        value: objective.value.filter(|value| *value != TrialValue::Best),
        metric: objective.metric.clone(),
        goal: match objective.goal {
            Goal::Minimize => "minimize".to_owned(),
            Goal::Maximize => "maximize".to_owned(),
        },
    }
}

fn seconds(sweep: &Sweep, wall: WallMs) -> f64 {
    sweep.running_ms(wall) as f64 / 1e3
}

fn spec_digest(sweep: &Sweep) -> String {
    Digest::of(sweep.spec_text.as_bytes()).hex()
}

/// The maximum number of trials, if the sweep has a limit.
fn trials_max(sweep: &Sweep) -> Option<u32> {
    match &sweep.spec.search {
        None => Some(1),
        Some(search) => search.limit.trials,
    }
}

fn done(sweep: &Sweep) -> u32 {
    let counts = sweep.counts();
    let ended = counts.iter().filter(|(state, _)| state.is_terminal());
    let at_rungs = sweep
        .live()
        .filter(|trial| trial.state == TrialState::Paused && trial.epochs() >= trial.target_epoch);
    ended.map(|(_, count)| *count).sum::<u32>() + at_rungs.count() as u32
}

fn rungs(sweep: &Sweep) -> Vec<RungDocument> {
    if !sweep.spec.has_planned_length() {
        return Vec::new();
    }

    // In population-based training, each trial or its replacement trains to the end.
    let limit = match sweep.scheduler().kind().population() {
        None => trials_max(sweep).map(|limit| limit.max(sweep.sampled)),
        population => population,
    };

    let reached: Vec<u64> = sweep
        .trials()
        .iter()
        .filter(|trial| sweep.is_known_to_sampler(trial))
        .map(|trial| trial.epochs())
        .collect();

    let plan = sweep.scheduler().plan(limit.unwrap_or(0));
    let rung = |rung: &RungPlan| RungDocument {
        at: rung.target,
        trials: reached
            .iter()
            .filter(|epochs| **epochs >= rung.target)
            .count() as u32,
        planned: limit.map(|_| rung.trials),
    };
    plan.iter().map(rung).collect()
}

/// A sweep with all its trials.
pub fn sweep(cluster: &Cluster, id: SweepId, wall: WallMs) -> Option<SweepDocument> {
    let sweep = cluster.sweep(id)?;
    Some(SweepDocument {
        mlflow: None,
        owner: sweep.owner().map(str::to_owned),
        waiting: sweep.waits_for_workers(),
        sweep: sweep.name.clone(),
        state: SweepStatus::from(&sweep.state),
        reason: controls::reason(sweep),
        loading: Vec::new(), // only the leader knows
        step: None,          // needs the other sweeps
        objective: objective(sweep, &sweep.spec.objective),
        objectives: match sweep.spec.other_objectives() {
            [] => Vec::new(),
            _ => sweep
                .spec
                .objectives()
                .map(|entry| objective(sweep, entry))
                .collect(),
        },
        positive: sweep.spec.positive().map(str::to_owned),
        best: best(sweep).map(|best| BestDocument {
            no_weights: weights::why_missing(cluster, sweep),
            ..best
        }),
        trials: trial_rows(sweep),
        space: Some(space::of(cluster, sweep)),
        limit: trials_max(sweep),
        done: done(sweep),
        started: time_text(sweep.started),
        seconds: seconds(sweep, wall),
        spec_digest: spec_digest(sweep),
        experiment: sweep.spec.tracking.experiment.clone(),
        tags: sweep.spec.tracking.tags.clone(),
        origin: cluster.origin(id).cloned(),
        rungs: rungs(sweep),
        history: cluster.audit_log(id).iter().map(audit_entry).collect(),
        warnings: warnings::all(sweep),
        from: sweep.sources().iter().map(source).collect(),
        confirmation: confirmation::of(sweep),
    })
}

fn audit_entry(entry: &AuditEntry) -> AuditEntryDocument {
    AuditEntryDocument {
        time: time_text(entry.at),
        by: entry.by.clone(),
        what: entry.what.clone(),
    }
}

fn source(source: &EarlierSweep) -> SourceDocument {
    SourceDocument {
        sweep: source.sweep.clone(),
        trials: source.trials.len() as u32,
    }
}

/// A sweep without its trials.
pub fn sweep_row(sweep: &Sweep, wall: WallMs) -> SweepRow {
    let added = sweep.next.saturating_sub(sweep.sampled);
    SweepRow {
        owner: sweep.owner().map(str::to_owned),
        waiting: sweep.waits_for_workers(),
        sweep: sweep.name.clone(),
        state: SweepStatus::from(&sweep.state),
        reason: controls::reason(sweep),
        loading: Vec::new(), // only the leader knows
        step: None,          // needs the other sweeps
        objective: objective(sweep, &sweep.spec.objective),
        best: best(sweep),
        counts: sweep
            .counts()
            .iter()
            .map(|(state, n)| (state.name().to_owned(), *n))
            .collect(),
        trials: sweep.next,
        limit: trials_max(sweep),
        added,
        done: done(sweep),
        planned: if sweep.spec.kind().is_internal() {
            None
        } else {
            trials_max(sweep).map(|limit| limit.saturating_add(added))
        },
        actions: Vec::new(),
        external: sweep.spec.is_external(),
        started: time_text(sweep.started),
        seconds: seconds(sweep, wall),
        spec_digest: spec_digest(sweep),
        experiment: sweep.spec.tracking.experiment.clone(),
        tags: sweep.spec.tracking.tags.clone(),
        dataset: sweep.dataset.map(|version| version.hex()),
        warnings: warnings::reported(sweep),
        running: running(sweep),
        averages: sweep.spec.is_mean_over_instances(),
        personal: controls::is_personal(sweep),
        command: job_command(&sweep.spec),
    }
}

/// The running trials with the lowest numbers.
fn running(sweep: &Sweep) -> Vec<TrialRow> {
    sweep
        .running()
        .iter()
        .take(RUNNING_MAX)
        .filter_map(|number| sweep.live_trial(*number))
        .map(|trial| trial_row(sweep, trial))
        .collect()
}

/// All sweeps, oldest first.
pub fn sweeps(cluster: &Cluster, wall: WallMs) -> Vec<SweepRow> {
    cluster
        .sweeps()
        .map(|sweep| sweep_row(sweep, wall))
        .collect()
}
