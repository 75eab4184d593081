//! Gathers the facts for [the plan](super::plan): the earlier sweeps of each step, and how the
//! files that each of those sweeps has read and written differ by now.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::model::step_files::{FileRecord, LISTED_MAX, path_in};
use bonfire_domain::spec::{Limits, Program, Spec};
use bonfire_domain::view::{StepRun, StepRuns, SweepRow, SweepStatus};
use bonfire_proto::client::Fleet;
use bonfire_store::listing;

use super::leftovers;
use super::pipeline::{changed_named_file, place_of};
use super::plan::{Edge, Run, Step};
use super::spec_file::SpecFile;
use super::step_files::unrecorded::{self, Sources};
use super::step_files::{self, Surroundings, Verdict};
use crate::{Error, documents, text};

const DOUBTS_CHARS_MAX: usize = 400;

/// A sweep that has the spec and the data of its step.
pub struct Equal {
    pub row: SweepRow,
    pub spec: Spec,
    /// More trials or epochs.
    pub limits: Limits,
    /// Other ranges.
    pub edits: Vec<(String, String)>,
}

/// How an earlier sweep compares with the spec, the uploaded files and the data of its step.
pub enum Comparison {
    Equal(Box<Equal>),
    Differs {
        why: String,
        gets_work: bool,
    },
    /// The sweep is no candidate, and only tells what was written in its folder.
    Skipped,
}

pub struct History {
    pub steps: Vec<Step>,
    pub runs: StepRuns,
    /// By the names of the sweeps.
    pub equal: BTreeMap<String, (Equal, Verdict)>,
    ancestors: Ancestors,
    /// The code and the settings of each folder in which a step runs.
    projects: BTreeMap<String, Vec<String>>,
}

impl History {
    /// The steps without their earlier sweeps, which is all that a command without `--resume`
    /// needs.
    ///
    /// - `rerun`, `keep`: the steps that these flags name.
    pub fn new(
        files: &[SpecFile],
        mut runs: StepRuns,
        rerun: &[String],
        keep: &[String],
    ) -> History {
        for file in files.iter().filter(|file| file.spec.step.file.is_some()) {
            follow_moves(file, &mut runs);
        }
        let sources = files.iter().flat_map(|file| file.spec.step.sources());
        let inputs: BTreeSet<&str> = sources.map(|source| source.sweep).collect();

        let new_step = |file: &SpecFile| {
            let spec = &file.spec;
            let is_kept = keep.iter().any(|name| file.has_name(name));
            let mut leftovers = leftovers::find(spec, &runs, inputs.contains(spec.name.as_str()));
            if is_kept && leftovers.may_be_wanted {
                leftovers.is_wanted = !std::mem::take(&mut leftovers.checkpoints).is_empty();
            }
            Step {
                name: spec.name.clone(),
                is_single: spec.step.file.is_none(),
                is_forced: rerun.iter().any(|name| file.has_name(name)),
                is_kept,
                runs_in_place: spec.runs_in_place(),
                runs_in_copy: spec.program.is_some() && !spec.runs_in_place(),
                leftovers,
                ..Step::default()
            }
        };
        History {
            steps: files.iter().map(new_step).collect(),
            runs,
            equal: BTreeMap::new(),
            ancestors: ancestors(files),
            projects: BTreeMap::new(),
        }
    }

    /// Gives the step at `position` its earlier sweeps.
    ///
    /// - `compared`: one entry for each of [`History::runs_of`].
    ///
    /// # Errors
    /// The fleet does not answer, or the files of the step cannot be listed.
    pub async fn add_runs(
        &mut self,
        fleet: &Fleet,
        position: usize,
        file: &SpecFile,
        compared: Vec<Comparison>,
    ) -> Result<(), Error> {
        self.steps[position].predecessors = self.edges(&file.spec);
        let runs = self.runs_of(&file.spec.name).to_vec();
        let mut sources = Sources::new();
        if compared
            .iter()
            .any(|one| matches!(one, Comparison::Equal(_)))
        {
            sources = unrecorded::sources(file, |folder| self.project(folder))?;
        }

        for (index, (facts, compared)) in runs.iter().zip(compared).enumerate() {
            let mut run = Run {
                sweep: facts.sweep.clone(),
                has_progress: facts.has_progress,
                is_completed: facts.state == SweepStatus::Completed,
                has_started: facts.started.is_some(),
                has_inputs: facts.has_inputs,
                predecessors: facts.predecessors.clone(),
                ..Run::default()
            };
            match compared {
                Comparison::Skipped => continue,
                Comparison::Differs { why, gets_work } => {
                    run.difference = Some(why);
                    run.gets_work = gets_work;
                }
                Comparison::Equal(mut equal) => {
                    let around = self.surroundings(file, index);
                    let mut verdict = judge_files(fleet, &equal, facts, &sources, &around).await?;
                    verdict
                        .doubts
                        .extend(doubts_about_results(file, &equal, &runs, index));
                    if file.spec.step.file.is_some() {
                        equal.limits.time_ms = more_search_time(&file.spec, &equal.spec, facts);
                    }
                    add_verdict(&mut run, file, facts, &equal, &verdict);
                    self.equal.insert(run.sweep.clone(), (*equal, verdict));
                }
            }
            self.steps[position].add_run(run);
        }
        drop_outdated_comparisons(&mut self.steps[position].runs, &runs);
        Ok(())
    }

    /// A folder is listed once, however many steps run there.
    fn project(&mut self, folder: &str) -> Vec<String> {
        let paths = self
            .projects
            .entry(folder.to_owned())
            .or_insert_with(|| files_of_project(folder));
        paths.clone()
    }

    pub fn runs_of(&self, step: &str) -> &[StepRun] {
        self.runs.get(step).map_or(&[], Vec::as_slice)
    }

    fn records_of(&self, step: &str) -> impl Iterator<Item = &FileRecord> {
        self.runs_of(step).iter().flat_map(|run| &run.files)
    }

    fn edges(&self, spec: &Spec) -> Vec<Edge> {
        let read: BTreeSet<String> = self
            .records_of(&spec.name)
            .flat_map(step_files::read)
            .collect();
        // A predecessor in a copy may also write to a shared disk.
        let shares_files = |from: &str| {
            let writers = self
                .ancestors
                .get(from)
                .into_iter()
                .flatten()
                .map(String::as_str);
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
            is_only_bytes: spec.step.file.is_some()
                && !shares_files(source.sweep)
                && !spec.names_input_trial(),
        });
        after.chain(inputs).collect()
    }

    /// - `index`: the position of the sweep among those of its step.
    fn surroundings(&self, file: &SpecFile, index: usize) -> Surroundings {
        let name = file.spec.name.as_str();
        let runs = self.runs_of(name);
        let here = file.spec.program.iter().flat_map(|program| &program.here);
        let later = runs[..index].iter().flat_map(|run| &run.files);
        let mut around = Surroundings {
            folder: here.map(|here| here.folder.clone()).next(),
            pipeline: place_of(&file.path).display().to_string(),
            is_completed: runs[index].state == SweepStatus::Completed,
            has_compared_named: file.spec.step.file.is_some()
                && file.spec.runs_in_place()
                && !runs[index].state.is_open(),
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

        for (step, its_ancestors) in &self.ancestors {
            let outputs = self.records_of(step).flat_map(step_files::outputs);
            if step == name {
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

fn add_verdict(run: &mut Run, file: &SpecFile, facts: &StepRun, equal: &Equal, verdict: &Verdict) {
    run.gets_work =
        !equal.limits.is_empty() || !equal.edits.is_empty() || !verdict.tasks.is_empty();
    run.difference.clone_from(&verdict.change);
    // A single sweep that is over is only shown.
    if run.difference.is_none() && file.spec.step.file.is_some() {
        run.difference = why_over(facts, run.gets_work);
    }
    if !verdict.doubts.is_empty() {
        run.doubt = Some(text::cut(&verdict.doubts.join("; "), DOUBTS_CHARS_MAX).to_string());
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
    let has_own_runs = runs.iter().any(|run| run.is_of_file);

    runs.retain_mut(|run| {
        if let Some(here) = file.spec.here()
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
fn doubts_about_results(
    file: &SpecFile,
    equal: &Equal,
    runs: &[StepRun],
    index: usize,
) -> Vec<String> {
    let run = &runs[index];
    let mut doubts = Vec::new();
    if run.has_results_of_old_program {
        doubts
            .push("some trials have completed with the program from before sweep retry".to_owned());
    }
    // For a single sweep, other ranges are an edit, which leaves its trials in the ranking.
    if file.spec.step.file.is_some() && !equal.edits.is_empty() && drops_winner(&file.spec, run) {
        doubts.push("its best trial lies outside the new ranges".to_owned());
    }
    if run.is_of_file && !runs[0].is_of_file {
        let newer = &runs[0].sweep;
        doubts.push(format!(
            "this folder seems to have had another path, where {newer} has run since"
        ));
    }
    doubts
}

/// Whether a search has found its best trial outside the ranges that `spec` has.
pub fn drops_winner(spec: &Spec, run: &StepRun) -> bool {
    let both = spec.search.as_ref().zip(run.winner_parameters.as_ref());
    both.is_some_and(|(search, winner)| !search.space.contains(winner))
}

/// For each step, the steps of the file that come before it.
type Ancestors = BTreeMap<String, BTreeSet<String>>;

fn ancestors(files: &[SpecFile]) -> Ancestors {
    let mut all = Ancestors::new();
    for file in files {
        let mut own = BTreeSet::new();
        for (_, predecessor) in file.spec.step.predecessors() {
            if let Some(earlier) = all.get(predecessor) {
                own.extend(earlier.iter().cloned());
                own.insert(predecessor.to_owned());
            }
        }
        all.insert(file.spec.name.clone(), own);
    }
    all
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
    runs.retain(|run| {
        let own = facts.iter().find(|facts| facts.sweep == run.sweep);
        let candidates = own.map_or(&[][..], |facts| &facts.candidates);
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
    fleet: &Fleet,
    equal: &Equal,
    run: &StepRun,
    sources: &Sources,
    around: &Surroundings,
) -> Result<Verdict, Error> {
    let (Some(program), Some(started)) = (&equal.spec.program, run.started) else {
        return Ok(Verdict::default());
    };

    let mut verdict = Verdict::default();
    if let Some(record) = &run.files {
        let disk = step_files::look(program, record, started, around);
        verdict = step_files::judge(record, &disk, around);
    } else if around.has_compared_named {
        let changed = changed_named_file(fleet, &equal.row, &equal.spec).await?;
        verdict.change = changed.map(|name| format!("{name} has changed"));
    }

    let ran = started..=run.idle_since.unwrap_or_else(documents::now);
    verdict.doubts.extend(unrecorded::files(
        program,
        sources,
        run.files.as_ref(),
        ran,
        around,
    ));
    verdict.doubts.extend(unrecorded::variables(
        program,
        sources,
        &run.changed_variables,
    ));
    Ok(verdict)
}

/// The paths of the code and the settings in a folder.
pub(super) fn files_of_project(folder: &str) -> Vec<String> {
    let names = listing::names_in_project(folder)
        .into_iter()
        .take(LISTED_MAX);
    names.map(|name| path_in(folder, &name)).collect()
}
