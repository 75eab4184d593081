//! Hyperband as published, which is synchronous: no trial continues before all trials of its
//! bracket have reached the rung.
//!
//! A baseline for benchmarks: asynchronous schedulers are compared with it, on the same table and
//! the same curves. A trial that diverges is charged until its rung.
//!
//! Sources: Li et al. 2018, Hyperband, JMLR 18(185), Algorithm 1,
//! <https://jmlr.org/papers/v18/16-558.html>; with several workers as in Falkner et al. 2018, BOHB,
//! section 4.2, <https://arxiv.org/abs/1807.01774>: a worker for which no started bracket has a
//! trial starts the next one.

use std::collections::VecDeque;
use std::mem;

use bonfire_domain::spec::Spec;
use bonfire_search::{Goal, Suggestion, brackets};

use crate::fleet::{BestAt, START_MS};
use crate::queue::Queue;
use crate::table::curve::exponent;
use crate::table::{Column, Columns, Row, Table, TableProblem};

/// The rungs at which trials are compared: `max / eta^s` units, but at least `min`. `max` is the
/// whole budget of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rungs {
    /// From 1 to `max`.
    pub min: u64,
    pub max: u64,
    /// 2 or more.
    pub eta: u32,
}

/// A bracket that has started.
struct Started<'a> {
    /// The units of the last rung that all its trials have reached.
    trained: u64,
    /// The rungs that follow.
    rungs: &'a [u64],
    /// The number of trials that train to the next rung or have reached it.
    trials: usize,
    /// Trials that have no worker yet.
    waiting: VecDeque<Trial<'a>>,
    /// Trials that have reached the next rung, with their values there.
    reached: Vec<(f64, Trial<'a>)>,
}

#[derive(Clone, Copy)]
struct Trial<'a> {
    row: &'a Row,
    exponent: f64,
}

/// Repeats the brackets until the sweep has its limit of trials or the space is exhausted. Returns
/// each new best value.
///
/// The spec's sampler suggests the configurations and should ignore results. `workers` trials train
/// at once.
///
/// # Errors
/// Everything in the table that does not fit the space.
pub fn sync_hyperband(
    spec: &Spec,
    columns: &[Column],
    names: &Columns,
    rungs: Rungs,
    workers: u32,
) -> Result<Vec<BestAt>, Vec<TableProblem>> {
    let sampler = spec.sampler().ok_or_else(|| vec![TableProblem::NoSearch])?;
    let table = Table::new(columns, names, &[], &sampler)?;
    let limit = spec.search.as_ref().and_then(|search| search.limit.trials);
    let suggestions = sampler.suggest_many(0, limit.unwrap_or(u32::MAX));
    let mut trials = suggestions
        .iter()
        .filter_map(|suggestion| match suggestion {
            Suggestion::Trial(parameters) => Some(Trial {
                row: table.row(parameters)?,
                exponent: exponent(parameters),
            }),
            Suggestion::Exhausted { .. } => None,
        });

    let goal = spec.objective.goal;
    let round = brackets(rungs.min, rungs.max, rungs.eta);
    let mut started: Vec<Started<'_>> = Vec::new();
    let mut queue: Queue<(usize, Trial<'_>)> = Queue::new();
    let mut free_workers = workers;
    let mut bests: Vec<BestAt> = Vec::new();

    loop {
        while free_workers > 0 {
            let mut brackets = started.iter_mut().enumerate();
            let next = brackets.find_map(|(id, b)| Some((id, b.waiting.pop_front()?, b)));
            if let Some((id, trial, bracket)) = next {
                let units = bracket.rungs[0] - bracket.trained;
                let cost_ms = u128::from(trial.row.cost_ms) * u128::from(units);
                let cost_ms = (cost_ms / u128::from(rungs.max)) as u64;
                queue.after(START_MS + cost_ms, (id, trial));
                free_workers -= 1;
                continue;
            }
            let bracket = &round[started.len() % round.len()];
            let waiting: VecDeque<_> = trials.by_ref().take(bracket.trials as usize).collect();
            if waiting.is_empty() {
                break;
            }
            started.push(Started {
                trained: 0,
                rungs: &bracket.rungs,
                trials: waiting.len(),
                waiting,
                reached: Vec::new(),
            });
        }

        let Some((id, trial)) = queue.pop() else {
            return Ok(bests);
        };

        free_workers += 1;
        let bracket = &mut started[id];
        let value = table.value(trial.row, trial.exponent, bracket.rungs[0], rungs.max);
        bracket.reached.push((value, trial));
        if bracket.reached.len() == bracket.trials && bracket.rungs.len() > 1 {
            bracket.promote(goal, rungs.eta);
        }

        let is_best = bests
            .last()
            .is_none_or(|best| goal.better(value, best.value));
        if value.is_finite() && is_best {
            let seconds = queue.now() as f64 / 1e3;
            bests.push(BestAt { seconds, value });
        }
    }
}

impl Started<'_> {
    /// Called when all trials have reached the next rung: the best `1 / eta` continue.
    fn promote(&mut self, goal: Goal, eta: u32) {
        let mut reached = mem::take(&mut self.reached);
        reached.sort_by(|(a, _), (b, _)| goal.order(*a, *b));
        reached.truncate(reached.len() / eta as usize);
        // Trials that diverged do not continue.
        reached.retain(|(value, _)| value.is_finite());
        self.waiting = reached.into_iter().map(|(_, trial)| trial).collect();
        self.trials = self.waiting.len();
        self.trained = self.rungs[0];
        self.rungs = &self.rungs[1..];
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::spec::check;
    use bonfire_search::Value;

    use super::*;

    /// `configurations` whose errors are 11, 12, ... less a third of the units trained; the first
    /// one may diverge, and the last one cost ten times 9 s. The best value at the times at which
    /// it changed.
    fn found(setting: Setting) -> Vec<(f64, f64)> {
        let Setting {
            configurations,
            limit,
            workers,
            slow,
            diverges,
        } = setting;

        let text = format!(
            "kind: sweep\nversion: 1\nname: known\ntrials: external\nsearch:\n  objective: {{ metric: error, goal: minimize }}\n  limit: {{ trials: {limit} }}\n  sampler: {{ kind: random, seed: 3 }}\n  parameters:\n    depth: {{ min: 1, max: {configurations} }}\n"
        );
        let spec = check(text.as_bytes(), &[]).unwrap();
        let of =
            |cell: &dyn Fn(i64) -> Value| (1..=configurations).map(cell).collect::<Vec<Value>>();
        let real = Value::Real;

        let error = |n: i64, unit: i32| {
            if diverges && n == 1 {
                f64::INFINITY
            } else {
                (n + 10) as f64 - f64::from(unit) / 3.0
            }
        };

        let cost = |n| {
            if slow && n == configurations {
                90.0
            } else {
                9.0
            }
        };

        let curve = |n| Value::List((1..=9).map(|unit| real(error(n, unit))).collect());
        let columns = [
            ("depth".to_owned(), of(&Value::Int)),
            ("metric".to_owned(), of(&|n| real(error(n, 9)))),
            ("train_time".to_owned(), of(&|n| real(cost(n)))),
            ("curve".to_owned(), of(&curve)),
        ];
        let names = Columns {
            metric: "metric".to_owned(),
            cost: "train_time".to_owned(),
            curve: Some("curve".to_owned()),
        };

        let rungs = Rungs {
            min: 1,
            max: 9,
            eta: 3,
        };
        let run = sync_hyperband(&spec, &columns, &names, rungs, workers).unwrap();

        // Of values that come at the same time the last one.
        let mut found: Vec<(f64, f64)> = Vec::new();
        for best in run {
            found.retain(|(seconds, _)| *seconds != best.seconds);
            found.push((best.seconds, best.value));
        }

        found
    }

    #[derive(Clone, Copy)]
    struct Setting {
        configurations: i64,
        limit: u32,
        workers: u32,
        slow: bool,
        diverges: bool,
    }

    /// The first bracket alone.
    const NINE: Setting = Setting {
        configurations: 9,
        limit: 9,
        workers: 9,
        slow: false,
        diverges: false,
    };

    #[track_caller]
    fn check_run(setting: Setting, expected: &[(f64, f64)]) {
        let found = found(setting);
        let is_near = |(a, b): (&(f64, f64), &(f64, f64))| {
            (a.0 - b.0).abs() < 1e-9 && (a.1 - b.1).abs() < 1e-9
        };
        let same = found.len() == expected.len() && found.iter().zip(expected).all(is_near);
        assert!(same, "{found:?}, not {expected:?}");
    }

    #[test]
    fn a_rung_waits_for_its_last_trial() {
        let first = 11.0 - 1.0 / 3.0;
        check_run(NINE, &[(1.005, first), (3.01, 10.0), (9.015, 8.0)]);
        // The best one is among the first four drawn; the others come in two further turns.
        let four = Setting { workers: 4, ..NINE };
        check_run(four, &[(1.005, first), (5.02, 10.0), (11.025, 8.0)]);
        let slow = Setting { slow: true, ..NINE };
        check_run(slow, &[(1.005, first), (12.01, 10.0), (18.015, 8.0)]);
    }

    #[test]
    fn what_diverges_does_not_go_on() {
        let setting = Setting {
            diverges: true,
            ..NINE
        };
        let first = 12.0 - 1.0 / 3.0;
        check_run(setting, &[(1.005, first), (3.01, 11.0), (9.015, 9.0)]);
    }

    /// Of fourteen the first bracket has nine, which are looked at after 1, 3 and 9 units, the
    /// second five, after 3 and 9.
    #[test]
    fn free_workers_begin_the_next_bracket() {
        let both = Setting {
            configurations: 14,
            limit: 14,
            workers: 14,
            ..NINE
        };
        let times = |setting| -> Vec<f64> { found(setting).iter().map(|best| best.0).collect() };
        for time in times(both) {
            let known = [1.005, 3.005, 3.01, 9.01, 9.015];
            assert!(
                known.iter().any(|known| (time - known).abs() < 1e-9),
                "{time}"
            );
        }
        assert_eq!(
            found(both).last().unwrap().1,
            8.0,
            "the best of all ends its training"
        );
        let limited = Setting { limit: 9, ..both };
        for time in times(limited) {
            let known = [1.005, 3.01, 9.015];
            assert!(
                known.iter().any(|known| (time - known).abs() < 1e-9),
                "{time}"
            );
        }
    }
}
