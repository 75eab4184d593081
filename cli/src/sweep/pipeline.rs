//! `run`, `sweep submit` and `validate` for a file with several specs.

mod resume;

use std::collections::{BTreeMap, BTreeSet};

use bonfire_client::sweep::pipeline::{self, find_predecessors};
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, ErrorKind, documents, text};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::{RelatedSweep, StepDocument, SweepDocument, SweepRow, SweepStatus};
use serde_json::json;

use self::resume::Plan;
use crate::args::{Global, LocalArgs, Run};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::leaderboard::{BEST_MAX, leaderboard};
use crate::output::message::{MessageKind, tell};
use crate::output::table::{self, Left};
use crate::output::{hint, print_result};
use crate::sweep::foreground::{EndReason, Ending, Foreground, Interrupt};
use crate::sweep::run::with_resume;
use crate::sweep::{spec, validate};

/// Runs all steps. The exit code is 0 if all have completed.
pub(super) async fn run(global: &Global, args: &Run, mut files: Vec<SpecFile>) -> Outcome {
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
        async |front| {
            front.kept = find_predecessors(Some(&front.link.fleet), &mut files).await?;
            let plan = if args.resume {
                Plan::of(front, &mut files).await?
            } else {
                Plan::default()
            };
            front.kept.extend(plan.names.values().cloned());
            let unchanged = plan.unchanged.clone();
            front.start_workers(None).await?;
            let names = create(front, &files, plan).await?;
            front.kept.extend_from_slice(&names);
            let open: Vec<String> = names
                .iter()
                .filter(|name| !unchanged.contains(*name))
                .cloned()
                .collect();
            follow(front, &open).await?;
            let again = args
                .work
                .spec()
                .map(|spec| with_resume(args, &spec, front.link.flags()));
            report(front, &names, again.unwrap_or_default()).await
        },
    )
    .await
}

/// Submits all steps, and prints their names.
pub(super) async fn submit(global: &Global, local: LocalArgs, mut files: Vec<SpecFile>) -> Outcome {
    check(&files)?;
    Foreground::with(global, IfMissing::Create, local, async |front| {
        find_predecessors(Some(&front.link.fleet), &mut files).await?;
        let names = create(front, &files, Plan::default()).await?;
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
    })
    .await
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

/// Submits the steps that the plan does not keep. Returns the sweeps of all steps.
async fn create(
    front: &mut Foreground,
    files: &[SpecFile],
    mut plan: Plan,
) -> Result<Vec<String>, Error> {
    let new: Vec<&SpecFile> = files
        .iter()
        .filter(|file| !plan.names.contains_key(&file.spec.name))
        .collect();
    for file in &new {
        front
            .check_fit(&file.spec)
            .await
            .map_err(|failure| failure.context(&file.spec.name))?;
    }

    let mut submissions = Vec::new();
    for file in &new {
        let submission = spec::prepare(&front.link, file).await?;
        validate::show_submission(&submission);
        submissions.push(submission);
    }

    // This comes first, since a new follower of an ended sweep would start at once with the old
    // results.
    plan.apply(front, files).await?;
    for (file, sweep) in new
        .iter()
        .zip(pipeline::submit(&front.link, submissions).await?)
    {
        tell(
            &MessageKind::Submitted { sweep: &sweep },
            &format!("{sweep} is submitted to {}", front.link.place()),
        );
        plan.names.insert(file.spec.name.clone(), sweep);
    }

    Ok(files
        .iter()
        .filter_map(|file| plan.names.remove(&file.spec.name))
        .collect())
}

/// Shows one step after the other, each after its hand-over job. Steps that do not wait for each
/// other run at the same time all the same.
async fn follow(front: &mut Foreground, names: &[String]) -> Result<(), Error> {
    for name in names {
        let row = read_row(front, name).await?;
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
                    return pause_others(front, names).await;
                }
                // A job in place waits for its owner, and so do its followers.
                EndReason::Paused => return Ok(()),
                _ => {}
            }
        }
    }
    Ok(())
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

async fn read_steps(front: &Foreground, names: &[String]) -> Result<Vec<SweepDocument>, Error> {
    let mut steps = Vec::new();
    for name in names {
        steps.push(documents::sweep(&front.link.fleet, name).await?);
    }
    Ok(steps)
}

async fn report(front: &Foreground, names: &[String], again: String) -> Outcome {
    let steps = read_steps(front, names).await?;
    let is_complete = steps
        .iter()
        .all(|step| step.state == SweepStatus::Completed);
    print_result(&json!({ "completed": is_complete, "steps": steps }), || {
        let notable = steps
            .iter()
            .filter(|step| step.best.is_some() || step.state == SweepStatus::Failed);
        let mut parts: Vec<String> = notable.map(|step| leaderboard(step, BEST_MAX)).collect();
        parts.push(table::of(
            &steps,
            &[
                ("step", Left, &|step| step.sweep.clone()),
                ("state", Left, &|step| {
                    table::sweep_state(&step.state, step.waiting).to_owned()
                }),
                ("time", Left, &|step| text::seconds(step.seconds)),
            ],
        ));
        let blocked: BTreeSet<&String> = steps
            .iter()
            .filter_map(|step| step.step.as_ref()?.blocked.as_ref())
            .collect();
        parts.extend(blocked.into_iter().map(|why| text::visible(why) + "\n"));
        let flags = front.link.flags();
        let mut commands = vec![
            ("show a step", format!("bonfire sweep show STEP{flags}")),
            (
                "get its outputs",
                format!("bonfire trial artifact get STEP . FOLDER{flags}"),
            ),
        ];
        commands.extend((!is_complete).then_some(("continue", again)));
        parts.push(format!(
            "The results are in {}\n{}",
            front.link.place(),
            table::facts(&commands)
        ));
        parts.join("\n")
    })?;

    Ok(if is_complete {
        Exit::Done
    } else {
        Exit::Failed
    })
}

/// These sweeps, and all sweeps that come before them.
pub(super) fn with_ancestors<'a>(
    rows: &'a [SweepRow],
    names: impl Iterator<Item = &'a str>,
) -> BTreeSet<&'a str> {
    let mut steps: BTreeMap<&str, &StepDocument> = rows
        .iter()
        .filter_map(|row| Some((row.sweep.as_str(), row.step.as_ref()?)))
        .collect();
    let mut open: Vec<&str> = names.collect();
    let mut found = BTreeSet::new();
    while let Some(name) = open.pop() {
        found.insert(name);
        open.extend(
            steps
                .remove(name)
                .into_iter()
                .flat_map(|step| &step.predecessors)
                .map(|one| one.sweep.as_str()),
        );
    }
    found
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
