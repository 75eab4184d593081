//! Gathers the facts for [the plan](bonfire_client::sweep::plan): the earlier sweeps of each step,
//! and how each of those sweeps differs from its step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bonfire_client::sweep::leftovers;
use bonfire_client::sweep::pipeline::{self, changed_named_file, place_of};
use bonfire_client::sweep::plan::{Edge, Run, Step};
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::step_files::{self, Surroundings, Verdict};
use bonfire_client::{Error, documents, text};
use bonfire_domain::model::step_files::FileRecord;
use bonfire_domain::spec::{Program, Spec};
use bonfire_domain::view::{StepRun, StepRuns, SweepStatus};
use bonfire_store::listing;

use crate::args::PlanArgs;
use crate::output::note;
use crate::sweep::foreground::Foreground;
use crate::sweep::resume::step::{Equal, compare_runs, drops_winner};

/// How long to wait for a sweep that is stopping. After that, the sweep counts as cancelled.
const ENDING_MAX: Duration = Duration::from_secs(120);
const DOUBTS_CHARS_MAX: usize = 400;
const POLL_EVERY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct History {
    pub steps: Vec<Step>,
    pub runs: StepRuns,
    /// The sweeps that have the spec, the uploaded files and the data of their steps, by name.
    pub equal: BTreeMap<String, (Equal, Verdict)>,
}

impl History {
    /// Only what a pipeline needs that runs all steps anew: the files that earlier runs have left.
    pub async fn of_leftovers(front: &Foreground, files: &[SpecFile]) -> Result<History, Error> {
        if !files.iter().any(|file| file.spec.runs_in_place()) {
            return Ok(History::default());
        }
        let runs = pipeline::runs(&front.link, files).await?;
        let steps = files.iter().map(|file| new_step(file, files, &runs));
        Ok(History {
            steps: steps.collect(),
            ..History::default()
        })
    }

    pub async fn read(
        front: &mut Foreground,
        files: &[SpecFile],
        args: &PlanArgs,
    ) -> Result<History, Error> {
        let mut history = History {
            runs: settled_runs(front, files).await?,
            ..History::default()
        };
        for file in files {
            follow_moves(file, &mut history.runs);
        }

        let ancestors = ancestors(files);
        for file in files {
            let name = &file.spec.name;
            let runs = history.runs_of(name).to_vec();
            let mut step = Step {
                predecessors: history.edges(&file.spec, &ancestors),
                is_forced: args.rerun.contains(name),
                is_kept: args.keep.contains(name),
                ..new_step(file, files, &history.runs)
            };

            let compared = compare_runs(front, file, &runs).await;
            let compared = compared.map_err(|failure| failure.context(name))?;
            for (index, (run, compared)) in runs.iter().zip(compared).enumerate() {
                let mut gets_work = false;
                let mut doubt = None;
                let difference = match compared {
                    Err(difference) => Some(difference),
                    Ok(mut equal) => {
                        equal.limits.time_ms = more_search_time(&file.spec, &equal.spec, run);
                        gets_work = !equal.limits.is_empty() || !equal.edits.is_empty();
                        let around = history.surroundings(file, index, &ancestors);
                        let mut verdict = judge_files(front, &equal, run, &around).await?;
                        verdict
                            .doubts
                            .extend(doubts_about_results(file, &equal, run));
                        if run.is_of_file && index > 0 && !runs[0].is_of_file {
                            let newer = &runs[0].sweep;
                            verdict.doubts.push(format!("this folder seems to have had another path, where {newer} has run since"));
                        }
                        gets_work |= !verdict.tasks.is_empty();
                        doubt = (!verdict.doubts.is_empty()).then(|| {
                            text::cut(&verdict.doubts.join("; "), DOUBTS_CHARS_MAX).to_string()
                        });
                        let difference = verdict.change.clone();
                        history.equal.insert(run.sweep.clone(), (equal, verdict));
                        difference.or_else(|| why_over(run, gets_work))
                    }
                };
                step.add_run(Run {
                    sweep: run.sweep.clone(),
                    difference,
                    doubt,
                    has_progress: run.has_progress,
                    is_completed: run.state == SweepStatus::Completed,
                    gets_work,
                    has_started: run.started.is_some(),
                    has_inputs: run.has_inputs,
                    predecessors: run.predecessors.clone(),
                });
            }
            drop_outdated_comparisons(&mut step.runs, &runs);
            history.steps.push(step);
        }
        Ok(history)
    }

    pub fn runs_of(&self, step: &str) -> &[StepRun] {
        self.runs.get(step).map_or(&[], Vec::as_slice)
    }

    fn records_of(&self, step: &str) -> impl Iterator<Item = &FileRecord> {
        self.runs_of(step).iter().flat_map(|run| &run.files)
    }

    fn edges(&self, spec: &Spec, ancestors: &Ancestors<'_>) -> Vec<Edge> {
        let read: BTreeSet<String> = self
            .records_of(&spec.name)
            .flat_map(step_files::read)
            .collect();
        // A predecessor in a copy may also write to a shared disk.
        let shares_files = |from: &str| {
            let writers = ancestors.get(from).into_iter().flatten().copied();
            let records = writers.chain([from]).flat_map(|step| self.records_of(step));
            records
                .flat_map(step_files::written)
                .any(|path| read.contains(&path))
        };

        let after = spec.step.after.iter().map(|from| Edge {
            key: "after".to_owned(),
            from: from.clone(),
            input: None,
            is_only_bytes: false,
        });
        let inputs = spec.step.sources().map(|source| Edge {
            key: source.key(),
            from: source.sweep.to_owned(),
            input: Some(source.name.to_owned()),
            is_only_bytes: !shares_files(source.sweep) && !spec.names_input_trial(),
        });
        after.chain(inputs).collect()
    }

    /// - `index`: the position of the sweep among those of its step.
    fn surroundings(
        &self,
        file: &SpecFile,
        index: usize,
        ancestors: &Ancestors<'_>,
    ) -> Surroundings {
        let name = file.spec.name.as_str();
        let runs = self.runs_of(name);
        let here = file.spec.program.iter().flat_map(|program| &program.here);
        let later = runs[..index].iter().flat_map(|run| &run.files);
        let mut around = Surroundings {
            folder: here.map(|here| here.folder.clone()).next(),
            pipeline: place_of(&file.path).display().to_string(),
            is_completed: runs[index].state == SweepStatus::Completed,
            has_compared_named: file.spec.runs_in_place(),
            winner: runs[index].winner,
            in_env: file
                .spec
                .program
                .iter()
                .flat_map(|program| only_in_env(program))
                .collect(),
            separate_tasks: separate_tasks(&file.spec, &runs[index]),
            overwritten: later.flat_map(step_files::written).collect(),
            ..Surroundings::default()
        };

        for (step, its_ancestors) in ancestors {
            let outputs = self.records_of(step).flat_map(step_files::outputs);
            if *step == name {
                around.own_outputs.extend(outputs);
                continue;
            }
            let outputs: Vec<String> = outputs.collect();
            if its_ancestors.contains(name) {
                around.outputs_of_followers.extend(outputs.clone());
                let written = self.records_of(step).flat_map(step_files::written);
                around.written_by_followers.extend(written);
            }
            around.outputs_of_others.extend(outputs);
            let times = self.runs_of(step).iter().filter_map(|run| {
                Some(run.started?.0..=run.ended.map_or(u64::MAX, |ended| ended.0))
            });
            around.times_of_others.extend(times);
        }
        around
    }
}

/// A step without its predecessors and its earlier sweeps.
fn new_step(file: &SpecFile, files: &[SpecFile], runs: &StepRuns) -> Step {
    let spec = &file.spec;
    let mut sources = files.iter().flat_map(|other| other.spec.step.sources());
    let is_input = sources.any(|source| source.sweep == spec.name);
    let runs = runs.get(&spec.name).map_or(&[][..], Vec::as_slice);
    Step {
        name: spec.name.clone(),
        runs_in_place: spec.runs_in_place(),
        runs_in_copy: spec.program.is_some() && !spec.runs_in_place(),
        leftovers: leftovers::find(spec, runs, is_input),
        ..Step::default()
    }
}

fn only_in_env(program: &Program) -> BTreeSet<String> {
    &listing::paths_in_env(program) - &listing::named_paths(program, &program.command)
}

/// The tasks of a completed array. A task with checkpoints would only load them.
fn separate_tasks(spec: &Spec, run: &StepRun) -> BTreeSet<u32> {
    let is_array = spec.search.is_some() && !spec.has_objective();
    if !is_array || run.state != SweepStatus::Completed {
        return BTreeSet::new();
    }
    let outputs = run.files.iter().flat_map(|record| &record.outputs);
    let without_checkpoints = outputs.filter(|(_, outputs)| outputs.checkpoints.is_empty());
    without_checkpoints.map(|(number, _)| *number).collect()
}

/// Lets the completed sweeps of a step in place count as sweeps of the step's present folder, if
/// the project was moved there. Otherwise the step would run again over its own results.
fn follow_moves(file: &SpecFile, runs: &mut StepRuns) {
    let Some(runs) = runs.get_mut(&file.spec.name) else {
        return;
    };
    let here = file
        .spec
        .program
        .as_ref()
        .and_then(|program| program.here.as_ref());
    let has_own_runs = runs.iter().any(|run| run.is_of_file);

    runs.retain_mut(|run| {
        if let Some(here) = here
            && run.state == SweepStatus::Completed
            && let Some((record, old)) = run.files.as_ref().zip(run.folder.as_ref())
            && let Some(record) = step_files::follow_move(record, old, &here.folder)
        {
            run.files = Some(record);
            run.folder = Some(here.folder.clone());
            return true;
        }
        // Beside the step's own sweeps, this sweep belongs to another project.
        run.is_of_file || !has_own_runs
    });
}

/// The cases in which a sweep has results that a fresh run would not give.
fn doubts_about_results(file: &SpecFile, equal: &Equal, run: &StepRun) -> Vec<String> {
    let mut doubts = Vec::new();
    if run.has_results_of_old_program {
        doubts
            .push("some trials have completed with the program from before sweep retry".to_owned());
    }
    if !equal.edits.is_empty() && drops_winner(&file.spec, run) {
        doubts.push("its best trial lies outside the new ranges".to_owned());
    }
    doubts
}

/// For each step, the steps of the file that come before it.
type Ancestors<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

fn ancestors(files: &[SpecFile]) -> Ancestors<'_> {
    let mut all = Ancestors::new();
    for file in files {
        let mut own = BTreeSet::new();
        for (_, predecessor) in file.spec.step.predecessors() {
            if let Some(earlier) = all.get(predecessor) {
                own.extend(earlier);
                own.insert(predecessor);
            }
        }
        all.insert(&file.spec.name, own);
    }
    all
}

/// Waits for sweeps that are stopping, because those may then continue from their checkpoints.
async fn settled_runs(front: &mut Foreground, files: &[SpecFile]) -> Result<StepRuns, Error> {
    let began = Instant::now();
    let mut is_noted = false;
    loop {
        let runs = pipeline::runs(&front.link, files).await?;
        let mut newest = runs.values().filter_map(|runs| runs.first());
        let Some(ending) = newest.find(|run| run.is_ending) else {
            return Ok(runs);
        };
        if began.elapsed() > ENDING_MAX || front.needs_workers().await? {
            return Ok(runs);
        }
        if !std::mem::replace(&mut is_noted, true) {
            note(&format!("waiting for {}, which is ending", ending.sweep));
        }
        tokio::select! {
            () = front.signals.next() => return Err(Error::failed("stopped before anything was changed")),
            () = tokio::time::sleep(POLL_EVERY) => {}
        }
    }
}

/// The file's `search.limit.time`, if the search has used up its time, and the file gives it more.
fn more_search_time(file: &Spec, stored: &Spec, run: &StepRun) -> Option<Option<u64>> {
    let time_ms = |spec: &Spec| Some(spec.search.as_ref()?.limit.time?.0);
    let is_used_up = |spec: &Spec| time_ms(spec).is_some_and(|limit| limit <= run.used_ms);
    let has_ended = !run.state.is_open();
    (has_ended && is_used_up(stored) && !is_used_up(file)).then(|| time_ms(file))
}

/// A sweep that waits to compare its inputs must not keep a candidate that differs by now. Such a
/// sweep has no results, and is simply replaced.
fn drop_outdated_comparisons(runs: &mut Vec<Run>, facts: &[StepRun]) {
    let is_equal = |run: &&Run| run.difference.is_none() && !run.gets_work;
    let equal: BTreeSet<String> = runs
        .iter()
        .filter(is_equal)
        .map(|run| run.sweep.clone())
        .collect();
    let mut facts = facts.iter();
    runs.retain(|run| {
        let candidates = facts.next().map_or(&[][..], |facts| &facts.candidates);
        candidates.is_empty()
            || candidates
                .iter()
                .chain([&run.sweep])
                .all(|one| equal.contains(one))
    });
}

/// Why a sweep that equals its step can neither stay nor continue.
fn why_over(run: &StepRun, gets_work: bool) -> Option<String> {
    let is_cancelled = run.state == SweepStatus::Cancelled;
    let why = if run.is_ending || (is_cancelled && !run.has_progress) {
        "was cancelled"
    } else if run.is_overwritten {
        "is not its newest run in this folder"
    } else if run.state == SweepStatus::Failed && !run.has_stopped_trials && !gets_work {
        "has failed, and has no trial to retry"
    } else {
        return None;
    };
    Some(format!("{} {why}", run.sweep))
}

/// Compares the files that a sweep has found outside its private folder.
async fn judge_files(
    front: &Foreground,
    equal: &Equal,
    run: &StepRun,
    around: &Surroundings,
) -> Result<Verdict, Error> {
    let (Some(program), Some(started)) = (&equal.spec.program, run.started) else {
        return Ok(Verdict::default());
    };

    let mut verdict = Verdict::default();
    if let Some(record) = &run.files {
        let disk = step_files::look(program, record, started, around);
        verdict = step_files::judge(record, &disk, around);
    } else if run.state.is_open() {
        // Without a record, the outputs of a running step would count as changes.
        return Ok(verdict);
    } else {
        let changed = changed_named_file(&front.link.fleet, &equal.row, &equal.spec).await?;
        verdict.change = changed.map(|name| format!("{name} has changed"));
    }
    let ran = started..=run.ended.unwrap_or_else(documents::now);
    let unrecorded = step_files::unrecorded(program, run.files.as_ref(), ran, around);
    verdict.doubts.extend(unrecorded);
    Ok(verdict)
}
