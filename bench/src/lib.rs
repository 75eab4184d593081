//! Benchmarks: runs of bonfire and of another program in turn, with the median of their ratios and
//! the lower end of its confidence interval.
//!
//! Everything is measured from outside: the release binary is started as a user would start it, and
//! used through its own API. Benchmarks are not tests, but they check that the work was done, for
//! example that every trial and every point is there.

mod baseline;
mod checkpoint;
mod collective;
mod data;
mod dispatch;
mod figure;
mod footprint;
mod heartbeats;
mod late_steps;
mod pairs;
mod queue;
mod replication;
mod row;
mod runs;
mod search;
mod serving;
mod steps;
mod testbed;
mod together;
mod tracker;
mod training;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;

pub use crate::collective::all_reduce_member;
use crate::figure::{Settings, choose};

/// Compares bonfire with other programs; one JSON object a line on stdout, progress on stderr.
#[derive(Debug, Parser)]
#[command(after_help = "Example:\n  bonfire-bench dispatch D1 --pairs 3")]
struct Arguments {
    /// dispatch, training, checkpoint, tracker, serving, data, footprint, collective, replication
    /// or search; all if none is named
    group: Option<String>,
    /// Figures of the group, such as D1; all if none is named
    ids: Vec<String>,
    /// Pairs of runs behind each figure
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pairs: u32,
}

/// Runs the command line.
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let chosen = match choose(arguments.group.as_deref(), &arguments.ids) {
        Ok(chosen) => chosen,
        Err(problem) => {
            eprintln!("bonfire-bench: {problem}");
            return ExitCode::from(2);
        }
    };
    let settings = Settings {
        pairs: arguments.pairs,
    };
    let mut failed = false;
    for (group, id, measure) in chosen {
        eprintln!("{group} {id}");
        let before = load();
        match measure(&settings) {
            Ok(rows) => failed |= !print_rows(rows, before.max(load())),
            Err(error) => {
                eprintln!("bonfire-bench: {id}: {error:#}");
                failed = true;
            }
        }
    }
    ExitCode::from(u8::from(failed))
}

/// The machine's load average over one minute, or 0 if it is not available.
fn load() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let first = text.split(' ').next();
    first.and_then(|first| first.parse().ok()).unwrap_or(0.0)
}

/// Prints the rows with the load average. Returns false if they cannot be written.
fn print_rows(rows: Vec<row::Row>, load: f64) -> bool {
    let mut out = std::io::stdout().lock();
    rows.into_iter()
        .map(|row| row::Row { load, ..row })
        .all(|row| writeln!(out, "{}", row.json()).is_ok())
}
