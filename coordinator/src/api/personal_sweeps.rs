//! Checks for personal sweeps, which act as one person. Such a sweep runs under that person's
//! account on the workers, with the variables of that person's shell (`--here`), with a key of
//! that person in `env`, or with a terminal.
//!
//! Whoever changes what such a sweep runs gains that person's permissions. So only the owner may do
//! that, whatever the roles of others.

use bonfire_domain::admission::change::ChangeStep;
use bonfire_domain::cluster::{Cluster, Sweep, SweepState};
use bonfire_domain::id::SweepId;
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::model::secrets::submitted_secrets;
use bonfire_domain::spec::{Millis, Program, Spec};

use super::commands::CommandError;
use super::context::Context;
use crate::access::caller::user;

/// The spec keys that control when and for how long a sweep runs, but not what the sweep runs.
const SCHEDULING_KEYS: [&str; 2] = ["resources.priority", "limits.time"];

/// Sets the fields of a new program that only the coordinator may choose: the account (always the
/// caller's), the idle limit, and the time of submission. Then checks the program.
///
/// - `replaced`: sweeps that will have ended before the program starts.
pub(crate) async fn complete(
    context: &Context,
    spec: &mut Spec,
    replaced: &[String],
) -> Result<(), CommandError> {
    let Some(program) = &mut spec.program else {
        return Ok(());
    };

    program.account = account(context);
    let is_interactive_on_gpu = program.console && spec.resources.gpu > 0.0;
    let idle_seconds = if is_interactive_on_gpu {
        context.limits.interactive_idle_seconds
    } else {
        None
    };
    program.idle_limit = idle_seconds.map(|seconds| Millis(u64::from(seconds.get()) * 1_000));

    // Use the coordinator's clock for the time of submission. It is likely closer to the file
    // server's clock than the clock of the user's laptop is.
    if let Some(here) = &mut program.here
        && let Some(submitted) = &mut here.submitted
    {
        *submitted = context.clock.wall();
    }

    if program.account.is_some() && program.image.is_some() {
        return refuse(
            "image",
            "containers cannot run under the account of your token: use setup or --here, or a token without an account",
        );
    }

    let predecessors = spec
        .step
        .predecessors()
        .into_iter()
        .map(|(_, name)| name.to_owned())
        .chain(replaced.iter().cloned())
        .collect();
    check_files_are_free(context, program, None, predecessors).await
}

fn refuse(key: &str, text: &str) -> Result<(), CommandError> {
    Err(CommandError::problem(key, text))
}

/// Refuses a program that runs in place (`--here`) if a sweep other than `own_id` may still save to
/// the same files.
pub(super) async fn check_files_are_free(
    context: &Context,
    program: &Program,
    own_id: Option<SweepId>,
    predecessors: Vec<String>,
) -> Result<(), CommandError> {
    if program.here.is_none() {
        return Ok(());
    }

    let new = program.clone();
    let still_writing = context.app.read(move |view| {
        let mut others = view
            .cluster
            .sweeps()
            .filter(|sweep| Some(sweep.id) != own_id);
        others.find_map(|sweep| sweep.why_still_writing(&new))
    });
    if let Some(text) = still_writing.await? {
        return refuse("workdir", &text);
    }

    let new = program.clone();
    let conflict = context
        .app
        .read(move |view| conflicting_sweep(view.cluster, &new, own_id, &predecessors));
    match conflict.await? {
        Some(name) => refuse(
            "checkpoint.files",
            &format!(
                "{name} has not ended, and saves to the same files: resume or cancel that sweep, or save elsewhere"
            ),
        ),
        None => Ok(()),
    }
}

/// The name of an unfinished sweep, other than `own_id`, that may save to the same files as
/// `program` at the same time.
fn conflicting_sweep(
    cluster: &Cluster,
    program: &Program,
    own_id: Option<SweepId>,
    predecessors: &[String],
) -> Option<String> {
    // Pipeline steps that depend on each other never run at the same time.
    let upstream = cluster.with_ancestors(
        predecessors
            .iter()
            .filter_map(|name| cluster.sweep_named(name)),
    );
    let is_downstream = |sweep: &Sweep| {
        sweep.awaits_steps()
            && own_id.is_some_and(|own_id| cluster.with_ancestors([sweep.id]).contains(&own_id))
    };
    let shares_files = |sweep: &Sweep| {
        sweep
            .spec
            .program
            .iter()
            .any(|other| other.shares_checkpoints_with(program))
    };

    cluster
        .sweeps()
        .filter(|sweep| {
            !sweep.state.is_terminal() && Some(sweep.id) != own_id && !upstream.contains(&sweep.id)
        })
        .find(|sweep| shares_files(sweep) && !is_downstream(sweep))
        .map(|sweep| sweep.name.clone())
}

/// The account on the workers that belongs to the caller's token, if any.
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
    let Some(program) = spec.program.as_ref().filter(|program| is_personal(program)) else {
        return Ok(());
    };

    if let [ChangeStep::Edit(settings)] = steps
        && settings
            .iter()
            .all(|(key, _)| SCHEDULING_KEYS.contains(&key.as_str()))
    {
        return Ok(());
    }

    // Whoever may pause a sweep may also resume it. But resuming a failed sweep is a retry, which
    // only the owner may do.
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

fn is_personal(program: &Program) -> bool {
    program.here.is_some()
        || program.account.is_some()
        || program.console
        || !submitted_secrets(program).is_empty()
}

/// Checks that the caller owns the sweep. `action` describes the caller's action, for the error
/// message.
pub(crate) async fn check_owner(
    context: &Context,
    id: SweepId,
    action: &'static str,
) -> Result<(), CommandError> {
    let user = user();
    let account = account(context);
    let refusal = context.app.read_local(move |view| {
        let sweep = view.cluster.sweep(id)?;
        // A new token may have the same name as an old token, but a different account.
        let has_same_account = sweep
            .spec
            .program
            .iter()
            .all(|program| program.account.is_none() || program.account == account);
        let owner = sweep.owner().unwrap_or("the fleet's own token");
        (sweep.owner() != user.as_deref() || !has_same_account).then(|| {
            format!(
                "{} belongs to {owner}, and only its owner may {action}",
                sweep.name
            )
        })
    });
    refusal
        .await?
        .map_or(Ok(()), |text| Err(CommandError::Forbidden(text)))
}
