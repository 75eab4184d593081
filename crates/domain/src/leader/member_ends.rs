//! What the end of one member means for a program that runs on several workers.

use crate::cluster::Cluster;
use crate::command::Command;
use crate::fault::AttemptEnd;
use crate::id::{AttemptId, WallMs};

/// Returns the command that must come before the report of this end, and corrects a failure that is none.
pub(super) fn judge_member_end(
    cluster: &Cluster,
    member: AttemptId,
    end: &mut AttemptEnd,
    at: WallMs,
) -> Option<Command> {
    let trial = cluster.current(member)?;
    let sweep = cluster.sweep(member.trial.sweep)?;
    sweep.spec.program.as_ref()?;
    let (id, is_first) = (member.without_member(), member.attempt.member() == 0);
    let is_at_rung =
        trial.epochs() >= trial.target_epoch && trial.target_epoch < sweep.last_target();
    match end {
        // Only the first member knows of the rung. When it ends its program, the others fail in their next exchange, perhaps long before
        // its checkpoint is uploaded. So its end decides.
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
            Some(Command::Interrupt { id, at })
        }
        _ => None,
    }
}
