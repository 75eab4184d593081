//! `--resume`, `--rerun` and `--dry-run`: makes the plan of a pipeline, shows a plan, and turns it
//! into one request.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_client::sweep::history::History;
use bonfire_client::sweep::inputs::content;
use bonfire_client::sweep::leftovers::MovedAside;
use bonfire_client::sweep::pipeline;
use bonfire_client::sweep::plan::{Decision, Need, Plan, Step, needs, plan};
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, text};
use bonfire_domain::cluster::TrialState;
use bonfire_domain::cluster::input_folder::InputQuery;
use bonfire_domain::model::step_settings::{self, MEMORY};
use bonfire_domain::spec::nearest;
use bonfire_domain::view::{StepRun, StepRuns};
use bonfire_proto::bodies::{ContinuedStep, ResumeBody, StepBody};
use itertools::Itertools;
use serde::Serialize;

use crate::args::PlanArgs;
use crate::output::{note, warn};
use crate::sweep::foreground::Foreground;
use crate::sweep::resume::step::compare_runs;

const TASKS_SHOWN_MAX: usize = 5;
/// How long to wait for a sweep that is stopping. After that, the sweep counts as cancelled.
const ENDING_MAX: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(200);

pub struct Resumption {
    history: History,
    plan: Plan,
}

/// An entry of what `--dry-run` prints.
#[derive(Serialize)]
pub struct PlannedStep {
    step: String,
    /// `stays`, `continues`, `runs`, `runs_if_inputs_differ` or `refuses`.
    action: &'static str,
    /// The sweep that stays or continues, or that stays if the inputs are equal.
    sweep: Option<String>,
    reason: Option<String>,
    /// The sweeps that have not ended, and that are cancelled.
    cancels: Vec<String>,
    /// Why it is not known whether the results are up to date.
    doubts: Vec<String>,
    /// The line for people.
    #[serde(skip)]
    pub text: String,
}

/// # Errors
/// `--rerun` or `--keep` names something else than a step, or both name the same step.
pub fn check_forced(args: &PlanArgs, files: &[SpecFile]) -> Result<(), Error> {
    if let Some(step) = args.keep.iter().find(|step| args.rerun.contains(step)) {
        return Err(
            Error::invalid(format!("--rerun and --keep both name {step}"))
                .hint("remove one of the two"),
        );
    }

    let steps = || files.iter().map(|file| file.spec.name.as_str());
    let forced = args.rerun.iter().map(|name| ("--rerun", name));
    let mut named = forced.chain(args.keep.iter().map(|name| ("--keep", name)));
    let Some((flag, unknown)) =
        named.find(|(_, name)| files.iter().all(|file| !file.has_name(name)))
    else {
        return Ok(());
    };
    let hint = match nearest(unknown, steps()) {
        Some(step) => format!("did you mean {step}?"),
        None => format!("its steps are {}", steps().join(", ")),
    };
    let path = files[0].path.display();
    Err(Error::invalid(format!("{flag} {unknown}: {path} has no such step")).hint(hint))
}

impl Resumption {
    /// The plan of a command without `--resume`: it runs all steps, and leaves earlier sweeps
    /// alone.
    pub fn fresh(mut history: History) -> Resumption {
        history.runs.clear();
        let runs = |step: &Step| {
            let why = "the command has no --resume".to_owned();
            (step.name.clone(), Decision::Runs { why })
        };
        let plan = history.steps.iter().map(runs).collect();
        Resumption { history, plan }
    }

    pub fn planned(history: History) -> Resumption {
        let plan = plan(&history.steps);
        Resumption { history, plan }
    }

    pub async fn of(
        front: &mut Foreground,
        files: &[SpecFile],
        args: &PlanArgs,
    ) -> Result<Resumption, Error> {
        if !args.resumes() {
            let mut runs = StepRuns::new();
            if files.iter().any(|file| file.spec.runs_in_place()) {
                runs = pipeline::runs(&front.link, files, None).await?;
            }
            return Ok(Resumption::fresh(History::new(files, runs, &[], &[])));
        }

        let runs = settled_runs(front, files).await?;
        let mut history = History::new(files, runs, &args.rerun, &args.keep);
        for (position, file) in files.iter().enumerate() {
            let name = &file.spec.name;
            let compared = compare_runs(front, file, history.runs_of(name)).await;
            let compared = compared.map_err(|failure| failure.context(name))?;
            history
                .add_runs(&front.link.fleet, position, file, compared)
                .await?;
        }

        // Each round takes one sweep out of the plan, whose step then may have needs of its own.
        let mut whole = BTreeSet::new();
        loop {
            let mut resumption = Resumption::planned(history);
            let lost = resumption.lost_in_fleet(front, files, &mut whole).await?;
            let Some((sweep, why)) = lost else {
                return Ok(resumption);
            };

            let steps = resumption.history.steps.iter_mut();
            for run in steps.flat_map(|step| &mut step.runs) {
                if run.sweep == sweep {
                    run.difference = Some(why.clone());
                }
            }
            history = resumption.history;
        }
    }

    /// A sweep whose stored results a step needs, and why those results are not whole.
    ///
    /// - `whole`: the needs that are known to be met.
    async fn lost_in_fleet(
        &self,
        front: &Foreground,
        files: &[SpecFile],
        whole: &mut BTreeSet<Need>,
    ) -> Result<Option<(String, String)>, Error> {
        for need in needs(&self.history.steps, &self.plan) {
            let follower = files.iter().find(|file| file.spec.name == need.follower);
            let query = follower.and_then(|file| {
                let mut sources = file.spec.step.sources();
                let source = sources.find(|source| source.name == need.input)?;
                Some(InputQuery::offered(&need.sweep, &file.spec, source))
            });
            let Some(query) = query else {
                continue;
            };
            if !whole.insert(need.clone()) {
                continue;
            }
            if let Some(missing) = content(&front.link, &query).await?.missing {
                // The start and the end of the text are meant for a step that waits.
                let missing = missing.split(';').next().unwrap_or_default();
                let missing = missing.rsplit("is incomplete: ").next().unwrap_or_default();
                let why = format!("{} needs its results, but {missing}", need.follower);
                return Ok(Some((need.sweep, why)));
            }
        }
        Ok(None)
    }

    fn refusal(&self, name: &str) -> Option<String> {
        let step = self.history.steps.iter().find(|step| step.name == name)?;
        step.refusal(&self.plan[name])
    }

    /// # Errors
    /// The user must decide about some steps.
    pub fn check(&self) -> Result<(), Error> {
        let steps = self.history.steps.iter();
        let refusals: Vec<String> = steps.filter_map(|step| self.refusal(&step.name)).collect();
        if refusals.is_empty() {
            return Ok(());
        }
        let lines = refusals.iter().map(|line| text::visible(line)).join("\n");
        let text = format!("nothing was started or changed:\n{lines}");
        Err(Error::invalid(text))
    }

    /// Moves the files away that the new runs in place could take for their own. Also returns a
    /// note for each such step.
    ///
    /// # Errors
    /// A file cannot be moved.
    pub fn move_leftovers(&self, files: &[SpecFile]) -> Result<(MovedAside, Vec<String>), Error> {
        let mut moved = MovedAside::default();
        let mut notes = Vec::new();
        for (step, file) in self.history.steps.iter().zip(files) {
            let leftovers = &step.leftovers;
            let names: BTreeSet<&String> = leftovers
                .checkpoints
                .iter()
                .chain(&leftovers.shards)
                .collect();
            if let Some(here) = file.spec.here()
                && matches!(self.decision(file), Decision::Runs { .. })
                && !names.is_empty()
            {
                let name = &step.name;
                let folder = moved
                    .add(Path::new(&here.folder), name, &names)
                    .map_err(|error| {
                        Error::failed(format!(
                            "cannot move the old files of {name} aside: {error}"
                        ))
                    })?;
                let count = text::count(names.len() as u64, "old file");
                notes.push(format!("{} now has {count} of {name}", folder.display()));
            }
        }
        Ok((moved, notes))
    }

    pub fn decision(&self, file: &SpecFile) -> &Decision {
        &self.plan[&file.spec.name]
    }

    /// The sweeps that stay or continue, by the names of their steps.
    pub fn names(&self) -> BTreeMap<String, String> {
        let kept = self.plan.iter().filter(|(_, one)| !one.needs_new_sweep());
        kept.map(|(step, one)| (step.clone(), one.sweeps().concat()))
            .collect()
    }

    /// All earlier sweeps that the plan still uses, or may use.
    pub fn sweeps(&self) -> impl Iterator<Item = &String> {
        let steps = self.plan.iter();
        steps.flat_map(|(step, one)| one.sweeps().iter().chain(self.earlier_candidates(step)))
    }

    /// The sweeps that a continued sweep of the step may still keep in its place.
    fn earlier_candidates(&self, step: &str) -> impl Iterator<Item = &String> {
        let continued = self.plan.get(step).map_or(&[][..], Decision::sweeps);
        let runs = self.history.runs_of(step).iter();
        runs.filter(|run| continued.contains(&run.sweep))
            .flat_map(|run| &run.candidates)
    }

    /// The sweeps of a step that may still run, and that the plan does not want.
    fn replaced(&self, step: &str) -> impl Iterator<Item = &StepRun> {
        let decision = self.plan.get(step);
        let is_unwanted = move |run: &&StepRun| match decision {
            Some(decision) => {
                let mut wanted = decision
                    .sweeps()
                    .iter()
                    .chain(self.earlier_candidates(step));
                wanted.all(|sweep| *sweep != run.sweep)
            }
            // The step has left the file. If it has started, its user may still want the results.
            None => run.started.is_none(),
        };
        let runs = self.history.runs_of(step).iter();
        runs.filter(|run| run.is_of_file && run.may_still_run)
            .filter(is_unwanted)
    }

    fn all_replaced(&self) -> impl Iterator<Item = &StepRun> {
        let steps = self.history.runs.keys();
        steps.flat_map(|step| self.replaced(step))
    }

    /// The request for all but the new sweeps.
    pub fn request(&self, files: &[SpecFile]) -> ResumeBody {
        let open = self.all_replaced().filter(|run| run.state.is_open());
        let mut body = ResumeBody {
            continued: files
                .iter()
                .filter_map(|file| self.continued(file))
                .collect(),
            cancelled: open.map(|run| run.sweep.clone()).collect(),
            ..ResumeBody::default()
        };

        let runs = || self.history.steps.iter().flat_map(|step| &step.runs);
        let gets_work = |sweep: &String| runs().any(|run| run.sweep == *sweep && run.gets_work);
        for file in files {
            let decision = self.decision(file);
            // A sweep that starts after all may do the work of its successor. In place, it also
            // overwrites the results of a sweep that the plan keeps.
            let waiting = self
                .replaced(&file.spec.name)
                .filter(|run| run.started.is_none());
            body.not_started
                .extend(waiting.map(|run| run.sweep.clone()));

            if let Decision::Continues(sweep) = decision
                && let Some(run) = self.run(file, sweep)
                && run.predecessors.iter().any(|(_, other)| gets_work(other))
            {
                body.without_inputs.push(sweep.clone());
            }
        }
        body
    }

    /// Adds to the request for a new sweep what the sweep replaces.
    pub fn complete(&self, file: &SpecFile, body: &mut StepBody) {
        // In place, the old sweeps of other steps use the same folder.
        let replaced: Vec<&StepRun> = if file.spec.runs_in_place() {
            self.all_replaced().collect()
        } else {
            self.replaced(&file.spec.name).collect()
        };
        body.replaced = replaced.iter().map(|run| run.sweep.clone()).collect();
        body.candidates = self.decision(file).sweeps().to_vec();
    }

    /// The request that continues the sweep of a step, if the plan says so.
    fn continued(&self, file: &SpecFile) -> Option<ContinuedStep> {
        let Decision::Continues(sweep) = self.decision(file) else {
            return None;
        };
        let run = self.run(file, sweep)?;
        let (equal, _) = self.history.equal.get(sweep)?;
        let mut submitted = step_settings::submitted(&file.spec);
        let mut steering = step_settings::changed_steering(&run.submitted, &submitted);

        // For a step of version 0.5.0, any other value may be one that an operator has set.
        if run.submitted.is_empty() {
            let written = file.written()?;
            let is_lower = file.spec.limits.time < equal.spec.limits.time;
            steering.retain(|key| written.contains(key) && !(key == "limits.time" && is_lower));
        }

        let has_other_memory = steering.iter().any(|key| key == MEMORY)
            && file.spec.resources.memory != equal.spec.resources.memory;
        if has_other_memory && equal.row.count(TrialState::Running) > 0 {
            warn(&format!(
                "{sweep} keeps its {MEMORY} while it runs; to change that now, pause the sweep and resume the pipeline"
            ));
            steering.retain(|key| key != MEMORY);
            submitted.extend(
                run.submitted
                    .get_key_value(MEMORY)
                    .map(|(key, old)| (key.clone(), old.clone())),
            );
        }

        Some(ContinuedStep {
            sweep: sweep.clone(),
            spec: file.spec.canonical(),
            steering,
            limits: equal.limits,
            edits: equal.edits.clone(),
            submitted,
            redone: self.redone_tasks(sweep),
        })
    }

    /// The completed tasks of an array that run again.
    pub fn redone_tasks(&self, sweep: &str) -> Vec<u32> {
        let verdict = self.history.equal.get(sweep).map(|(_, verdict)| verdict);
        verdict
            .into_iter()
            .flat_map(|verdict| verdict.tasks.keys().copied())
            .collect()
    }

    fn run(&self, file: &SpecFile, sweep: &str) -> Option<&StepRun> {
        let mut runs = self.history.runs_of(&file.spec.name).iter();
        runs.find(|run| run.sweep == sweep)
    }

    pub fn describe(&self, file: &SpecFile) -> PlannedStep {
        let step = &file.spec.name;
        let decision = self.decision(file);
        let sweep = decision.sweeps().first();
        let compared = sweep.and_then(|sweep| self.history.equal.get(sweep));
        let refusal = self.refusal(step);
        let (action, reason, mut line) = match decision {
            _ if refusal.is_some() => (
                "refuses",
                refusal.as_ref(),
                refusal.clone().unwrap_or_default(),
            ),
            Decision::Stays(sweep) => ("stays", None, format!("{sweep} is unchanged")),
            Decision::Continues(sweep) => {
                let mut line = format!("{sweep} continues");
                if self.run(file, sweep).is_some_and(|run| run.starts_over) {
                    line += "; a trial without a checkpoint begins again in your folder";
                }
                let tasks = compared.iter().flat_map(|(_, verdict)| &verdict.tasks);
                for (number, why) in tasks.take(TASKS_SHOWN_MAX) {
                    line += &format!("; task {number} runs again: {why}");
                }
                ("continues", None, line)
            }
            Decision::RunsIfInputsDiffer { why, .. } => {
                let line = format!("{step} runs only if its inputs differ: {why}");
                ("runs_if_inputs_differ", Some(why), line)
            }
            Decision::Runs { why } => ("runs", Some(why), format!("{step} runs anew: {why}")),
        };

        let open = self.replaced(step).filter(|run| run.state.is_open());
        let cancels: Vec<String> = open.map(|run| run.sweep.clone()).collect();
        if !cancels.is_empty() {
            line += &format!("; this cancels {}", cancels.join(", "));
        }
        let doubts = compared
            .map(|(_, verdict)| verdict.doubts.clone())
            .unwrap_or_default();
        if let (Some(sweep), Decision::Stays(_), None, [doubt, ..]) =
            (sweep, decision, &refusal, &doubts[..])
        {
            line = format!("{sweep} is kept, although {doubt}");
        }

        PlannedStep {
            step: step.clone(),
            action,
            sweep: sweep.cloned(),
            reason: reason.cloned(),
            cancels,
            doubts,
            text: text::visible(&line),
        }
    }

    /// Says what becomes of the open sweeps of steps that have left the file.
    pub fn note_removed_steps(&self) {
        let runs = self.history.runs.iter();
        let removed = runs.filter(|(step, _)| !self.plan.contains_key(*step));
        for run in removed.flat_map(|(_, runs)| runs) {
            let sweep = &run.sweep;
            if run.started.is_some() {
                warn(&format!(
                    "{sweep} is no longer in the file, but has not ended; to stop it: bonfire sweep cancel {sweep}"
                ));
            } else {
                note(&format!(
                    "{sweep} is no longer in the file; this cancels it"
                ));
            }
        }
    }
}

/// Waits for sweeps that are stopping, because those may then continue from their checkpoints.
async fn settled_runs(front: &mut Foreground, files: &[SpecFile]) -> Result<StepRuns, Error> {
    let began = Instant::now();
    let mut is_noted = false;
    loop {
        let runs = pipeline::runs(&front.link, files, None).await?;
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
