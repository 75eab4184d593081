//! What the end of one member means for an attempt that runs on several workers.

use crate::cluster::Cluster;
use crate::id::{AttemptId, WallMs, WorkerId};
use crate::messages::command::Command;
use crate::model::fault::AttemptEnd;

/// Returns the command that must come before the report of this member's end. Also corrects `end`
/// if a reported failure is not a real failure.
pub(super) fn judge_member_end(
    cluster: &Cluster,
    member: AttemptId,
    end: &mut AttemptEnd,
    at: WallMs,
) -> Option<Command> {
    let trial = cluster.current(member)?;
    let sweep = cluster.sweep(member.trial.sweep)?;
    sweep.spec.program.as_ref()?; // the rules below only apply to programs

    let id = member.without_member();
    let is_first = member.attempt.member() == 0;
    let is_at_rung =
        trial.epochs() >= trial.target_epoch && trial.target_epoch < sweep.last_target();

    match end {
        // A rung is an epoch at which the scheduler pauses the trial, and only the first member
        // knows about it. When the first member stops its program there, the other members fail in
        // their next exchange, perhaps long before the checkpoint is uploaded. So the first
        // member's end decides the outcome.
        AttemptEnd::Failed { .. } if !is_first && is_at_rung => {
            *end = AttemptEnd::Reached;
            None
        }
        AttemptEnd::Failed { .. } | AttemptEnd::Lost(_)
            if !is_first || cluster.fleet().members(id).len() > 1 =>
        {
            let end = end.clone();
            Some(Command::FailMember { id, end, at })
        }
        AttemptEnd::Yielded | AttemptEnd::Stopped if !is_first => {
            // A member without a slot has already ended, perhaps successfully. If a heartbeat still
            // lists the member, the leader sends a stop order, and this second end is only the
            // answer to that order.
            let members = cluster.fleet().members(id);
            let has_slot = members.iter().any(|(other, _)| *other == member);
            has_slot.then_some(Command::Interrupt { id, at })
        }
        _ => None,
    }
}

/// Returns the commands that must come before the loss of these members. Without these commands the
/// attempts would end at once, and the checkpoints that the surviving members are uploading would
/// no longer count.
pub(super) fn judge_loss(
    cluster: &Cluster,
    worker: WorkerId,
    members: &[AttemptId],
    end: &AttemptEnd,
    at: WallMs,
) -> Vec<Command> {
    let must_wait = |id: &AttemptId| {
        let spec = cluster.sweep(id.trial.sweep).map(|sweep| &sweep.spec);
        let has_weights = spec.is_some_and(|spec| spec.program.is_some() || spec.data.is_some());
        let members = cluster.fleet().members(*id).into_iter();
        let others = members.filter(|(_, slot)| slot.worker != worker).count();
        has_weights && others > 0 && !cluster.can_continue_with(others, id.trial, end)
    };
    let fail = |id| Command::FailMember {
        id,
        end: end.clone(),
        at,
    };
    let attempts = members.iter().map(|id| id.without_member());
    attempts.filter(must_wait).map(fail).collect()
}
