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
use tokio::task::spawn_blocking;

use crate::access::caller::caller;
use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::deletion_guard;
use crate::api::owners::{check_limits, find_checkpoint, find_sweep, find_trial};
use crate::app::AppError;
use crate::controllers::admission::admit;

/// The maximum number of times that the steps are planned again, because another request has
/// changed the spec in the meantime, or the parent of a fork has replaced its last checkpoint.
const REPEATS_MAX: usize = 50;

/// Changes settings of a sweep.
pub(crate) async fn edit(
    context: &Context,
    sweep: String,
    settings: Vec<(String, String)>,
) -> Result<Changed, CommandError> {
    let id = find_sweep(context, sweep).await?;
    take_steps(context, id, &[ChangeStep::Edit(settings)]).await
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
            // The name may also be that of a checkpoint.
            let at_step = fork.step.map_or_else(String::new, |n| format!("@{n}"));
            let name = format!("{}{at_step}", fork.trial);
            let has_step = name.contains('@');
            let (parent, step) = find_checkpoint(context, name).await?;
            let fork = ChangeStep::Fork {
                request: fork.request_id,
                parent: parent.number,
                step: has_step.then_some(step),
                parameters: fork.parameters,
            };
            (parent.sweep, [edit, Some(fork)])
        }
    };

    let steps: Vec<_> = steps.into_iter().flatten().collect();
    take_steps(context, id, &steps).await
}

/// Whether a step only stops work. Such a step is allowed even if another user has raised the sweep
/// above its owner's limits.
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
async fn take_steps(
    context: &Context,
    id: SweepId,
    steps: &[ChangeStep],
) -> Result<Changed, CommandError> {
    let mut changed = Changed::default();
    let mut taken = 0;
    let Err(error) = take_all(context, id, steps, &mut taken, &mut changed).await else {
        return Ok(changed);
    };

    // If a step fails after an earlier step has succeeded, the state has changed between the two,
    // for example through another user's request. The error then says what has taken effect.
    let done = match steps[..taken].first() {
        None => return Err(error),
        Some(ChangeStep::Edit(_)) if changed.changes.is_empty() => return Err(error),
        Some(ChangeStep::Edit(_)) => format!("has changed {}", changed.changes.join("; ")),
        Some(_) => "has taken effect without its edit".to_owned(),
    };
    let text = format!("{error}; the request {done}");
    Err(CommandError::InvalidRequest(text))
}

/// Runs the steps. Counts the completed steps in `taken`, and collects their results in `changed`.
async fn take_all(
    context: &Context,
    id: SweepId,
    steps: &[ChangeStep],
    taken: &mut usize,
    changed: &mut Changed,
) -> Result<(), CommandError> {
    let mut is_admitted = false;
    let mut repeats = 0;
    while let Some(step) = steps.get(*taken) {
        let (plan, sweep, dataset, stored) =
            plan_next(context, id, steps[*taken..].to_vec()).await?;
        if !is_admitted {
            changed.warnings.clear();
            if !steps.iter().all(only_stops) {
                super::personal_sweeps::check_steps(context, id, &stored, steps).await?;
                // The last spec includes the changes of all steps.
                let last = plan.specs.last().map(|(_, spec)| spec);
                check_limits(context, last.unwrap_or(&stored)).await?;
            }

            for (stored, spec) in plan.specs {
                let limits = spec.limits;
                // The maximum time limit is the operator's own rule, so the fleet's own token may
                // exceed it.
                if limits.time != stored.limits.time && caller().is_some() {
                    super::owners::check_time(context, &spec)?;
                }

                let kept = context
                    .app
                    .read_local(move |view| view.leader?.why_limits_stay(view.cluster, id, limits))
                    .await?;
                let admitted = admit(
                    &context.app,
                    &context.pools,
                    spec,
                    Stage::Changed(stored),
                    dataset,
                )
                .await?;

                let mut warnings = admitted.map_err(CommandError::Problems)?.notices.warnings;
                warnings.extend(kept);
                warnings.retain(|warning| !changed.warnings.contains(warning));
                changed.warnings.extend(warnings);
            }

            is_admitted = true;
        }

        let is_edit = matches!(step, ChangeStep::Edit(_));
        let proposed = match plan.command {
            // Unlike other actions, an edit records its author even if the token has no name.
            Some(command) if is_edit => {
                let who = caller().unwrap_or_else(|| "the fleet's owner".to_owned());
                let command = Box::new(command);
                context.app.propose(Command::By { who, command }).await
            }
            Some(command) => context.app.propose(command).await,
            None => Ok(Vec::new()),
        };

        let refusal = match proposed {
            Ok(effects) => {
                if !is_edit || changed.name.is_empty() {
                    changed.name = name_after(step, sweep, &effects);
                }
                changed.changes.extend(plan.changes);
                *taken += 1;
                continue;
            }
            Err(AppError::Refused(refusal)) => refusal,
            Err(error) => return Err(error.into()),
        };

        repeats += 1;
        match (&refusal, step) {
            (Refusal::SpecChanged, _) if repeats < REPEATS_MAX => is_admitted = false,
            // The specs have not changed, so admission is skipped. That lets the fork finish before
            // the parent saves its next checkpoint.
            (Refusal::NoSuchCheckpoint { .. }, ChangeStep::Fork { step: None, .. })
                if repeats < REPEATS_MAX => {}
            _ => return Err(CommandError::refused(refusal, is_edit)),
        }
    }

    Ok(())
}

/// Plans the remaining steps. Returns the plan, and the sweep's name, dataset version and spec.
async fn plan_next(
    context: &Context,
    id: SweepId,
    steps: Vec<ChangeStep>,
) -> Result<(ChangePlan, String, Option<Digest>, Arc<Spec>), CommandError> {
    let cluster = match steps.len() {
        1 => context.app.read(move |v| v.cluster.excerpt(id)).await?,
        _ => context.app.snapshot().await?,
    };
    let sweep = cluster
        .sweep(id)
        .ok_or(AppError::Refused(Refusal::NoSuchSweep))?;
    let name = sweep.name.clone();
    let dataset = sweep.dataset;
    let at = context.clock.wall();
    let spec = Arc::clone(&sweep.spec);

    let planned = spawn_blocking(move || plan(cluster, id, &steps, at)).await;
    Ok((
        planned.map_err(|_| AppError::Stopping)??,
        name,
        dataset,
        spec,
    ))
}

/// The name of the sweep or trial that a step has changed or created.
fn name_after(step: &ChangeStep, sweep: String, effects: &[Effect]) -> String {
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
