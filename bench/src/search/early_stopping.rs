//! H5: compares the scheduler `auto` with other schedulers and with Optuna's pruners, on learning
//! curves of real networks.

use std::path::Path;

use anyhow::{Context, ensure};
use bonfire_sim::BestAt;
use rayon::prelude::*;

use super::benchmark_table::BenchmarkTable;
use super::optuna::cached;
use super::simulate::simulate;
use crate::baseline::{Script, install};
use crate::figure::Settings;
use crate::pairs::mean;
use crate::row::Row;
use crate::testbed::output;

/// The variable that names the folder with the model of the curves.
const FOLDER: &str = "LCBENCH";
/// The budgets, in full trainings.
const TRAININGS: [u32; 3] = [5, 10, 30];
/// The epochs of a full training. Each takes one simulated second.
const EPOCHS: u32 = 52;
/// The first one is compared with all others.
const SCHEDULERS: [&str; 4] = ["auto", "none", "asha", "hyperband"];
const PRUNERS: [&str; 4] = ["none", "median", "asha", "hyperband"];

/// A way to search, and for each of its runs the regret at each of [`TRAININGS`].
struct Method {
    name: String,
    regrets: Vec<[f64; TRAININGS.len()]>,
}

/// H5: mean normalised regret after the epochs of 5, 10 and 30 full trainings on one worker. For
/// each pair, bonfire searches each table with three seeds, and Optuna with one. There are no rows
/// if [`FOLDER`] is not set.
///
/// # Errors
/// The folder has no model, or a run fails.
pub fn regret(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let Some(folder) = std::env::var_os(FOLDER) else {
        eprintln!(
            "  not measured: set {FOLDER} to the folder lcbench of github.com/slds-lmu/yahpo_data"
        );
        return Ok(Vec::new());
    };

    let model = Path::new(&folder).join("model.onnx");
    ensure!(
        model.is_file(),
        "{FOLDER}: {} does not exist",
        model.display()
    );
    let python = install("lcbench")?;
    // The tables and Optuna's runs take minutes, so they are kept in the Python environment.
    let kept = python.with_file_name("..");
    let writer = Script::new(&python, "write_lcbench.py");
    let text = output(writer.command().arg(&model).arg(&kept))?;
    let tables: Vec<BenchmarkTable> = serde_json::from_str(&text)?;
    std::fs::write(kept.join("tables.json"), text)?;

    let mut methods = Vec::new();
    for scheduler in SCHEDULERS {
        eprintln!("  bonfire searches with {scheduler}");
        methods.push(with_bonfire(&tables, scheduler, 3 * settings.pairs)?);
    }

    let script = Script::new(python, "optuna_pruners.py");
    for pruner in PRUNERS {
        methods.push(with_optuna(
            &script,
            &kept,
            &tables,
            pruner,
            settings.pairs,
        )?);
    }

    Ok((0..TRAININGS.len())
        .flat_map(|budget| rows(&methods, budget))
        .collect())
}

fn with_bonfire(tables: &[BenchmarkTable], scheduler: &str, seeds: u32) -> anyhow::Result<Method> {
    let max = match scheduler {
        "none" => String::new(),
        _ => format!(", max: {EPOCHS}"),
    };
    let seconds = TRAININGS[TRAININGS.len() - 1] * EPOCHS + 1;
    let search =
        format!("scheduler: {{ kind: {scheduler}{max} }}\n  limit: {{ time: {seconds}s }}");
    // Each table has other seeds, because all tables have the same space, and similar
    // configurations are good in them.
    let runs = (0..tables.len() as u32 * seeds).into_par_iter();
    let regrets = runs.map(|seed| {
        let table = &tables[(seed / seeds) as usize];
        let bests = simulate(table, &table.spec("auto", seed, &search), 1)?.best_over_time;
        let mut regrets = [0.0; TRAININGS.len()];
        for (regret, trainings) in regrets.iter_mut().zip(TRAININGS) {
            let best = best_within(&bests, trainings * EPOCHS);
            *regret = table.regret(best.context("no trial of a run has a value")?);
        }
        Ok(regrets)
    });
    Ok(Method {
        name: format!("bonfire, {scheduler}"),
        regrets: regrets.collect::<anyhow::Result<_>>()?,
    })
}

/// The best value of a search before it has trained one epoch more than this.
fn best_within(bests: &[BestAt], epochs: u32) -> Option<f64> {
    let in_time = |best: &&BestAt| best.seconds < f64::from(epochs + 1);
    bests.iter().rfind(in_time).map(|best| best.value)
}

fn with_optuna(
    script: &Script,
    kept: &Path,
    tables: &[BenchmarkTable],
    pruner: &str,
    seeds: u32,
) -> anyhow::Result<Method> {
    let path = kept.join(format!("runs-{pruner}-{seeds}.json"));
    let sources: Vec<&Path> = tables
        .iter()
        .map(|table| table.path.as_path())
        .chain([script.path.as_path()])
        .collect();
    let runs = cached(&path, &sources, || {
        eprintln!("  Optuna searches with {pruner}; its results are kept for the next time");
        let description = kept.join("tables.json").display().to_string();
        let mut arguments = vec![description, pruner.to_owned(), seeds.to_string()];
        arguments.extend(TRAININGS.map(|trainings| trainings.to_string()));
        script.run(&arguments)
    })?;
    let mut regrets = Vec::new();
    for table in tables {
        let runs = runs.get(&table.name);
        let runs = runs.with_context(|| format!("Optuna has no runs on {}", table.name))?;
        regrets.extend(runs.iter().map(|run| run.map(|best| table.regret(best))));
    }
    let name = format!("Optuna, {pruner}");
    Ok(Method { name, regrets })
}

/// One row for each method. The first is compared with the best of the others.
///
/// - `budget`: an index of [`TRAININGS`].
fn rows(methods: &[Method], budget: usize) -> Vec<Row> {
    let row = |method: &Method| {
        let regrets: Vec<f64> = method.regrets.iter().map(|run| run[budget]).collect();
        let name = format!(
            "H5 mean regret after {} trainings, {} (standard error {:.3})",
            TRAININGS[budget],
            method.name,
            standard_error(&regrets)
        );
        Row::mean(name, "normalised regret", &regrets)
    };
    let mut rows: Vec<Row> = methods.iter().map(row).collect();
    let others = methods
        .iter()
        .zip(&rows)
        .skip(1)
        .map(|(method, row)| (method, row.value));
    if let Some((best, regret)) = others.min_by(|(_, a), (_, b)| a.total_cmp(b)) {
        rows[0] = rows[0].clone().beside(&best.name, regret);
    }
    rows
}

fn standard_error(values: &[f64]) -> f64 {
    let mean = mean(values);
    let count = values.len() as f64;
    let squares: f64 = values.iter().map(|v| (v - mean) * (v - mean)).sum();
    (squares / (count - 1.0) / count).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_after_the_budget_do_not_count() {
        let bests = [(2.0, 0.5), (10.2, 0.6), (11.0, 0.9)]
            .map(|(seconds, value)| BestAt { seconds, value });
        let found = [1, 10, 11].map(|epochs| best_within(&bests, epochs));
        assert_eq!(found, [None, Some(0.6), Some(0.9)]);
    }

    #[test]
    fn the_first_method_is_compared_with_the_best_other_one() {
        let methods =
            [("a", 0.0, 0.5), ("b", 1.0, 1.0), ("c", 0.5, 0.5)].map(|(name, first, second)| {
                Method {
                    name: name.to_owned(),
                    regrets: vec![[first; 3], [second; 3]],
                }
            });
        let rows = rows(&methods, 1);
        let name = "H5 mean regret after 10 trainings, a (standard error 0.250)";
        assert_eq!((rows.len(), rows[0].name.as_str()), (3, name));
        let compared = (rows[0].peer.as_deref(), rows[0].ratio);
        assert_eq!(compared, (Some("c"), Some(2.0)));
    }
}
