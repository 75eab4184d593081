//! Asks the workers of a trial for the stack traces of the trial's processes. Neither the request
//! nor the replies are stored.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::messages::order::Order;
use bonfire_domain::messages::stacks::{MemberStacks, ProcessStack, StacksDocument, StacksReply};
use bonfire_domain::view::selector;
use bonfire_domain::{AttemptId, Cluster, WorkerId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::api::context::Context;
use crate::api::documents::DocumentError;
use crate::app::Input;

/// How long to wait for the workers, which need up to 10 s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);

type PendingStackRequests = HashMap<(WorkerId, u64), oneshot::Sender<Vec<ProcessStack>>>;

/// The requests that wait for a reply, by worker and request number. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct StackRequests(Arc<Mutex<PendingStackRequests>>);

/// A member of the running attempt.
struct Member {
    id: AttemptId,
    worker: WorkerId,
    worker_name: String,
}

impl StackRequests {
    /// Delivers a worker's reply to the waiting request. Drops the reply if no request waits for
    /// it.
    pub(crate) fn answer(&self, worker: WorkerId, reply: StacksReply) {
        if let Some(sender) = self.0.lock().remove(&(worker, reply.request)) {
            let _ = sender.send(reply.processes);
        }
    }

    fn add(&self, worker: WorkerId, request: u64) -> oneshot::Receiver<Vec<ProcessStack>> {
        let (sender, answer) = oneshot::channel();
        let mut pending = self.0.lock();
        pending.retain(|_, sender| !sender.is_closed());
        pending.insert((worker, request), sender);
        answer
    }
}

/// Collects the stack traces of all members of a trial. Also returns the log index at which the
/// members were looked up.
///
/// # Errors
/// Fails if the trial does not exist, is not running, or runs no program.
pub(crate) async fn collect(
    context: &Context,
    selector: String,
) -> Result<(StacksDocument, u64), DocumentError> {
    let read = context.app.read(move |view| {
        (
            find_members(view.cluster, &selector),
            view.cluster.applied().0,
        )
    });
    let (lookup, revision) = read.await?;
    let (trial, members) = lookup?;

    let mut answers = Vec::new();
    for &Member { id, worker, .. } in &members {
        let request = getrandom::u64().map_err(|e| DocumentError::Failed(e.to_string()))?;
        answers.push(context.stack_requests.add(worker, request));
        let order = Order::Stacks { id, request };
        context.app.send(Input::Order { worker, order }).await?;
    }

    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut document = StacksDocument {
        trial,
        members: Vec::new(),
    };
    for (member, answer) in members.into_iter().zip(answers) {
        document.members.push(MemberStacks {
            member: member.id.attempt.member(),
            worker: member.worker_name,
            processes: timeout_at(deadline, answer).await.ok().and_then(Result::ok),
        });
    }

    Ok((document, revision))
}

/// The full name of a running trial, and its members.
fn find_members(cluster: &Cluster, selector: &str) -> Result<(String, Vec<Member>), DocumentError> {
    let id = selector::trial(cluster, selector)?;
    let (Some(sweep), Some(trial)) = (cluster.sweep(id.sweep), cluster.trial(id)) else {
        return Err(DocumentError::NotFound(format!("{selector} was deleted")));
    };
    let name = sweep.label_of(id.number);

    if sweep.spec.program.is_none() {
        let text = format!(
            "{name} runs no command, so it has no Python stacks; see bonfire trial why {name}"
        );
        return Err(DocumentError::InvalidRequest(text));
    }

    let members: Vec<Member> = cluster
        .fleet()
        .members(sweep.attempt_of(&trial))
        .into_iter()
        .filter_map(|(id, slot)| {
            let worker = cluster.worker(slot.worker)?;
            Some(Member {
                id,
                worker: slot.worker,
                worker_name: worker.info.name.clone(),
            })
        })
        .collect();
    if members.is_empty() {
        let state = trial.state.name();
        let text = format!(
            "{name} is {state}, and only a running trial has stacks; see bonfire trial logs {name}"
        );
        return Err(DocumentError::InvalidRequest(text));
    }

    Ok((name, members))
}
