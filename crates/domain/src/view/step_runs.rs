//! The earlier sweeps of the specs in a file, with the facts from which `--resume` makes its plan.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_search::Assignment;
use serde::{Deserialize, Serialize};

use super::SweepStatus;
use crate::cluster::{Cluster, Sweep, SweepState, TrialState};
use crate::id::{Digest, WallMs};
use crate::model::secrets::secrets_in;
use crate::model::step_files::FileRecord;
use crate::model::step_settings::Submitted;

/// Of the sweeps of a step that have ended, only so many of the newest count.
const RUNS_MAX: usize = 20;
/// Maximum number of sweeps from other paths beside those from the path of the query.
const MOVED_RUNS_MAX: usize = 3;

/// The body of `POST /v1/steps/runs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepRunsQuery {
    /// See [`Step::file`](crate::spec::Step::file). `None` asks for single sweeps.
    pub file: Option<Digest>,
    pub steps: BTreeSet<String>,
    /// A sweep that the response must have, however old it is.
    #[serde(default)]
    pub sweep: Option<String>,
    /// The variables that a program in place would get now, with the digests of their values.
    /// Secrets are left out, since a replaced one changes no result.
    #[serde(default)]
    pub shell: BTreeMap<String, Digest>,
}

/// The response: sweeps by the name of their step, newest first. A step that is no longer in the
/// file has only the sweeps that may still run.
pub type StepRuns = BTreeMap<String, Vec<StepRun>>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepRun {
    pub sweep: String,
    pub state: SweepStatus,
    /// Whether the sweep was submitted from the path of the query.
    pub is_of_file: bool,
    /// Whether the sweep is stopping, and so can neither continue nor be judged yet.
    pub is_ending: bool,
    /// Whether the sweep has not ended, or may still run on a lost worker.
    pub may_still_run: bool,
    /// Whether another sweep of the step has run in place since this sweep did.
    pub is_overwritten: bool,
    /// Whether the sweep has taken the results of its predecessors.
    pub has_inputs: bool,
    /// The earlier sweeps with whose inputs the inputs of this sweep are still to be compared.
    pub candidates: Vec<String>,
    /// When its first attempt started.
    pub started: Option<WallMs>,
    pub ended: Option<WallMs>,
    /// When its last attempt ended. `None` while an attempt runs.
    pub idle_since: Option<WallMs>,
    /// The time that counts towards `search.limit.time`.
    pub used_ms: u64,
    /// Whether a trial has completed or has a checkpoint.
    pub has_progress: bool,
    /// Whether a trial has failed or was stopped.
    pub has_stopped_trials: bool,
    /// Whether a trial in place would begin again over its own files.
    pub starts_over: bool,
    /// The parameters of the unfinished tasks of an array.
    pub unfinished_tasks: Vec<Assignment>,
    /// The best trial of a search with an objective.
    pub winner: Option<u32>,
    pub winner_parameters: Option<Assignment>,
    /// Whether a trial has completed with a program that `sweep retry` has replaced since.
    pub has_results_of_old_program: bool,
    /// The folder of a step in place.
    pub folder: Option<String>,
    /// The variables whose values in the query are not those of the shell that submitted it.
    pub changed_variables: BTreeSet<String>,
    /// Pairs of a key, such as `after` or `inputs.rows`, and a sweep whose present results this
    /// sweep has taken for that key, or waits for.
    pub predecessors: BTreeSet<(String, String)>,
    pub submitted: Submitted,
    pub files: Option<FileRecord>,
}

/// A step is identified by its owner, the path of its file, and its name. If a step has no sweep
/// from that path, the sweeps from other paths count, because the file may have moved. Otherwise
/// a few newer sweeps in place are added, because their folder may have moved back to that path.
pub fn step_runs(cluster: &Cluster, owner: Option<&str>, query: &StepRunsQuery) -> StepRuns {
    let is_of_file = |sweep: &Sweep| query.file.is_some() && sweep.spec.step.file == query.file;
    let is_named = |sweep: &Sweep| query.sweep.as_ref() == Some(&sweep.name);
    let describe = |sweep: &Sweep, last_start| {
        let mut run = step_run(cluster, sweep, is_of_file(sweep), last_start);
        if sweep.owner() == owner {
            run.changed_variables = changed_variables(sweep, &query.shell);
        }
        run
    };

    let mut by_step = BTreeMap::<&str, Vec<&Sweep>>::new();
    for sweep in cluster.sweeps().rev() {
        let step = &sweep.spec.step;
        let is_comparable = step.file.is_some() == query.file.is_some()
            && step.inputs_of.is_none()
            && sweep.owner() == owner;
        let is_wanted = if query.steps.contains(&sweep.spec.name) {
            sweep.next > 0 || sweep.may_still_run()
        } else {
            is_of_file(sweep) && sweep.may_still_run()
        };
        if (is_comparable && is_wanted) || is_named(sweep) {
            by_step.entry(&sweep.spec.name).or_default().push(sweep);
        }
    }

    let runs = |mut sweeps: Vec<&Sweep>| {
        let mut elsewhere = Vec::new();
        if let Some(newest_own) = sweeps.iter().position(|sweep| is_of_file(sweep)) {
            elsewhere = sweeps[..newest_own]
                .iter()
                .filter(|sweep| sweep.spec.runs_in_place() && sweep.state == SweepState::Completed)
                .take(MOVED_RUNS_MAX)
                .map(|sweep| describe(sweep, None))
                .collect();
            // A newer sweep in the same folder has overwritten an older one.
            for index in 1..elsewhere.len() {
                let folder = &elsewhere[index].folder;
                let is_shared = elsewhere[..index]
                    .iter()
                    .any(|newer: &StepRun| newer.folder == *folder);
                elsewhere[index].is_overwritten |= is_shared;
            }
            sweeps.retain(|sweep| is_of_file(sweep));
        }

        let last_start = sweeps
            .iter()
            .filter_map(|one| one.last_start_in_place())
            .max();
        let own = sweeps
            .into_iter()
            .enumerate()
            .filter(|(index, sweep)| *index < RUNS_MAX || sweep.may_still_run() || is_named(sweep))
            .map(|(_, sweep)| describe(sweep, last_start));
        elsewhere.into_iter().chain(own).collect()
    };
    by_step
        .into_iter()
        .map(|(name, sweeps)| (name.to_owned(), runs(sweeps)))
        .collect()
}

fn changed_variables(sweep: &Sweep, now: &BTreeMap<String, Digest>) -> BTreeSet<String> {
    let Some(here) = sweep.spec.here() else {
        return BTreeSet::new();
    };
    let has_changed = |name: &&String| {
        let old = here.shell.get(*name);
        let old = old.filter(|value| secrets_in(name, value).is_empty());
        old.map(|value| Digest::of(value.as_bytes())).as_ref() != now.get(*name)
    };
    let names = here.shell.keys().chain(now.keys());
    names.filter(has_changed).cloned().collect()
}

/// - `last_start`: when any sweep of the step has last started an attempt in place.
fn step_run(
    cluster: &Cluster,
    sweep: &Sweep,
    is_of_file: bool,
    last_start: Option<WallMs>,
) -> StepRun {
    let own_start = sweep.last_start_in_place();
    let trials = sweep.trials();
    let has_objective = sweep.spec.has_objective();
    let unfinished = || {
        let trials = trials.iter();
        trials.filter(|trial| trial.state != TrialState::Completed)
    };
    let unfinished_tasks = if has_objective {
        Vec::new()
    } else {
        unfinished().map(|trial| trial.parameters.clone()).collect()
    };
    let attempts = || trials.iter().flat_map(|trial| &trial.history);
    let ends: Option<Vec<WallMs>> = attempts()
        .map(|attempt| Some(attempt.ended.as_ref()?.0))
        .collect();
    let winner = sweep.winner();

    StepRun {
        sweep: sweep.name.clone(),
        state: (&sweep.state).into(),
        is_of_file,
        is_overwritten: sweep.is_overwritten() || (own_start.is_some() && own_start < last_start),
        is_ending: matches!(sweep.state, SweepState::Stopping { .. }),
        may_still_run: sweep.may_still_run(),
        has_inputs: sweep.has_taken_inputs(),
        candidates: cluster
            .candidates_of(sweep.id)
            .map(|one| one.name.clone())
            .collect(),
        started: attempts().map(|attempt| attempt.started).min(),
        ended: sweep.ended,
        idle_since: ends.into_iter().flatten().max(),
        used_ms: sweep.running_ms(sweep.ended.unwrap_or(WallMs(0))),
        has_progress: sweep.count(TrialState::Completed) > 0
            || trials.iter().any(|trial| !trial.checkpoints.is_empty()),
        has_stopped_trials: unfinished().any(|trial| trial.state.is_terminal()),
        starts_over: sweep.spec.runs_in_place()
            && unfinished().any(|trial| {
                trial.state != TrialState::Running
                    && !trial.history.is_empty()
                    && trial.checkpoints.is_empty()
            }),
        unfinished_tasks,
        winner: winner.as_ref().map(|trial| trial.number),
        winner_parameters: winner.map(|trial| trial.parameters.clone()),
        has_results_of_old_program: trials.iter().any(|trial| {
            trial.state == TrialState::Completed && sweep.has_replaced_program_of(trial)
        }),
        folder: sweep.spec.here().map(|here| here.folder.clone()),
        changed_variables: BTreeSet::new(),
        predecessors: cluster.current_predecessors(sweep),
        submitted: sweep.submitted_settings().clone(),
        files: sweep.file_record().cloned(),
    }
}
