//! `bonfire queue`: who runs on which GPU, who waits and why, and the GPU hours of each user.

use bonfire_client::{ErrorKind, documents, text};
use bonfire_domain::view::{QueueDocument, WaitingEntry};

use crate::args::{ByUser, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;
use crate::output::table::{self, Left, Right};

pub async fn run(global: &Global, args: &ByUser) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let found = documents::get::<QueueDocument>(&link.fleet, "/v1/queue").await;
    let mut queue = found.map_err(|failure| match failure.kind {
        ErrorKind::NotFound => failure.hint("upgrade the coordinator"),
        _ => failure,
    })?;
    if let Some(user) = &args.user {
        queue.retain_user(user);
    }
    print_result(&queue, || describe(&queue))
}

fn describe(queue: &QueueDocument) -> String {
    let user = |owner: &Option<String>| owner.clone().unwrap_or_else(|| "-".to_owned());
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
                ("time", Right, &|one| text::seconds(one.seconds)),
                ("worker", Left, &|one| one.worker.clone()),
                ("devices", Left, &|one| one.devices.join(" ")),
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
                ("position", Right, &|one| one.position.to_string()),
                ("submitted", Left, &|one| table::short_time(&one.submitted)),
            ],
        );
        parts.extend([table, reasons(&queue.waiting)]);
    }
    // Commands are too long for a column.
    let running = queue.running.iter().map(|one| (&one.trial, &one.command));
    let jobs = running.chain(queue.waiting.iter().map(|one| (&one.sweep, &one.command)));
    let jobs: std::collections::BTreeSet<_> = jobs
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
