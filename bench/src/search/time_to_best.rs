//! Measures how soon ASHA gets close to the best value, compared with synchronous Hyperband.

use anyhow::anyhow;
use bonfire_data::read_table;
use bonfire_domain::spec::check;
use bonfire_sim::{BestAt, Column, Columns, Rungs, sync_hyperband};

use super::benchmark_table::{BenchmarkTable, BenchmarkTables};
use super::parallel::{ASHA, LARGE};
use super::simulate::run_seeds;
use crate::figure::Settings;
use crate::pairs::compare_less;
use crate::row::Row;

/// The rungs of [`ASHA`].
const RUNGS: Rungs = Rungs {
    min: 1,
    max: 81,
    eta: 3,
};
/// Within 1 % of the distance between the optimum and the median configuration.
const REGRET_MAX: f64 = 0.01;

/// H4t: virtual seconds until a value within 1 % of the best is seen, with one pair per table and
/// seed: ASHA with `auto`, and our synchronous Hyperband with random suggestions and as many
/// configurations. A search that never gets there counts as infinitely late. A pair in which
/// neither search gets there is left out.
///
/// Hyperband starts four of its five brackets above ASHA's first rung, so this compares more than
/// waiting. The curves are synthetic and cross each other, so both searches stop some good trials
/// early.
///
/// # Errors
/// A run fails.
pub fn time_to_best(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let written = BenchmarkTables::write()?;
    let tables = &written.tables;
    let (workers, trials) = LARGE;
    let seeds = settings.pairs.div_ceil(5);
    let search = format!("{ASHA}\n  limit: {{ trials: {trials} }}");
    let runs = run_seeds(tables, seeds, workers, |_| search.clone())?;
    let mut pairs = Vec::new();
    for (table, runs) in tables.iter().zip(runs.chunks(seeds as usize)) {
        let columns = read_table(&table.path, None)?;
        for (seed, run) in (1..).zip(runs) {
            let theirs = hyperband(table, &columns, &table.spec("random", seed, &search))?;
            let ours = seconds_to_best(table, &run.document.best_over_time);
            pairs.push((ours, seconds_to_best(table, &theirs)));
        }
    }
    let all = pairs.len();
    let we = pairs.iter().filter(|pair| pair.0.is_finite()).count();
    let they = pairs.iter().filter(|pair| pair.1.is_finite()).count();
    pairs.retain(|(ours, theirs)| ours.is_finite() || theirs.is_finite());
    eprintln!("  ASHA beside Hyperband: {pairs:.2?}");
    let name = format!(
        "H4t virtual time to within 1 % of the best, {workers} workers, ASHA with auto ({we} and {they} of {all} come there)"
    );
    let peer = "synchronous Hyperband";
    let found = compare_less(&pairs);
    Ok(vec![Row::compared(name, "s", peer, &found)])
}

/// When a search first had a value within [`REGRET_MAX`] of the optimum. Infinite if it never had
/// one.
fn seconds_to_best(table: &BenchmarkTable, bests: &[BestAt]) -> f64 {
    let mut bests = bests.iter();
    let near = bests.find(|best| table.regret(best.value) <= REGRET_MAX);
    near.map_or(f64::INFINITY, |best| best.seconds)
}

fn hyperband(
    table: &BenchmarkTable,
    columns: &[Column],
    spec: &str,
) -> anyhow::Result<Vec<BestAt>> {
    let spec = check(spec.as_bytes(), &[]).map_err(|problems| anyhow!("{problems:?}"))?;
    let names = Columns {
        metric: "metric".to_owned(),
        cost: "train_time".to_owned(),
        curve: None,
    };
    let bests = sync_hyperband(&spec, columns, &names, RUNGS, LARGE.0);
    bests.map_err(|problems| anyhow!("{}: {problems:?}", table.name))
}
