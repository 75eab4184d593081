//! Searches the benchmark tables with `bonfire sim`.

use anyhow::Context;
use bonfire_sim::SimDocument;
use rayon::prelude::*;

use super::benchmark_table::BenchmarkTable;
use crate::testbed::{bonfire, output};

/// A table and the result of a search in it.
pub struct RunResult<'a> {
    pub table: &'a BenchmarkTable,
    pub document: SimDocument,
}

/// Searches each table with each seed from 1 to `seeds`, as many at a time as there are cores. The
/// results are in this order.
///
/// - `search`: the lines of the spec for a table's search, such as its limit.
///
/// # Errors
/// A run does not complete.
pub fn run_seeds(
    tables: &[BenchmarkTable],
    seeds: u32,
    workers: u32,
    search: impl Fn(&BenchmarkTable) -> String + Sync,
) -> anyhow::Result<Vec<RunResult<'_>>> {
    let runs: Vec<(&BenchmarkTable, u32)> = tables
        .iter()
        .flat_map(|table| (1..=seeds).map(move |seed| (table, seed)))
        .collect();
    let results = runs.into_par_iter().map(|(table, seed)| {
        let document = simulate(table, &table.spec("auto", seed, &search(table)), workers)?;
        Ok(RunResult { table, document })
    });
    results.collect()
}

/// Searches a table with the text of a spec.
///
/// # Errors
/// The run does not complete.
pub fn simulate(table: &BenchmarkTable, spec: &str, workers: u32) -> anyhow::Result<SimDocument> {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile()?;
    std::fs::write(&file, spec)?;
    let workers = workers.to_string();
    let mut command = bonfire(&["sim", "--workers", &workers, "-o", "json", "--quiet"])?;
    command.arg(file.path()).arg("--table").arg(&table.path);
    if let Some(curve) = &table.curve {
        command.args(["--curve", curve]);
    }
    Ok(serde_json::from_str(&output(&mut command)?)?)
}

/// The regret of each run after `trials` finished trials, or after the last one if its space was
/// exhausted earlier.
///
/// # Errors
/// A run has no value.
pub fn regrets(runs: &[RunResult<'_>], trials: usize) -> anyhow::Result<Vec<f64>> {
    let regrets = runs.iter().map(|RunResult { table, document }| {
        let bests = document.best_over_trials.iter().flatten();
        let best = bests.take(trials).last();
        Ok(table.regret(*best.context("no trial of a run has a value")?))
    });
    regrets.collect()
}
