//! `run`: runs a sweep and shows its best trials.

use bonfire_client::sweep::pipeline::find_predecessors;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::{baseline, submit};
use bonfire_client::{Error, documents, text};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::{
    SEVERAL_MODELS, SuggestionsDocument, SweepDocument, SweepRow, SweepStatus, TrialStatus,
};
use bonfire_serving::model::checkpoint_data::ending_of;

use crate::args::{Global, LocalArgs, Run, SpecArgs, Submit};
use crate::connect::IfMissing;
use crate::connect::console::{self, Console};
use crate::connect::local::is_listening;
use crate::output::errors::{Exit, Outcome};
use crate::output::leaderboard::{BEST_MAX, leaderboard, not_kept};
use crate::output::message::{MessageKind, tell};
use crate::output::{hint, is_json, json, note, print, print_result, table, warn_always};
use crate::sweep::foreground::{EndReason, Ending, Foreground, Interrupt, ask_hint};
use crate::sweep::{has_files, idle_gpus, optimism, pipeline, refit, resume, spec, unfinished};

/// Runs a sweep to its end.
///
/// # Errors
/// The spec is invalid, the fleet cannot be reached, or there is nothing to resume.
pub async fn run(global: &Global, args: &Run) -> Outcome {
    let mut files = spec::read_work(&args.work)?;
    if let ([file], None) = (&mut files[..], args.work.spec()) {
        let has_retry = file.written().is_some_and(|text| text.contains("retry"));
        file.spec
            .program
            .iter_mut()
            .for_each(|program| program.runs_once = !has_retry && file.spec.search.is_none());
        if !args.console.has_input() {
            console::note_unused_input(
                matches!(&args.work.program[..], [word] if ["bash", "sh", "zsh", "fish", "python", "python3", "ipython"].contains(&word.as_str())),
            );
        }
    }
    run_files(global, args, files).await
}

async fn run_files(global: &Global, args: &Run, mut files: Vec<SpecFile>) -> Outcome {
    if pipeline::are_steps(&files, &args.plan) {
        return pipeline::run(global, args, files).await;
    }

    let mut file = files.remove(0);
    let console = Console::new(args.console)?;
    if args.console.has_input() {
        super::console::prepare(&mut file.spec)?;
    }

    spec::warn(&file);
    if !args.plan.resume {
        file.check_data()?; // when resuming, the rows were already uploaded
    }

    let if_missing = if args.plan.resume {
        IfMissing::Fail
    } else {
        IfMissing::Create
    };
    Foreground::with_pools(
        global,
        if_missing,
        args.local,
        args.pool.as_deref(),
        args.store.as_deref(),
        async |front| {
            if args.plan.resume
                && let Some(steps) = pipeline::last_step_left(front, &file).await?
            {
                return pipeline::run_in(front, args, steps).await;
            }
            front.is_job = args.work.spec().is_none();
            front.kept =
                find_predecessors(Some(&front.link.fleet), std::slice::from_mut(&mut file)).await?;
            if args.console.has_input() {
                let name = submit_to_workers(front, &file).await?;
                return super::console::follow(front, &name, console).await;
            }
            let ending = if args.plan.resume {
                resume::resume(front, &file).await?
            } else {
                start(front, &file).await?
            };
            let resume = resume_command(args, front, &ending.document);
            let exit = report(front, &ending, &resume).await;
            // A script that calls `run` expects the results, so it must notice if the user has left
            // before the end.
            Ok(match (ending.why, ending.document.exit_code()) {
                (EndReason::Detached, _) => Exit::Failed,
                (EndReason::Ended, Some(code)) if front.is_job => Exit::Program(code),
                _ => exit,
            })
        },
    )
    .await
}

/// `sweep submit`. With `--follow`, the same as `run`.
///
/// # Errors
/// As [`run`].
pub async fn submit(global: &Global, args: &Submit) -> Outcome {
    if args.follow {
        let run = Run {
            work: args.work.clone(),
            local: args.local,
            plan: args.plan.clone(),
            pool: None,
            store: None,
            mlflow: None,
            console: Default::default(),
        };
        return run_files(global, &run, spec::read_work(&args.work)?).await;
    }
    check_not_lost(global).await?;
    let files = spec::read_work(&args.work)?;
    match &files[..] {
        [file] if !pipeline::are_steps(&files, &args.plan) => {
            if args.plan.resume {
                resume_file(global, file, args).await
            } else {
                submit_file(global, file, args.local).await
            }
        }
        _ => pipeline::submit(global, args, files).await,
    }
}

/// `sweep submit --resume` for one spec.
async fn resume_file(global: &Global, file: &SpecFile, args: &Submit) -> Outcome {
    spec::warn(file);
    Foreground::with(global, IfMissing::Fail, args.local, async |front| {
        if let Some(steps) = pipeline::last_step_left(front, file).await? {
            return pipeline::submit_in(front, &args.plan, steps).await;
        }
        let mut file = file.clone();
        find_predecessors(Some(&front.link.fleet), std::slice::from_mut(&mut file)).await?;
        let row = resume::prepare(front, &file).await?;
        let name = &row.sweep;
        if row.state.is_open() {
            documents::control(&front.link.fleet, name, SweepAction::Resume).await?;
            if front.needs_workers().await? {
                let flags = front.link.flags();
                hint(&format!(
                    "no workers are running yet; start some with: bonfire up{flags}"
                ));
            }
        }
        let document = documents::sweep(&front.link.fleet, name).await?;
        print_result(&document, || name.clone())
    })
    .await
}

/// A job has neither the address nor a token of its fleet. Its sweep would go into a new data
/// directory that nobody runs.
async fn check_not_lost(global: &Global) -> Result<(), Error> {
    let is_in_job = std::env::var_os(bonfire_launch::variables::METRICS).is_some();
    if is_in_job
        && global.addresses().is_empty()
        && global.data.is_none()
        && !is_listening(&global.data_dir()).await
    {
        return Err(Error::invalid(
            "a job has no access to its fleet, so this sweep would never run",
        )
        .hint("submit it from outside the job, with --after and the job's name"));
    }
    Ok(())
}

/// Submits a spec and prints the name of its sweep, without following it.
///
/// # Errors
/// As [`run`].
pub async fn submit_file(global: &Global, file: &SpecFile, local: LocalArgs) -> Outcome {
    spec::warn(file);
    file.check_data()?;
    Foreground::with(global, IfMissing::Create, local, async |front| {
        let file = &mut file.clone();
find_predecessors(Some(&front.link.fleet), std::slice::from_mut(file)).await?;
front.check_fit(&file.spec).await?;
        let name = create(front, file).await?;
        if is_json() {
            json::print(&documents::sweep(&front.link.fleet, &name).await?);
            return Ok(Exit::Done);
        }
        print(&name);
        if front.needs_workers().await? {
            let flags = front.link.flags();
            hint(&if file.spec.is_external() {
                ask_hint(&name, flags)
            } else {
                format!("no workers are running yet; start some with: bonfire sweep resume {name}{flags}, or bonfire up{flags}")
            });
        }
        Ok(Exit::Done)
    })
    .await
}

async fn submit_to_workers(front: &mut Foreground, file: &SpecFile) -> Result<String, Error> {
    if !file.spec.is_external() {
        front.start_workers(None).await?;
        front.advise_on_build(&file.spec).await;
        front.check_fit(&file.spec).await?;
    }
    for advice in bonfire_client::sweep::here::advice(file, front.needs_workers().await?) {
        hint(&text::visible(&advice));
    }
    let name = create(front, file).await?;
    tell(
        &MessageKind::Submitted { sweep: &name },
        &format!("{name} is submitted to {}", front.link.place()),
    );
    Ok(name)
}

async fn start(front: &mut Foreground, file: &SpecFile) -> Result<Ending, Error> {
    let name = submit_to_workers(front, file).await?;
    let external = file.spec.is_external();
    let limit = file
        .spec
        .search
        .as_ref()
        .map_or(Some(1), |search| search.limit.trials);
    if external {
        front.share_external_trials(&name);
    }
    if let Some(line) = super::foreground::device::describe_cpu(&file.spec) {
        note(line);
    }
    if file.spec.program.is_some() && file.spec.search.is_none() {
        front.show_log(format!("{name}/0"));
    }
    front.follow(&name, limit, on_interrupt(external)).await
}

/// External trials run in other processes, which cannot be paused.
fn on_interrupt(external: bool) -> Interrupt {
    if external {
        Interrupt::Detach
    } else {
        Interrupt::Pause
    }
}

async fn create(front: &mut Foreground, file: &SpecFile) -> Result<String, Error> {
    let submission = spec::prepare(&front.link, file).await?;
    super::validate::show_submission(&submission);
    submit::submit(&front.link.fleet, &submission).await
}

/// Continues a sweep that is paused or running. An ended one is only shown.
///
/// # Errors
/// The fleet's refusal.
pub async fn continue_sweep(front: &mut Foreground, row: &SweepRow) -> Result<Ending, Error> {
    if !row.state.is_open() {
        let document = documents::sweep(&front.link.fleet, &row.sweep).await?;
        let why = EndReason::Ended;
        return Ok(Ending { why, document });
    }
    if row.external {
        front.share_external_trials(&row.sweep);
    } else {
        front.start_workers(Some(&row.sweep)).await?;
    }
    let resumed = documents::control(&front.link.fleet, &row.sweep, SweepAction::Resume).await;
    // A sweep that was running already may have ended by now.
    if resumed.is_err()
        && documents::find_sweep(&front.link.fleet, &row.sweep)
            .await?
            .state
            .is_open()
    {
        resumed?;
    }
    let sweep = &row.sweep;
    tell(
        &MessageKind::Resumed { sweep },
        &format!("{sweep} is resumed"),
    );
    let interrupt = on_interrupt(row.external);
    front.follow(&row.sweep, row.limit, interrupt).await
}

fn resume_command(args: &Run, front: &Foreground, document: &SweepDocument) -> String {
    let flags = front.link.flags();
    // The workers of a remote fleet continue the sweep without this command, so the spec is not
    // needed. After an edit the spec no longer matches the sweep, and one from standard input is
    // gone. Nor does the spec describe a sweep that continues an imported checkpoint.
    let is_needed = !front.link.is_remote()
        && !document.was_edited()
        && document.step.is_none()
        && args.work.from_checkpoint.is_none();
    let Some(spec) = args
        .work
        .spec()
        .filter(|spec| is_needed && !spec.is_stdin())
    else {
        return format!("bonfire sweep resume {}{flags}", document.sweep);
    };
    with_resume(args, &spec, flags)
}

/// The command line of `args` with `--resume`.
pub(super) fn with_resume(args: &Run, spec: &SpecArgs, flags: &str) -> String {
    let after = args
        .work
        .after
        .iter()
        .map(|name| format!(" --after {}", text::quoted(name)));
    let sets = spec
        .overrides
        .iter()
        .map(|(path, value)| format!(" --set {}", text::quoted(&format!("{path}={value}"))));
    let pool = args
        .pool
        .iter()
        .map(|file| format!(" --pool {}", text::quoted(&file.to_string_lossy())));
    format!(
        "bonfire run {}{} --resume{flags}",
        text::quoted(&spec.spec.to_string_lossy()),
        sets.chain(pool).chain(after).collect::<String>()
    )
}

/// Prints the result of a sweep and returns its exit code. In JSON, only the document; otherwise
/// the best trials and useful commands.
///
/// - `resume`: the command that resumes the sweep.
pub async fn report(front: &Foreground, ending: &Ending, resume: &str) -> Exit {
    let document = &ending.document;
    let name = &ending.document.sweep;
    let flags = front.link.flags();
    if let Some(why) = document
        .step
        .as_ref()
        .and_then(|step| step.blocked.as_ref())
    {
        if is_json() {
            json::print(document);
        }
        warn_always(&text::visible(&format!("{name} goes on waiting: {why}")));
        return Exit::Failed;
    }

    if let Some(next) = pipeline::follower_without_workers(front, document) {
        hint(&format!(
            "{next} comes next; run it with: bonfire sweep resume {next}{flags}"
        ));
    }

    let is_paused = document.state == SweepStatus::Paused || ending.why == EndReason::Paused;
    // Resuming the sweep would leave such a trial paused.
    let in_place = document
        .trials
        .iter()
        .find(|trial| document.state == SweepStatus::Running && trial.risk_of_restart().is_some());
    let resume_trial = in_place.map(|trial| format!("bonfire trial resume {}{flags}", trial.trial));
    let resume = resume_trial
        .as_deref()
        .filter(|_| is_paused)
        .unwrap_or(resume);
    let is_detached = ending.why == EndReason::Detached;

    let follow_again = if front.is_local() {
        resume.to_owned()
    } else {
        // On a running fleet, `sweep resume` does not wait.
        format!("bonfire sweep watch {name}{flags}")
    };

    if is_json() {
        json::print(document);
        if is_paused {
            hint(&format!("{name} is paused; resume it with: {resume}"));
        }
        if is_detached {
            hint(&format!(
                "{name} continues in the background; follow it again with: {follow_again}"
            ));
        }
        return ending.exit();
    }

    print(&leaderboard(document, BEST_MAX));
    if let Some(baseline) = baseline::describe(&front.link, document).await {
        print(&format!("\nbaseline: {baseline}"));
    }

    // A program without a search has no objective, and so no table and no best trial.
    let program = document.only_trial();
    if program.is_some()
        && let Some(metrics) = last_metrics(front, name).await
    {
        print(&format!("\nlast metrics: {metrics}"));
    }

    if let Some(space) = bonfire_client::sweep::space::describe(document) {
        print(&format!("\nspace: {space}"));
    }

    let hints = [
        not_kept(document),
        unfinished::hint(document, flags),
        optimism(&front.link, document).await,
        idle_gpus(&front.link, name).await,
    ];
    for hint in hints.into_iter().flatten() {
        print(&format!("\n{hint}"));
    }

    let mut commands = Vec::new();
    if document.state == SweepStatus::Failed && has_remaining_trials(front, document).await {
        let again = format!("bonfire sweep resume {name}{flags}");
        let what = if has_files(&front.link, name).await {
            "run the remaining trials with the same files"
        } else {
            "run the remaining trials"
        };
        commands.push((what, again));
    }

    if document
        .trials
        .iter()
        .any(|trial| trial.state == TrialStatus::Failed)
        && !front.is_job
        && has_files(&front.link, name).await
    {
        // A retry can neither change the objective, nor read the values from before a trial's
        // checkpoint.
        commands.push(if document.has_missed_objective() {
            (
                "start anew with corrected files",
                format!("bonfire run SPEC{flags}"),
            )
        } else {
            (
                "retry with corrected files",
                format!("bonfire sweep retry {name}{flags}"),
            )
        });
    }

    if is_paused {
        commands.push(("resume it", resume.to_owned()));
    }
    if is_detached {
        commands.push(("follow it again", follow_again));
    }

    if let Some(best) = &document.best
        && !document
            .warnings
            .iter()
            .any(|warning| warning.topic == SEVERAL_MODELS)
        && let Some(suffix) = export_suffix(front, &best.trial).await
    {
        commands.extend(refit::next_commands(&front.link, &best.trial).await);
        commands.push((
            "export the best model",
            format!(
                "bonfire checkpoint export {} {name}{suffix} --best{flags}",
                best.trial
            ),
        ));
    }

    if let Some(program) = program
        && let Ok(trial) = documents::trial(&front.link.fleet, &program.trial).await
        && let Some(last) = trial.checkpoints.last()
    {
        let ending = ending_of(&front.link, last).await.unwrap_or_default();
        let export = format!(
            "bonfire checkpoint export {} {name}-last{ending}{flags}",
            program.trial
        );
        commands.push(("export the last checkpoint", export));
    }

    let best = document.best.as_ref().map(|best| &best.trial);
    // Without an objective there is no best trial, so the first task of an array stands for all.
    if let Some(trial) = best.or(document.trials.first().map(|first| &first.trial))
        && documents::trial(&front.link.fleet, trial)
            .await
            .is_ok_and(|trial| !trial.artifacts.is_empty())
    {
        let list = format!("bonfire trial artifact list {trial}{flags}");
        commands.push(("list the outputs", list));
        let source = if best.is_none() && document.trials.len() > 1 {
            name
        } else {
            trial
        };
        let get = format!(
            "bonfire trial artifact get {source} . {}{flags}",
            source.replace('/', "-")
        );
        commands.push(("get the outputs", get));
    }

    commands.push((
        "export all trials",
        format!("bonfire sweep export {name} {name}.csv{flags}"),
    ));
    commands.push((
        "show this again",
        format!("bonfire sweep show {name}{flags}"),
    ));
    print(&format!(
        "\nThe results are in {}\n{}",
        front.link.place(),
        table::facts(&commands)
    ));
    ending.exit()
}

/// Whether `sweep resume` would run more trials of a failed sweep, because it ended early at
/// `limit.failed_trials`.
async fn has_remaining_trials(front: &Foreground, document: &SweepDocument) -> bool {
    if !document.has_too_many_failures() {
        return false;
    }
    let mut trials = document.trials.iter();
    let was_running = trials.any(|t| t.state == TrialStatus::Cancelled && t.reason.is_none());
    let is_below_limit = |row: SweepRow| row.limit.is_none_or(|limit| row.trials < limit);
    // A grid search may have tried all points.
    let has_points = |next: SuggestionsDocument| !next.suggestions.is_empty();
    let next_path = documents::next_path(&document.sweep, 1);
    let link = &front.link;
    let fleet = &front.link.fleet;
    was_running
        || documents::find_sweep(&link.fleet, &document.sweep)
            .await
            .is_ok_and(is_below_limit)
            && documents::get(fleet, &next_path)
                .await
                .is_ok_and(has_points)
}

/// End of the file name for the best checkpoint of a trial; `None` if no checkpoint has a value, or
/// the fleet does not answer.
async fn export_suffix(front: &Foreground, trial: &str) -> Option<String> {
    let trial = documents::trial(&front.link.fleet, trial).await.ok()?;
    let mut checkpoints = trial.checkpoints.iter();
    let saved = checkpoints.rfind(|c| c.manifest.is_some() && c.value.is_some())?;
    Some(if trial.outline().is_program {
        format!(
            "-best{}",
            ending_of(&front.link, saved).await.unwrap_or_default()
        )
    } else {
        ".safetensors".to_owned()
    })
}

/// The last metrics of the first trial, such as `accuracy 0.93, loss 0.21`; `None` if there are
/// none, or the fleet does not answer.
async fn last_metrics(front: &Foreground, sweep: &str) -> Option<String> {
    let trials = documents::last_values(&front.link.fleet, sweep).await;
    let first = trials.ok()?.next().await.ok()??.into_iter().next()?;
    let metrics: Vec<String> = first
        .metrics
        .into_iter()
        .map(|(name, value)| format!("{name} {}", text::optional(value)))
        .collect();
    (!metrics.is_empty()).then(|| text::visible(&metrics.join(", ")))
}
