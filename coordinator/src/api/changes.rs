//! Changes existing sweeps and their trials: edits, resumes, forks and similar actions.
//! [`bonfire_domain::admission::change`] plans the steps of a change; this module runs admission on
//! the resulting specs, and proposes the commands.

use std::sync::Arc;

use bonfire_domain::admission::Stage;
use bonfire_domain::admission::change::{ChangePlan, ChangeStep, plan};
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::spec::Spec;
use bonfire_domain::{Digest, SweepId};
use bonfire_proto::wire::{Action, Change, Changed};
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::access::caller::caller;
use crate::api::commands::{CommandError, admit_spec};
use crate::api::context::Context;
use crate::api::deletion_guard;
use crate::api::owners::{check_limits, find_checkpoint, find_sweep, find_trial};
use crate::api::repeats::{if_set, request_number};
use crate::app::AppError;
use crate::controllers::mlflow::SendError;

/// How often a request plans its steps again at most. A plan becomes outdated if another request
/// changes the spec, or if the parent of a fork replaces its last checkpoint.
const RETRIES_MAX: usize = 50;

/// Changes settings of a sweep.
pub(crate) async fn edit(
    context: &Context,
    sweep: String,
    settings: Vec<(String, String)>,
) -> Result<Changed, CommandError> {
    let id = find_sweep(context, sweep).await?;
    apply_steps(context, id, &[ChangeStep::Edit(settings)]).await
}

/// Has a sweep sent to the MLflow server, even if the sweep has ended. Returns the sweep's name.
pub(crate) async fn send_to_mlflow(
    context: &Context,
    sweep: String,
) -> Result<String, CommandError> {
    let id = find_sweep(context, sweep).await?;
    context.mlflow.send(id).await.map_err(|error| match error {
        SendError::App(error) => error.into(),
        error => CommandError::InvalidRequest(error.to_string()),
    })
}

/// Performs an action without an edit. Returns the name of the sweep, of the trial, or of the new
/// trial.
pub(crate) async fn act(context: &Context, action: Action) -> Result<String, CommandError> {
    let settings = Vec::new();
    Ok(change(context, Change { settings, action }).await?.name)
}

/// Performs an action together with an edit of its sweep.
pub(crate) async fn change(context: &Context, change: Change) -> Result<Changed, CommandError> {
    let has_edit = !change.settings.is_empty();
    let edit = has_edit.then_some(ChangeStep::Edit(change.settings));
    let (id, steps) = match change.action {
        Action::Sweep(control) => {
            let id = find_sweep(context, control.sweep).await?;
            if control.action == SweepAction::Delete {
                deletion_guard::check_sweep(context, id).await?;
                if !control.force {
                    deletion_guard::check_stored(context, id).await?;
                    deletion_guard::check_sent(context, id).await?;
                }
            }
            (id, [Some(ChangeStep::Sweep(control.action)), edit])
        }
        Action::Trial(control) => {
            let trial = find_trial(context, control.trial).await?;
            let number = trial.number;
            let action = control.action;
            (
                trial.sweep,
                [edit, Some(ChangeStep::Trial { number, action })],
            )
        }
        Action::Fork(fork) => {
            // `fork.trial` may already name a checkpoint, such as `name/17@1200`.
            let at_step = fork.step.map_or_else(String::new, |n| format!("@{n}"));
            let name = format!("{}{at_step}", fork.trial);
            let has_step = name.contains('@');
            let settings = match &edit {
                Some(ChangeStep::Edit(settings)) => settings.as_slice(),
                _ => &[],
            };
            // The name counts, since a parent that still runs has a newer checkpoint at a repeat.
            let content = json!([name, fork.parameters, fork.epochs, settings]).to_string();

            let (parent, step) = find_checkpoint(context, name).await?;
            let number = if_set(fork.request_id);
            let fork = ChangeStep::Fork {
                request: request_number(number, &content)?,
                parent: parent.number,
                step: has_step.then_some(step),
                parameters: fork.parameters,
                epochs: fork.epochs,
            };
            (parent.sweep, [edit, Some(fork)])
        }
    };

    let steps: Vec<_> = steps.into_iter().flatten().collect();
    apply_steps(context, id, &steps).await
}

/// Whether a step only stops work. Such a step skips the check of limits: another user may have
/// edited the sweep to exceed its owner's limits, and the owner must still be able to stop it.
fn only_stops(step: &ChangeStep) -> bool {
    use SweepAction::{Cancel, Delete, Pause, SetAside, Stop};
    matches!(
        step,
        ChangeStep::Sweep(Pause | SetAside | Cancel { .. } | Stop { .. } | Delete)
            | ChangeStep::Trial {
                action: TrialAction::Stop,
                ..
            }
    )
}

/// Proposes the steps in order. All steps pass a dry run and admission before the first step is
/// proposed.
async fn apply_steps(
    context: &Context,
    id: SweepId,
    steps: &[ChangeStep],
) -> Result<Changed, CommandError> {
    let mut changed = Changed::default();
    let mut steps_done = 0;
    let Err(error) = propose_steps(context, id, steps, &mut steps_done, &mut changed).await else {
        return Ok(changed);
    };

    // If a step fails after an earlier step has succeeded, the state has changed between the two,
    // for example through another user's request. The error then says what has taken effect.
    let done = match steps[..steps_done].first() {
        None => return Err(error),
        Some(ChangeStep::Edit(_)) if changed.changes.is_empty() => return Err(error),
        Some(ChangeStep::Edit(_)) => format!("has changed {}", changed.changes.join("; ")),
        Some(_) => "has taken effect without its edit".to_owned(),
    };
    let text = format!("{error}; the request {done}");
    Err(CommandError::InvalidRequest(text))
}

/// Runs the steps. Counts the completed ones in `steps_done`, and adds their results to `changed`.
async fn propose_steps(
    context: &Context,
    id: SweepId,
    steps: &[ChangeStep],
    steps_done: &mut usize,
    changed: &mut Changed,
) -> Result<(), CommandError> {
    let mut is_admitted = false;
    let mut retries = 0;
    while let Some(step) = steps.get(*steps_done) {
        let NextPlan {
            plan,
            sweep_name,
            dataset,
            stored_spec,
            held_trials,
            was_paused_by_name,
        } = plan_next(context, id, steps[*steps_done..].to_vec()).await?;
        if !is_admitted {
            changed.warnings.clear();
            if !steps.iter().all(only_stops) {
                super::personal_sweeps::check_steps(context, id, &stored_spec, steps).await?;
                // The last spec includes the changes of all steps.
                let final_spec = plan.specs.last().map(|(_, spec)| spec);
                check_limits(context, final_spec.unwrap_or(&stored_spec)).await?;
            }

            for (old_spec, spec) in plan.specs {
                let limits = spec.limits;
                // The operator has set the maximum for `limits.time`, and is not bound by it.
                // `caller()` is `None` for the operator, who uses the fleet's own token.
                if limits.time != old_spec.limits.time && caller().is_some() {
                    super::owners::check_time(context, &spec)?;
                }

                let limits_warning = context
                    .app
                    .read_local(move |view| view.leader?.why_limits_stay(view.cluster, id, limits))
                    .await?;
                let admitted = admit_spec(context, spec, Stage::Changed(old_spec), dataset).await?;
                let mut warnings = admitted.notices.warnings;
                warnings.extend(limits_warning);
                warnings.retain(|warning| !changed.warnings.contains(warning));
                changed.warnings.extend(warnings);
            }

            is_admitted = true;
        }

        let is_edit = matches!(step, ChangeStep::Edit(_));
        // A sweep's reason names the last pause in the audit log, so later pauses must be logged.
        let is_shared_pause = was_paused_by_name && *step == ChangeStep::Sweep(SweepAction::Pause);
        let proposed = match plan.command {
            // Unlike other actions, these record their author even if the token has no name.
            Some(command) if is_edit || is_shared_pause => {
                let who = caller().unwrap_or_else(|| "the fleet's owner".to_owned());
                let command = Box::new(command);
                context.app.propose(Command::By { who, command }).await
            }
            Some(command) if !held_trials.is_empty() => {
                let hold = Command::HoldForOwner { sweep: id };
                context.app.propose_all(vec![hold, command]).await
            }
            Some(command) => context.app.propose(command).await,
            None => Ok(Vec::new()),
        };

        let refusal = match proposed {
            Ok(effects) => {
                if !is_edit || changed.name.is_empty() {
                    changed.name = affected_name(step, sweep_name, &effects);
                }
                changed.changes.extend(plan.changes);
                changed.warnings.extend(held_trials_warning(&held_trials));
                *steps_done += 1;
                continue;
            }
            Err(AppError::Refused(refusal)) => refusal,
            Err(error) => return Err(error.into()),
        };

        retries += 1;
        match (&refusal, step) {
            (Refusal::SpecChanged, _) if retries < RETRIES_MAX => is_admitted = false,
            // The parent has replaced its last checkpoint. The specs are the same, so the retry
            // skips admission. That makes it fast enough to finish before the parent saves again.
            (Refusal::NoSuchCheckpoint { .. }, ChangeStep::Fork { step: None, .. })
                if retries < RETRIES_MAX => {}
            _ => return Err(CommandError::refused(refusal, is_edit)),
        }
    }

    Ok(())
}

/// The plan for the remaining steps, and the state of the sweep on which the plan is based.
struct NextPlan {
    plan: ChangePlan,
    sweep_name: String,
    dataset: Option<Digest>,
    stored_spec: Arc<Spec>,
    /// The names of the trials in place that the next step must leave paused (I24).
    held_trials: Vec<String>,
    /// Whether a user with a name has paused the sweep before.
    was_paused_by_name: bool,
}

/// Plans the remaining steps.
async fn plan_next(
    context: &Context,
    id: SweepId,
    steps: Vec<ChangeStep>,
) -> Result<NextPlan, CommandError> {
    let cluster = match steps.len() {
        // A single step only needs a copy of this sweep's part of the state.
        1 => context.app.read(move |v| v.cluster.excerpt(id)).await?,
        _ => context.app.snapshot().await?,
    };
    let sweep = cluster
        .sweep(id)
        .ok_or(AppError::Refused(Refusal::NoSuchSweep))?;
    let sweep_name = sweep.name.clone();
    let dataset = sweep.dataset;
    let at = context.clock.wall();
    let stored_spec = Arc::clone(&sweep.spec);

    let was_paused_by_name = cluster
        .audit_log(id)
        .iter()
        .any(|entry| entry.what == "paused");
    let is_resume = steps.first() == Some(&ChangeStep::Sweep(SweepAction::Resume));
    let mut held_trials = Vec::new();
    if is_resume && caller().as_deref() != sweep.owner() {
        let numbers = sweep.overwritten_by_resume().into_iter();
        held_trials.extend(numbers.map(|number| sweep.label_of(number)));
    }

    let planned = spawn_blocking(move || plan(cluster, id, &steps, at)).await;
    Ok(NextPlan {
        plan: planned.map_err(|_| AppError::Stopping)??,
        sweep_name,
        dataset,
        stored_spec,
        held_trials,
        was_paused_by_name,
    })
}

fn held_trials_warning(trials: &[String]) -> Option<String> {
    let (first, others) = trials.split_first()?;
    let others = match others.len() {
        0 => String::new(),
        count => format!(" The same holds for {count} more of the sweep's trials."),
    };
    Some(format!(
        "{first} stays paused: it runs in its owner's folder and has no checkpoint, so a new start may overwrite its results.{others} \
         Its owner can start it again with: bonfire trial resume {first}"
    ))
}

/// The name of the sweep or trial that a step has changed or created.
fn affected_name(step: &ChangeStep, sweep: String, effects: &[Effect]) -> String {
    let created = effects.iter().find_map(|effect| match effect {
        Effect::TrialCreated { trial } => Some(trial.number),
        _ => None,
    });
    match step {
        ChangeStep::Edit(_) | ChangeStep::Sweep(_) => sweep,
        ChangeStep::Trial { number, .. } => format!("{sweep}/{number}"),
        ChangeStep::Fork { parent, .. } => format!("{sweep}/{}", created.unwrap_or(*parent)),
    }
}
