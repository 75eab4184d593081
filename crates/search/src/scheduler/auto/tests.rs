#![allow(clippy::unwrap_used)]

use crate::{Assignment, Ending, Event, Goal, Scheduler, SchedulerKind, Verdict};

const MAX: u64 = 27;
const PAUSING: SchedulerKind = SchedulerKind::Auto { min: 1, max: MAX };
const STOPPING: SchedulerKind = SchedulerKind::AutoStopping { min: 1, max: MAX };

/// A number from 0 to 1 that looks random. Different salts give unrelated numbers.
fn draw(number: u32, salt: u64) -> f64 {
    let mut hash = (u64::from(number) << 8 | salt).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ hash >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    ((hash ^ hash >> 32) >> 11) as f64 / (1u64 << 53) as f64
}

fn loss(number: u32, at: u64, value: f64) -> Event {
    Event::Observed { number, at, value }
}

/// The units that each trial has trained at the end of a search, and its events.
struct Search {
    trained: Vec<u64>,
    history: Vec<Event>,
}

impl Search {
    /// One worker runs a search with this many trials to its end.
    fn run(kind: SchedulerKind, trials: u32, report: impl Fn(u32, u64) -> Event) -> Search {
        let mut scheduler = Scheduler::new(kind, Goal::Minimize, MAX).unwrap();
        let mut trained = Vec::new();
        let mut history = Vec::new();
        loop {
            let next = trained.len() as u32;
            let (number, target) = match scheduler.promotable() {
                Some(best) => (best.number, scheduler.promote(best.number).unwrap()),
                None if next < trials => {
                    let number = next;
                    let parameters = Assignment::new();
                    history.push(Event::Created { number, parameters });
                    scheduler.observe(history.last().unwrap());
                    trained.push(0);
                    if next + 1 == trials {
                        scheduler.expect_no_more_trials();
                    }
                    (number, scheduler.first_target(number))
                }
                None => return Search { trained, history },
            };

            let at = &mut trained[number as usize];
            let mut verdict = Verdict::Continue;
            while *at < target && verdict == Verdict::Continue {
                *at += 1;
                history.push(report(number, *at));
                verdict = scheduler.observe(history.last().unwrap());
            }

            let ending = match verdict {
                Verdict::Pause => continue,
                Verdict::Stop { .. } => Ending::Pruned,
                _ => Ending::Completed,
            };
            history.push(Event::Ended { number, ending });
            scheduler.observe(history.last().unwrap());
        }
    }

    fn complete(&self) -> Vec<u32> {
        let trials = (0..).zip(&self.trained);
        let complete = trials.filter(|(_, at)| **at == MAX);
        complete.map(|(number, _)| number).collect()
    }
}

/// The trial with the smallest `draw(number, 0)`.
fn best_of(trials: u32) -> u32 {
    let best = (0..trials).min_by(|a, b| draw(*a, 0).total_cmp(&draw(*b, 0)));
    best.unwrap()
}

fn parallel_curves(number: u32, at: u64) -> Event {
    loss(number, at, draw(number, 0) + 1.0 / at as f64)
}

#[test]
fn rungs_grow_from_min_and_end_at_max() {
    for (min, max, expected) in [
        (1, 52, &[2, 5, 12, 30, 52][..]),
        (1, 27, &[2, 5, 12, 27]),
        (1, 10, &[2, 5, 10]),
        (4, 27, &[4, 10, 27]),
        (1, 3, &[2, 3]),
        (1, 2, &[2]),
        (1, 1, &[1]),
        (u64::MAX / 2, u64::MAX, &[u64::MAX / 2, u64::MAX]),
    ] {
        let new = |kind| Scheduler::new(kind, Goal::Minimize, max).unwrap();
        assert_eq!(new(SchedulerKind::Auto { min, max }).rungs(), expected);
        let stopping = new(SchedulerKind::AutoStopping { min, max });
        assert_eq!(stopping.all_rungs(), expected);
        assert_eq!((stopping.rungs(), stopping.first_target(0)), (vec![], max));
    }
}

#[test]
fn if_early_results_are_reliable_few_trials_train_to_the_end() {
    for kind in [PAUSING, STOPPING] {
        let complete = Search::run(kind, 100, parallel_curves).complete();
        assert!(complete.contains(&best_of(100)), "{kind:?} {complete:?}");
        assert!(complete.len() <= 20, "{kind:?} {complete:?}");
    }
}

#[test]
fn if_early_results_say_nothing_most_trials_train_to_the_end() {
    let report = |number, at| {
        if at < 20 {
            loss(number, at, 2.0 + draw(number, 1))
        } else {
            loss(number, at, draw(number, 0))
        }
    };
    for kind in [PAUSING, STOPPING] {
        let complete = Search::run(kind, 200, report).complete();
        let late = complete.iter().filter(|number| **number >= 100).count();
        assert!(late >= 70, "{kind:?}: {late} of the last 100 trials");
    }
}

#[test]
fn trials_that_start_slowly_and_end_best_are_not_stopped() {
    // The slower a trial is, the worse it is up to 4 units, and the better from then on.
    let slowness = |number| draw(number, 0);
    let report = |n, at| loss(n, at, slowness(n) * (0.3 - 0.2 * libm::log(at as f64)));
    let slowest = |kind| {
        let complete = Search::run(kind, 100, report).complete();
        complete.into_iter().map(slowness).fold(0.0, f64::max)
    };
    let min = 1;
    let max = MAX;
    let eta = 3;
    let found = [SchedulerKind::Asha { min, max, eta }, PAUSING, STOPPING].map(slowest);
    assert!(
        found[0] < 0.7 && found[1] > 0.95 && found[2] > 0.95,
        "{found:?}"
    );
}

#[test]
fn the_best_trial_of_a_small_sweep_trains_to_the_end() {
    for (kind, trials) in (1..12).flat_map(|trials| [(PAUSING, trials), (STOPPING, trials)]) {
        let complete = Search::run(kind, trials, parallel_curves).complete();
        assert!(complete.contains(&best_of(trials)), "{kind:?} {trials}");
    }
}

#[test]
fn the_only_trial_on_a_rung_continues_if_another_one_is_training() {
    for (trials, expected) in [(1, None), (2, Some(5))] {
        let mut scheduler = Scheduler::new(PAUSING, Goal::Minimize, MAX).unwrap();
        for number in 0..trials {
            let parameters = Assignment::new();
            scheduler.observe(&Event::Created { number, parameters });
        }
        assert_eq!(scheduler.observe(&loss(0, 2, 1.0)), Verdict::Pause);
        assert_eq!(scheduler.promote(0), expected);
    }
}

#[test]
fn a_chosen_trial_stays_chosen_however_many_worse_ones_follow() {
    let mut scheduler = Scheduler::new(PAUSING, Goal::Minimize, MAX).unwrap();
    for number in 0..300 {
        scheduler.observe(&loss(number, 2, f64::from(number)));
    }
    assert_eq!(scheduler.promotable().map(|next| next.number), Some(0));
}

#[test]
fn trials_without_a_finite_value_are_not_promoted() {
    let values = [f64::NAN, f64::NEG_INFINITY, f64::INFINITY];
    let search = Search::run(PAUSING, 9, |n, at| loss(n, at, values[n as usize % 3]));
    assert_eq!(search.trained, [2; 9]);
}

#[test]
fn while_no_trial_meets_the_requirements_the_smallest_violation_continues() {
    let report = |number, at| Event::Violated {
        number,
        at,
        value: draw(number, 1),
        violation: 1.0 + draw(number, 0),
        before: false,
    };
    for kind in [PAUSING, STOPPING] {
        let complete = Search::run(kind, 40, report).complete();
        assert!(complete.contains(&best_of(40)), "{kind:?} {complete:?}");
        assert!(complete.len() <= 12, "{kind:?} {complete:?}");
    }
}

#[test]
fn with_a_larger_max_waiting_trials_keep_their_rungs_and_complete_ones_continue() {
    let search = Search::run(PAUSING, 40, parallel_curves);
    let history = search
        .history
        .into_iter()
        .filter(|event| !matches!(event, Event::Ended { .. }));
    let longer = PAUSING.with_max(81);
    let scheduler = Scheduler::new(longer, Goal::Minimize, 81)
        .unwrap()
        .replay(history, |_| false);
    for (number, at) in (0..).zip(search.trained) {
        let expected = if at == MAX { (30, false) } else { (at, true) };
        let target = scheduler.target(number).unwrap();
        assert_eq!((target, scheduler.is_at_rung(number)), expected);
    }
}
