//! `run`: runs a sweep and shows its best trials.

mod report;

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::{Error, documents, text};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::{SweepDocument, SweepRow};

pub use self::report::report;
use crate::args::{Global, LocalArgs, PlanArgs, Run, SpecArgs, Submit};
use crate::connect::IfMissing;
use crate::connect::console::{self, Console};
use crate::connect::local::is_listening;
use crate::output::errors::{Exit, Outcome};
use crate::output::message::{MessageKind, tell};
use crate::output::{hint, is_json, json, note, print, print_result};
use crate::sweep::foreground::{EndReason, Ending, Foreground, Interrupt, ask_hint};
use crate::sweep::pipeline::resume::check_forced;
use crate::sweep::resume::single::SinglePlan;
use crate::sweep::{pipeline, spec};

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
    check_forced(&args.plan, &files)?;
    if args.plan.dry_run {
        return pipeline::dry_run(global, args.local, &args.plan, files).await;
    }
    if pipeline::are_steps(&files) {
        return pipeline::run(global, args, files).await;
    }

    let mut file = files.remove(0);
    let console = Console::new(args.console)?;
    if args.console.has_input() {
        super::console::prepare(&mut file.spec)?;
    }

    let if_missing = check_single(&file, &args.plan)?;
    Foreground::with_pools(
        global,
        if_missing,
        args.local,
        args.pool.as_deref(),
        args.store.as_deref(),
        async |front| {
            if args.plan.resumes()
                && let Some(steps) = pipeline::last_step_left(front, &file).await?
            {
                return pipeline::run_in(front, args, steps).await;
            }
            front.is_job = args.work.spec().is_none();
            let mut plan = SinglePlan::of(front, &mut file, &args.plan).await?;
            let ending = match plan.stored_sweep(front, &file).await? {
                Some(row) => continue_sweep(front, &row).await?,
                None => {
                    let name = submit_to_workers(front, &file, &plan).await?;
                    if args.console.has_input() {
                        return super::console::follow(front, &name, console).await;
                    }
                    follow_new(front, &file, &name).await?
                }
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
    check_forced(&args.plan, &files)?;
    if args.plan.dry_run {
        pipeline::dry_run(global, args.local, &args.plan, files).await
    } else if pipeline::are_steps(&files) {
        pipeline::submit(global, args, files).await
    } else {
        submit_file(global, &files[0], args.local, &args.plan).await
    }
}

/// Checks a spec that is no step. Returns what to do if there is no fleet.
fn check_single(file: &SpecFile, args: &PlanArgs) -> Result<IfMissing, Error> {
    spec::warn(file);
    // The rows of a sweep that continues were already uploaded.
    if !args.resumes() || !args.rerun.is_empty() {
        file.check_data()?;
    }
    Ok(
        if args.resume && args.rerun.is_empty() && args.keep.is_empty() {
            IfMissing::Fail
        } else {
            IfMissing::Create
        },
    )
}

/// Lets a stored sweep go on, without following it.
async fn resume_detached(front: &Foreground, row: &SweepRow) -> Outcome {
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
pub async fn submit_file(
    global: &Global,
    file: &SpecFile,
    local: LocalArgs,
    args: &PlanArgs,
) -> Outcome {
    let if_missing = check_single(file, args)?;
    Foreground::with(global, if_missing, local, async |front| {
        if args.resumes()
            && let Some(steps) = pipeline::last_step_left(front, file).await?
        {
            return pipeline::submit_in(front, args, steps).await;
        }
        let file = &mut file.clone();
        let mut plan = SinglePlan::of(front, file, args).await?;
        if let Some(row) = plan.stored_sweep(front, file).await? {
            return resume_detached(front, &row).await;
        }

        front.check_fit(&file.spec).await?;
        let name = plan.create(front, file).await?;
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

async fn submit_to_workers(
    front: &mut Foreground,
    file: &SpecFile,
    plan: &SinglePlan,
) -> Result<String, Error> {
    if !file.spec.is_external() {
        front.start_workers(None).await?;
        front.advise_on_build(&file.spec).await;
        front.check_fit(&file.spec).await?;
    }
    for advice in bonfire_client::sweep::here::advice(file, front.needs_workers().await?) {
        hint(&text::visible(&advice));
    }
    let name = plan.create(front, file).await?;
    tell(
        &MessageKind::Submitted { sweep: &name },
        &format!("{name} is submitted to {}", front.link.place()),
    );
    Ok(name)
}

async fn follow_new(front: &mut Foreground, file: &SpecFile, name: &str) -> Result<Ending, Error> {
    let external = file.spec.is_external();
    let limit = file
        .spec
        .search
        .as_ref()
        .map_or(Some(1), |search| search.limit.trials);
    if external {
        front.share_external_trials(name);
    }
    if let Some(line) = super::foreground::device::describe_cpu(&file.spec) {
        note(line);
    }
    if file.spec.program.is_some() && !file.spec.has_several_trials() {
        front.show_log(format!("{name}/0"));
    }
    front.follow(name, limit, on_interrupt(external)).await
}

/// External trials run in other processes, which cannot be paused.
fn on_interrupt(external: bool) -> Interrupt {
    if external {
        Interrupt::Detach
    } else {
        Interrupt::Pause
    }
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
