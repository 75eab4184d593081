//! Computes which parameters have the most influence on the results of a sweep.

use std::collections::BTreeMap;

use bonfire_search::{Assignment, IMPORTANCE_TRIALS_MIN, ImportanceError, Importances, Scheduler};

use crate::spec::Spec;
use crate::view::{TrialRow, TrialStatus, value_from_json};

/// The importance of parameters, and the values from which it was computed.
#[derive(Clone, Debug, PartialEq)]
pub struct ImportanceResult {
    pub importances: Importances,
    /// The training length at which trials were compared, in the sweep's unit. `None` means the end
    /// of their training.
    pub at: Option<u64>,
    /// Number of trials that were compared.
    pub trials: u32,
}

/// Computes the importance of each parameter. Trials are compared after the same amount of
/// training: at the highest rung that enough trials have reached, or at the end if there are no
/// rungs.
///
/// # Errors
/// [`ImportanceError`], for example if the sweep has a single trial and no parameters.
pub fn importance(spec: &Spec, trials: &[TrialRow]) -> Result<ImportanceResult, ImportanceError> {
    let Some(search) = &spec.search else {
        return Err(ImportanceError::NoParameters);
    };

    let goal = spec.objective.goal;
    let rungs = Scheduler::new(search.scheduler, goal, spec.budget())
        .map(|scheduler| scheduler.all_rungs())
        .unwrap_or_default();
    let without_repeats = || trials.iter().filter(|trial| trial.repeats.is_none());
    let count_at = |rung: usize| {
        without_repeats()
            .filter(move |trial| trial.at_rungs.len() > rung)
            .count()
    };
    let has_enough = |rung: &usize| *rung == 0 || count_at(*rung) >= IMPORTANCE_TRIALS_MIN;
    let rung = (0..rungs.len()).rev().find(has_enough);

    let value = |trial: &TrialRow| match rung {
        Some(rung) => trial.at_rungs.get(rung).copied(),
        None if trial.state == TrialStatus::Completed => trial.value,
        None => None,
    };
    let results: Vec<(Assignment, f64)> = without_repeats()
        .filter_map(|trial| Some((assignment(&trial.parameters), value(trial)?)))
        .collect();

    Ok(ImportanceResult {
        importances: bonfire_search::importance(&search.space, &results, goal)?,
        at: rung.map(|rung| rungs[rung]),
        trials: results.len() as u32,
    })
}

/// Converts values back from JSON.
fn assignment(parameters: &BTreeMap<String, serde_json::Value>) -> Assignment {
    parameters
        .iter()
        .filter_map(|(name, json)| Some((name.clone(), value_from_json(json)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::spec::check;

    const HEAD: &str = "kind: sweep\nversion: 1\nname: t\ntrials: external\n";
    const SEARCH: &str = "search:\n  objective: { metric: loss, goal: minimize }\n  limit: { trials: 99 }\n  parameters:\n    lr: { min: 1e-4, max: 1.0, log: true }\n    flip: { values: [true, false] }\n    kind: { values: [a, b] }\n    depth: { min: 1, max: 4, when: { kind: a } }\n";

    fn spec() -> Spec {
        let text = format!("{HEAD}{SEARCH}");
        check(text.as_bytes(), &[]).unwrap()
    }

    /// Every fifth trial was pruned, with a value that would lead to the opposite result. Trial 3
    /// has no value.
    fn rows(count: u32) -> Vec<TrialRow> {
        let row = |number: u32| {
            let kind = ["a", "b"][number as usize % 2];
            let depth = number / 2 % 4 + 1;
            let lr = 10f64.powi(-(number as i32 / 3 % 4));
            let mut parameters = BTreeMap::from([
                ("lr".to_owned(), json!(lr)),
                ("flip".to_owned(), json!((number / 8).is_multiple_of(2))),
                ("kind".to_owned(), json!(kind)),
            ]);
            if kind == "a" {
                parameters.insert("depth".to_owned(), json!(depth));
            }
            let is_pruned = number % 5 == 4;
            let value = if is_pruned {
                9.0 * f64::from(number % 2)
            } else {
                lr.log10()
            };
            TrialRow {
                trial: format!("t/{number}"),
                number,
                state: if is_pruned {
                    TrialStatus::Pruned
                } else {
                    TrialStatus::Completed
                },
                attempts: 1,
                value: (number != 3).then_some(value),
                epochs: 1,
                epochs_trained: None,
                steps: None,
                parameters,
                worker: None,
                reason: None,
                parent: None,
                repeats: None,
                seed: None,
                feasible: None,
                checkpoints_dropped: false,
                trained: None,
                extra_training: None,
                place: None,
                excluded: None,
                best_checkpoint: None,
                confirmed: None,
                violation: None,
                metrics: BTreeMap::new(),
                at_rungs: Vec::new(),
                values: Vec::new(),
                pareto: None,
                not_kept: Vec::new(),
            }
        };
        (0..count).map(row).collect()
    }

    #[test]
    fn without_rungs_only_completed_trials_are_compared() {
        let found = importance(&spec(), &rows(80)).unwrap();
        assert_eq!((found.at, found.trials), (None, 63));
        let found = found.importances;
        assert_eq!(found.parameters.len(), 4);
        let first = &found.parameters[0];
        assert_eq!(first.parameter, "lr");
        assert!(first.importance > 0.9, "{found:?}");
    }

    /// Of 40 trials, all have reached rung 1, every second one rung 3, which is enough, and every
    /// fourth rung 9, which is not.
    #[test]
    fn trials_are_compared_at_the_highest_rung_that_enough_have_reached() {
        let text = SEARCH.replace(
            "limit:",
            "scheduler: { kind: asha, max: 9, eta: 3 }\n  limit:",
        );
        let spec = check(format!("{HEAD}{text}").as_bytes(), &[]).unwrap();
        let mut rows = rows(40);
        for row in &mut rows {
            let lr = row.parameters["lr"].as_f64().unwrap();
            let reached = 1 + usize::from(row.number % 2 == 0) + usize::from(row.number % 4 == 0);
            // The values at the other rungs do not depend on any parameter.
            row.at_rungs = vec![f64::from(row.number % 3), lr.log10(), 1.0][..reached].to_vec();
            row.state = TrialStatus::Pruned;
        }
        let found = importance(&spec, &rows).unwrap();
        assert_eq!((found.at, found.trials), (Some(3), 20));
        let first = &found.importances.parameters[0];
        assert!(
            first.parameter == "lr" && first.importance > 0.8,
            "{found:?}"
        );
    }

    #[test]
    fn too_few_trials_or_no_parameters_are_an_error() {
        let few = importance(&spec(), &rows(18)).unwrap_err();
        // Of 18 trials, three were pruned and one has no value.
        assert_eq!(few, ImportanceError::TooFew { found: 14, min: 16 });
        let single = "kind: sweep\nversion: 1\nname: t\nmodel: { kind: noop }\n";
        let single = check(single.as_bytes(), &[]).unwrap();
        let refused = importance(&single, &rows(18));
        assert_eq!(refused, Err(ImportanceError::NoParameters));
    }
}
