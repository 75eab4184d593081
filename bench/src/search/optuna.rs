//! H1: compares the default sampler with three samplers of Optuna on the benchmark tables.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;

use super::benchmark_table::{BenchmarkTable, BenchmarkTables};
use super::simulate::{regrets, run_seeds};
use crate::baseline::Script;
use crate::figure::Settings;
use crate::pairs::mean;
use crate::row::Row;

/// Trial counts at which the best value so far is recorded.
const CHECKPOINT_TRIALS: [usize; 3] = [50, 100, 200];

/// Optuna's samplers in the script, with their names in the results.
const SAMPLERS: [(&str, &str); 3] = [
    ("tpe", "Optuna TPE"),
    ("univariate-tpe", "Optuna univariate TPE"),
    ("gp", "Optuna GP"),
];

/// The runs of a sampler by table: for each seed, the best value at each of [`CHECKPOINT_TRIALS`].
pub(super) type Runs = BTreeMap<String, Vec<[f64; CHECKPOINT_TRIALS.len()]>>;

/// H1: mean normalised regret at 50, 100 and 200 trials, compared with the best sampler of Optuna.
/// For each pair, bonfire searches with three seeds, and Optuna, which takes longer, with one.
///
/// # Errors
/// A run fails.
pub fn regret(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let written = BenchmarkTables::write()?;
    let tables = &written.tables;
    let limit = |_: &BenchmarkTable| "limit: { trials: 200 }".to_owned();
    let ours = run_seeds(tables, 3 * settings.pairs, 1, limit)?;
    let mut optuna = Vec::new();
    // Optuna's GP needs PyTorch.
    if let Some(script) = Script::of_peer("torch", "optuna_tables.py") {
        for (sampler, name) in SAMPLERS {
            let runs = search(&script, &written.description(), sampler, settings.pairs)?;
            optuna.push((name, runs));
        }
    }
    let row = |(checkpoint, trials)| {
        let name = format!("H1 mean regret at {trials} trials");
        let row = Row::mean(name, "normalised regret", &regrets(&ours, trials)?);
        let theirs: Vec<(&str, f64)> = optuna
            .iter()
            .map(|(name, runs)| Ok((*name, mean_regret(tables, runs, checkpoint)?)))
            .collect::<anyhow::Result<_>>()?;
        let best = theirs.into_iter().min_by(|(_, a), (_, b)| a.total_cmp(b));
        Ok(match best {
            Some((name, regret)) => row.beside(name, regret),
            None => row,
        })
    };
    CHECKPOINT_TRIALS.into_iter().enumerate().map(row).collect()
}

/// Searches all tables with a sampler of Optuna. This takes long and does not depend on bonfire, so
/// the runs are kept in Optuna's environment, which is deleted when its versions change.
fn search(script: &Script, tables: &Path, sampler: &str, seeds: u32) -> anyhow::Result<Runs> {
    let path = script
        .python
        .with_file_name(format!("../runs-{sampler}-{seeds}.json"));
    let source = script.path.with_file_name("write_tables.py");
    cached(&path, &[&script.path, &source], || {
        eprintln!("  Optuna searches with {sampler}; its results are kept for the next time");
        let mut arguments = vec![
            tables.display().to_string(),
            sampler.to_owned(),
            seeds.to_string(),
        ];
        arguments.extend(CHECKPOINT_TRIALS.map(|trials| trials.to_string()));
        script.run(&arguments)
    })
}

/// The runs in the file at `path`. Computes and stores them if the file is missing, or older than
/// one of its `sources`.
pub(super) fn cached(
    path: &Path,
    sources: &[&Path],
    compute: impl FnOnce() -> anyhow::Result<Runs>,
) -> anyhow::Result<Runs> {
    let changed = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let is_current = sources
        .iter()
        .all(|source| changed(source) <= changed(path));
    let stored = std::fs::read(path).ok().filter(|_| is_current);
    if let Some(runs) = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
        return Ok(runs);
    }
    let runs = compute()?;
    std::fs::write(path, serde_json::to_vec(&runs)?)?;
    Ok(runs)
}

/// The mean over tables of the mean regret of a sampler's runs.
///
/// - `checkpoint`: an index of [`CHECKPOINT_TRIALS`].
fn mean_regret(tables: &[BenchmarkTable], runs: &Runs, checkpoint: usize) -> anyhow::Result<f64> {
    let means = tables.iter().map(|table| {
        let runs = runs.get(&table.name);
        let runs = runs.with_context(|| format!("Optuna has no runs on {}", table.name))?;
        let regrets = runs.iter().map(|best| table.regret(best[checkpoint]));
        Ok(mean(&regrets.collect::<Vec<f64>>()))
    });
    Ok(mean(&means.collect::<anyhow::Result<Vec<f64>>>()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs::File;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn runs_are_kept_until_their_script_changes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("runs.json");
        let script = folder.path().join("a.py");
        std::fs::write(&script, "").unwrap();
        let best = |computed| {
            let compute = || Ok(Runs::from([("a".to_owned(), vec![[computed; 3]])]));
            cached(&path, &[&script], compute).unwrap()["a"][0][0]
        };
        assert_eq!(best(1.0), 1.0);
        assert_eq!(best(2.0), 1.0);
        File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert_eq!(best(3.0), 3.0);
        std::fs::write(&path, r#"{"a": [[1.0, 2.0]]}"#).unwrap();
        assert_eq!(best(4.0), 4.0);
    }
}
