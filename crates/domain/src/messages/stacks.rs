//! The stacks of a trial's Python processes, which show where it hangs.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::id::AttemptId;

/// The stack traces of one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessStack {
    pub pid: u32,
    /// `RANK` in the environment of the process.
    pub rank: Option<u32>,
    pub command: String,
    /// The stacks of all threads of the process, or why there are none. The text has no ids or
    /// addresses, so that equal stacks have equal texts.
    pub stack: String,
}

/// A worker's answer to [`Order::Stacks`](crate::messages::order::Order::Stacks).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StacksReply {
    pub id: AttemptId,
    pub request: u64,
    pub processes: Vec<ProcessStack>,
}

/// The document `/v1/trials/ID/stacks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StacksDocument {
    pub trial: String,
    /// One entry for each member of the attempt.
    pub members: Vec<MemberStacks>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStacks {
    pub member: u16,
    pub worker: String,
    /// `None` if the worker did not answer in time.
    pub processes: Option<Vec<ProcessStack>>,
}

/// Shows each distinct stack once, below the processes that have that stack. Each process comes
/// with the name of its worker, which may be empty.
pub fn describe(processes: &[(&str, &ProcessStack)]) -> String {
    let mut sorted = processes.to_vec();
    sorted.sort_by_key(|(worker, process)| (process.rank, *worker, process.pid));

    let mut groups: Vec<(&str, String)> = Vec::new();
    for (worker, process) in sorted {
        let stack = process.stack.trim_end();
        let line = heading(worker, process);
        match groups
            .iter_mut()
            .find(|(group_stack, _)| *group_stack == stack)
        {
            Some((_, headings)) => headings.push_str(&line),
            None => groups.push((stack, line)),
        }
    }

    let mut text = String::new();
    for (stack, headings) in groups {
        let separator = if text.is_empty() { "" } else { "\n" };
        let _ = write!(text, "{separator}{headings}");
        for line in stack.lines() {
            let _ = writeln!(text, "    {line}");
        }
    }
    text
}

fn heading(worker: &str, process: &ProcessStack) -> String {
    let rank = process.rank.map(|rank| format!("rank {rank}, "));
    let place = (!worker.is_empty()).then(|| format!(" on {worker}"));
    let rank = rank.unwrap_or_default();
    let place = place.unwrap_or_default();
    format!(
        "{rank}process {}{place}: {}\n",
        process.pid, process.command
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_stacks_are_shown_once() {
        let process = |rank: u32, stack: &str| ProcessStack {
            pid: 10 + rank,
            rank: Some(rank),
            command: "python t.py".to_owned(),
            stack: stack.to_owned(),
        };
        let reduces = "all_reduce\nmain\n";
        let waits = "sleep\nmain";
        let all = [process(2, reduces), process(1, waits), process(0, reduces)];
        let expected = "\
rank 0, process 10 on a: python t.py
rank 2, process 12 on b: python t.py
    all_reduce
    main

rank 1, process 11: python t.py
    sleep
    main
";
        let named = [("b", &all[0]), ("", &all[1]), ("a", &all[2])];
        assert_eq!(describe(&named), expected);
    }
}
