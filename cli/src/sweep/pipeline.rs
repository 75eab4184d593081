//! `run`, `sweep submit` and `validate` for a file with several specs.

mod report;
pub(super) mod resume;

use std::time::Duration;

use bonfire_client::sweep::history::History;
use bonfire_client::sweep::own;
use bonfire_client::sweep::pipeline::{self, as_step, find_predecessors};
use bonfire_client::sweep::plan::Decision;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Conflict, Error, ErrorKind, documents};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::{
    RelatedSweep, StepDocument, StepRuns, SweepDocument, SweepRow, SweepStatus,
};
use serde_json::json;

use self::report::{read_steps, report};
use self::resume::{PlannedStep, Resumption};
use crate::args::{Global, LocalArgs, PlanArgs, Run, Submit};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::message::{MessageKind, tell};
use crate::output::table;
use crate::output::{hint, is_json_lines, note, print_result};
use crate::sweep::foreground::{EndReason, Ending, Foreground, Interrupt};
use crate::sweep::resume::single::SinglePlan;
use crate::sweep::run::with_resume;
use crate::sweep::{spec, validate};

/// How often to ask whether a step has to run.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Runs all steps. The exit code is 0 if all have completed.
pub(super) async fn run(global: &Global, args: &Run, files: Vec<SpecFile>) -> Outcome {
    if args.console.has_input() {
        return Err(Error::invalid(
            "-i and -t are for one command, and not for a pipeline",
        ));
    }

    check(&files)?;
    Foreground::with_pools(
        global,
        IfMissing::Create,
        args.local,
        args.pool.as_deref(),
        args.store.as_deref(),
        async |front| run_in(front, args, files).await,
    )
    .await
}

pub(super) async fn run_in(
    front: &mut Foreground,
    args: &Run,
    mut files: Vec<SpecFile>,
) -> Outcome {
    let (plan, mut names) = plan_and_create(front, &args.plan, &mut files, true).await?;
    front.kept.extend_from_slice(&names);

    let stays = |file: &SpecFile| matches!(plan.decision(file), Decision::Stays(_));
    let steps = names.iter_mut().zip(&files);
    let open = steps.filter(|(_, file)| !stays(file)).map(|(name, _)| name);
    follow(front, open.collect()).await?;
    let again = args
        .work
        .spec()
        .map(|spec| with_resume(args, &spec, front.link.flags()));
    let variants = names
        .iter()
        .zip(&files)
        .filter(|(_, file)| file.variant().is_some() && file.spec.has_objective());
    let variants: Vec<String> = variants.map(|(name, _)| name.clone()).collect();
    report(front, &names, &variants, again.unwrap_or_default()).await
}

/// Whether the specs of a command are treated as steps.
pub fn are_steps(files: &[SpecFile]) -> bool {
    files.iter().any(|file| file.spec.step.file.is_some())
}

/// The only spec of a file as a step, if its last sweep was a step of a pipeline in that file.
pub(super) async fn last_step_left(
    front: &Foreground,
    file: &SpecFile,
) -> Result<Option<Vec<SpecFile>>, Error> {
    let is_namesake = |row: &SweepRow| {
        let name = row.sweep.rsplit_once('-');
        name.is_some_and(|(name, _)| name == file.spec.name)
    };
    let rows = own::sweeps(&front.link.fleet).await?;
    let Some(last) = rows.into_iter().rfind(is_namesake) else {
        return Ok(None);
    };
    let step = as_step(file.clone());
    let stored = documents::spec(&front.link.fleet, &last.sweep).await;
    let is_step = stored.is_ok_and(|stored| stored.step.file == step.spec.step.file);
    Ok(is_step.then(|| vec![step]))
}

/// Submits all steps, and prints their names.
pub(super) async fn submit(global: &Global, args: &Submit, files: Vec<SpecFile>) -> Outcome {
    check(&files)?;
    let work = async |front: &mut Foreground| submit_in(front, &args.plan, files).await;
    Foreground::with(global, IfMissing::Create, args.local, work).await
}

pub(super) async fn submit_in(
    front: &mut Foreground,
    args: &PlanArgs,
    mut files: Vec<SpecFile>,
) -> Outcome {
    let (_, names) = plan_and_create(front, args, &mut files, false).await?;
    if front.needs_workers().await? {
        hint(&format!(
            "no workers are running yet; start some with: bonfire up{}",
            front.link.flags()
        ));
    }
    print_result(
        &json!({ "steps": read_steps(front, &names).await? }),
        || names.join("\n"),
    )
}

/// Makes a plan and carries it out. Returns the plan, and the sweeps of all steps.
///
/// A pipeline that runs may start a step in between. The plan is then made again, at most once for
/// each step.
async fn plan_and_create(
    front: &mut Foreground,
    args: &PlanArgs,
    files: &mut Vec<SpecFile>,
    starts_workers: bool,
) -> Result<(Resumption, Vec<String>), Error> {
    let written = files.clone();
    let mut retries_left = files.len();
    loop {
        let plan = make_plan(front, args, files).await?;
        plan.check()?;
        if starts_workers {
            for file in files.iter() {
                if let Decision::Continues(sweep) = plan.decision(file) {
                    front.use_pools_of(sweep).await?;
                }
            }
            front.start_workers(None).await?;
        }

        match create(front, args, files, &plan).await {
            Err(failure) if failure.conflict == Some(Conflict::Outdated) && retries_left > 0 => {
                retries_left -= 1;
                files.clone_from(&written);
            }
            created => return Ok((plan, created?)),
        }
    }
}

/// Prints the plan, and neither starts nor changes a sweep.
pub(super) async fn dry_run(
    global: &Global,
    local: LocalArgs,
    args: &PlanArgs,
    mut files: Vec<SpecFile>,
) -> Outcome {
    check(&files)?;
    for file in &mut files {
        file.is_outdated = true;
    }
    let mut has_fleet = false;
    let planned = Foreground::with(global, IfMissing::Fail, local, async |front| {
        has_fleet = true;
        if !are_steps(&files)
            && args.resumes()
            && let Some(steps) = last_step_left(front, &files[0]).await?
        {
            files = steps;
        }
        if are_steps(&files) {
            return make_plan(front, args, &mut files).await;
        }
        Ok(SinglePlan::of(front, &mut files[0], args).await?.resumption)
    });
    let plan = match planned.await {
        Err(failure) if failure.kind == ErrorKind::NotFound && !has_fleet => {
            find_predecessors(None, &mut files).await?;
            Resumption::planned(History::new(
                &files,
                StepRuns::new(),
                &args.rerun,
                &args.keep,
            ))
        }
        plan => plan?,
    };

    let steps: Vec<PlannedStep> = files.iter().map(|file| plan.describe(file)).collect();
    plan.note_removed_steps();
    print_result(&json!({ "steps": steps }), || {
        let lines: Vec<&str> = steps.iter().map(|step| step.text.as_str()).collect();
        lines.join("\n")
    })
}

async fn make_plan(
    front: &mut Foreground,
    args: &PlanArgs,
    files: &mut [SpecFile],
) -> Result<Resumption, Error> {
    front.kept = find_predecessors(Some(&front.link.fleet), files).await?;
    let plan = Resumption::of(front, files, args).await?;
    front.kept.extend(plan.sweeps().cloned());
    Ok(plan)
}

/// Checks all steps, as far as that is possible before their inputs exist.
///
/// # Errors
/// The problems of the first step that has any.
pub async fn validate(global: &Global, files: &mut [SpecFile]) -> Result<(), Error> {
    check(files)?;
    for file in files.iter() {
        validate::check_data(global, file).await?;
    }
    let Err(unknown) = find_predecessors(None, files).await else {
        return Ok(());
    };
    match Link::open(global, IfMissing::Fail).await {
        Err(failure) if failure.kind == ErrorKind::NotFound => Err(unknown),
        link => find_predecessors(Some(&link?.fleet), files).await.map(drop),
    }
}

fn check(files: &[SpecFile]) -> Result<(), Error> {
    for file in files {
        spec::warn(file);
        spec::check_parameter_file(file)?;
        file.check_data()?;
    }
    Ok(())
}

/// Carries out the plan. Returns the sweeps of all steps.
async fn create(
    front: &mut Foreground,
    args: &PlanArgs,
    files: &mut [SpecFile],
    plan: &Resumption,
) -> Result<Vec<String>, Error> {
    let mut names = plan.names();
    for file in files.iter_mut() {
        file.spec.step.rename(&names);
    }
    let new: Vec<&SpecFile> = files
        .iter()
        .filter(|file| plan.decision(file).needs_new_sweep())
        .collect();
    for file in &new {
        front
            .check_fit(&file.spec)
            .await
            .map_err(|failure| failure.context(&file.spec.name))?;
    }

    let mut body = plan.request(files);
    for file in &new {
        let submission = spec::prepare(&front.link, file).await?;
        validate::show_submission(&submission);
        let mut step = pipeline::step_body(file, submission)?;
        plan.complete(file, &mut step);
        body.steps.push(step);
    }
    let variant = |file: &SpecFile| {
        let step = &file.spec.name;
        let name = step.strip_suffix(file.variant()?)?.strip_suffix('-')?;
        let sweep = if plan.decision(file).needs_new_sweep() {
            step
        } else {
            names.get(step)?
        };
        Some((name.to_owned(), sweep.clone()))
    };
    body.variants = files.iter().filter_map(variant).collect();
    let (moved, moves) = plan.move_leftovers(files)?;
    let created = pipeline::submit(&front.link, &body).await?;
    moved.confirm();
    moves.iter().for_each(|line| note(line));

    let steps = new.iter().map(|file| file.spec.name.clone());
    names.extend(steps.zip(created.clone()));
    let sweeps: Vec<String> = files
        .iter()
        .filter_map(|file| names.remove(&file.spec.name))
        .collect();
    if is_json_lines() {
        tell(&MessageKind::Steps { sweeps: &sweeps }, "");
    }
    if args.resumes() {
        for step in files.iter().map(|file| plan.describe(file)) {
            note(&step.text);
        }
        plan.note_removed_steps();
    }
    for sweep in &created {
        let text = format!("{sweep} is submitted to {}", front.link.place());
        tell(&MessageKind::Submitted { sweep }, &text);
    }
    Ok(sweeps)
}

/// Shows one step after the other, each after its hand-over job. Steps that do not wait for each
/// other run at the same time all the same. A step that need not run gets the name of the sweep
/// that has its results.
async fn follow(front: &mut Foreground, mut names: Vec<&mut String>) -> Result<(), Error> {
    for index in 0..names.len() {
        let Some(mut row) = wait_for_comparison(front, names[index]).await? else {
            return Ok(());
        };
        if let Some(kept) = row.step.as_ref().and_then(|step| step.kept.clone()) {
            row = read_row(front, &kept).await?;
            let is_completed = row.state == SweepStatus::Completed;
            let goes_on = if is_completed { "stays" } else { "continues" };
            note(&format!("{kept} {goes_on}: its inputs are unchanged"));
            *names[index] = kept;
            if is_completed {
                continue;
            }
        }

        let name = &row.sweep;
        let before = row
            .step
            .into_iter()
            .flat_map(|step| step.predecessors)
            .map(|one| one.sweep);
        let jobs: Vec<String> = before.filter(|other| !front.kept.contains(other)).collect();
        for sweep in jobs.iter().chain([name]) {
            let ending = follow_step(front, sweep).await?;
            match ending.why {
                EndReason::Detached => return Ok(()),
                EndReason::Paused if ending.document.state == SweepStatus::Paused => {
                    let names: Vec<String> = names.iter().map(|name| (*name).clone()).collect();
                    return pause_others(front, &names).await;
                }
                // A job in place waits for its owner, and so do its followers.
                EndReason::Paused => return Ok(()),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Waits until it is known whether a step runs, unless that needs a user. `None` after Ctrl-C.
async fn wait_for_comparison(
    front: &mut Foreground,
    name: &str,
) -> Result<Option<SweepRow>, Error> {
    loop {
        let row = read_row(front, name).await?;
        let is_undecided = |step: &StepDocument| {
            let mut predecessors = step.predecessors.iter();
            let is_paused = predecessors.any(|one| one.state == SweepStatus::Paused);
            step.compares_inputs && step.blocked.is_none() && !is_paused
        };
        if !row.step.as_ref().is_some_and(is_undecided) {
            return Ok(Some(row));
        }
        tokio::select! {
            () = front.signals.next() => return Ok(None),
            () = tokio::time::sleep(POLL_EVERY) => {}
        }
    }
}

async fn follow_step(front: &mut Foreground, name: &str) -> Result<Ending, Error> {
    let row = read_row(front, name).await?;
    if row.command.is_some() && row.step.iter().all(|step| step.blocked.is_none()) {
        front.show_log(format!("{name}/0"));
    }
    front.follow(name, row.limit, Interrupt::Pause).await
}

/// Waits for the coordinator, which may change between two steps.
async fn read_row(front: &mut Foreground, name: &str) -> Result<SweepRow, Error> {
    loop {
        match documents::get(&front.link.fleet, &documents::summary_path(name)).await {
            Err(failure) if failure.kind == ErrorKind::Unreachable => {
                front
                    .signals
                    .run_unless_stopped(front.link.wait_for_coordinator(name, true))
                    .await?;
            }
            row => return row,
        }
    }
}

/// After Ctrl-C, pauses the steps that run beside the shown step, and waits until they have saved.
async fn pause_others(front: &mut Foreground, names: &[String]) -> Result<(), Error> {
    let mut paused = Vec::new();
    for name in names.iter().filter(|_| front.link.stop.is_cancelled()) {
        let row = documents::find_sweep(&front.link.fleet, name).await?;
        let has_started = row.step.iter().all(|step| !step.waits);
        // A step that has just ended refuses the pause.
        if has_started
            && row.state == SweepStatus::Running
            && documents::control(&front.link.fleet, name, SweepAction::Pause)
                .await
                .is_ok()
        {
            paused.push(row);
        }
    }
    for row in paused {
        front
            .follow(&row.sweep, row.limit, Interrupt::Pause)
            .await?;
    }
    Ok(())
}

/// Lines for `sweep show`.
pub(super) fn neighbours(step: &StepDocument) -> Vec<(&'static str, String)> {
    let line = |one: &RelatedSweep| {
        format!(
            "{} ({})",
            one.sweep,
            table::sweep_state(&one.state, one.waiting)
        )
    };
    let mut lines: Vec<_> = step
        .predecessors
        .iter()
        .map(|one| ("comes after", line(one)))
        .collect();
    lines.extend(step.followers.iter().map(|one| ("comes before", line(one))));
    lines.extend(
        step.outdated
            .then(|| ("outdated", "a predecessor has run again since".to_owned())),
    );
    lines
}

/// A follower of a completed sweep, if the workers of the follower end with this command.
pub(super) fn follower_without_workers<'a>(
    front: &Foreground,
    sweep: &'a SweepDocument,
) -> Option<&'a str> {
    let followers = &sweep
        .step
        .as_ref()
        .filter(|_| front.is_local() && sweep.state == SweepStatus::Completed)?
        .followers;
    Some(&followers.iter().find(|one| one.state.is_open())?.sweep)
}
