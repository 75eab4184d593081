//! The lines of `bonfire top`.

use std::collections::BTreeSet;

use bonfire_client::text;
use bonfire_domain::view::alerts::AlertDocument;
use bonfire_domain::view::{GpuCell, GpuState, JobOnMachine, MachineDocument, QueueDocument};
use itertools::Itertools;

use super::Fleet;
use crate::fleet::queue::{time, user};
use crate::output::table::{self, Column, Left, Right};

/// From this width on, the tables have all their columns.
const WIDE: u16 = 130;
const NAME_CHARS_MAX: usize = 20;
/// Alerts take at most one line in so many, to leave room for the machines.
const LINES_PER_ALERT: usize = 6;

struct GpuRow<'a> {
    machine: &'a str,
    gpu: &'a GpuCell,
}

/// If the GPUs need more than `height` lines, each GPU is one character, and only the idle GPUs
/// also get a line.
pub(super) fn lines(fleet: &Fleet, width: u16, height: usize) -> Vec<String> {
    let mut gpus = Vec::new();
    for machine in &fleet.machines {
        gpus.extend(machine.gpus.iter().map(|gpu| GpuRow {
            machine: &machine.worker,
            gpu,
        }));
    }
    let mut parts = vec![summary(fleet, &gpus)];
    parts.extend((!fleet.attention.is_empty()).then(|| attention(&fleet.attention, height)));
    if gpus.len() > height {
        parts.push(map(&fleet.machines, width));
        gpus.retain(|row| row.gpu.state == GpuState::Idle);
        gpus.sort_by_key(|row| {
            std::cmp::Reverse(row.gpu.idle_seconds.map(|seconds| seconds as u64))
        });
    }
    let others: Vec<_> = fleet
        .machines
        .iter()
        .filter(|machine| machine.gpus.is_empty())
        .collect();
    parts.extend((!gpus.is_empty()).then(|| gpu_table(&gpus, width)));
    parts.extend((!others.is_empty()).then(|| slot_table(others, width)));
    parts.extend((!fleet.queue.running.is_empty()).then(|| running(&fleet.queue, width)));
    parts.extend((!fleet.queue.waiting.is_empty()).then(|| waiting(&fleet.queue, width)));
    parts
        .join("\n")
        .lines()
        .map(|line| text::cut(line, width.into()))
        .collect()
}

fn attention(alerts: &[AlertDocument], height: usize) -> String {
    let shown = alerts.len().min(height / LINES_PER_ALERT);
    let mut lines = String::new();
    for alert in &alerts[..shown] {
        let first_line = alert.text.lines().next().unwrap_or_default();
        lines += &format!("attention: {}\n", text::visible(first_line));
    }
    if shown < alerts.len() {
        lines += &format!("attention: {} more; g lists all\n", alerts.len() - shown);
    }
    lines
}

fn mark(state: GpuState) -> char {
    match state {
        GpuState::Busy => '#',
        GpuState::Idle => '!',
        GpuState::Held => '?',
        GpuState::Free => '.',
        GpuState::SetAside => 'x',
    }
}

fn summary(fleet: &Fleet, gpus: &[GpuRow<'_>]) -> String {
    let states = gpus
        .iter()
        .map(|row| row.gpu.state)
        .sorted()
        .dedup_with_count()
        .map(|(count, state)| format!("{} {count} {}", mark(state), state.name()))
        .join("   ");
    let used = if gpus.is_empty() {
        let all: u32 = fleet.machines.iter().map(|machine| machine.slots).sum();
        let used: u32 = fleet
            .machines
            .iter()
            .map(|machine| machine.slots_used)
            .sum();
        format!("{used} of {} in use", text::count(all.into(), "slot"))
    } else {
        format!("{}:  {states}", text::count(gpus.len() as u64, "GPU"))
    };

    let trials: BTreeSet<_> = fleet.queue.running.iter().map(|one| &one.trial).collect();
    format!(
        "{}, {} running, {} waiting\n{used}\n",
        text::count(fleet.machines.len() as u64, "machine"),
        trials.len(),
        fleet.queue.waiting.len()
    )
}

fn map(machines: &[MachineDocument], width: u16) -> String {
    let with_gpus = || machines.iter().filter(|machine| !machine.gpus.is_empty());
    let names = with_gpus()
        .map(|machine| machine.worker.chars().count())
        .max()
        .unwrap_or(0)
        .min(NAME_CHARS_MAX);
    let most = with_gpus()
        .map(|machine| machine.gpus.len())
        .max()
        .unwrap_or(0);
    let entry = |machine: &MachineDocument| {
        let marks: String = machine.gpus.iter().map(|gpu| mark(gpu.state)).collect();
        format!(
            " {:names$} {marks:most$} ",
            text::cut_middle(
                &text::visible(&machine.worker),
                NAME_CHARS_MAX,
                NAME_CHARS_MAX / 2
            )
        )
    };
    let entries: Vec<String> = with_gpus().map(entry).collect();
    entries
        .chunks((usize::from(width) / (names + most + 3)).max(1))
        .map(|line| line.concat() + "\n")
        .collect()
}

fn gpu_table(rows: &[GpuRow<'_>], width: u16) -> String {
    let columns: &[Column<'_, GpuRow<'_>>] = &[
        ("machine", Left, &|row| row.machine.to_owned()),
        ("gpu", Right, &|row| {
            row.gpu.device.trim_start_matches("cuda:").to_owned()
        }),
        ("state", Left, &|row| state(row.gpu)),
        ("user", Left, &|row| row.gpu.owners("-")),
        ("load", Right, &|row| {
            row.gpu
                .load_percent
                .map(|load| format!("{load}%"))
                .unwrap_or_default()
        }),
        ("GiB", Right, &|row| memory(row.gpu).unwrap_or_default()),
        ("job", Left, &|row| {
            if row.gpu.has_foreign_process {
                "foreign process".to_owned()
            } else {
                trials(&row.gpu.jobs)
            }
        }),
        ("model", Left, &|row| {
            row.gpu.model.clone().unwrap_or_default()
        }),
        ("set aside", Left, &|row| {
            row.gpu.set_aside.clone().unwrap_or_default()
        }),
    ];
    table::within(
        width,
        rows,
        if width < WIDE { &columns[..7] } else { columns },
    )
}

fn state(gpu: &GpuCell) -> String {
    let idle = match gpu.idle_seconds.map(|seconds| seconds as u64) {
        None => String::new(),
        Some(seconds @ ..120) => format!(" {seconds}s"),
        Some(seconds @ ..7_200) => format!(" {}m", seconds / 60),
        Some(seconds) => format!(" {}h", seconds / 3_600),
    };
    format!("{} {}{idle}", mark(gpu.state), gpu.state.name())
}

fn memory(gpu: &GpuCell) -> Option<String> {
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    Some(format!(
        "{:.1}/{:.0}",
        gib(gpu.memory_used_bytes?),
        gib(gpu.memory_bytes?)
    ))
}

fn trials(jobs: &[JobOnMachine]) -> String {
    jobs.iter().map(|job| &job.trial).join(" ")
}

fn slot_table(machines: Vec<&MachineDocument>, width: u16) -> String {
    table::within(
        width,
        machines,
        &[
            ("machine", Left, &|one| one.worker.clone()),
            ("state", Left, &|one| one.state.clone()),
            ("slots", Right, &|one| {
                format!("{}/{}", one.slots_used, one.slots)
            }),
            ("jobs", Left, &|one| trials(&one.jobs)),
        ],
    )
}

fn running(queue: &QueueDocument, width: u16) -> String {
    let columns: &[Column<'_, bonfire_domain::view::RunningEntry>] = &[
        ("running", Left, &|one| one.trial.clone()),
        ("user", Left, &|one| user(&one.owner)),
        ("gpus", Right, &|one| one.gpus.to_string()),
        ("time / limit", Right, &time),
        ("progress", Left, &|one| {
            one.progress.clone().unwrap_or_default()
        }),
        ("machine", Left, &|one| one.worker.clone()),
        ("priority", Right, &|one| one.priority.to_string()),
        ("command", Left, &|one| {
            one.command.clone().unwrap_or_default()
        }),
    ];
    table::within(
        width,
        &queue.running,
        if width < WIDE { &columns[..5] } else { columns },
    )
}

fn waiting(queue: &QueueDocument, width: u16) -> String {
    table::within(
        width,
        &queue.waiting,
        &[
            ("waiting", Left, &|one| one.sweep.clone()),
            ("user", Left, &|one| user(&one.owner)),
            ("gpus", Right, &|one| one.gpus.to_string()),
            ("priority", Right, &|one| one.priority.to_string()),
            ("reason", Left, &|one| one.reason.clone()),
        ],
    )
}
