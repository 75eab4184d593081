//! Tables for users, at most 100 characters wide.

mod best;

use bonfire_client::text;
use bonfire_domain::placement::{GpuSupport, PLATFORM, PROGRAMS, PYTHON, is_gpu_label};
use bonfire_domain::view::{
    CheckpointDocument, DatasetDocument, SweepDocument, SweepRow, SweepStatus, TrialRow,
    WorkerDocument,
};
pub use comfy_table::CellAlignment::{Left, Right};
use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};
use itertools::Itertools;

pub use self::best::leaderboard;
use self::best::{length, unit};

/// Maximum width in characters.
pub const WIDTH: u16 = 100;
/// Minimum width of a column that is cut.
const COLUMN_MIN: usize = 8;

/// A table with a header. `right`: columns with numbers, which are aligned to the right. If it is
/// too wide, the widest columns are cut; the JSON output has the full text.
pub fn table(
    header: &[&str],
    right: &[usize],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    LongTable::new(header, right).next(rows)
}

/// A [`table`] that is as wide as its cells need.
pub fn uncut(
    header: &[&str],
    right: &[usize],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut table = LongTable::new(header, right);
    table.width = u16::MAX;
    table.next(rows)
}

/// A column: its title, its alignment, and the text for a row.
pub type Column<'a, T> = (&'a str, CellAlignment, &'a dyn Fn(&T) -> String);

/// A [`table`] that is described by its columns.
pub fn of<'r, T: 'r>(rows: impl IntoIterator<Item = &'r T>, columns: &[Column<'_, T>]) -> String {
    within(WIDTH, rows, columns)
}

/// Like [`of`], for a screen of this width.
pub fn within<'r, T: 'r>(
    width: u16,
    rows: impl IntoIterator<Item = &'r T>,
    columns: &[Column<'_, T>],
) -> String {
    let header: Vec<&str> = columns.iter().map(|(title, ..)| *title).collect();
    let right = (0..columns.len()).filter(|column| columns[*column].1 == Right);
    let row = |row: &T| columns.iter().map(|(.., text)| text(row)).collect();
    let right: Vec<usize> = right.collect();
    let mut table = LongTable::new(&header, &right);
    table.width = width;
    table.next(rows.into_iter().map(row))
}

/// A [`table`] that is printed while its rows are read. Columns become wider if later rows need it.
pub struct LongTable<'a> {
    header: &'a [&'a str],
    right: &'a [usize],
    widths: Vec<usize>,
    width: u16,
}

impl<'a> LongTable<'a> {
    pub fn new(header: &'a [&'a str], right: &'a [usize]) -> LongTable<'a> {
        LongTable {
            header,
            right,
            widths: Vec::new(),
            width: WIDTH,
        }
    }

    /// The lines of the next rows. The first ones include the header.
    pub fn next(&mut self, rows: impl IntoIterator<Item = Vec<String>>) -> String {
        let visible = |row: Vec<String>| row.iter().map(|cell| text::visible(cell)).collect();
        let mut rows: Vec<Vec<String>> = rows.into_iter().map(visible).collect();
        let has_header = !self.widths.is_empty();
        let first = if has_header {
            // This row is not shown and only keeps the column widths.
            self.widths.iter().map(|width| "-".repeat(*width)).collect()
        } else {
            self.header.iter().map(|h| (*h).to_owned()).collect()
        };
        rows.insert(0, first);
        self.widths = fit_widths(&rows, self.width);
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled);

        for row in &rows {
            let cells = row.iter().zip(&self.widths).enumerate();
            table.add_row(cells.map(|(column, (text, width))| {
                // The first column has the name of a row.
                let cell = Cell::new(match column {
                    0 => text::cut_middle(text, *width, text::TRIAL_END),
                    _ => text::cut(text, *width),
                });
                if self.right.contains(&column) {
                    cell.set_alignment(Right)
                } else {
                    cell
                }
            }));
        }

        let lines = table.lines().skip(usize::from(has_header));
        lines.map(|line| format!("{}\n", line.trim_end())).collect()
    }
}

/// The width of each column. The widest ones are reduced until the table fits.
fn fit_widths(rows: &[Vec<String>], total: u16) -> Vec<usize> {
    let columns = rows.first().map_or(0, Vec::len);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let mut widths: Vec<usize> = (0..columns).map(width).collect();
    // There is a space on both sides of each column.
    let room = usize::from(total).saturating_sub(2 * columns);
    while let Some(over) = widths
        .iter()
        .sum::<usize>()
        .checked_sub(room)
        .filter(|over| *over > 0)
    {
        let Some(widest) = widths.iter_mut().max().filter(|w| **w > COLUMN_MIN) else {
            break;
        };
        *widest = widest.saturating_sub(over).max(COLUMN_MIN);
    }
    widths
}

/// Lines with a name and a value.
pub fn facts(rows: &[(&str, String)]) -> String {
    let width = rows
        .iter()
        .map(|(name, _)| name.chars().count())
        .max()
        .unwrap_or(0);
    rows.iter()
        .map(|(name, value)| format!("{name:width$}  {}\n", text::visible(value)))
        .collect()
}

/// Like [`of`], with the owners in the second column if there are any.
fn with_owners<T>(rows: &[T], owner: fn(&T) -> Option<&str>, columns: &[Column<'_, T>]) -> String {
    let user = |row: &T| owner(row).unwrap_or("-").to_owned();
    let user: Column<'_, T> = ("user", Left, &user);
    let user = rows.iter().any(|row| owner(row).is_some()).then_some(user);
    let (first, rest) = columns.split_at(1);
    of(rows, &[first, user.as_slice(), rest].concat())
}

/// The state of a sweep for people. In documents, one that waits is `running`.
pub fn sweep_state(state: &SweepStatus, is_waiting: bool) -> &str {
    if is_waiting { "waiting" } else { state.name() }
}

/// A table of sweeps.
pub fn sweeps(rows: &[SweepRow]) -> String {
    let trials = |s: &SweepRow| match s.limit {
        Some(limit) if limit > s.trials => format!("{}/{limit}", s.trials),
        _ => s.trials.to_string(),
    };
    let purpose = match rows.iter().filter(|s| s.command.is_some()).count() {
        0 => "objective",
        jobs if jobs == rows.len() => "command",
        _ => "objective/command",
    };
    let data = |s: &SweepRow| s.dataset.iter().flat_map(|d| d.chars().take(8)).collect();
    with_owners(
        rows,
        |s| s.owner.as_deref(),
        &[
            ("sweep", Left, &|s| s.sweep.clone()),
            ("state", Left, &|s| {
                sweep_state(&s.state, s.waiting).to_owned()
            }),
            ("trials", Right, &trials),
            ("best", Right, &|s| {
                text::optional(s.best.as_ref().map(|best| best.value))
            }),
            (purpose, Left, &|s| {
                s.command.clone().unwrap_or_else(|| s.objective.title())
            }),
            ("data", Left, &data),
            ("started", Left, &|s| short_time(&s.started)),
            ("time", Right, &|s| text::seconds(s.seconds)),
        ],
    )
}

/// The columns with the objective of a sweep, or with several ones.
pub fn metrics(sweep: &SweepDocument) -> Vec<String> {
    match sweep.objectives.as_slice() {
        [] if sweep.objective.metric.is_empty() => vec![], // a single program without an objective
        [] => vec![sweep.objective.title()],
        all => all.iter().map(|objective| objective.title()).collect(),
    }
}

/// For example `maximize valid.accuracy`, or several objectives.
pub fn objectives(sweep: &SweepDocument) -> String {
    let all = match sweep.objectives.as_slice() {
        [] => std::slice::from_ref(&sweep.objective),
        all => all,
    };
    all.iter()
        .map(|objective| format!("{} {}", objective.goal, objective.title()))
        .join(", ")
}

/// The values of a trial for these objectives.
fn values(row: &TrialRow, metrics: &[impl AsRef<str>]) -> Vec<String> {
    match metrics {
        [_] => vec![text::optional(row.value)],
        all => {
            let value = |i| text::optional(row.values.get(i).copied());
            (0..all.len()).map(value).collect()
        }
    }
}

/// A table of trials in the given order.
pub fn trials(rows: &[TrialRow], metrics: &[impl AsRef<str>]) -> String {
    let forks = rows.iter().any(|t| t.parent.is_some());
    let unit = unit(rows);
    let row = |t: &TrialRow| {
        let mut cells = vec![t.trial.clone(), state(t), t.attempts.to_string()];
        cells.extend(values(t, metrics));
        cells.push(length(t, unit));
        if forks {
            // The parent belongs to the same sweep.
            let parent = t.parent.as_deref().unwrap_or("-");
            let parent = parent.rsplit('/').next().unwrap_or(parent);
            cells.push(parent.to_owned());
        }
        cells.push(text::parameters(&t.parameters));
        cells
    };
    let mut header = vec!["trial", "state", "attempts"];
    header.extend(metrics.iter().map(AsRef::as_ref));
    header.push(unit);
    header.extend(forks.then_some("forked from"));
    header.push("parameters");
    let numbers: Vec<usize> = (2..4 + metrics.len()).collect();
    table(&header, &numbers, rows.iter().map(row)) + &extra_training(rows)
}

/// The note below a table of trials that names those which a restart has trained longer.
pub fn extra_training<'a>(rows: impl IntoIterator<Item = &'a TrialRow>) -> String {
    let mut note = String::new();
    for row in rows {
        if let Some(extra) = row.extra_training {
            let trial = &row.trial;
            let amount = extra.describe();
            note.push_str(&format!(
                "\n{trial} trained longer after a restart: {amount}"
            ));
        }
    }
    if !note.is_empty() {
        note.push('\n');
    }
    note
}

/// The training behind a program's weights.
pub fn training(count: bonfire_domain::model::training_count::TrainingCount) -> String {
    let evaluations = text::count(count.evaluations, "evaluation");
    match count.steps {
        Some(steps) => format!("{}, {evaluations}", text::count(steps, "optimiser step")),
        None => evaluations,
    }
}

/// The state of a trial, which one it repeats, whether it breaks `search.require`, and whether it
/// is on the Pareto front.
fn state(row: &TrialRow) -> String {
    if let Some((_, number)) = row.repeats.as_ref().and_then(|of| of.rsplit_once('/')) {
        return format!("{}, repeats {number}", row.state);
    }
    match (row.feasible, row.pareto) {
        (Some(false), _) => format!("{}, infeasible", row.state),
        (_, Some(true)) => format!("{}, front", row.state),
        _ => row.state.to_string(),
    }
}

pub fn checkpoints(rows: &[CheckpointDocument]) -> String {
    of(
        rows,
        &[
            ("checkpoint", Left, &|c| c.checkpoint.clone()),
            ("step", Right, &|c| c.step.to_string()),
            ("epoch", Right, &|c| c.epoch.to_string()),
            ("value", Right, &|c| text::optional(c.value)),
            ("size", Right, &|c| text::bytes(c.bytes)),
            ("written", Left, &|c| short_time(&c.written)),
        ],
    )
}

pub fn datasets(rows: &[DatasetDocument]) -> String {
    with_owners(
        rows,
        |d| d.owner.as_deref(),
        &[
            ("dataset", Left, &|d| d.name.clone()),
            ("version", Left, &|d| d.version.chars().take(12).collect()),
            ("versions", Right, &|d| d.versions.len().to_string()),
            ("rows", Right, &|d| {
                d.tree.map_or_else(
                    || d.rows.to_string(),
                    |tree| text::count(tree.files, "file"),
                )
            }),
            ("columns", Right, &|d| {
                d.tree
                    .map_or_else(|| d.columns.len().to_string(), |_| "-".to_owned())
            }),
            ("size", Right, &|d| {
                text::bytes(d.tree.map_or(d.bytes, |tree| tree.bytes))
            }),
        ],
    )
}

/// The first two trials, and how many others there are.
fn first_trials(trials: &[String]) -> String {
    let shown = trials
        .iter()
        .take(2)
        .map(|trial| text::cut_middle(trial, 20, text::TRIAL_END))
        .join(" ");
    match trials.len().saturating_sub(2) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

pub fn workers(rows: &[WorkerDocument]) -> String {
    let name = |w: &WorkerDocument| {
        let named = rows.iter().filter(|other| other.worker == w.worker);
        match named.count() {
            1 => w.worker.clone(),
            _ => format!("{} {}", w.worker, w.id),
        }
    };

    let slots = |w: &WorkerDocument| format!("{}/{}", w.used, w.slots);
    let labels = |w: &WorkerDocument| {
        w.labels
            .iter()
            .filter(|(key, value)| (key.as_str(), value.as_str()) != (PROGRAMS, "yes"))
            .filter(|(key, _)| !is_gpu_label(key) && ![PYTHON, PLATFORM].contains(&key.as_str()))
            .map(|(k, v)| format!("{k}={v}"))
            .join(" ")
    };

    let mut lines = of(
        rows,
        &[
            ("worker", Left, &name),
            ("state", Left, &|w| w.state.clone()),
            ("slots", Right, &slots),
            ("gpus", Right, &gpu_loads),
            ("running", Left, &|w| first_trials(&w.running)),
            ("memory", Right, &|w| text::bytes(w.memory)),
            ("labels", Left, &labels),
        ],
    );

    for worker in rows {
        let holds = worker.set_aside.iter();
        let is_own = |_: &&String| holds.clone().all(|hold| hold.reason != worker.reason);
        let line = worker
            .reason
            .as_ref()
            .filter(is_own)
            .map(|reason| match &worker.lost {
                Some(time) => format!(
                    "{}: lost at {} UTC: {reason}",
                    name(worker),
                    short_time(time)
                ),
                None => format!("{}: {reason}", name(worker)),
            });
        lines.extend(line.map(|line| text::visible(&line) + "\n"));

        lines.extend(holds.map(|hold| text::visible(&hold.line(&name(worker))) + "\n"));
        let support = |device: &str| GpuSupport::from_labels(&worker.labels, device);
        for alike in gpus(worker).chunk_by(|a, b| support(a).problem == support(b).problem) {
            let GpuSupport {
                numerics, problem, ..
            } = support(alike[0]);
            let can = numerics.map_or("cannot use", |_| "use Vulkan instead of CUDA on");
            let name = name(worker);
            let devices = alike.join(", ");
            let line = problem.map(|p| format!("{name}: built-in models {can} {devices}: {p}"));
            lines.extend(line.map(|line| text::visible(&line) + "\n"));
        }
    }

    lines
}

/// The number of GPUs, and the load of each, such as `2 (93% 0%)`. A load that cannot be read is
/// `?`.
fn gpu_loads(worker: &WorkerDocument) -> String {
    let load = |device: &&str| {
        let gpu = worker.gpus.iter().find(|gpu| gpu.device == *device);
        match gpu.and_then(|gpu| gpu.load_percent) {
            Some(percent) => format!("{percent}%"),
            None => "?".to_owned(),
        }
    };
    let loads: Vec<String> = gpus(worker).iter().map(load).collect();
    if worker.gpus.is_empty() {
        loads.len().to_string()
    } else {
        format!("{} ({})", loads.len(), loads.join(" "))
    }
}

/// The GPUs of a worker. `devices` has an entry for each slot, and a GPU may have several slots.
fn gpus(worker: &WorkerDocument) -> Vec<&str> {
    let devices = worker.devices.iter().map(String::as_str);
    devices.filter(|device| *device != "cpu").dedup().collect()
}

/// A time without fractions and time zone: `2026-01-31 10:20:30`.
pub fn short_time(time: &str) -> String {
    let seconds: String = time.chars().take(19).collect();
    seconds.replace('T', " ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn trial(number: u32, parameters: serde_json::Value) -> TrialRow {
        let document = json!({
            "trial": format!("a-rather-long-name-k2f/{number}"), "number": number, "state": "completed", "attempts": 1,
            "value": 0.98, "epochs": 27, "parameters": parameters, "worker": null, "reason": null
        });
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn wide_tables_are_cut() {
        let many: serde_json::Map<_, _> = (0..40)
            .map(|i| (format!("model.hidden[{i}]"), json!(0.123_456_789)))
            .collect();
        let found = trials(
            &[
                trial(1, json!(many)),
                trial(2, json!({"optimizer.lr": 0.01})),
            ],
            &["valid.accuracy"],
        );
        assert!(
            found
                .lines()
                .all(|line| line.chars().count() <= usize::from(WIDTH)),
            "{found}"
        );
        assert_eq!(found.lines().count(), 3, "{found}");
        assert!(
            found.contains("lr=0.01") && found.contains("hidden[0]=0.123457"),
            "{found}"
        );
    }

    #[test]
    fn a_leaderboard_is_ranked() {
        let a = trial(1, json!({}));
        let b = trial(2, json!({}));
        let found = leaderboard(&[&b, &a], &["valid.accuracy"]);
        let ranks: Vec<&str> = found
            .lines()
            .skip(1)
            .map(|l| l.trim_start().split(' ').next().unwrap())
            .collect();
        assert_eq!(ranks, ["1", "2"], "{found}");
    }

    #[test]
    fn a_table_in_pieces_keeps_its_column_widths() {
        let row = |a: &str, b: &str| vec![a.to_owned(), b.to_owned()];
        let mut long = LongTable::new(&["metric", "step"], &[1]);
        let first = long.next([row("train.loss", "10")]);
        assert_eq!(first, " metric      step\n train.loss    10\n");
        assert_eq!(long.next([row("a", "2")]), " a              2\n");
        assert_eq!(
            long.next([row("a-longer.metric", "2")]),
            " a-longer.metric     2\n"
        );
    }

    #[test]
    fn a_gpu_has_several_slots() {
        let worker = json!({
            "worker": "w", "id": "1", "state": "ready", "reason": null, "slots": 5, "used": 4, "running": ["a/0", "a/1", "a/2", "a/3"], "labels": {},
            "memory": 0, "version": "", "numerics": "", "devices": ["cpu", "cuda:0", "cuda:0", "cuda:0", "cuda:0"]
        });
        let mut lost = worker.clone();
        lost["reason"] = json!("it sent nothing");
        lost["lost"] = json!("2026-01-31T12:00:00.000Z");
        let found = workers(&[serde_json::from_value(lost).unwrap()]);
        assert!(
            found.contains("\nw: lost at 2026-01-31 12:00:00 UTC: it sent nothing\n"),
            "{found}"
        );
        let found = workers(&[serde_json::from_value(worker).unwrap()]);
        let row: Vec<&str> = found.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(row[..4], ["w", "ready", "4/5", "1"]);
        assert!(found.contains("a/0 a/1 and 2 more"), "{found}");
    }

    #[test]
    fn times_are_short() {
        assert_eq!(
            short_time("2026-01-31T10:20:30.123Z"),
            "2026-01-31 10:20:30"
        );
        assert_eq!(short_time(""), "");
    }
}
