//! Finds the attempt for which a worker forwards a request. An attempt has its permissions for as
//! long as it runs on that worker.

use std::path::Path;

use bonfire_domain::spec::DEPLOYMENT_TAG;
use bonfire_domain::spec::RETRAINING_TAG;
use bonfire_domain::spec::SweepKind;
use bonfire_domain::view::run_id;
use bonfire_domain::{AttemptId, Cluster, WorkerId};

use crate::access::caller::Submitter;
use crate::access::permissions::Party;
use crate::access::tokens::Tokens;

/// Whether the worker is lost, but would get this attempt back if it rejoined now. `id` is the
/// attempt's id as the worker knows it.
pub(crate) fn may_return(cluster: &Cluster, worker: WorkerId, id: AttemptId) -> bool {
    cluster.worker(worker).is_none() && cluster.can_resume(cluster.restore_mark().attempt(id))
}

/// Returns the party whose permissions the attempt has, and the attempt's owner if the owner is a
/// submitter. Returns `None` if the attempt has ended, or belongs to another worker. Worker ids are
/// random, and the role `worker` cannot list them. `id` is the attempt's id as the worker knows it.
pub(crate) fn party(
    cluster: &Cluster,
    tokens: &Tokens,
    worker: WorkerId,
    id: AttemptId,
) -> Option<(Party, Option<Submitter>)> {
    let id = cluster.restore_mark().attempt(id);
    let trial = cluster.current(id)?;
    let mut attempts = cluster.worker(worker)?.attempts();
    attempts.find(|(_, attempt)| *attempt == id)?;

    let sweep = cluster.sweep(id.trial.sweep)?;
    let submitter = sweep.owner().and_then(|owner| tokens.submitter(owner));
    let run = run_id(&sweep.label_of(trial.number));

    let party = match sweep.spec.program.as_ref()?.command.as_slice() {
        _ if sweep.spec.kind() == SweepKind::HandOver => Party::HandOver {
            step: sweep.spec.step.inputs_of.clone()?,
        },
        // A submitter must not gain permissions by choosing a particular command.
        _ if submitter.is_some() => Party::Trial { run },
        [program, verb, first, rest @ ..]
            if Path::new(program).ends_with("bonfire") && verb == "serve" =>
        {
            let model = match rest {
                [separator, model] if separator == "--" => model,
                _ => first,
            };
            Party::Server {
                model: model.split('@').next().unwrap_or_default().to_owned(),
                deployment: sweep.spec.tracking.tags.get(DEPLOYMENT_TAG).cloned(),
            }
        }
        [program, noun, verb, ..] if [program, noun, verb] == ["bonfire", "deployment", "job"] => {
            Party::Job {
                deployment: sweep.spec.tracking.tags.get(RETRAINING_TAG)?.clone(),
            }
        }
        _ => Party::Trial { run },
    };
    Some((party, submitter))
}
