//! `sim`: simulates a sweep with known results.

use bonfire_client::{Error, text};
use bonfire_data::read_table;
use bonfire_domain::view::SweepStatus;
use bonfire_sim::{Columns, FleetSetting, SimDocument, TableFleet, TableProblem};

use crate::args::{Sim, Trace};
use crate::output::errors::{Exit, Outcome};
use crate::output::leaderboard::{BEST_MAX, leaderboard};
use crate::output::progress::Transfer;
use crate::output::{print_result, table};
use crate::sweep::spec;

/// Number of events between two progress updates.
const EVENTS_PER_UPDATE: u32 = 256;

/// Simulates a sweep with a table.
///
/// # Errors
/// Exit 2 with all problems of the spec and the table.
pub fn sim(args: &Sim) -> Outcome {
    let document = simulate(args)?;
    print_result(&document, || describe(&document))?;
    let is_complete = document.sweep.state == SweepStatus::Completed;
    Ok(Exit::done_if(is_complete))
}

/// Prints the schedule of a trace.
///
/// # Errors
/// Exit 2 if the file cannot be read or is invalid.
pub fn trace(args: &Trace) -> Outcome {
    let invalid = |problem: String| Error::invalid(format!("{}: {problem}", args.slice.display()));
    let csv = std::fs::read_to_string(&args.slice).map_err(|error| invalid(error.to_string()))?;
    let schedule = bonfire_sim::schedule_trace(&csv, args.machines, !args.no_interruptions);
    crate::output::print(&schedule.map_err(|error| invalid(error.to_string()))?);
    Ok(Exit::Done)
}

fn simulate(args: &Sim) -> Result<SimDocument, Error> {
    let spec = spec::read(&args.spec)?.spec;
    let from = spec.search.as_ref().map(|search| &search.from);
    if from.is_some_and(|from| !from.is_empty()) {
        let text = "search.from: a simulation has no other sweeps to learn from";
        return Err(Error::invalid(text).hint("leave search.from out"));
    }

    let columns = read_table(&args.table, args.text.encoding.as_deref())?;
    let names = Columns {
        metric: args.metric.clone(),
        cost: args.cost.clone(),
        curve: args.curve.clone(),
    };
    let setting = FleetSetting {
        workers: args.workers,
        seed: args.seed,
        mtbf_ms: args.mtbf.map(|mtbf| mtbf.0),
    };
    let mut fleet = TableFleet::new(&spec, &columns, &names, setting)
        .map_err(|problems| refuse(args, &problems))?;

    let failed = |error: &dyn std::fmt::Display| {
        let failure = Error::failed(format!("the simulation failed: {error}"));
        failure.hint("this is a fault in bonfire, please report it")
    };
    let mut transfer = Transfer::new(format!("simulating {}", spec.name), "trials");

    loop {
        let progress = fleet
            .advance(EVENTS_PER_UPDATE)
            .map_err(|error| failed(&error))?;
        if progress.is_over {
            break;
        }
        transfer.update(progress.rested.into(), progress.limit.map(u64::from));
    }

    drop(transfer);
    fleet.document().ok_or_else(|| failed(&"it has no sweep"))
}

/// All problems, one per line.
fn refuse(args: &Sim, problems: &[TableProblem]) -> Error {
    let file = args.table.display();
    let lines: String = problems
        .iter()
        .map(|problem| format!("{file}: {problem}\n"))
        .collect();
    let count = text::count(problems.len() as u64, "problem");
    Error::invalid(format!(
        "{count} in {file} for {}",
        args.spec.path().display()
    ))
    .details(lines)
}

fn describe(document: &SimDocument) -> String {
    let sweep = &document.sweep;
    let mut facts = vec![
        ("objective", table::objectives(sweep)),
        ("virtual time", text::seconds(document.virtual_seconds)),
        ("workers", document.workers.to_string()),
        (
            "utilisation",
            format!("{:.1} %", document.utilisation * 100.0),
        ),
    ];
    if document.workers_lost > 0 {
        facts.push(("workers lost", document.workers_lost.to_string()));
    }
    if let Some(curve) = &document.curve {
        facts.push(("curves", curve.clone()));
    }
    format!(
        "{}\n\n{}",
        leaderboard(sweep, BEST_MAX).trim_end(),
        table::facts(&facts)
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use bonfire_client::ErrorKind;
    use bonfire_data::{Cell, Table, TableFormat, write_table};
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    const SPEC: &str = "kind: sweep\nversion: 1\nname: known\ntrials: external\nsearch:\n  objective: { metric: error, goal: minimize }\n  sampler: { kind: grid }\n  parameters:\n    depth: { min: 1, max: 3 }\n    alpha: { values: [1e-08, 1] }\n    kind: { values: [relu, tanh] }\n";

    fn cells<T>(cell: impl Fn(i64, usize, usize) -> T) -> Vec<T> {
        let mut list = Vec::new();
        for depth in 1..=3 {
            for alpha in 0..2 {
                list.extend((0..2).map(|kind| cell(depth, alpha, kind)));
            }
        }
        list
    }

    /// Twelve configurations; the best one is (2, 1, tanh) with 0.
    fn table() -> Table {
        let error = |d: i64, a: usize, k: usize| {
            (d - 2).unsigned_abs() as f64 + (1 - a) as f64 + 0.25 * (1 - k) as f64
        };
        let column = |name: &str, cells| (name.to_owned(), cells);
        vec![
            column("depth", cells(|d, _, _| Cell::Real(d as f64))),
            column("alpha", cells(|_, a, _| Cell::Real([1e-8, 1.0][a]))),
            column(
                "kind",
                cells(|_, _, k| Cell::Text(["relu", "tanh"][k].into())),
            ),
            column("metric", cells(|d, a, k| Cell::Real(error(d, a, k)))),
            column("train_time", cells(|d, _, _| Cell::Int(10 * d))),
            column(
                "history",
                cells(|d, a, k| Cell::List([9.0, error(d, a, k)].map(Cell::Real).to_vec())),
            ),
        ]
    }

    fn simulated(table: &Table, spec: &str, flags: &[&str]) -> Result<SimDocument, Error> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("known.parquet");
        write_table(&path, table, TableFormat::Parquet).unwrap();
        in_folder(dir.path(), &path, spec, flags)
    }

    fn in_folder(
        dir: &Path,
        table: &Path,
        spec: &str,
        flags: &[&str],
    ) -> Result<SimDocument, Error> {
        let spec_path = dir.join("known.yaml");
        std::fs::write(&spec_path, spec).unwrap();
        let spec = spec_path.to_str().unwrap();
        let table = table.to_str().unwrap();
        let words = ["bonfire", "sim", spec, "--table", table, "--quiet"];
        let cli = Cli::try_parse_from(words.iter().chain(flags)).unwrap();
        let Command::Sim(args) = &cli.command else {
            panic!("{cli:?}");
        };
        simulate(args)
    }

    #[test]
    fn every_trial_gets_its_result_from_the_table() {
        let document = simulated(&table(), SPEC, &[]).unwrap();
        assert_eq!(document.best_over_trials.len(), 12);
        let best = document.sweep.best.as_ref().unwrap();
        assert_eq!(best.value, 0.0);
        let expected = serde_json::json!({ "alpha": 1, "depth": 2, "kind": "tanh" });
        let same = |name: &str| {
            let found = &best.parameters[name];
            let expected = &expected[name];
            found == expected || found.as_f64() == expected.as_f64()
        };
        assert!(["alpha", "depth", "kind"].into_iter().all(same), "{best:?}");

        // There are four trials of each depth. They take 10, 20 and 30 s, and each needs 5 ms to
        // start.
        assert!((document.virtual_seconds - 240.06).abs() < 1e-9);
        let four = simulated(&table(), SPEC, &["--workers", "4"]).unwrap();
        assert!(
            (four.virtual_seconds - 60.015).abs() < 1e-9,
            "{}",
            four.virtual_seconds
        );
        let json = serde_json::to_value(&four).unwrap();

        for key in [
            "sweep",
            "state",
            "trials",
            "best_over_trials",
            "virtual_seconds",
            "utilisation",
        ] {
            assert!(json.get(key).is_some(), "{key}");
        }

        assert!(json.get("curve").is_none());
    }

    #[test]
    fn curves_come_from_the_table_or_are_synthetic() {
        let spec = SPEC.replace(
            "sampler",
            "scheduler: { kind: asha, min: 1, max: 2, eta: 2 }\n  sampler",
        );
        let made_up = simulated(&table(), &spec, &[]).unwrap();
        assert_eq!(made_up.curve.as_deref(), Some("synthetic"));
        let recorded = simulated(&table(), &spec, &["--curve", "history"]).unwrap();
        assert_eq!(recorded.curve, None);
        let first = recorded
            .sweep
            .trials
            .iter()
            .find(|t| t.epochs == 1)
            .unwrap();
        assert_eq!(first.value, Some(9.0));
    }

    #[track_caller]
    fn refused(change: impl FnOnce(&mut Table), flags: &[&str], says: &str) {
        let mut table = table();
        change(&mut table);
        let failure = simulated(&table, SPEC, flags).unwrap_err();
        assert_eq!(failure.kind, ErrorKind::Invalid, "{failure}");
        let text = failure.to_string();
        assert!(text.contains(says), "{text}");
        assert!(text.contains("known.parquet: "), "{text}");
    }

    #[test]
    fn tables_that_do_not_fit_are_refused() {
        refused(
            |table| table.retain(|(name, _)| name != "kind" && name != "train_time"),
            &[],
            "2 problems in ",
        );
        refused(
            |_| (),
            &["--metric", "loss"],
            "no column loss for the metric",
        );
        refused(|_| (), &["--cost", "s"], "no column s for the cost");
        refused(|_| (), &["--curve", "c"], "no column c for the curve");

        refused(
            |table| table.iter_mut().for_each(|(_, cells)| drop(cells.pop())),
            &[],
            "the table has no row for 1 of the 12 configurations; the first missing one is alpha=1.0 depth=3 kind=tanh",
        );
        refused(
            |table| {
                for (_, cells) in table {
                    cells.push(cells[4].clone());
                }
            },
            &[],
            "rows 5 and 13 have the same configuration",
        );

        for bad in [Cell::Real(f64::NAN), Cell::Null] {
            refused(
                |table| table[3].1[2] = bad,
                &[],
                "row 3, column metric: is not a number",
            );
        }
    }

    #[test]
    fn files_that_are_no_tables_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let text = dir.path().join("known.txt");
        std::fs::write(&text, "depth\n1\n").unwrap();
        let damaged = dir.path().join("damaged.parquet");
        std::fs::write(&damaged, "depth\n1\n").unwrap();
        for (path, says) in [
            (dir.path().join("nothing.parquet"), "cannot read"),
            (text, "unknown extension"),
            (damaged, "not a readable Parquet file"),
        ] {
            let failure = in_folder(dir.path(), &path, SPEC, &[]).unwrap_err();
            assert_eq!(failure.kind, ErrorKind::Invalid, "{failure}");
            assert!(failure.to_string().contains(says), "{failure}");
        }
    }

    #[test]
    fn specs_without_a_finite_space_are_refused() {
        let single = "kind: sweep\nversion: 1\nname: one\nmodel: { kind: noop }\n";
        let failure = simulated(&table(), single, &[]).unwrap_err();
        assert!(failure.to_string().contains("no search"), "{failure}");
        let open = SPEC
            .replace("min: 1, max: 3", "min: 1.0, max: 3.0")
            .replace("kind: grid }", "kind: random }\n  limit: { trials: 3 }");
        let failure = simulated(&table(), &open, &[]).unwrap_err();
        assert_eq!(failure.kind, ErrorKind::Invalid);
        let says = "parameter depth is continuous";
        assert!(failure.to_string().contains(says), "{failure}");
    }
}
