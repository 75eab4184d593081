//! Tests of what models learn from trials.

use super::*;
use crate::Goal::{Maximize, Minimize};

#[derive(Clone, Copy)]
enum Report {
    Value(u64, f64),
    End(Ending),
    /// The flag says whether the earlier values are violations too.
    Violation(f64, bool),
}
use Report::{End, Value, Violation};

/// Records the reports in row i for trial i.
fn observe_all(history: &mut History, goal: Goal, reports: &[&[Report]]) {
    for (number, _) in (0..).zip(reports) {
        history.create(number, Box::new([f64::from(number)]));
    }
    for (number, reports) in (0..).zip(reports) {
        for report in *reports {
            match report {
                Value(at, value) => history.observe(goal, number, *at, *value),
                End(ending) => history.end(goal, number, *ending),
                Violation(by, before) => history.record_violation(goal, number, *by, *before),
            }
        }
    }
}

/// Records the reports in row i for trial i. Checks the numbers and losses of the sorted trials,
/// best first, then the pending ones, newest first.
#[track_caller]
fn check(
    goal: Goal,
    reports: &[&[Report]],
    expected: &[(u32, Option<f64>)],
    expected_pending: &[f64],
) {
    let mut history = History::default();
    observe_all(&mut history, goal, reports);
    let best: Vec<_> = history.best(goal).map(|t| (t.number, t.loss)).collect();
    assert_eq!(best, expected);
    let mut newest: Vec<u32> = expected.iter().map(|(number, _)| *number).collect();
    newest.sort_unstable_by(|a, b| b.cmp(a));
    let found: Vec<u32> = history.newest(goal).map(|t| t.number).collect();
    assert_eq!(found, newest);
    let pending: Vec<f64> = history.pending().map(|point| point[0]).collect();
    assert_eq!(pending, expected_pending);
    assert_eq!(history.evaluated(), expected.len());
    let valued = expected.iter().filter(|(_, loss)| loss.is_some()).count();
    assert_eq!(history.valued(), valued);
}

const DONE: Report = End(Ending::Completed);
const PRUNED: Report = End(Ending::Pruned);
const FAILED: Report = End(Ending::Failed);
const CANCELLED: Report = End(Ending::Cancelled);

#[test]
fn complete_trials_come_first_then_the_longest_trained_then_the_failed() {
    check(
        Minimize,
        &[
            &[Value(1, 5.0), PRUNED],
            &[Value(9, 7.0), DONE],
            &[Value(3, 9.0), PRUNED],
            &[Value(9, 6.0), DONE],
            &[Value(2, 0.0), FAILED],
            &[Value(3, 8.0)],
            &[],
            &[FAILED],
            &[CANCELLED],
            &[Value(1, 1.0), CANCELLED],
            &[],
        ],
        &[
            (3, Some(6.0)),
            (1, Some(7.0)),
            (5, Some(8.0)),
            (2, Some(9.0)),
            (9, Some(1.0)),
            (0, Some(5.0)),
            (4, None),
            (7, None),
        ],
        &[10.0, 6.0],
    );
}

#[test]
fn the_best_value_counts_and_becomes_a_loss() {
    check(
        Maximize,
        &[
            &[Value(1, 0.5), Value(2, 0.9), Value(3, 0.7), DONE],
            &[Value(1, 0.8), DONE],
            &[Value(1, 0.9), DONE],
        ],
        &[(0, Some(-0.9)), (2, Some(-0.9)), (1, Some(-0.8))],
        &[],
    );
}

#[test]
fn values_that_are_not_finite_are_ignored() {
    check(
        Minimize,
        &[
            &[Value(1, f64::NEG_INFINITY), DONE],
            &[Value(1, f64::NAN)],
            &[Value(1, 2.0), Value(2, f64::NAN), Value(3, f64::INFINITY)],
            &[Value(2, 3.0)],
        ],
        &[(3, Some(3.0)), (2, Some(2.0)), (0, None)],
        &[1.0],
    );
}

#[test]
fn a_resumed_trial_counts_by_its_last_ending() {
    check(
        Minimize,
        &[
            &[Value(1, 4.0), FAILED, Value(2, 3.0), DONE],
            &[CANCELLED, Value(1, 2.0), DONE],
        ],
        &[(1, Some(2.0)), (0, Some(3.0))],
        &[],
    );
}

#[test]
fn infeasible_trials_rank_between_feasible_and_failed_ones() {
    let rows: [&[Report]; 8] = [
        &[Violation(2.0, false), DONE],
        &[FAILED],
        &[Violation(0.5, false), Violation(3.0, false), PRUNED],
        &[Value(1, 9.0), Violation(0.1, false), DONE],
        &[Value(1, 0.1), Violation(f64::INFINITY, true), DONE],
        &[Violation(1.0, false), FAILED],
        &[Value(1, 0.2), Violation(1.0, true), Value(3, 8.0)],
        &[Violation(1.5, false)],
    ];
    let mut history = History::default();
    observe_all(&mut history, Minimize, &rows);
    let best: Vec<_> = history
        .best(Minimize)
        .map(|t| (t.number, t.loss, t.violation))
        .collect();
    let expected = [
        (3, Some(9.0), None),
        (6, Some(8.0), None),
        (2, None, Some(0.5)),
        (7, None, Some(1.5)),
        (0, None, Some(2.0)),
        (4, None, Some(f64::INFINITY)),
        (1, None, None),
        (5, None, None),
    ];
    assert_eq!(best, expected);
    assert_eq!((history.valued(), history.pending_count()), (6, 0));

    let mut history = History::with_rungs(&[1, 3, 9]);
    observe_all(&mut history, Minimize, &rows);
    let best: Vec<u32> = history.best(Minimize).map(|t| t.number).collect();
    assert_eq!(best, [6, 3, 2, 7, 0, 4, 1, 5]);
    assert_eq!(history.comparable(), 8);
}

/// Rungs after 1, 3 and 9 units, and one dimension, so that four trials are enough to compare.
/// Checks numbers and losses, best first, then the numbers of the compared trials, newest first.
#[track_caller]
fn check_on_rungs(reports: &[&[Report]], expected: &[(u32, Option<f64>)]) {
    let mut history = History::with_rungs(&[1, 3, 9]);
    observe_all(&mut history, Minimize, reports);
    let best: Vec<_> = history.best(Minimize).map(|t| (t.number, t.loss)).collect();
    assert_eq!(best, expected);
    assert_eq!(history.comparable(), expected.len());
    let mut newest = expected.to_vec();
    newest.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    let found: Vec<_> = history
        .newest_comparable(Minimize)
        .map(|t| (t.number, t.loss))
        .collect();
    assert_eq!(found, newest);
}

#[test]
fn trials_are_compared_on_the_highest_rung_that_four_have_reached() {
    let rows: [&[Report]; 8] = [
        &[Value(1, 5.0), Value(3, 2.0), Value(9, 0.5), DONE],
        &[Value(1, 6.0), Value(2, 3.0), Value(3, 4.0), PRUNED],
        &[Value(1, 1.0)],
        &[Value(1, 7.0), Value(4, 1.5)],
        &[Value(2, 0.1), FAILED],
        &[],
        &[Value(1, f64::NAN), Value(2, 9.0)],
        &[Value(1, 3.0), Value(3, 2.5), CANCELLED],
    ];
    // The best value up to 3 units counts, and not the one at 9 units.
    let at_3 = [
        (3, Some(1.5)),
        (0, Some(2.0)),
        (7, Some(2.5)),
        (1, Some(3.0)),
        (4, None),
    ];
    check_on_rungs(&rows, &at_3);
    // Without the last one, only three trials are left at 3 units, so all are compared at 1.
    let at_1 = [
        (2, Some(1.0)),
        (0, Some(5.0)),
        (1, Some(6.0)),
        (3, Some(7.0)),
        (6, Some(9.0)),
        (4, None),
    ];
    check_on_rungs(&rows[..7], &at_1);
}

#[test]
fn a_failed_trial_leaves_its_rungs_until_it_is_resumed() {
    check_on_rungs(
        &[&[Value(1, 2.0), FAILED, Value(3, 1.0), PRUNED]],
        &[(0, Some(2.0))],
    );
    check_on_rungs(&[&[Value(1, 2.0), Value(1, 1.0), FAILED]], &[(0, None)]);
}

#[test]
fn unknown_trials_and_repeated_creations_change_nothing() {
    let mut history = History::default();
    history.create(7, Box::new([0.5]));
    let before = history.clone();
    history.create(7, Box::new([0.9]));
    history.observe(Minimize, 8, 1, 1.0);
    history.end(Minimize, u32::MAX, Ending::Failed);
    assert_eq!(history, before);
}

#[test]
fn with_forecasts_trials_are_ranked_by_their_expected_final_values() {
    let goal = Goal::Maximize;
    let mut history = History::with_rungs(&[2, 5]);
    let mut curves = Curves::new(goal, vec![2, 5]);
    let trials: [&[(u64, f64)]; 5] = [
        &[(1, 1.0), (2, 1.0), (5, 4.0)],
        &[(1, 2.0), (2, 2.0)],
        &[(1, 0.0), (2, 1.0)],
        &[(1, 9.0)],           // has not reached a rung
        &[(1, 1.0), (2, 1.0)], // fails
    ];
    for (number, values) in (0..).zip(trials) {
        history.create(number, Box::new([0.5]));
        for &(at, value) in values {
            history.observe(goal, number, at, value);
            curves.observe(&crate::Event::Observed { number, at, value });
        }
    }
    history.end(goal, 4, Ending::Failed);
    let history = history.with_forecasts(goal, &curves);
    let found: Vec<_> = history.best(goal).map(|t| (t.number, t.loss)).collect();
    // Trial 0 has gained 3 after the first rung. The others are expected to gain as much, plus half
    // of their last gain.
    let expected = [(1, Some(-5.0)), (2, Some(-4.5)), (0, Some(-4.0)), (4, None)];
    assert_eq!(found, expected);
    assert_eq!(history.pending_count(), 1);
    assert_eq!(history.comparison(), Comparison::Forecasts(1));
}
