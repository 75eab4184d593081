//! Converts requests of clients to commands: resolves names, creates names for sweeps, and checks that blobs exist.

use std::sync::Arc;

use bonfire_domain::cluster::{
    SweepState, check_artifact_name, check_program_parameters, plan_edit,
};
use bonfire_domain::command::{Admission, Command, SweepAction};
use bonfire_domain::dataset::{BlobRef, DatasetManifest};
use bonfire_domain::effect::{Effect, Refusal};
use bonfire_domain::reason::describe_edit;
use bonfire_domain::select::{self, SelectError};
use bonfire_domain::spec::Limits;
use bonfire_domain::{Cluster, Digest, TrialId};
use bonfire_proto::wire::{
    AddArtifact, AddDataset, ControlSweep, ControlTrial, DeleteCheckpoint, Fork, SetAdmission,
    Submit,
};
use tokio::task::spawn_blocking;

use crate::access::caller::caller;
use crate::api::context::Context;
use crate::api::documents::sweep_name;
use crate::api::hidden_addresses;
use crate::app::AppError;

/// Characters for random suffixes, without those that are easily confused.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
const SUFFIX_CHARS: usize = 3;
/// How often a fork is proposed while its parent replaces its last checkpoint.
const FORK_ATTEMPTS: usize = 50;
/// Number of attempts to find a free name. Each one adds a character, because thousands of sweeps may have the same beginning.
const NAME_ATTEMPTS_MAX: usize = 16;
/// Number of attempts to edit a sweep whose spec others change at the same time.
const EDIT_ATTEMPTS_MAX: usize = 4;
/// Maximum length of an edit in the history of a sweep.
const EDIT_CHARS_MAX: usize = 2_000;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    App(#[from] AppError),
    #[error(transparent)]
    Select(#[from] SelectError),
    #[error("{0}")]
    InvalidRequest(String),
    #[error("the coordinator lacks {count} of the blobs, such as {}: upload them first", first.short())]
    MissingBlobs { count: usize, first: Digest },
    #[error(transparent)]
    Store(#[from] crate::config::store::StoreFault),
}

/// Submits a sweep. Returns its name, which usually gets a random suffix of three characters.
pub(crate) async fn submit(context: &Context, request: Submit) -> Result<String, CommandError> {
    check_name(&request.name)?;
    let spec = hidden_addresses::restore_in_spec(context, &request.spec).await;
    let spec = spec.map_err(|error| CommandError::InvalidRequest(error.to_string()))?;
    for attempt in 0..NAME_ATTEMPTS_MAX {
        let name = if request.fixed_name {
            request.name.clone()
        } else {
            format!(
                "{}-{}",
                request.name,
                random_suffix(SUFFIX_CHARS + attempt)?
            )
        };
        let command = Command::SubmitSweep {
            request: request.request_id,
            name,
            spec: spec.clone(),
            dataset: request.dataset,
            origin: request.origin.clone(),
            at: context.clock.wall(),
        };
        match context.app.propose(command).await {
            Ok(effects) => return created_sweep(context, &effects).await,
            Err(AppError::Refused(Refusal::NameTaken { .. })) if !request.fixed_name => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(CommandError::InvalidRequest(format!(
        "found no free name that begins with {}: choose another name",
        request.name
    )))
}

/// The name of the sweep that a command created.
async fn created_sweep(context: &Context, effects: &[Effect]) -> Result<String, CommandError> {
    let sweep = effects.iter().find_map(|e| match e {
        Effect::SweepCreated { sweep } => Some(*sweep),
        _ => None,
    });
    let sweep = sweep
        .ok_or_else(|| CommandError::InvalidRequest("the sweep was not created".to_owned()))?;
    Ok(context
        .app
        .read_local(move |view| sweep_name(view.cluster, sweep))
        .await?)
}

/// Names are used in selectors (`name/17@1200`), in paths and on the command line.
fn check_name(name: &str) -> Result<(), CommandError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name == "last" || !name.chars().all(is_allowed) {
        let text = format!(
            "{name:?} is not a valid name: use letters, digits, '-', '_' and '.', and not \"last\""
        );
        return Err(CommandError::InvalidRequest(text));
    }
    Ok(())
}

pub(crate) fn no_random_bytes(error: getrandom::Error) -> CommandError {
    CommandError::InvalidRequest(format!(
        "cannot get random bytes from the operating system: {error}"
    ))
}

/// A random suffix for the name of a sweep.
fn random_suffix(chars: usize) -> Result<String, CommandError> {
    let mut bytes = vec![0; chars];
    getrandom::fill(&mut bytes).map_err(no_random_bytes)?;
    Ok(bytes
        .iter()
        .map(|b| char::from(ALPHABET[usize::from(b % 32)]))
        .collect())
}

pub(crate) async fn control_sweep(
    context: &Context,
    request: ControlSweep,
) -> Result<String, CommandError> {
    let (sweep, name, has_failed) = find(context, move |cluster| {
        let id = select::sweep(cluster, &request.sweep)?;
        let state = cluster.sweep(id).map(|sweep| &sweep.state);
        let has_failed = state == Some(&SweepState::Failed);
        Ok((id, sweep_name(cluster, id), has_failed))
    })
    .await?;
    let action = match request.action {
        // A failed sweep continues with its current limits.
        SweepAction::Resume if has_failed => SweepAction::Extend {
            limits: Limits::default(),
        },
        action => action,
    };
    context
        .app
        .propose(Command::ControlSweep {
            sweep,
            action,
            at: context.clock.wall(),
        })
        .await?;
    Ok(name)
}

/// Changes settings of a sweep. Returns its name, and one line for each change.
pub(crate) async fn edit_sweep(
    context: &Context,
    selector: String,
    overrides: Vec<(String, String)>,
) -> Result<(String, Vec<String>), CommandError> {
    let id = find(context, move |cluster| select::sweep(cluster, &selector)).await?;
    for _ in 0..EDIT_ATTEMPTS_MAX {
        let sweep = context
            .app
            .read(move |view| view.cluster.sweep(id).cloned())
            .await?;
        let sweep = sweep.ok_or(AppError::Refused(Refusal::NoSuchSweep))?;
        let (name, overrides) = (sweep.name.clone(), overrides.clone());
        let edit = spawn_blocking(move || plan_edit(&sweep, &overrides)).await;
        let edit = edit.map_err(|_| AppError::Stopping)?;
        let edit = edit.map_err(CommandError::InvalidRequest)?;
        if edit.changes.is_empty() {
            return Ok((name, edit.changes));
        }
        let changes = edit.changes.clone();
        let what = describe_edit(&changes)
            .chars()
            .take(EDIT_CHARS_MAX)
            .collect();
        let command = edit.command(id, what, context.clock.wall());
        // Unlike other actions, an edit is also recorded if the token has no name.
        let command = Command::By {
            who: caller().unwrap_or_else(|| "the fleet's owner".to_owned()),
            command: Box::new(command),
        };
        match context.app.propose(command).await {
            Ok(_) => return Ok((name, changes)),
            Err(AppError::Refused(Refusal::SpecChanged)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(AppError::Refused(Refusal::SpecChanged).into())
}

pub(crate) async fn control_trial(
    context: &Context,
    request: ControlTrial,
) -> Result<String, CommandError> {
    let (trial, action) = find(context, move |cluster| {
        let id = select::trial(cluster, &request.trial)?;
        Ok((id, cluster.action_on_trial(id, request.action)))
    })
    .await?;
    context
        .app
        .propose(Command::ControlTrial {
            trial,
            action,
            at: context.clock.wall(),
        })
        .await?;
    trial_name(context, trial).await
}

/// Forks a trial. A running trial may replace its last checkpoint before the command is applied; the new one is then taken.
pub(crate) async fn fork(context: &Context, request: Fork) -> Result<String, CommandError> {
    for _ in 1..FORK_ATTEMPTS {
        match fork_once(context, request.clone()).await {
            Err(CommandError::App(AppError::Refused(Refusal::NoSuchCheckpoint { .. })))
                if request.step.is_none() => {}
            result => return result,
        }
    }
    fork_once(context, request).await
}

async fn fork_once(context: &Context, request: Fork) -> Result<String, CommandError> {
    let (parent, step, mut parameters, spec) = find(context, move |cluster| {
        let at = match request.step {
            Some(step) => format!("{}@{step}", request.trial),
            None => request.trial.clone(),
        };
        let (parent, step) = select::checkpoint(cluster, &at, false)?;
        let inherited = cluster
            .trial(parent)
            .map(|t| t.parameters.clone())
            .unwrap_or_default();
        let spec = cluster.sweep(parent.sweep).map(|sweep| sweep.spec.clone());
        Ok((parent, step, inherited, spec))
    })
    .await?;
    if let Some(spec) = spec {
        check_program_parameters(&spec, &parameters, &request.parameters)
            .map_err(CommandError::InvalidRequest)?;
    }
    parameters.extend(request.parameters);
    let command = Command::Fork {
        request: request.request_id,
        parent,
        step,
        parameters,
        at: context.clock.wall(),
    };
    let effects = context.app.propose(command).await?;
    let trial = effects.iter().find_map(|e| match e {
        Effect::TrialCreated { trial } => Some(*trial),
        _ => None,
    });
    trial_name(context, trial.unwrap_or(parent)).await
}

/// Adds a dataset version whose files are already uploaded. Returns the version, and whether it has become the newest version of the
/// dataset.
pub(crate) async fn add_dataset(
    context: &Context,
    request: AddDataset,
) -> Result<(Digest, bool), CommandError> {
    check_name(&request.name)?;
    let parsed = serde_json::from_str::<DatasetManifest>(&request.manifest);
    let manifest = parsed
        .map_err(|e| CommandError::InvalidRequest(format!("the manifest is invalid: {e}")))?;
    let _check = context.blobs.checks.begin().await;
    check_blobs_exist(context, manifest.files.iter().map(|f| f.blob).collect()).await?;
    let command = Command::AddDataset {
        name: request.name,
        manifest: request.manifest,
        at: context.clock.wall(),
    };
    let effects = context.app.propose(command).await?;
    let has_changed = effects
        .iter()
        .any(|e| matches!(e, Effect::DatasetAdded { changed: true, .. }));
    Ok((manifest.version, has_changed))
}

/// Checks that the coordinator has all of these blobs.
async fn check_blobs_exist(context: &Context, needed: Vec<BlobRef>) -> Result<(), CommandError> {
    let missing = context.blobs.missing(needed).await?;
    match missing.first() {
        Some(first) => Err(CommandError::MissingBlobs {
            count: missing.len(),
            first: *first,
        }),
        None => Ok(()),
    }
}

/// Attaches an uploaded file to a trial. Returns the name of the trial.
pub(crate) async fn add_artifact(
    context: &Context,
    request: AddArtifact,
) -> Result<String, CommandError> {
    check_artifact_name(&request.name).map_err(|problem| {
        CommandError::InvalidRequest(format!(
            "{:?} is not a valid name for an artifact: {problem}",
            request.name
        ))
    })?;
    let trial = find_trial(context, request.trial).await?;
    let _check = context.blobs.checks.begin().await;
    check_blobs_exist(context, vec![request.blob]).await?;
    let command = Command::AddArtifact {
        trial,
        name: request.name,
        blob: request.blob,
        at: context.clock.wall(),
    };
    context.app.propose(command).await?;
    trial_name(context, trial).await
}

pub(crate) async fn delete_checkpoint(
    context: &Context,
    request: DeleteCheckpoint,
) -> Result<String, CommandError> {
    let trial = find_trial(context, request.trial).await?;
    context
        .app
        .propose(Command::DeleteCheckpoint {
            trial,
            step: request.step,
            at: context.clock.wall(),
        })
        .await?;
    Ok(format!(
        "{}@{}",
        trial_name(context, trial).await?,
        request.step
    ))
}

pub(crate) async fn set_admission(
    context: &Context,
    request: SetAdmission,
) -> Result<String, CommandError> {
    if request.admission == Admission::Open && context.pools.resume(&request.worker) {
        return Ok(request.worker);
    }
    let (worker, name) = find(context, move |cluster| {
        let id = select::worker(cluster, &request.worker)?;
        let name = cluster.worker(id).map(|worker| worker.info.name.clone());
        Ok((id, name.unwrap_or_default()))
    })
    .await?;
    context
        .app
        .propose(Command::Admit {
            worker,
            admission: request.admission,
            at: context.clock.wall(),
        })
        .await?;
    Ok(name)
}

/// Finds the object that a request names. If there is none, the state of this coordinator may be outdated, so the search is repeated after
/// the other coordinators have confirmed that this one leads.
async fn find<T: Send + 'static>(
    context: &Context,
    find: impl Fn(&Cluster) -> Result<T, SelectError> + Send + Sync + 'static,
) -> Result<T, CommandError> {
    let find = Arc::new(find);
    let local_find = find.clone();
    let found = context
        .app
        .read_local(move |view| local_find(view.cluster))
        .await?;
    if let Ok(found) = found {
        return Ok(found);
    }
    Ok(context.app.read(move |view| find(view.cluster)).await??)
}

/// Finds the trial that a request names.
pub(crate) async fn find_trial(context: &Context, name: String) -> Result<TrialId, CommandError> {
    find(context, move |cluster| select::trial(cluster, &name)).await
}

/// The full name of a trial.
async fn trial_name(context: &Context, trial: TrialId) -> Result<String, CommandError> {
    let name = context
        .app
        .read_local(move |view| sweep_name(view.cluster, trial.sweep))
        .await?;
    Ok(format!("{name}/{}", trial.number))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(name: &str, accepted: bool) {
        assert_eq!(check_name(name).is_ok(), accepted, "{name:?}");
    }

    #[test]
    fn names_with_other_characters_are_rejected() {
        check("digits", true);
        check("digits-k2f_v1.0", true);
        check("last", false);
        check("a/b", false);
        check("a@1", false);
        check("a b", false);
        check("ä", false);
    }

    #[test]
    fn suffixes_have_three_allowed_characters() {
        let suffix = random_suffix(SUFFIX_CHARS).unwrap();
        assert_eq!(suffix.len(), SUFFIX_CHARS);
        check(&suffix, true);
    }
}
