//! Converts client requests to commands: resolves names, generates names for sweeps, and checks
//! that blobs exist.
//!
//! A client *completes* a spec before it submits the spec: it uploads the data and the program's
//! files, and refers to them by digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_domain::admission::change::{PlanError, try_command};
use bonfire_domain::admission::{Admitted, Stage};
use bonfire_domain::cluster::check_artifact_name;
use bonfire_domain::dataset::{BlobRef, DatasetManifest};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::model::version;
use bonfire_domain::spec::{MODEL_FROM, Problem, Spec};
use bonfire_domain::view::selector::SelectError;
use bonfire_domain::{Cluster, Digest, TrialId};
use bonfire_proto::wire::{AddArtifact, AddDataset, DeleteCheckpoint, Submit};

use crate::access::caller::{submitter, user};
use crate::api::context::Context;
use crate::api::documents::sweep_name;
use crate::api::owners::{NameOwnership, check_limits, find_trial};
use crate::api::{deletion_guard, hidden_addresses, repeats, steps};
use crate::app::{AppError, View};
use crate::controllers::admission::{admit, describe};

/// The characters of random suffixes. Characters that are easily confused are left out.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
pub(crate) const SUFFIX_CHARS: usize = 3;
/// The maximum number of tries to find an unused sweep name. Each try adds a character to the
/// suffix, because thousands of sweeps may have the same prefix.
pub(crate) const NAME_ATTEMPTS_MAX: usize = 16;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    App(#[from] AppError),
    #[error(transparent)]
    Select(#[from] SelectError),
    #[error("{0}")]
    InvalidRequest(String),
    /// The caller may not do this. For example, a submitter tried to change another user's work.
    #[error("{0}")]
    Forbidden(String),
    /// The plan of a pipeline's `--resume` has counted on this sweep still waiting.
    #[error(
        "{0} has started since the plan was made, so nothing was changed: run the command again"
    )]
    OutdatedPlan(String),
    /// A spec failed admission.
    #[error("{}", describe(.0))]
    Problems(Vec<Problem>),
    /// The state of a sweep does not allow an edit.
    #[error("{0}")]
    EditRefused(Refusal),
    #[error("the coordinator lacks {count} of the blobs, such as {}: upload them first", first.short())]
    MissingBlobs { count: usize, first: Digest },
    #[error(transparent)]
    Store(#[from] crate::config::store::StoreFault),
}

impl CommandError {
    pub(crate) fn invalid(error: impl ToString) -> CommandError {
        CommandError::InvalidRequest(error.to_string())
    }

    /// A single problem with the setting at `path` in a spec.
    pub(crate) fn problem(path: &str, message: impl Into<String>) -> CommandError {
        CommandError::Problems(vec![Problem::at_path(path, message)])
    }

    pub(crate) fn refused(refusal: Refusal, is_edit: bool) -> CommandError {
        if is_edit && refusal != Refusal::NoSuchSweep {
            CommandError::EditRefused(refusal)
        } else {
            AppError::Refused(refusal).into()
        }
    }
}

impl From<PlanError> for CommandError {
    fn from(error: PlanError) -> CommandError {
        match error {
            PlanError::Invalid(text) => CommandError::InvalidRequest(text),
            PlanError::Select(error) => error.into(),
            PlanError::Refused { refusal, is_edit } => CommandError::refused(refusal, is_edit),
        }
    }
}

/// Whether a text is meant as a completed spec, even if this release cannot read that spec. Users
/// write `kind`, and have no `objective` at the top.
pub(crate) fn is_completed(text: &str) -> bool {
    let keys = serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(text);
    keys.is_ok_and(|keys| keys.contains_key("objective") && !keys.contains_key("kind"))
}

/// Submits a spec that a client has completed. The spec is stored as the client's own text, because
/// that text also shows which fields the client's release knows. [`spec_for_log`] may add to it.
pub(crate) async fn submit(context: &Context, mut request: Submit) -> Result<String, CommandError> {
    request.request_id = repeats::sweep_number(&request)?;
    // A retried request returns the sweep that it already created, even if the workers have changed
    // since.
    if let Some(name) = requested_sweep(context, request.request_id).await? {
        return Ok(name);
    }
    let spec = check_completed(context, &request).await?;
    if request.name.is_empty() {
        request.name = spec.name;
    }
    create_sweep(context, request).await
}

/// Runs admission on a spec that a client has completed, and returns the admitted spec.
pub(crate) async fn check_completed(
    context: &Context,
    request: &Submit,
) -> Result<Spec, CommandError> {
    // Other clients than the command line need not name a version.
    if !request.origin.version.is_empty() {
        version::check_submission(&request.origin.version).map_err(CommandError::InvalidRequest)?;
    }

    let spec = Spec::from_canonical(&request.spec).map_err(|error| {
        let problem = error.to_string();
        AppError::Refused(Refusal::SpecUnreadable { problem })
    })?;
    if spec.data.is_some() && request.dataset.is_none() && !spec.awaits_rows() {
        let message = "the request names no version of it";
        return Err(CommandError::problem("data.dataset", message));
    }

    if spec.is_warm_start() && spec.continuation.source.is_none() && !spec.awaits_source() {
        let message =
            "the request has no files of that model: submit this spec with bonfire sweep submit";
        return Err(CommandError::problem(MODEL_FROM, message));
    }

    let admitted = admit_spec(context, spec, Stage::Completed, request.dataset).await?;
    Ok(admitted.spec)
}

/// Like [`admit`], but the problems of the spec are an error.
pub(crate) async fn admit_spec(
    context: &Context,
    spec: Spec,
    stage: Stage,
    dataset: Option<Digest>,
) -> Result<Admitted, CommandError> {
    let admitted = admit(&context.app, &context.pools, spec, stage, dataset).await?;
    admitted.map_err(CommandError::Problems)
}

/// The name of the sweep that an earlier request with this `request_id` created.
pub(crate) async fn requested_sweep(
    context: &Context,
    request_id: u64,
) -> Result<Option<String>, AppError> {
    let find = move |view: &View<'_>| {
        let sweep = view.cluster.sweep_requested(request_id);
        sweep.map(|sweep| sweep.name.clone())
    };
    context.app.read_local(find).await
}

/// Returns the spec of a request in the form that goes into the log. Adds the fields that the
/// coordinator sets for this caller, and checks the spec against the caller's limits.
/// The sweep also waits for the end of the sweeps `replaced`.
pub(crate) async fn spec_for_log(
    context: &Context,
    request: &Submit,
    replaced: &[String],
) -> Result<String, CommandError> {
    check_name(&request.name)?;
    let mut text = request.spec.clone();

    // An unreadable spec is passed through here, because the command refuses it later.
    if let Ok(sent_spec) = Spec::from_canonical(&text) {
        let mut spec = sent_spec.clone();
        super::personal_sweeps::complete(context, &mut spec, replaced).await?;
        super::owners::limit_time(context, &mut spec)?;
        if spec != sent_spec {
            text = spec.canonical();
        }
        check_limits(context, &spec).await?;
    }

    let spec = hidden_addresses::restore_in_spec(context, &text).await;
    spec.map_err(CommandError::invalid)
}

/// Returns a function that builds the command to create the sweep under a given name.
async fn submit_command(
    context: &Context,
    request: &Submit,
) -> Result<impl Fn(String) -> Command, CommandError> {
    let spec = spec_for_log(context, request, &[]).await?;
    Ok(move |name| Command::SubmitSweep {
        request: request.request_id,
        name,
        spec: spec.clone(),
        dataset: request.dataset,
        origin: request.origin.clone(),
        at: context.clock.wall(),
    })
}

/// Checks, as a dry run, that [`create_sweep`] would succeed now. Success also depends on other
/// sweeps, such as the sweeps in `search.from`.
pub(crate) async fn try_sweep(context: &Context, request: &Submit) -> Result<(), CommandError> {
    let suffix = random_suffix(SUFFIX_CHARS)?;
    let command = if steps::is_step(request) {
        steps::command(context, std::slice::from_ref(request), &suffix).await?
    } else {
        submit_command(context, request).await?(format!("{}-{suffix}", request.name))
    };

    let mut cluster = context.app.snapshot().await?;
    let dry_run = tokio::task::spawn_blocking(move || try_command(&mut cluster, command)).await;
    match dry_run.map_err(|_| AppError::Stopping)? {
        // A name conflict is not an error, because a real submission would try another suffix.
        Ok(()) | Err(Refusal::NameTaken { .. }) => Ok(()),
        Err(refusal) => Err(AppError::Refused(refusal).into()),
    }
}

/// Creates a sweep from an admitted spec. Returns the sweep's name, which usually gets a random
/// suffix of three characters.
pub(crate) async fn create_sweep(
    context: &Context,
    request: Submit,
) -> Result<String, CommandError> {
    if steps::is_step(&request) {
        return Ok(steps::submit(context, &[request]).await?.concat());
    }

    let command = submit_command(context, &request).await?;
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
        match context.app.propose(command(name)).await {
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
    let sweep = effects
        .iter()
        .find_map(|effect| match effect {
            Effect::SweepCreated { sweep } => Some(*sweep),
            _ => None,
        })
        .ok_or_else(|| CommandError::InvalidRequest("the sweep was not created".to_owned()))?;

    Ok(context
        .app
        .read_local(move |view| sweep_name(view.cluster, sweep))
        .await?)
}

/// Checks that a name is safe to use in selectors (`name/17@1200`), in paths and on the command
/// line.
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
pub(crate) fn random_suffix(chars: usize) -> Result<String, CommandError> {
    let mut bytes = vec![0; chars];
    getrandom::fill(&mut bytes).map_err(no_random_bytes)?;
    Ok(bytes
        .iter()
        .map(|b| char::from(ALPHABET[usize::from(b % 32)]))
        .collect())
}

/// Adds a dataset version whose files are already uploaded. Returns the version, and whether this
/// call made it the newest version of the dataset.
pub(crate) async fn add_dataset(
    context: &Context,
    request: AddDataset,
) -> Result<(Digest, bool), CommandError> {
    check_name(&request.name)?;
    let manifest = serde_json::from_str::<DatasetManifest>(&request.manifest)
        .map_err(|e| CommandError::InvalidRequest(format!("the manifest is invalid: {e}")))?;

    if let NameOwnership::Taken(refusal) = NameOwnership::of(context, &request.name).await? {
        let text = format!("{refusal}: choose another name");
        return Err(CommandError::Forbidden(text));
    }

    let _check_guard = context.blobs.checks.begin().await;
    check_blobs_exist(context, manifest.files.iter().map(|f| f.blob).collect()).await?;
    let command = Command::AddDataset {
        name: request.name,
        manifest: request.manifest,
        at: context.clock.wall(),
    };

    // Record who adds the dataset. A hand-over job, which imports the rows of a pipeline step, has
    // no token of its own. It acts for the submitter of that step.
    let command = match user().or(submitter().map(|who| who.name)) {
        Some(who) => Command::By {
            who,
            command: Box::new(command),
        },
        None => command,
    };

    let effects = context.app.propose(command).await?;
    let has_changed = effects
        .iter()
        .any(|e| matches!(e, Effect::DatasetAdded { changed: true, .. }));
    Ok((manifest.version, has_changed))
}

/// Checks that the coordinator has all of these blobs.
pub(crate) async fn check_blobs_exist(
    context: &Context,
    blobs: Vec<BlobRef>,
) -> Result<(), CommandError> {
    let missing = context.missing_blobs(blobs).await?;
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
    let _check_guard = context.blobs.checks.begin().await;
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
    deletion_guard::check_sweep(context, trial.sweep).await?;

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

/// Finds the object that a request names, first in the local state, which may be stale. If the
/// object is not there, confirms that this coordinator is still the leader, and looks again.
pub(crate) async fn find<T: Send + 'static>(
    context: &Context,
    find: impl Fn(&Cluster) -> Result<T, SelectError> + Send + Sync + 'static,
) -> Result<T, CommandError> {
    let find = Arc::new(find);
    let local_find = find.clone();
    let local_result = context
        .app
        .read_local(move |view| local_find(view.cluster))
        .await?;
    if let Ok(object) = local_result {
        return Ok(object);
    }

    Ok(context.app.read(move |view| find(view.cluster)).await??)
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
