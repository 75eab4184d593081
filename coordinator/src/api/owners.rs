//! Finds the sweep that a request changes, and checks what a submitter may do.
//!
//! A submitter is a caller who may only change their own sweeps and datasets, and who must stay
//! within the limits of their token. `tracking/owners.rs` checks ownership for runs and models.

use bonfire_domain::spec::{Millis, Spec};
use bonfire_domain::view::selector::{self, Requester, SelectError};
use bonfire_domain::{Cluster, SweepId, TrialId};

use crate::access::caller::{Submitter, submitter, user};
use crate::api::commands::{CommandError, find};
use crate::api::context::Context;
use crate::app::AppError;

/// Finds a sweep that the caller may change.
pub(crate) async fn find_sweep(context: &Context, name: String) -> Result<SweepId, CommandError> {
    find_own(context, move |cluster, requester| {
        let id = selector::sweep(cluster, &requester.sweep(cluster, &name)?)?;
        Ok((id, id))
    })
    .await
}

/// Finds a trial that the caller may change.
pub(crate) async fn find_trial(context: &Context, name: String) -> Result<TrialId, CommandError> {
    find_own(context, move |cluster, requester| {
        let id = selector::trial(cluster, &requester.trial(cluster, &name)?)?;
        Ok((id.sweep, id))
    })
    .await
}

/// Finds a checkpoint that the caller may fork. Returns the checkpoint's trial and step.
pub(crate) async fn find_checkpoint(
    context: &Context,
    name: String,
) -> Result<(TrialId, u64), CommandError> {
    find_own(context, move |cluster, requester| {
        let name = requester.trial(cluster, &name)?;
        let prefers_best = false;
        let (trial, step) = selector::checkpoint(cluster, &name, prefers_best)?;
        Ok((trial.sweep, (trial, step)))
    })
    .await
}

/// Finds an object, and checks that the caller may change the object's sweep. `select` returns
/// that sweep and the object.
async fn find_own<T: Send + 'static>(
    context: &Context,
    select: impl Fn(&Cluster, &Requester) -> Result<(SweepId, T), SelectError> + Send + Sync + 'static,
) -> Result<T, CommandError> {
    let requester = Requester {
        user: user(),
        only_reads: false,
    };
    let submitter = submitter();
    let lookup = find(context, move |cluster| {
        let (id, object) = select(cluster, &requester)?;
        if let Some(submitter) = &submitter
            && let Some(sweep) = cluster.sweep(id)
            && let Some(refusal) = submitter.refusal(&sweep.name, sweep.owner())
        {
            return Ok(Err(refusal));
        }
        Ok(Ok(object))
    });
    lookup.await?.map_err(CommandError::Forbidden)
}

/// Checks that the caller may run a spec.
pub(crate) async fn check_limits(context: &Context, spec: &Spec) -> Result<(), CommandError> {
    let Some(Submitter { name, limits }) = submitter() else {
        return Ok(());
    };
    let problems = limits.problems(&name, spec);
    if !problems.is_empty() {
        return Err(CommandError::Problems(problems));
    }

    // The leader gets the tokens' GPU limits periodically. Send them now, because the caller's
    // token may have been created since.
    Ok(context.app.send(context.gpu_limits()).await?)
}

/// Gives a new spec without `limits.time` the operator's default or maximum, whichever is lower.
/// Then checks the spec against the maximum.
pub(crate) fn limit_time(context: &Context, spec: &mut Spec) -> Result<(), CommandError> {
    let limits = [
        context.limits.trial_seconds_default,
        context.limits.trial_seconds_max,
    ];
    if spec.limits.time.is_none()
        && !spec.is_external()
        && let Some(seconds) = limits.into_iter().flatten().min()
    {
        spec.limits.time = Some(Millis(u64::from(seconds.get()) * 1_000));
        spec.limits.is_from_fleet = true;
    }

    check_time(context, spec)
}

pub(crate) fn check_time(context: &Context, spec: &Spec) -> Result<(), CommandError> {
    let Some(max) = context.limits.trial_seconds_max else {
        return Ok(());
    };
    let max_ms = u64::from(max.get()) * 1_000;
    if spec.is_external() || spec.limits.time.is_some_and(|time| time.0 <= max_ms) {
        return Ok(());
    }

    let text = format!(
        "this fleet allows at most {max}s: lower it, and let the trial continue from its checkpoint"
    );
    Err(CommandError::problem("limits.time", text))
}

/// Whose dataset has a given name, from the caller's point of view.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NameOwnership {
    /// The caller is not a submitter, or has created the dataset.
    Allowed,
    /// The caller is a submitter, and no dataset has the name.
    Unused,
    /// The dataset belongs to another user. Contains the reason for the refusal.
    Taken(String),
}

impl NameOwnership {
    pub(crate) async fn of(context: &Context, name: &str) -> Result<NameOwnership, AppError> {
        let Some(submitter) = submitter() else {
            return Ok(NameOwnership::Allowed);
        };
        let name = name.to_owned();
        let read = context.app.read(move |view| {
            let library = view.cluster.library();
            if !library.datasets().contains_key(&name) {
                return NameOwnership::Unused;
            }
            let refusal = submitter.refusal(&format!("the dataset {name}"), library.owner(&name));
            refusal.map_or(NameOwnership::Allowed, NameOwnership::Taken)
        });
        read.await
    }
}

/// Checks that the caller may create or change a dataset or feature view.
pub(crate) async fn check_dataset(context: &Context, name: &str) -> Result<(), CommandError> {
    match NameOwnership::of(context, name).await? {
        NameOwnership::Taken(refusal) => Err(CommandError::Forbidden(refusal)),
        NameOwnership::Allowed | NameOwnership::Unused => Ok(()),
    }
}

/// The name under which the caller may store a dataset: `name` itself, or a per-user form of it.
/// Many users have a `train.csv`, and a submitter cannot add to a colleague's dataset.
pub(crate) async fn usable_name(context: &Context, name: String) -> Result<String, AppError> {
    let Some(submitter) = submitter() else {
        return Ok(name);
    };
    let per_user_name = selector::dataset_of_user(&name, &submitter.name);
    // Once the caller has a dataset under the per-user name, the caller keeps using that name.
    let owns_per_user_name =
        NameOwnership::of(context, &per_user_name).await? == NameOwnership::Allowed;
    let is_taken = matches!(
        NameOwnership::of(context, &name).await?,
        NameOwnership::Taken(_)
    );
    Ok(if owns_per_user_name || is_taken {
        per_user_name
    } else {
        name
    })
}
