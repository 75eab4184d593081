//! Finds the sweep that a request changes, and checks that a submitter only changes its own sweeps
//! and datasets, and stays within its limits. `tracking/owners.rs` checks ownership for runs and
//! models.

use bonfire_domain::spec::Spec;
use bonfire_domain::view::selector::{self, Asker, SelectError};
use bonfire_domain::{Cluster, SweepId, TrialId};

use crate::access::caller::{Submitter, submitter, user};
use crate::api::commands::{CommandError, find};
use crate::api::context::Context;
use crate::app::AppError;

/// Finds a sweep that the caller may change.
pub(crate) async fn find_sweep(context: &Context, name: String) -> Result<SweepId, CommandError> {
    find_own(context, move |cluster, asker| {
        let id = selector::sweep(cluster, &asker.sweep(cluster, &name)?)?;
        Ok((id, id))
    })
    .await
}

/// Finds a trial that the caller may change.
pub(crate) async fn find_trial(context: &Context, name: String) -> Result<TrialId, CommandError> {
    find_own(context, move |cluster, asker| {
        let id = selector::trial(cluster, &asker.trial(cluster, &name)?)?;
        Ok((id.sweep, id))
    })
    .await
}

/// Finds a checkpoint that the caller may fork. Returns the checkpoint's trial and step.
pub(crate) async fn find_checkpoint(
    context: &Context,
    name: String,
) -> Result<(TrialId, u64), CommandError> {
    find_own(context, move |cluster, asker| {
        let found = selector::checkpoint(cluster, &asker.trial(cluster, &name)?, false)?;
        Ok((found.0.sweep, found))
    })
    .await
}

async fn find_own<T: Send + 'static>(
    context: &Context,
    select: impl Fn(&Cluster, &Asker) -> Result<(SweepId, T), SelectError> + Send + Sync + 'static,
) -> Result<T, CommandError> {
    let asker = Asker {
        user: user(),
        only_reads: false,
    };
    let submitter = submitter();
    let found = find(context, move |cluster| {
        let (id, found) = select(cluster, &asker)?;
        let both = submitter.as_ref().zip(cluster.sweep(id));
        let refusal = both.and_then(|(who, sweep)| who.refusal(&sweep.name, sweep.owner()));
        Ok(refusal.map_or(Ok(found), Err))
    });
    found.await?.map_err(CommandError::Forbidden)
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

    // Send the GPU limits to the leader now, because the token may be newer than the last tick.
    Ok(context.app.send(context.gpu_limits()).await?)
}

/// If a new spec has no `limits.time`, sets it to the operator's default, or else to the operator's
/// maximum. Then checks the spec against the maximum.
pub(crate) fn limit_time(context: &Context, spec: &mut Spec) -> Result<(), CommandError> {
    let limits = [
        context.limits.trial_seconds_default,
        context.limits.trial_seconds_max,
    ];
    if let Some(seconds) = limits
        .into_iter()
        .flatten()
        .min()
        .filter(|_| spec.limits.time.is_none() && !spec.is_external())
    {
        spec.limits.time = Some(bonfire_domain::spec::Millis(
            u64::from(seconds.get()) * 1_000,
        ));
        spec.limits.is_from_fleet = true;
    }

    check_time(context, spec)
}

pub(crate) fn check_time(context: &Context, spec: &Spec) -> Result<(), CommandError> {
    match context.limits.trial_seconds_max {
        Some(max)
            if !spec.is_external()
                && spec
                    .limits
                    .time
                    .is_none_or(|time| time.0 > u64::from(max.get()) * 1_000) =>
        {
            let text = format!(
                "this fleet allows at most {max}s: lower it, and let the trial continue from its checkpoint"
            );
            Err(CommandError::Problems(vec![
                bonfire_domain::spec::Problem::at_path("limits.time", text),
            ]))
        }
        _ => Ok(()),
    }
}

/// Whether the caller may use a dataset name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The caller is not a submitter, or has created the dataset.
    Allowed,
    /// The caller is a submitter, and no dataset has the name.
    Free,
    /// The dataset belongs to another user. Contains the reason for the refusal.
    Taken(String),
}

impl Claim {
    pub(crate) async fn of(context: &Context, name: &str) -> Result<Claim, AppError> {
        let Some(submitter) = submitter() else {
            return Ok(Claim::Allowed);
        };
        let name = name.to_owned();
        let read = context.app.read(move |view| {
            let library = view.cluster.library();
            if !library.datasets().contains_key(&name) {
                return Claim::Free;
            }
            let refusal = submitter.refusal(&format!("the dataset {name}"), library.owner(&name));
            refusal.map_or(Claim::Allowed, Claim::Taken)
        });
        read.await
    }
}

/// Checks that the caller may create or change a dataset or feature view.
pub(crate) async fn check_dataset(context: &Context, name: &str) -> Result<(), CommandError> {
    match Claim::of(context, name).await? {
        Claim::Taken(refusal) => Err(CommandError::Forbidden(refusal)),
        Claim::Allowed | Claim::Free => Ok(()),
    }
}

/// The dataset name under which the caller stores files that are called `name`. Many users have a
/// `train.csv`, and a submitter cannot add its file to a colleague's dataset.
pub(crate) async fn usable_name(context: &Context, name: String) -> Result<String, AppError> {
    let Some(submitter) = submitter() else {
        return Ok(name);
    };
    let other = selector::dataset_of_user(&name, &submitter.name);
    // Once the caller has a dataset under the per-user name, the caller keeps using that name.
    let is_kept = Claim::of(context, &other).await? == Claim::Allowed;
    let is_taken = matches!(Claim::of(context, &name).await?, Claim::Taken(_));
    Ok(if is_kept || is_taken { other } else { name })
}
