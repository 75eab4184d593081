//! What a command prints when it has followed a sweep to its end or its pause.

use bonfire_client::sweep::baseline;
use bonfire_client::{documents, text};
use bonfire_domain::view::{
    SEVERAL_MODELS, SuggestionsDocument, SweepDocument, SweepRow, SweepStatus, TrialStatus,
};
use bonfire_serving::model::checkpoint_data::ending_of;

use crate::output::errors::Exit;
use crate::output::leaderboard::{BEST_MAX, leaderboard, not_kept};
use crate::output::{hint, is_json, json, print, table, warn_always};
use crate::sweep::foreground::{EndReason, Ending, Foreground};
use crate::sweep::{has_files, idle_gpus, optimism, pipeline, refit, unfinished};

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
    let resume = match &resume_trial {
        Some(command) if is_paused => command.as_str(),
        _ => resume,
    };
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
