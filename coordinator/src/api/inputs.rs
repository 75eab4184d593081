//! Reads the inputs of steps together with the manifests of their packed files, which are not in
//! the replicated state.

use bonfire_domain::SweepId;
use bonfire_domain::cluster::input_folder::{InputContent, InputFolder, InputQuery, Manifests};
use bonfire_domain::cluster::{Input, InputWarnings};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Refusal;

use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::app::AppError;
use crate::config::store::StoreFault;

pub(crate) const NO_SUCH_SWEEP: AppError = AppError::Refused(Refusal::NoSuchSweep);

/// Must be called before a step is submitted. See [`Command::CheckInputs`].
pub(crate) async fn switch_on(context: &Context) -> Result<(), CommandError> {
    let is_on = context.app.read_local(|view| view.cluster.checks_inputs());
    if !is_on.await? {
        context.app.propose(Command::CheckInputs).await?;
    }
    Ok(())
}

/// The input folder of a step, or what an input lacks. Also gives the step the warnings about its
/// inputs.
pub(crate) async fn folder(
    context: &Context,
    id: SweepId,
) -> Result<Result<InputFolder, String>, CommandError> {
    let inputs = context
        .app
        .read(move |view| Some(view.cluster.sweep(id)?.inputs().clone()))
        .await?
        .ok_or(NO_SUCH_SWEEP)?;
    let manifests = manifests_of(context, inputs.values().collect()).await?;
    let built = tokio::task::spawn_blocking(move || InputFolder::of(&inputs, &manifests));
    let (folder, warnings) = match built.await.map_err(|_| AppError::Stopping)? {
        Ok(built) => built,
        Err(missing) => return Ok(Err(missing)),
    };

    warn(context, id, warnings).await?;
    Ok(Ok(folder))
}

/// Adds the warnings that a step does not have yet. Those of a hand-over job belong to its step.
async fn warn(
    context: &Context,
    id: SweepId,
    mut warnings: InputWarnings,
) -> Result<(), CommandError> {
    if warnings.is_empty() {
        return Ok(());
    }
    let command = context.app.read_local(move |view| {
        let cluster = &view.cluster;
        let mut step = cluster.sweep(id)?;
        if step.spec.step.hands_over {
            step = cluster.sweep(step.downstream_steps().next()?)?;
        }
        warnings.retain(|(topic, _)| step.warnings().iter().all(|known| known.topic != *topic));
        let sweep = step.id;
        let is_needed = cluster.checks_inputs() && !warnings.is_empty();
        is_needed.then_some(Command::WarnOfInputs { sweep, warnings })
    });
    if let Some(command) = command.await? {
        context.app.propose(command).await?;
    }
    Ok(())
}

pub(crate) async fn content(
    context: &Context,
    query: InputQuery,
) -> Result<InputContent, CommandError> {
    let found = context.app.read(move |view| query.find(view.cluster));
    match found.await? {
        Ok(input) => content_of(context, input).await,
        Err(problem) => Ok(InputContent::missing(problem)),
    }
}

/// Like [`content`], but checkpoints count by their files, without the times of those files. That
/// takes a read of each checkpoint's small files.
pub(crate) async fn comparable_content(
    context: &Context,
    query: InputQuery,
) -> Result<InputContent, CommandError> {
    let found = context.app.read(move |view| query.find(view.cluster));
    let mut input = match found.await? {
        Ok(input) => input,
        Err(problem) => return Ok(InputContent::missing(problem)),
    };
    let checkpoints = input
        .trials
        .iter_mut()
        .flat_map(|trial| &mut trial.checkpoint);
    let manifests: Vec<_> = checkpoints.flat_map(|one| &mut one.manifest).collect();
    for manifest in manifests {
        // A checkpoint that cannot be read keeps its own digest, and so equals no other.
        if let Ok(digest) = context.blobs.digest_of_files(*manifest).await {
            manifest.digest = digest;
        }
    }
    content_of(context, input).await
}

async fn content_of(context: &Context, input: Input) -> Result<InputContent, CommandError> {
    let manifests = manifests_of(context, vec![&input]).await?;
    let content = tokio::task::spawn_blocking(move || InputContent::of(&input, &manifests));
    Ok(content.await.map_err(|_| AppError::Stopping)?)
}

async fn manifests_of(context: &Context, inputs: Vec<&Input>) -> Result<Manifests, CommandError> {
    let packed: Vec<_> = inputs
        .into_iter()
        .flat_map(|input| &input.trials)
        .flat_map(|trial| &trial.outputs)
        .filter_map(|set| Some(set.packed.as_ref()?.manifest))
        .collect();
    let mut manifests = Manifests::new();
    for blob in packed {
        let manifest = context.blobs.manifest(blob).await;
        manifests.insert(blob.digest, manifest.map_err(StoreFault::unavailable)?);
    }
    Ok(manifests)
}
