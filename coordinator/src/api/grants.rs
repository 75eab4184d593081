//! Decides the permissions of a request that a worker forwards for one of its attempts. An attempt
//! has permissions only while it runs on that worker.

use std::path::Path;

use bonfire_domain::spec::DEPLOYMENT_TAG;
use bonfire_domain::spec::RETRAINING_TAG;
use bonfire_domain::spec::SweepKind;
use bonfire_domain::view::run_id;
use bonfire_domain::{AttemptId, Cluster, WorkerId};

use crate::access::caller::Submitter;
use crate::access::permissions::Principal;
use crate::access::tokens::Tokens;

/// The identity under which an attempt makes requests.
pub(crate) struct Grant {
    /// Determines the attempt's permissions.
    pub(crate) principal: Principal,
    /// The attempt's owner, if the owner is a submitter.
    pub(crate) submitter: Option<Submitter>,
}

/// Whether the worker is lost, but may get this attempt back when it rejoins. `id` is the
/// attempt's id as the worker knows it.
pub(crate) fn may_resume(cluster: &Cluster, worker: WorkerId, id: AttemptId) -> bool {
    let id = cluster.restore_mark().attempt(id);
    cluster.worker(worker).is_none() && (cluster.can_resume(id) || cluster.can_reinstate(id))
}

/// The identity of an attempt. `id` is the attempt's id as the worker knows it.
///
/// Returns `None` if the attempt has ended, or belongs to another worker. A worker cannot pose as
/// another worker, because worker ids are random, and the role `worker` cannot list them.
pub(crate) fn for_attempt(
    cluster: &Cluster,
    tokens: &Tokens,
    worker: WorkerId,
    id: AttemptId,
) -> Option<Grant> {
    let id = cluster.restore_mark().attempt(id);
    let trial = cluster.current(id)?;
    if !cluster
        .worker(worker)?
        .attempts()
        .any(|(_, attempt)| attempt == id)
    {
        return None;
    }

    let sweep = cluster.sweep(id.trial.sweep)?;
    let submitter = sweep.owner().and_then(|owner| tokens.submitter(owner));
    let run = run_id(&sweep.label_of(trial.number));

    let principal = match sweep.spec.program.as_ref()?.command.as_slice() {
        _ if sweep.spec.kind() == SweepKind::HandOver => Principal::HandOver {
            step: sweep.spec.step.inputs_of.clone()?,
        },
        // A submitter must not gain permissions by choosing a particular command.
        _ if submitter.is_some() => Principal::Trial { run },
        [program, verb, first, rest @ ..]
            if Path::new(program).ends_with("bonfire") && verb == "serve" =>
        {
            let model = match rest {
                [separator, model] if separator == "--" => model,
                _ => first,
            };
            Principal::Server {
                model: model.split('@').next().unwrap_or_default().to_owned(),
                deployment: sweep.spec.tracking.tags.get(DEPLOYMENT_TAG).cloned(),
            }
        }
        [program, noun, verb, ..] if [program, noun, verb] == ["bonfire", "deployment", "job"] => {
            Principal::Job {
                deployment: sweep.spec.tracking.tags.get(RETRAINING_TAG)?.clone(),
            }
        }
        _ => Principal::Trial { run },
    };
    Some(Grant {
        principal,
        submitter,
    })
}
