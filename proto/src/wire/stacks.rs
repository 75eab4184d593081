//! Converts the stack traces of a trial's processes.

use bonfire_domain::messages::stacks::{ProcessStack, StacksReply};

use super::{DETAIL_BYTES_MAX, NAME_BYTES_MAX, WireError, attempt_id, check_max, text, truncate};
use crate::pb;

/// Maximum number of processes in an answer. Further processes are left out.
const PROCESSES_MAX: usize = 256;

impl From<StacksReply> for pb::Stacks {
    fn from(reply: StacksReply) -> pb::Stacks {
        let process = |process: ProcessStack| pb::stacks::Process {
            pid: process.pid,
            rank: process.rank,
            command: truncate(process.command, NAME_BYTES_MAX),
            stack: truncate(process.stack, DETAIL_BYTES_MAX),
        };
        let processes = reply.processes.into_iter().take(PROCESSES_MAX);
        pb::Stacks {
            attempt: Some(reply.id.into()),
            request: reply.request,
            processes: processes.map(process).collect(),
        }
    }
}

impl TryFrom<pb::Stacks> for StacksReply {
    type Error = WireError;
    fn try_from(m: pb::Stacks) -> Result<StacksReply, WireError> {
        check_max("stacks.processes", m.processes.len(), PROCESSES_MAX)?;
        let process = |m: pb::stacks::Process| -> Result<ProcessStack, WireError> {
            Ok(ProcessStack {
                pid: m.pid,
                rank: m.rank,
                command: text("stacks.command", m.command, NAME_BYTES_MAX)?,
                stack: text("stacks.stack", m.stack, DETAIL_BYTES_MAX)?,
            })
        };
        let processes = m.processes.into_iter().map(process);
        Ok(StacksReply {
            id: attempt_id("stacks.attempt", m.attempt)?,
            request: m.request,
            processes: processes.collect::<Result<_, _>>()?,
        })
    }
}
