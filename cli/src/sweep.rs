//! The `sweep` commands.

pub mod cancel;
pub mod compare;
mod console;
pub mod edit;
pub mod export;
pub mod foreground;
mod from_checkpoint;
pub mod importance;
pub mod init;
pub mod learning_rate;
pub mod logs;
pub mod pipeline;
pub mod plot;
pub mod preview;
pub mod refit;
pub mod rehearse;
pub mod resume;
pub mod retry;
pub mod run;
mod send;
pub mod sim;
pub mod spec;
mod split_rows;
pub mod suggest;
pub mod tensorboard;
pub mod unfinished;
pub mod validate;
pub mod warm_start;

use std::time::Duration;

use bonfire_client::repair::losses_of_pause;
use bonfire_client::sweep::{baseline, own};
use bonfire_client::{Error, documents, text};
use bonfire_domain::cluster::TrialState;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::model::origin::GitRevision;
use bonfire_domain::spec::DEPLOYMENT_TAG;
use bonfire_domain::view::{SweepDocument, SweepRow, SweepStatus, TrialRow, TrialStatus};
use bonfire_proto::wire::{Action, Change, ControlSweep};

use crate::args::{Cancel, Global, ListSweeps, LocalArgs, SortSweeps, SweepCommand, Top};
use crate::connect::{IfMissing, Link, RESTART};
use crate::output::errors::{Exit, Outcome};
use crate::output::leaderboard::{BEST_MAX, leaderboard, not_kept, rank, summary, test_metrics};
use crate::output::{
    confirmation, hint, is_json, json, note, print, print_list, print_result, table, usage,
};
use crate::sweep::foreground::{EndReason, Ending, Foreground, Interrupt, ask_hint};

/// Maximum number of trials in `sweep show`.
const TRIALS_MAX: usize = 200;
/// How long to wait for the end of a cancelled sweep if nothing runs.
const CANCELLED_MAX: Duration = Duration::from_secs(5);

pub async fn run(global: &Global, command: &SweepCommand) -> Outcome {
    match command {
        SweepCommand::Submit(args) => run::submit(global, args).await,
        SweepCommand::Preview(args) => preview::run(global, args).await,
        SweepCommand::List(args) => list(global, args).await,
        SweepCommand::Show(args) => show(global, &args.sweep).await,
        SweepCommand::Watch(args) => watch(global, &args.sweep).await,
        SweepCommand::Top(args) => top(global, args).await,
        SweepCommand::Suggest(args) => suggest::run(global, args).await,
        SweepCommand::Importance(args) => importance::run(global, args).await,
        SweepCommand::Edit(args) => edit::run(global, args).await,
        SweepCommand::Pause(args) => control(global, &args.sweep, SweepAction::Pause).await,
        SweepCommand::Resume(args) => resume(global, &args.sweep, args.local).await,
        SweepCommand::Retry(args) => retry::retry(global, args).await,
        SweepCommand::Cancel(Cancel {
            user: Some(user),
            save,
            ..
        }) => cancel::of_user(global, user, *save).await,
        SweepCommand::Cancel(args) => {
            let sweep = args.sweep.as_deref().unwrap_or_default();
            if args.pipeline {
                cancel::pipeline(global, sweep, args.save).await
            } else {
                control(global, sweep, SweepAction::Cancel { save: args.save }).await
            }
        }
        SweepCommand::Delete(args) if args.pipeline => cancel::delete_pipeline(global, args).await,
        SweepCommand::Delete(args) => cancel::delete(global, args).await,
        SweepCommand::Export(args) => export::sweep(global, args).await,
        SweepCommand::Send(args) => send::run(global, &args.sweep).await,
        SweepCommand::Plot(args) => plot::sweep(global, args).await,
    }
}

/// Whether the trials of a sweep run a program with files. The sweep keeps the files that were
/// submitted with it.
pub async fn has_files(link: &Link, sweep: &str) -> bool {
    let spec = documents::spec(&link.fleet, sweep).await;
    let program = spec.ok().and_then(|spec| spec.program);
    program.is_some_and(|program| program.archive.is_some())
}

/// Says that the GPUs of a sweep were mostly idle. `None` if they were not, or the fleet does not
/// answer.
pub async fn idle_gpus(link: &Link, sweep: &str) -> Option<String> {
    // All metrics of the trials must be read for it.
    if documents::spec(&link.fleet, sweep)
        .await
        .ok()?
        .resources
        .gpu
        == 0.0
    {
        return None;
    }
    let path = format!("{}/system", documents::sweep_path(sweep));
    usage::idle_gpus(&documents::get(&link.fleet, &path).await.ok()?)
}

/// Says that the best value of a completed search is optimistic. `None` if the sweep has
/// `search.confirm`, or cannot have it.
pub async fn optimism(link: &Link, document: &SweepDocument) -> Option<String> {
    let compared = document.trials.iter().filter(|t| t.value.is_some()).count();
    if document.state != SweepStatus::Completed || compared < 2 {
        return None;
    }
    let spec = documents::spec(&link.fleet, &document.sweep).await.ok()?;
    (spec.supports_confirm() && spec.confirm().is_none()).then(|| {
        format!(
            "The best value of {compared} trials is optimistic; search.confirm retrains the best ones with other seeds.\n\
             To add it: bonfire sweep edit {} --set search.confirm.seeds=5{}",
            document.sweep,
            link.flags()
        )
    })
}

async fn list(global: &Global, args: &ListSweeps) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let mut rows = documents::sweeps(&link.fleet).await?;
    let if_empty = if rows.is_empty() {
        "no sweeps yet"
    } else {
        "no sweep matches"
    };
    filter_and_sort(&mut rows, args);
    print_list(&rows, if_empty, || table::sweeps(&rows))
}

/// Filters and sorts sweeps.
fn filter_and_sort(rows: &mut Vec<SweepRow>, args: &ListSweeps) {
    let now = documents::now().0 as f64 / 1e3;
    rows.retain(|row| {
        let started = documents::seconds(&row.started).unwrap_or(0.0);
        let is_new = |since: Duration| now - started <= since.as_secs_f64();
        let experiment = args.experiment.as_ref();
        args.by.selects(row.owner.as_deref())
            && args.since.is_none_or(is_new)
            && experiment.is_none_or(|name| *name == row.experiment)
    });
    match args.sort {
        SortSweeps::Started => {}
        SortSweeps::Name => rows.sort_by(|a, b| a.sweep.cmp(&b.sweep)),
        SortSweeps::State => rows.sort_by_key(|row| (row.waiting, row.state.to_string())),
        SortSweeps::Best => rows.sort_by(|a, b| {
            // Only values of the same metric can be compared.
            let key = |row: &SweepRow| (row.objective.title(), row.objective.goal.clone());
            let value = |row: &SweepRow| match (&row.best, row.objective.goal.as_str()) {
                (None, _) => f64::INFINITY,
                (Some(best), "maximize") => -best.value,
                (Some(best), _) => best.value,
            };
            key(a).cmp(&key(b)).then(value(a).total_cmp(&value(b)))
        }),
    }
}

async fn show(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::sweep(&link.fleet, selector).await?;
    if is_json() {
        json::print(&document);
        return Ok(Exit::Done);
    }

    let metrics = table::metrics(&document);
    let trials = &document.trials[..document.trials.len().min(TRIALS_MAX)];
    let mut facts = vec![("started", table::short_time(&document.started))];
    if !metrics.is_empty() {
        facts.insert(0, ("objective", table::objectives(&document)));
        facts.insert(1, ("best", best(&document)));
    }

    if let Some(baseline) = baseline::describe(&link, &document).await {
        facts.insert(facts.len() - 1, ("baseline", baseline));
    }
    if let Some(test) = test_metrics(&document) {
        facts.insert(facts.len() - 1, ("test rows", test));
    }

    facts.extend(bonfire_client::sweep::space::describe(&document).map(|space| ("space", space)));
    if let Some(git) = document.origin.as_ref().and_then(|o| o.git.as_ref()) {
        facts.push(("commit", revision(git)));
    }

    facts.extend(
        document
            .mlflow
            .as_ref()
            .map(|mlflow| ("MLflow", send::state(mlflow))),
    );
    facts.extend(document.step.iter().flat_map(pipeline::neighbours));
    for change in &document.history {
        let what = format!("{} by {}", change.what, change.by);
        facts.push(("", format!("{what}, {}", table::short_time(&change.time))));
    }

    // The Python module keeps digests in these.
    let is_digest = |key: &str| matches!(key, "bonfire.call" | "bonfire.function");
    let tags: Vec<_> = document
        .tags
        .iter()
        .filter(|(key, _)| !is_digest(key))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    if !tags.is_empty() {
        facts.push(("tags", tags.join(" ")));
    }

    print(&format!(
        "{}{}\n{}",
        summary(&document),
        table::facts(&facts),
        table::trials(trials, &metrics)
    ));

    for warning in &document.warnings {
        print(&format!("\nwarning: {}", text::visible(&warning.line())));
    }

    if let Some(mlflow) = &document.mlflow {
        for warning in send::warnings(&link, &document.sweep, mlflow) {
            print(&format!("\nwarning: {warning}"));
        }
    }

    let print_paragraph = |text: Option<String>| {
        if let Some(text) = text {
            print(&format!("\n{text}"));
        }
    };
    print_paragraph(confirmation::describe(&document));
    print_paragraph(not_kept(&document));
    print_paragraph(optimism(&link, &document).await);
    print_paragraph(unfinished::hint(&document, link.flags()));
    print_paragraph(idle_gpus(&link, &document.sweep).await);

    if document.trials.len() > trials.len() {
        note(&format!(
            "and {} more trials; export all with: bonfire sweep export {} FILE",
            document.trials.len() - trials.len(),
            document.sweep
        ));
    }

    Ok(Exit::Done)
}

/// The best trial, or the size of the Pareto front.
fn best(document: &SweepDocument) -> String {
    let Some(best) = &document.best else {
        return "none yet".to_owned();
    };
    if !document.objectives.is_empty() {
        let front = document.trials.iter().filter(|t| t.pareto == Some(true));
        let trials = text::count(front.count() as u64, "trial");
        return format!("{trials} on the Pareto front");
    }
    let value = text::number(best.value);
    let parameters = if best.parameters.is_empty() {
        String::new()
    } else {
        format!(" ({})", text::parameters(&best.parameters))
    };
    format!("{value} by {}{parameters}", best.trial)
}

/// For example `1f3c09b on main, with changes`.
fn revision(git: &GitRevision) -> String {
    let short = git.commit.get(..7).unwrap_or(&git.commit);
    let branch = git
        .branch
        .as_ref()
        .map_or_else(String::new, |branch| format!(" on {branch}"));
    let changes = if git.dirty { ", with changes" } else { "" };
    format!("{short}{branch}{changes}")
}

async fn top(global: &Global, args: &Top) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::sweep(&link.fleet, &args.sweep).await?;
    if args.pareto && document.objectives.is_empty() {
        let message = format!(
            "{} has only one objective, so it has no Pareto front",
            document.sweep
        );
        return Err(Error::invalid(message).hint("remove --pareto"));
    }
    let number = args
        .number
        .unwrap_or(if args.pareto { usize::MAX } else { BEST_MAX });
    let is_wanted = |trial: &&TrialRow| !args.pareto || trial.pareto == Some(true);
    let ranked: Vec<&TrialRow> = rank(&document)
        .into_iter()
        .filter(is_wanted)
        .take(number)
        .collect();
    print_result(&ranked, || {
        if args.pareto {
            let front = table::leaderboard(&ranked, &table::metrics(&document));
            format!("{}\n{front}", summary(&document))
        } else {
            leaderboard(&document, number)
        }
    })
}

async fn watch(global: &Global, selector: &str) -> Outcome {
    let local = LocalArgs::default();
    Foreground::with(global, IfMissing::Fail, local, async |front| {
        let row = documents::find_sweep(&front.link.fleet, selector).await?;
        let resume = format!("bonfire sweep resume {}{}", row.sweep, front.link.flags());
        let ending = if row.external && row.state == SweepStatus::Running && front.is_local() {
            Ending {
                why: EndReason::Idle,
                document: documents::sweep(&front.link.fleet, &row.sweep).await?,
            }
        } else {
            let interrupt = Interrupt::Detach;
            front.follow(&row.sweep, row.limit, interrupt).await?
        };
        if ending.why != EndReason::Idle {
            return Ok(run::report(front, &ending, &resume).await);
        }
        let document = &ending.document;
        print_result(document, || leaderboard(document, usize::MAX))?;
        hint(&match front.link.stranded_workers().await? {
            _ if row.external => ask_hint(&row.sweep, front.link.flags()),
            Some(stranded) => format!("{stranded}; {RESTART}"),
            None => format!("no worker is running this sweep; resume it with: {resume}"),
        });
        Ok(ending.exit())
    })
    .await
}

async fn control(global: &Global, selector: &str, action: SweepAction) -> Outcome {
    let cancels = matches!(action, SweepAction::Cancel { .. });
    let link = Link::open(global, IfMissing::Fail).await?;
    let is_local = link.local().is_some();
    let row = own::find_sweep(&link.fleet, selector).await?;
    let sweep = &row.sweep;
    let deployment = row.tags.get(DEPLOYMENT_TAG);
    let losses = match action {
        SweepAction::Pause => losses_of_pause(&link.fleet, sweep).await,
        _ => Vec::new(),
    };

    let name = documents::control(&link.fleet, sweep, action)
        .await
        .map_err(|error| Error::from(error).context(sweep))?;
    losses
        .iter()
        .for_each(|loss| crate::output::warn_always(loss));

    if is_local && cancels {
        // The coordinator ends with this command. If the sweep ends before that, the next command
        // can delete it. If the time is over, the document shows that the sweep has not ended.
        let _ = tokio::time::timeout(CANCELLED_MAX, wait_for_end(&link, &name)).await;
    }

    let document = if is_local || is_json() {
        documents::sweep(&link.fleet, &name).await.map(Some)
    } else {
        Ok(None)
    };
    // The sweep has changed. Without JSON, the document is only needed for a warning, so an error
    // is ignored.
    let document = match document {
        Err(failure) if is_json() => return Err(failure),
        document => document.unwrap_or_default(),
    };

    print_result(&document, || {
        if cancels {
            format!("{name} is cancelled")
        } else {
            format!("{name} is paused; running trials are told to save and end")
        }
    })?;

    if let Some(deployment) = deployment {
        note(&format!(
            "the fleet starts new servers for the deployment {deployment}; to end them for good: bonfire deployment delete {deployment}"
        ));
    }

    let trials = document.iter().flat_map(|document| &document.trials);
    let running = trials
        .filter(|trial| trial.state == TrialStatus::Running)
        .count();
    if is_local && running > 0 {
        let trials = text::count(running as u64, "trial");
        note(&format!(
            "{trials} may still be running on workers that are not connected; they stop when these reach a coordinator again"
        ));
    }

    Ok(Exit::Done)
}

/// Returns when a sweep has ended, or if trials are running on workers that are not connected.
async fn wait_for_end(link: &Link, name: &str) -> Result<(), Error> {
    let mut watch = link.fleet.watch(&documents::summary_path(name)).await?;
    while let Some(document) = watch.next().await? {
        let row: SweepRow = documents::read(&document.json)?;
        let elsewhere = row.count(TrialState::Running) > 0;
        if row.state != SweepStatus::Running || elsewhere {
            break;
        }
    }
    Ok(())
}

/// Resumes a sweep: in the foreground, unless a fleet or another command runs it.
async fn resume(global: &Global, selector: &str, local: LocalArgs) -> Outcome {
    Foreground::with(global, IfMissing::Fail, local, async |front| {
        let mut row = own::find_sweep(&front.link.fleet, selector).await?;
        if !matches!(row.state, SweepStatus::Completed | SweepStatus::Cancelled) {
            front.use_pools_of(&row.sweep).await?;
        }
        let runs_elsewhere = front.link.runs_elsewhere(&row.sweep);
        if !runs_elsewhere && row.state == SweepStatus::Failed {
            // The sweep is reopened before any worker starts.
            documents::control(&front.link.fleet, &row.sweep, SweepAction::Resume)
                .await
                .map_err(|error| Error::from(error).context(&row.sweep))?;
            row = documents::find_sweep(&front.link.fleet, &row.sweep).await?;
        }
        let has_ended = matches!(row.state, SweepStatus::Completed | SweepStatus::Cancelled);
        if !has_ended && has_files(&front.link, &row.sweep).await {
            note(&format!(
                "{} is resumed with its original files; to use changed files, start a new sweep with: bonfire run SPEC",
                row.sweep
            ));
        }
        // External trials need no local workers.
        if runs_elsewhere || row.external {
            let name = &row.sweep;
            let change = Change {
                settings: Vec::new(),
                action: Action::Sweep(ControlSweep::new(name, SweepAction::Resume)),
            };
            let changed = front.link.fleet.change(change).await?;
            validate::show_warnings(&changed.warnings);
            if is_json() {
                json::print(&documents::sweep(&front.link.fleet, name).await?);
            } else {
                print(&format!("{name} is resumed"));
            }
            return Ok(Exit::Done);
        }
        let ending = run::continue_sweep(front, &row).await?;
        let resume = format!("bonfire sweep resume {}{}", row.sweep, front.link.flags());
        Ok(run::report(front, &ending, &resume).await)
    })
    .await
}
