//! Tests with several objectives.
#![allow(clippy::unwrap_used)]

use rand_chacha::rand_core::Rng;

use super::*;
use crate::Goal::{Maximize, Minimize};
use crate::sampler::axes::Axes;
use crate::sampler::prior::Prior;
use crate::sampler::random::rng;
use crate::space::unit;
use crate::{Ending, Space};

#[derive(Clone, Debug)]
enum Report {
    Values(u64, Vec<f64>),
    End(Ending),
    /// The flag says whether the earlier values are violations too.
    Violation(f64, bool),
    /// A value of the first objective only.
    FirstValue(f64),
}
use Report::{End, FirstValue, Values, Violation};

const DONE: Report = End(Ending::Completed);

fn event(number: u32, report: &Report) -> Event {
    let at = 1;
    match report.clone() {
        Values(at, values) => Event::ObservedAll { number, at, values },
        End(ending) => Event::Ended { number, ending },
        Violation(violation, before) => Event::Violated {
            number,
            at,
            value: 0.0,
            violation,
            before,
        },
        FirstValue(value) => Event::Observed { number, at, value },
    }
}

fn observe_all(goals: &[Goal], reports: &[Vec<Report>]) -> (MultiObjective, History) {
    let mut multi_objective = MultiObjective::new(goals);
    let mut history = History::default();
    for (number, _) in (0..).zip(reports) {
        history.create(number, Box::new([]));
    }
    for (number, reports) in (0..).zip(reports) {
        for report in reports {
            multi_objective.learn(&mut history, &event(number, report));
        }
    }
    (multi_objective, history)
}

/// The trial numbers in each front, and those of the infeasible trials.
fn sort(
    multi_objective: &MultiObjective,
    history: &History,
    count: usize,
) -> (Vec<Vec<u32>>, Vec<u32>) {
    let space = Space::new(vec![]).unwrap();
    let context = Context {
        seconds: &std::collections::BTreeMap::new(),
        space: &space,
        axes: &Axes::of(&space),
        goal: multi_objective.goals[0],
        seed: 0,
        history,
        multi_objective,
        prior: &Prior::default(),
        is_constrained: false,
        batch: &[],
    };
    let sorted = MultiObjective::sorted(&context, count);
    let fronts = sorted.fronts.iter().map(|front| {
        let mut numbers: Vec<u32> = front.iter().map(|scored| scored.trial.number).collect();
        numbers.sort_unstable();
        numbers
    });
    let infeasible = sorted.infeasible.iter().map(|trial| trial.number);
    (fronts.collect(), infeasible.collect())
}

/// Records the reports in row i for trial i. Checks the trial numbers in each front, best first,
/// and those of the infeasible trials.
#[track_caller]
fn check(goals: &[Goal], reports: &[Vec<Report>], fronts: &[&[u32]], infeasible: &[u32]) {
    let (multi_objective, history) = observe_all(goals, reports);
    let (found, found_infeasible) = sort(&multi_objective, &history, usize::MAX);
    assert_eq!(found, fronts, "{reports:?}");
    assert_eq!(found_infeasible, infeasible, "{reports:?}");
}

const BOTH: [Goal; 2] = [Minimize, Minimize];

fn done(values: &[f64]) -> Vec<Report> {
    vec![Values(1, values.to_vec()), DONE]
}

#[test]
fn trials_are_sorted_into_fronts() {
    let reports = [
        done(&[1.0, 5.0]),
        done(&[2.0, 2.0]),
        done(&[3.0, 3.0]),
        done(&[2.0, 6.0]),
        done(&[4.0, 4.0]),
        done(&[2.0, 2.0]),
    ];
    check(&BOTH, &reports, &[&[0, 1, 5], &[2, 3], &[4]], &[]);
    check(
        &[Maximize, Minimize],
        &reports,
        &[&[1, 2, 4, 5], &[0, 3]],
        &[],
    );
}

#[test]
fn complete_trials_come_first_then_the_longest_trained_then_infeasible_ones() {
    let reports = [
        vec![Values(9, vec![0.0, 0.0])],
        done(&[5.0, 5.0]),
        vec![Violation(2.0, false)],
        vec![Values(3, vec![-1.0, -1.0]), End(Ending::Cancelled)],
        vec![Violation(1.0, false), DONE],
        vec![Values(1, vec![-9.0, -9.0]), End(Ending::Failed)],
        vec![],
        vec![Violation(0.5, false), Values(1, vec![6.0, 4.0]), DONE],
        vec![Values(1, vec![-1.0, -1.0]), Violation(4.0, true), DONE],
    ];
    check(&BOTH, &reports, &[&[1, 7], &[0], &[3]], &[4, 2, 8]);
}

#[test]
fn the_result_is_the_evaluation_with_the_best_first_objective() {
    let reports = [
        vec![
            Values(1, vec![3.0, 0.0]),
            Values(2, vec![2.0, 7.0]),
            Values(3, vec![2.0, 1.0]),
            DONE,
        ],
        done(&[2.5, 6.5]),
    ];
    let (multi_objective, _) = observe_all(&BOTH, &reports);
    assert_eq!(multi_objective.losses(0), Some(&[2.0, 7.0, 0.0]));
    check(&BOTH, &reports, &[&[0, 1]], &[]);
}

#[test]
fn invalid_values_are_ignored() {
    let reports = [
        vec![
            Values(1, vec![-5.0, f64::NAN]),
            Values(1, vec![f64::NEG_INFINITY, 0.0]),
            Values(1, vec![-5.0]),
            Values(1, vec![-5.0; 3]),
            FirstValue(-5.0),
            Values(2, vec![1.0, -0.0]),
            DONE,
        ],
        vec![Values(1, vec![f64::NAN, 0.0]), DONE],
        done(&[0.0, 1.0]),
    ];
    check(&BOTH, &reports, &[&[0, 2]], &[]);
}

#[test]
fn the_front_follows_changes_of_complete_trials() {
    let reports = [
        done(&[1.0, 1.0]),
        done(&[2.0, 2.0]),
        done(&[3.0, 0.5]),
        vec![Values(1, vec![0.0, 0.0]), DONE],
    ];
    let (mut multi_objective, mut history) = observe_all(&BOTH, &reports);
    let front = |multi_objective: &MultiObjective| -> Vec<u32> {
        multi_objective.front.iter().map(|kept| kept.1).collect()
    };
    assert_eq!(front(&multi_objective), [3]);
    multi_objective.learn(&mut history, &event(3, &Violation(1.0, true)));
    assert_eq!(front(&multi_objective), [0, 2]);
    multi_objective.learn(&mut history, &event(1, &Values(2, vec![0.5, 9.0])));
    assert_eq!(front(&multi_objective), [1, 0, 2]);
    multi_objective.learn(&mut history, &event(0, &End(Ending::Failed)));
    assert_eq!(front(&multi_objective), [1, 2]);
}

/// Compares fronts with the definition, which compares all trials with each other, for random
/// values. The order of reports must not matter.
#[test]
fn fronts_equal_those_of_pairwise_comparisons() {
    let mut rng = rng(b"test:test:test:1", 1, 0);
    for case in 0..60 {
        let objectives = 2 + case % 2;
        let count = 1 + case;
        let point = |_| {
            let value = |_| libm::floor(unit(rng.next_u64()) * 10.0);
            (0..objectives).map(value).collect::<Vec<f64>>()
        };
        let points: Vec<Vec<f64>> = (0..count).map(point).collect();
        let goals = &[Minimize, Maximize, Minimize][..objectives];
        let reports: Vec<Vec<Report>> = points.iter().map(|point| done(point)).collect();
        let (multi_objective, history) = observe_all(goals, &reports);
        let (fronts, _) = sort(&multi_objective, &history, usize::MAX);
        let rank = |i: usize| fronts.iter().position(|front| front.contains(&(i as u32)));
        let dominates = |a: &[f64], b: &[f64]| {
            let mut pairs = goals.iter().zip(a.iter().zip(b));
            a != b && pairs.all(|(goal, (a, b))| !goal.better(*b, *a))
        };
        for (i, a) in points.iter().enumerate() {
            let better = (0..count).filter(|j| dominates(&points[*j], a));
            let expected = better.map(|j| rank(j).unwrap() + 1).max().unwrap_or(0);
            assert_eq!(rank(i), Some(expected), "{points:?} {a:?}");
        }
        let kept: Vec<u32> = multi_objective.front.iter().map(|kept| kept.1).collect();
        let mut kept_sorted = kept.clone();
        kept_sorted.sort_unstable();
        assert_eq!(kept_sorted, fronts[0]);

        let mut reversed = MultiObjective::new(goals);
        let mut again = History::default();
        (0..count as u32).for_each(|number| again.create(number, Box::new([])));
        for (number, reports) in (0..).zip(&reports).collect::<Vec<_>>().into_iter().rev() {
            reports
                .iter()
                .for_each(|report| reversed.learn(&mut again, &event(number, report)));
        }
        assert_eq!(reversed, multi_objective);
    }
}

#[test]
fn of_a_long_front_the_least_crowded_trials_are_used() {
    let count = 5_000;
    let point = |i: u32| done(&[f64::from(i), -f64::from(i)]);
    let reports: Vec<Vec<Report>> = (0..count).map(point).collect();
    let (multi_objective, history) = observe_all(&BOTH, &reports);
    let (fronts, _) = sort(&multi_objective, &history, 10);
    assert_eq!(fronts.len(), 1);
    assert!(fronts[0].len() <= FRONT_MAX + NEWEST_MAX);
    assert!(fronts[0].contains(&0) && fronts[0].contains(&(count - 1)));
    let old = fronts[0]
        .iter()
        .filter(|number| **number < count - NEWEST_MAX as u32);
    assert!(old.count() > FRONT_MAX / 2);
}
