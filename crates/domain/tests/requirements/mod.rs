//! Requirements for metrics: which trials meet them, which one is the best, and which events
//! samplers get.
#![allow(clippy::unwrap_used)]

mod answers;

use std::collections::BTreeMap;

use bonfire_domain::leader::suggester::events;
use bonfire_domain::messages::command::{ClientReport, Command};
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::search::{Assignment, Event, Sampler};
use bonfire_domain::spec::check;
use bonfire_domain::view::{self, TrialRow};
use bonfire_domain::{Attempt, AttemptId, Cluster, LogIndex, SweepId, TrialId, WallMs};
use proptest::prelude::*;

const SWEEP: SweepId = SweepId(0);
const AT: WallMs = WallMs(1);

/// A report: number of the trial, unit of an intermediate value, value, metrics.
type Report<'a> = (u32, Option<u64>, f64, &'a [(&'a str, f64)]);

/// An external sweep whose trials are all assigned to clients.
struct TestSweep {
    cluster: Cluster,
    index: u64,
    /// Gets all events in their order.
    sampler: Sampler,
}

impl TestSweep {
    fn new(search: &str, trials: u32) -> TestSweep {
        let text = format!("kind: sweep\nversion: 1\nname: t\ntrials: external\nsearch:\n{search}");
        let spec = check(text.as_bytes(), &[]).unwrap();
        let mut sweep = TestSweep {
            cluster: Cluster::new(),
            index: 0,
            sampler: spec.sampler().unwrap(),
        };
        sweep.apply(Command::SubmitSweep {
            request: 1,
            name: "t-1".to_owned(),
            spec: spec.canonical(),
            dataset: None,
            origin: Default::default(),
            at: AT,
        });

        for number in 0..trials {
            let x = f64::from(number) / 16.0;
            let parameters =
                Assignment::from([("x".to_owned(), bonfire_domain::search::Value::Real(x))]);
            sweep.apply(Command::CreateTrials {
                sweep: SWEEP,
                first: number,
                seen: LogIndex(0),
                parameters: vec![parameters],
                exhausted: None,
                at: AT,
            });
            sweep.apply(Command::Give {
                request: u64::from(number) + 1,
                id: first_attempt(number),
                at: AT,
            });
        }

        sweep
    }

    fn apply(&mut self, command: Command) -> Vec<Effect> {
        self.index += 1;
        let effects = self.cluster.apply(LogIndex(self.index), command);
        for effect in &effects {
            if let Effect::SamplerEvent { event, .. } = effect {
                self.sampler.observe(event);
            }
        }
        effects
    }

    /// `Err`: the refusal.
    fn tell(&mut self, report: Report<'_>) -> Result<(), String> {
        match self.apply_report(report).as_slice() {
            [Effect::Refused(refusal)] => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }

    fn apply_report(&mut self, (number, unit, value, metrics): Report<'_>) -> Vec<Effect> {
        let report = match unit {
            Some(at) => ClientReport::Intermediate { at, value },
            None => ClientReport::Value { value },
        };
        let metrics = metrics
            .iter()
            .map(|(name, value)| ((*name).to_owned(), *value));
        self.apply(Command::Tell {
            id: first_attempt(number),
            report,
            metrics: metrics.collect(),
            at: AT,
        })
    }

    fn rows(&self) -> Vec<TrialRow> {
        view::sweep(&self.cluster, SWEEP, AT).unwrap().trials
    }

    /// Checks that the decoded state and the rebuilt sampler equal the current ones.
    fn check_restart(&self) {
        let restored = Cluster::decode(&self.cluster.encode()).unwrap();
        assert_eq!(restored, self.cluster);
        let sweep = restored.sweep(SWEEP).unwrap();
        let mut rebuilt = sweep.spec.sampler().unwrap();
        for (_, event) in events(sweep) {
            rebuilt.observe(&event);
        }
        let next = sweep.next;
        assert_eq!(
            rebuilt.suggest_many(next, 2),
            self.sampler.suggest_many(next, 2)
        );
    }
}

/// The numbers of trials, best first.
fn order(rows: &mut [TrialRow]) -> String {
    rows.sort_by_key(|row| row.place.unwrap_or(u32::MAX));
    let numbers: Vec<String> = rows.iter().map(|row| row.number.to_string()).collect();
    numbers.join(" ")
}

/// The first attempt of a trial.
fn first_attempt(number: u32) -> AttemptId {
    let trial = id(number);
    let attempt = Attempt(1);
    AttemptId { trial, attempt }
}

fn id(number: u32) -> TrialId {
    TrialId {
        sweep: SWEEP,
        number,
    }
}

const SEARCH: &str = "  objective: { metric: loss, goal: minimize }\n  limit: { trials: 99 }\n  \
                      sampler: { kind: tpe }\n  require: [ metrics.ms <= 20, metrics.mb < 8 or x > 0.5 ]\n  \
                      parameters: { x: { min: 0.0, max: 1.0 } }\n";

/// Reports values to a sweep with as many trials as needed. Returns the refusals.
#[track_caller]
fn tell_all(search: &str, reports: &[Report<'_>]) -> (TestSweep, Vec<String>) {
    let trials = reports.iter().map(|report| report.0).max().unwrap_or(0) + 1;
    let mut sweep = TestSweep::new(search, trials);
    let mut refusals = Vec::new();
    for report in reports {
        refusals.extend(sweep.tell(*report).err());
        sweep.check_restart();
    }
    (sweep, refusals)
}

/// Checks the refusals of these reports, then each trial as `value feasible violation`, the number
/// of the best trial, and the order of all.
#[track_caller]
fn check_reports(reports: &[Report<'_>], expected: &[&str]) {
    let (sweep, mut found) = tell_all(SEARCH, reports);
    let mut rows = sweep.rows();
    for row in &rows {
        let feasible = row
            .feasible
            .map_or("-".to_owned(), |feasible| feasible.to_string());
        let number = |value: Option<f64>| value.map_or("-".to_owned(), |value| value.to_string());
        found.push(format!(
            "{} {feasible} {}",
            number(row.value),
            number(row.violation)
        ));
    }
    let order = order(&mut rows);
    let best = sweep
        .cluster
        .sweep(SWEEP)
        .unwrap()
        .best
        .map_or("-".to_owned(), |(value, number)| {
            format!("{value} of {number}")
        });
    found.push(format!("best {best}, order {order}"));
    assert_eq!(found, expected);
}

#[test]
fn feasible_trials_come_first_and_one_of_them_is_the_best() {
    check_reports(
        &[
            (0, None, 0.1, &[("ms", 30.0), ("mb", 1.0)]),
            (1, None, 0.9, &[("ms", 20.0), ("mb", 1.0)]),
            (2, None, 0.2, &[("ms", 25.0), ("mb", 9.0)]),
            (3, None, 0.5, &[("ms", 1.0), ("mb", 7.5)]),
            (4, None, 0.0, &[("ms", 21.0), ("mb", 1.0)]),
        ],
        &[
            "0.1 false 10",
            "0.9 true -",
            "0.2 false 5.375",
            "0.5 true -",
            "0 false 1",
            "best 0.5 of 3, order 3 1 4 2 0",
        ],
    );
}

#[test]
fn metrics_are_required_with_the_final_value() {
    check_reports(
        &[
            (0, Some(1), 0.1, &[]),
            (0, None, 0.3, &[("ms", 9.0)]),
            (0, None, 0.3, &[("ms", 9.0), ("gb", 9.0)]),
            (0, None, 0.3, &[("ms", f64::NAN)]),
            (0, None, 0.3, &[("ms", 9.0), ("mb", 1.0)]),
        ],
        &[
            "missing metrics: mb; this sweep needs them with the value (--metric mb=NUMBER, or \"metrics\" over HTTP)",
            "unexpected metrics: gb; search.require and search.objectives use only mb, ms",
            "the value must be a finite number: if the trial has no usable result, report it as failed",
            // Earlier evaluations use the first reported metrics.
            "0.1 true -",
            "best 0.1 of 0, order 0",
        ],
    );

    check_reports(
        &[
            (0, Some(1), 0.1, &[]),
            (0, None, 0.3, &[("ms", 22.0), ("mb", 1.0)]),
            (1, Some(1), 0.2, &[("ms", 22.0), ("mb", 1.0)]),
            (1, None, 0.2, &[("ms", 11.0)]),
            (2, Some(3), 0.7, &[("ms", 5.0)]),
        ],
        &[
            "0.1 false 2",
            "0.2 true -",
            "0.7 - -",
            "best 0.2 of 1, order 1 2 0",
        ],
    );
}

#[test]
fn a_trial_has_the_value_of_its_best_feasible_evaluation() {
    check_reports(
        &[
            (0, Some(1), 0.5, &[("ms", 9.0), ("mb", 1.0)]),
            (0, Some(2), 0.1, &[("ms", 29.0)]),
            (0, Some(3), 0.4, &[("ms", 9.0)]),
            (1, Some(1), 0.2, &[("ms", 29.0), ("mb", 1.0)]),
            (1, Some(2), 0.6, &[("ms", 9.0)]),
            (1, Some(3), 0.3, &[("ms", 23.0)]),
        ],
        &["0.4 true -", "0.6 true -", "best 0.4 of 0, order 0 1"],
    );
}

#[test]
fn a_requirement_may_depend_on_a_parameter() {
    // Trial 9 has x = 0.5625, where the value of mb does not matter.
    let all: Vec<Report<'_>> = (0..10)
        .map(|n| (n, None, 1.0, &[("ms", 1.0), ("mb", 9.0)][..]))
        .collect();
    let mut sweep = TestSweep::new(SEARCH, 10);
    for report in all {
        sweep.tell(report).unwrap();
    }
    let feasible: Vec<bool> = sweep
        .rows()
        .iter()
        .map(|row| row.feasible.unwrap())
        .collect();
    assert_eq!(
        feasible,
        [
            false, false, false, false, false, false, false, false, false, true
        ]
    );
}

#[test]
fn infeasible_trials_are_promoted_last() {
    let search = SEARCH.replace(
        "sampler: { kind: tpe }",
        "scheduler: { kind: asha, max: 4, eta: 2 }",
    );
    let mut sweep = TestSweep::new(&search, 4);
    let good: &[(&str, f64)] = &[("ms", 1.0), ("mb", 1.0)];
    let bad: &[(&str, f64)] = &[("ms", 40.0), ("mb", 1.0)];
    sweep.tell((0, Some(1), 0.1, bad)).unwrap();
    sweep.tell((1, Some(1), 0.9, good)).unwrap();
    sweep.tell((2, Some(1), 0.8, bad)).unwrap();
    let scheduler = sweep.cluster.sweep(SWEEP).unwrap().scheduler();
    assert_eq!(
        scheduler.target(1),
        Some(2),
        "the only feasible trial is promoted at once"
    );
    assert_eq!(scheduler.target(0), Some(1));
    sweep.check_restart();
}

const SEVERAL: &str = "  objectives: [ { metric: loss }, { metric: ms, goal: minimize } ]\n  limit: { trials: 99 }\n  \
                       sampler: { kind: tpe }\n  parameters: { x: { min: 0.0, max: 1.0 } }\n";

/// Checks the refusals of these reports, then each trial as `value [values]`, with a star if it is
/// on the Pareto front, and the order of all. The first one must be the best trial of the sweep.
#[track_caller]
fn check_several(search: &str, reports: &[Report<'_>], expected: &[&str]) {
    let (sweep, mut found) = tell_all(search, reports);
    let mut rows = sweep.rows();
    for row in &rows {
        let value = row.value.map_or("-".to_owned(), |value| value.to_string());
        let star = if row.pareto.unwrap() { " *" } else { "" };
        found.push(format!("{value} {:?}{star}", row.values));
    }
    let order = order(&mut rows);
    found.push(format!("order {order}"));
    assert_eq!(found, expected);
    let best = view::sweep(&sweep.cluster, SWEEP, AT).unwrap().best;
    assert_eq!(best.unwrap().trial, rows[0].trial);
}

#[test]
fn with_several_objectives_the_pareto_front_comes_first() {
    check_several(
        SEVERAL,
        &[
            (0, None, 0.5, &[("ms", 3.0)]),
            (1, None, 0.6, &[("ms", 9.0)]),
            (2, None, 0.1, &[("ms", 8.0)]),
            (3, None, 0.9, &[("ms", 1.0)]),
            (4, None, 0.5, &[("ms", 3.0)]),
        ],
        &[
            "0.5 [0.5, 3.0] *",
            "0.6 [0.6, 9.0]",
            "0.1 [0.1, 8.0] *",
            "0.9 [0.9, 1.0] *",
            "0.5 [0.5, 3.0] *",
            "order 2 0 4 3 1",
        ],
    );
}

#[test]
fn all_values_are_from_the_evaluation_with_the_best_first_objective() {
    let missing = "missing metrics: ms; this sweep needs them with the value (--metric ms=NUMBER, or \"metrics\" over HTTP)";
    check_several(
        SEVERAL,
        &[
            (0, Some(1), 0.5, &[]),
            (0, Some(1), 0.5, &[("ms", 3.0)]),
            (0, Some(2), 0.2, &[]),
            (0, Some(3), 0.3, &[("ms", 1.0)]),
            (0, None, 0.3, &[]),
            (1, None, 0.1, &[("mb", 3.0)]),
            (1, None, 0.1, &[]),
            (1, None, 0.2, &[("ms", 2.5)]),
        ],
        &[
            missing,
            "unexpected metrics: mb; search.require and search.objectives use only ms",
            missing,
            "0.2 [0.2, 3.0]",
            "0.2 [0.2, 2.5] *",
            "order 1 0",
        ],
    );
}

#[test]
fn infeasible_trials_are_not_on_the_pareto_front() {
    let search = SEVERAL.replace("sampler:", "require: [ metrics.mb <= 10 ]\n  sampler:");
    check_several(
        &search,
        &[
            (0, None, 0.1, &[("ms", 1.0), ("mb", 11.0)]),
            (1, None, 0.6, &[("ms", 9.0), ("mb", 10.0)]),
            (2, Some(1), 0.1, &[("ms", 1.0)]),
            (2, None, 0.3, &[("mb", 12.0)]),
            (3, Some(1), 0.5, &[("ms", 9.5), ("mb", 1.0)]),
            (3, None, 0.2, &[("ms", 9.5), ("mb", 20.0)]),
            (4, Some(1), 0.5, &[("ms", 9.5)]),
            (4, Some(2), 0.4, &[("ms", 9.0)]),
        ],
        &[
            "0.1 [0.1, 1.0]",
            "0.6 [0.6, 9.0] *",
            "0.1 [0.1, 1.0]",
            "0.5 [0.5, 9.5] *",
            "0.4 [0.4, 9.0]",
            "order 3 1 4 0 2",
        ],
    );
}

fn metrics() -> impl Strategy<Value = BTreeMap<String, f64>> {
    let name = prop_oneof![Just("ms".to_owned()), Just("mb".to_owned())];
    proptest::collection::btree_map(name, 0.0..40.0f64, 0..3)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..Default::default() })]

    #[test]
    fn restart_changes_nothing_with_several_objectives(
        reports in proptest::collection::vec((0u32..14, proptest::option::of(1u64..6), -3i32..3, metrics()), 0..60),
    ) {
        let search = SEVERAL.replace("sampler:", "require: [ metrics.mb <= 10 ]\n  sampler:");
        let mut sweep = TestSweep::new(&search, 14);
        for (number, unit, value, metrics) in &reports {
            let metrics: Vec<(&str, f64)> = metrics.iter().map(|(name, value)| (name.as_str(), *value)).collect();
            let _ = sweep.tell((*number, *unit, f64::from(*value), &metrics));
        }
        sweep.check_restart();
        for row in sweep.rows() {
            let is_on_front = row.pareto == Some(true);
            prop_assert!(!is_on_front || (row.feasible == Some(true) && row.values.len() == 2), "{:?}", row);
        }
    }

    #[test]
    fn restart_changes_nothing(
        reports in proptest::collection::vec((0u32..14, proptest::option::of(1u64..6), -3i32..3, metrics()), 0..60),
    ) {
        let mut sweep = TestSweep::new(SEARCH, 14);
        for (number, unit, value, metrics) in &reports {
            let metrics: Vec<(&str, f64)> = metrics.iter().map(|(name, value)| (name.as_str(), *value)).collect();
            let _ = sweep.tell((*number, *unit, f64::from(*value), &metrics));
        }
        sweep.check_restart();
        let rows = sweep.rows();
        let sweep = sweep.cluster.sweep(SWEEP).unwrap();
        if let Some((value, number)) = sweep.best {
            prop_assert_eq!(rows[number as usize].feasible, Some(true));
            prop_assert_eq!(rows[number as usize].value, Some(value));
        }
        let violated = events(sweep).into_iter().filter(|(_, event)| matches!(event, Event::Violated { .. })).count();
        prop_assert!(violated > 0 || rows.iter().all(|row| row.feasible != Some(false)));
    }
}
