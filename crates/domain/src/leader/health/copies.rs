//! Chooses between two copies of a trial (I30): the first copy, with which a lost worker returns,
//! and the replacement that has started elsewhere.

use crate::cluster::{Cluster, StrandedAttempt, Trial};
use crate::id::AttemptId;
use crate::leader::{Contact, Leader, Time};
use crate::messages::order::{RunState, WorkerStatus};
use crate::model::hold::Cordon;

/// Whether the first copy wins against a replacement that has stored no checkpoint.
fn first_copy_wins(first: RunState, replacement: RunState) -> bool {
    use RunState::{Ending, Running, Succeeded};
    match (first, replacement) {
        (Ending, _) | (_, Succeeded) => false,
        (Succeeded, _) | (_, Ending) => true,
        (Running { ran_ms: first }, Running { ran_ms: second }) => first > second,
    }
}

impl Leader {
    /// Whether an attempt with which a lost worker returns is ahead of what its trial runs now.
    pub(super) fn is_ahead(
        &self,
        time: Time,
        cluster: &Cluster,
        contact: &Contact,
        attempt: &StrandedAttempt,
    ) -> bool {
        let members = attempt.members.iter();
        let states: Option<Vec<RunState>> = members
            .map(|(member, _)| reported_state(&contact.status, *member))
            .collect();
        let Some(first) = states.and_then(|all| all.into_iter().reduce(RunState::with_member))
        else {
            return false;
        };

        // A copy on a drained worker would be stopped at once, and then both copies would be gone.
        if first != RunState::Succeeded && is_drained(cluster, contact, attempt) {
            return false;
        }

        let replacement = cluster
            .trial(attempt.id.trial)
            .and_then(|trial| self.state_of_replacement(time, cluster, attempt.id, &trial));
        first_copy_wins(first, replacement.unwrap_or(RunState::Ending))
    }

    /// The state of the attempt that has replaced `first`. `None` if the trial waits for a slot.
    fn state_of_replacement(
        &self,
        time: Time,
        cluster: &Cluster,
        first: AttemptId,
        trial: &Trial,
    ) -> Option<RunState> {
        let id = AttemptId {
            attempt: trial.attempt,
            ..first
        };
        cluster.current(id)?;
        let since_start_ms = time.wall.0.saturating_sub(trial.limit_start()?.0);

        let state_of = |member: AttemptId, status: &WorkerStatus| {
            // The worker's last heartbeat may be from before the start.
            let ran_ms = if status.attempts.contains(&member) {
                since_start_ms
            } else {
                0
            };
            reported_state(status, member).unwrap_or(RunState::Running { ran_ms })
        };
        cluster
            .fleet()
            .members(id)
            .into_iter()
            .filter_map(|(member, slot)| Some(state_of(member, &self.contact(slot.worker)?.status)))
            .reduce(RunState::with_member)
    }
}

fn reported_state(status: &WorkerStatus, member: AttemptId) -> Option<RunState> {
    let run = status.runs.iter().find(|run| run.id == member)?;
    Some(run.state)
}

/// Whether the worker of a stranded attempt is drained, or one of the attempt's GPUs.
fn is_drained(cluster: &Cluster, contact: &Contact, attempt: &StrandedAttempt) -> bool {
    let Some(info) = &contact.info else {
        return false;
    };
    let is_used = |device: &str| {
        let mut places = attempt.members.iter().map(|(_, place)| place);
        places.any(|place| place.devices(info).contains(&device))
    };
    let covers = |cordon: &Cordon| {
        cordon.worker == info.worker && cordon.device.as_deref().is_none_or(is_used)
    };
    cluster
        .cordons()
        .iter()
        .any(|cordon| cordon.drains && covers(cordon))
}
