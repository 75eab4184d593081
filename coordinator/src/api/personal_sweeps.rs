//! Checks for sweeps that act as one person: sweeps that run under that person's account, in a
//! folder with the variables of that person's shell, or with a terminal. Whoever changes what such
//! a sweep runs gains that person's permissions, so no role allows such a change.

use bonfire_domain::admission::change::ChangeStep;
use bonfire_domain::cluster::{Sweep, SweepState};
use bonfire_domain::id::SweepId;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::spec::{Millis, Problem, Program, Spec};

use super::commands::CommandError;
use super::context::Context;
use crate::access::caller::user;

/// The spec keys that control when and for how long a sweep runs, but not what the sweep runs.
const SCHEDULING_KEYS: [&str; 2] = ["resources.priority", "limits.time"];

/// Sets the account of a new program to the caller's account, whatever the client has sent.
pub(crate) async fn complete(context: &Context, spec: &mut Spec) -> Result<(), CommandError> {
    let Some(program) = &mut spec.program else {
        return Ok(());
    };

    program.account = account(context);
    let idle_seconds = context
        .limits
        .interactive_idle_seconds
        .filter(|_| program.console && spec.resources.gpu > 0.0);
    program.idle_limit = idle_seconds.map(|seconds| Millis(u64::from(seconds.get()) * 1_000));

    // Use the coordinator's clock, because a laptop's clock may be further off from the file
    // server's clock.
    if let Some(submitted) = program
        .here
        .as_mut()
        .and_then(|here| here.submitted.as_mut())
    {
        *submitted = context.clock.wall();
    }

    if program.account.is_some() && program.image.is_some() {
        return refuse(
            "image",
            "containers cannot run under the account of your token: use setup or --here, or a token without an account",
        );
    }

    let before = spec
        .step
        .predecessors()
        .into_iter()
        .map(|(_, name)| name.to_owned())
        .collect();
    check_files_are_free(context, program, None, before).await
}

fn refuse(key: &str, text: &str) -> Result<(), CommandError> {
    Err(CommandError::Problems(vec![Problem::at_path(key, text)]))
}

/// Refuses a program that runs in place (`--here`) if a sweep other than `own` may still save to
/// the same files.
async fn check_files_are_free(
    context: &Context,
    program: &Program,
    own: Option<SweepId>,
    predecessors: Vec<String>,
) -> Result<(), CommandError> {
    if program.here.is_none() {
        return Ok(());
    }

    let new = program.clone();
    let stranded = context.app.read(move |view| {
        let mut others = view.cluster.sweeps().filter(|sweep| Some(sweep.id) != own);
        others.find_map(|sweep| sweep.why_still_writing(&new))
    });
    if let Some(text) = stranded.await? {
        return refuse("workdir", &text);
    }

    let new = program.clone();
    let other = context.app.read(move |view| {
        // Pipeline steps that depend on each other never run at the same time.
        let cluster = view.cluster;
        let before = cluster.with_ancestors(
            predecessors
                .iter()
                .filter_map(|name| cluster.sweep_named(name)),
        );
        let is_behind = |sweep: &Sweep| {
            sweep.awaits_steps()
                && own.is_some_and(|own| cluster.with_ancestors([sweep.id]).contains(&own))
        };
        let mut open = cluster.sweeps().filter(|sweep| {
            !sweep.state.is_terminal() && Some(sweep.id) != own && !before.contains(&sweep.id)
        });
        open.find(|sweep| {
            sweep
                .spec
                .program
                .iter()
                .any(|old| old.shares_checkpoints_with(&new))
                && !is_behind(sweep)
        })
        .map(|sweep| sweep.name.clone())
    });

    match other.await? {
        Some(name) => refuse(
            "checkpoint.files",
            &format!(
                "{name} has not ended, and saves to the same files: resume or cancel that sweep, or save elsewhere"
            ),
        ),
        None => Ok(()),
    }
}

pub(crate) fn account(context: &Context) -> Option<String> {
    context.tokens.account(&user()?)
}

/// Checks that the caller may apply these change steps to a personal sweep. Only called for changes
/// that do more than stop the sweep.
pub(crate) async fn check_steps(
    context: &Context,
    id: SweepId,
    spec: &Spec,
    steps: &[ChangeStep],
) -> Result<(), CommandError> {
    let Some(program) = spec
        .program
        .as_ref()
        .filter(|one| one.here.is_some() || one.account.is_some() || one.console)
    else {
        return Ok(());
    };

    if let [ChangeStep::Edit(settings)] = steps
        && settings
            .iter()
            .all(|(key, _)| SCHEDULING_KEYS.contains(&key.as_str()))
    {
        return Ok(());
    }

    // Whoever may pause a sweep may also resume it. Resuming a failed sweep counts as a retry.
    let is_paused = context.app.read_local(move |view| {
        view.cluster
            .sweep(id)
            .is_some_and(|sweep| sweep.state == SweepState::Paused)
    });

    if steps == [ChangeStep::Sweep(SweepAction::Resume)] && is_paused.await? {
        return Ok(());
    }

    check_owner(context, id, "edit, fork or retry it").await?;
    check_files_are_free(context, program, Some(id), Vec::new()).await?;

    if program.console && !matches!(steps, [ChangeStep::Edit(_)]) {
        Err(CommandError::InvalidRequest(
            "an interactive job is never repeated: start a new one".to_owned(),
        ))
    } else {
        Ok(())
    }
}

/// Checks that the caller owns the sweep. `what` describes the caller's action, for the error
/// message.
pub(crate) async fn check_owner(
    context: &Context,
    id: SweepId,
    what: &'static str,
) -> Result<(), CommandError> {
    let user = user();
    let account = account(context);
    let refusal = context.app.read_local(move |view| {
        let sweep = view.cluster.sweep(id)?;
        // A new token may have the same name as an old token, but a different account.
        let has_account = sweep
            .spec
            .program
            .iter()
            .all(|program| program.account.is_none() || program.account == account);
        let owner = sweep.owner().unwrap_or("the fleet's own token");
        (sweep.owner() != user.as_deref() || !has_account).then(|| {
            format!(
                "{} belongs to {owner}, and only its owner may {what}",
                sweep.name
            )
        })
    });
    refusal
        .await?
        .map_or(Ok(()), |text| Err(CommandError::Forbidden(text)))
}
