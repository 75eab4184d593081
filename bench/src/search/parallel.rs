//! H4: measures how many parallel workers affect the quality of the search, and how busy they are.

use super::benchmark_table::{BenchmarkTable, BenchmarkTables};
use super::simulate::{RunResult, regrets, run_seeds};
use crate::figure::Settings;
use crate::pairs::mean;
use crate::row::Row;

/// Workers and trials of a large search.
pub(super) const LARGE: (u32, u32) = (512, 4_096);
pub(super) const ASHA: &str = "scheduler: { kind: asha, min: 1, max: 81, eta: 3 }";

/// H4: mean normalised regret of 8 and 64 workers, compared with one worker that runs as many
/// trials, with one pair per seed. Then how busy ASHA keeps 512 workers.
///
/// # Errors
/// A run fails.
pub fn parallel(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let written = BenchmarkTables::write()?;
    let tables = &written.tables;
    let mut rows = Vec::new();
    for (workers, trials) in [(8, 200), (64, 1_000)] {
        let regrets_of = |workers| {
            let limit = |_: &BenchmarkTable| format!("limit: {{ trials: {trials} }}");
            regrets(&run_seeds(tables, settings.pairs, workers, limit)?, trials)
        };
        let name = format!("H4 mean regret of {workers} workers at {trials} trials");
        let row = Row::mean(name, "normalised regret", &regrets_of(workers)?);
        rows.push(row.beside("one worker", mean(&regrets_of(1)?)));
    }

    let (workers, trials) = LARGE;
    let seeds = settings.pairs.div_ceil(5);
    let busy = |name: String, runs: &[RunResult<'_>]| {
        let shares = runs.iter().map(|run| run.document.utilisation);
        Row::mean(name, "share", &shares.collect::<Vec<_>>())
    };
    let name = format!("share of {workers} workers that ASHA keeps busy");

    // In a quarter of a configuration's mean time, thousands of trials reach the first rung.
    let quarter = |table: &BenchmarkTable| {
        let quarter_s = (table.cost_s / 4.0).ceil();
        format!("{ASHA}\n  limit: {{ time: {quarter_s}s }}")
    };
    let runs = run_seeds(tables, seeds, workers, quarter)?;
    let early = format!("H4 {name} while configurations are left");
    rows.push(busy(early, &runs));

    // At the end, workers wait for the last trials on the top rung.
    let whole = |_: &BenchmarkTable| format!("{ASHA}\n  limit: {{ trials: {trials} }}");
    let runs = run_seeds(tables, seeds, workers, whole)?;
    let to_the_end = format!("H4c {name}, {trials} trials to their end");
    rows.push(busy(to_the_end, &runs));
    Ok(rows)
}
