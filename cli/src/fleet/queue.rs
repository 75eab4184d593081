//! `bonfire queue`: who runs on which GPU, who waits and why, and the GPU hours of each user.

use bonfire_client::{documents, text};
use bonfire_domain::spec::Millis;
use bonfire_domain::view::{QueueDocument, RunningEntry, WaitingEntry};

use crate::args::{Global, Queue};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;
use crate::output::table::{self, Left, Right};

pub async fn run(global: &Global, args: &Queue) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    if let Some(period) = &args.period {
        return super::hours::show(&link, period, args).await;
    }
    let mut queue: QueueDocument = documents::get(&link.fleet, "/v1/queue").await?;
    if let Some(user) = &args.by.user {
        queue.retain_user(user);
    }
    print_result(&queue, || describe(&queue))
}

/// A dash stands for the fleet's own token.
pub(super) fn user(owner: &Option<String>) -> String {
    owner.clone().unwrap_or_else(|| "-".to_owned())
}

/// Such as `12 min / 4h`, with the time limit.
pub(super) fn time(entry: &RunningEntry) -> String {
    let limit = entry
        .limit_seconds
        .map(|seconds| format!(" / {}", Millis((seconds * 1e3) as u64)));
    text::seconds(entry.seconds) + &limit.unwrap_or_default()
}

fn describe(queue: &QueueDocument) -> String {
    let mut parts = vec![match queue.gpus {
        0 => "no GPUs\n".to_owned(),
        all => format!(
            "{} of {} in use\n",
            queue.gpus_used,
            text::count(all.into(), "GPU")
        ),
    }];

    parts.push(if queue.running.is_empty() {
        "nothing runs\n".to_owned()
    } else {
        table::of(
            &queue.running,
            &[
                ("running", Left, &|one| one.trial.clone()),
                ("user", Left, &|one| user(&one.owner)),
                ("gpus", Right, &|one| one.gpus.to_string()),
                ("priority", Right, &|one| one.priority.to_string()),
                ("time", Right, &time),
                ("worker", Left, &|one| one.worker.clone()),
                ("devices", Left, &|one| one.devices.join(" ")),
                ("progress", Left, &|one| {
                    one.progress.clone().unwrap_or_default()
                }),
            ],
        )
    });

    if !queue.waiting.is_empty() {
        let table = table::of(
            &queue.waiting,
            &[
                ("waiting", Left, &|one| one.sweep.clone()),
                ("user", Left, &|one| user(&one.owner)),
                ("gpus", Right, &|one| one.gpus.to_string()),
                ("priority", Right, &|one| one.priority.to_string()),
                ("position", Right, &|one| {
                    if one.after.is_empty() {
                        one.position.to_string()
                    } else {
                        "-".to_owned()
                    }
                }),
                ("submitted", Left, &|one| table::short_time(&one.submitted)),
            ],
        );
        parts.extend([table, reasons(&queue.waiting)]);
    }

    // Commands are too long for a column.
    let running = queue.running.iter().map(|one| (&one.trial, &one.command));
    let jobs: std::collections::BTreeSet<_> = running
        .chain(queue.waiting.iter().map(|one| (&one.sweep, &one.command)))
        .filter_map(|(name, command)| Some(vec![name.clone(), command.clone()?]))
        .collect();
    if !jobs.is_empty() {
        parts.push(table::table(&["job", "command"], &[], jobs));
    }

    if !queue.users.is_empty() {
        parts.push(table::of(
            &queue.users,
            &[
                ("user", Left, &|one| user(&one.user)),
                ("gpus", Right, &|one| one.gpus.to_string()),
                ("limit", Right, &|one| {
                    text::optional(one.gpus_max.map(f64::from))
                }),
                ("gpu hours", Right, &|one| format!("{:.2}", one.gpu_hours)),
            ],
        ));
    }

    parts.join("\n")
}

/// They are too long for a column. Neighbours with the same reason share a line.
fn reasons(waiting: &[WaitingEntry]) -> String {
    let groups = waiting.chunk_by(|a, b| a.reason == b.reason && a.kept == b.kept);
    let line = |group: &[WaitingEntry]| {
        let first = &group[0];
        let who = match group.len() - 1 {
            0 => format!("{} waits", first.sweep),
            more => format!("{} and the next {more} wait", first.sweep),
        };
        let kept = if first.kept.is_empty() {
            String::new()
        } else {
            format!("; kept for it: {}", first.kept.join(", "))
        };
        text::visible(&format!("{who}: {}{kept}", first.reason)) + "\n"
    };
    groups.map(line).collect()
}
