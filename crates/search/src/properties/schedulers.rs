//! Property tests of all schedulers, and the memory that a long sweep needs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::collection::vec;
use proptest::prelude::*;

use super::{any_event, any_value};
use crate::{
    Assignment, Ending, Event, Goal, Promotion, Scheduler, SchedulerKind, SlotAction, Verdict,
};

fn any_scheduler() -> impl Strategy<Value = Scheduler> {
    let goal = prop_oneof![Just(Goal::Minimize), Just(Goal::Maximize)];
    let kind = prop_oneof![
        Just(SchedulerKind::None),
        (1u64..4).prop_map(|min| SchedulerKind::Auto { min, max: 9 }),
        (1u64..4).prop_map(|min| SchedulerKind::AutoStopping { min, max: 9 }),
        (0u64..4, 0u32..4).prop_map(|(min, startup)| SchedulerKind::Median { min, startup }),
        (1u64..3, 2u32..4).prop_map(|(min, eta)| SchedulerKind::Asha { min, max: 9, eta }),
        (1u64..3, 2u32..4).prop_map(|(min, eta)| SchedulerKind::Hyperband { min, max: 9, eta }),
        (1u64..3, 2u32..4).prop_map(|(min, eta)| SchedulerKind::Pasha { min, max: 9, eta }),
        (1u64..3, 2u32..4).prop_map(|(min, eta)| SchedulerKind::Bohb { min, max: 9, eta }),
        (1u32..100, 1u32..4).prop_map(|(percent, startup)| SchedulerKind::Wilcoxon {
            threshold: f64::from(percent) / 100.0,
            startup,
        }),
        (0u64..4, 1u64..4, 0.0f64..2.0).prop_map(|(min, patience, delta)| SchedulerKind::Plateau {
            min,
            patience,
            delta,
        }),
        (2u32..6, 1u64..9, 1u32..=50).prop_map(|(population, interval, percent)| {
            SchedulerKind::Pbt {
                population,
                interval,
                quantile: f64::from(percent) / 100.0,
                resample: 0.25,
                perturb: 0.2,
            }
        }),
    ];
    (kind, goal).prop_map(|(kind, goal)| Scheduler::new(kind, goal, 9).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_history_gives_valid_decisions(
        mut scheduler in any_scheduler(), events in vec((any_event(), any::<bool>(), vec(0u32..14, 0..8)), 0..120),
    ) {
        let mut promoted = BTreeSet::new();
        let mut next = 1_000;
        for (event, promote, still_training) in &events {
            let copy_before = scheduler.clone();
            let verdict = scheduler.observe(event);
            let after = scheduler.clone();
            if let Event::Observed { number, at, .. } = event {
                prop_assert_eq!(&scheduler.observe(event), &verdict);
                prop_assert_eq!(&scheduler, &after, "observed twice");
                if verdict == Verdict::Pause {
                    prop_assert!(scheduler.target(*number).is_some_and(|until| until <= *at));
                }
            }

            let mut copy_before = copy_before;
            prop_assert_eq!(copy_before.observe(event), verdict);
            prop_assert_eq!(&copy_before, &after, "same events, same state");
            if let Event::Observed { number, .. } = event && *promote {
                scheduler.checkpoint_saved(*number);
            }

            if let Some(SlotAction::Exploit(copy)) = scheduler.slot_action(1, next, *promote) {
                prop_assert!(*promote && scheduler.can_be_replaced(copy.number) && copy.at < 9);
                prop_assert_eq!(scheduler.fork_point(copy.parent), Some(copy.at));
                prop_assert_eq!(scheduler.clone().replace(copy.parent, next, copy.at).is_some(), scheduler.can_be_replaced(copy.parent));
                let until = scheduler.replace(copy.number, next, copy.at);
                prop_assert!(until.is_some_and(|until| until > copy.at));
                prop_assert_eq!(scheduler.target(next), until);
                prop_assert_eq!(scheduler.replace(copy.number, next + 1, copy.at), None, "replaced twice");
                next += 1;
            }

            // A population forgets members that left it, and numbers are never reused.
            if let Event::Created { number, .. } = event && scheduler.kind().population().is_some() {
                promoted.retain(|(other, _)| other != number);
            }

            if *promote && let Some(SlotAction::Promote(promotion)) = scheduler.slot_action(1, next, false) {
                prop_assert_eq!(scheduler.promote(promotion.number), Some(promotion.target));
                prop_assert_eq!(scheduler.target(promotion.number), Some(promotion.target));
                prop_assert!(promoted.insert((promotion.number, promotion.target)), "promoted twice");
            }

            let unpromoted = scheduler.unpromoted();
            let has_fixed_rungs = !matches!(scheduler.kind(), SchedulerKind::Pasha { .. });
            for number in 0..12 {
                let can_be_promoted = !scheduler.rungs().is_empty() && scheduler.clone().promote(number).is_some();
                prop_assert_eq!(scheduler.can_be_promoted(number), can_be_promoted);
                prop_assert!(!can_be_promoted || !has_fixed_rungs || unpromoted.contains(&number));
            }

            let ahead = scheduler.likely_promotions(still_training);
            prop_assert!(ahead.windows(2).all(|pair| pair[0].target >= pair[1].target));
            for promotion in &ahead {
                prop_assert!(!scheduler.can_be_promoted(promotion.number), "a trial that can be promoted is not speculative");
                prop_assert!(scheduler.target(promotion.number).is_some_and(|until| until < promotion.target));
                prop_assert!(!promoted.contains(&(promotion.number, promotion.target)), "promoted before");
            }

            let numbers: BTreeSet<u32> = ahead.iter().map(|promotion| promotion.number).collect();
            prop_assert_eq!(numbers.len(), ahead.len());
            let bytes = postcard::to_vec(&scheduler).unwrap();
            prop_assert_eq!(&postcard::from_bytes::<Scheduler>(&bytes).unwrap(), &scheduler);
        }
    }

    /// Compares ASHA with a direct implementation of Algorithm 2 that sorts: the candidates are the
    /// same, whatever the order of reports.
    #[test]
    fn asha_promotes_the_same_trials_as_sorting(values in vec(any_value(), 1..40), eta in 2u32..5) {
        let kind = SchedulerKind::Asha { min: 1, max: u64::from(eta), eta };
        let mut asha = Scheduler::new(kind, Goal::Maximize, 100).unwrap();
        let mut promoted = BTreeSet::new();
        for (i, &value) in values.iter().enumerate() {
            asha.observe(&Event::Observed { number: i as u32, at: 1, value });
            let mut ranked: Vec<u32> = (0..=i as u32).collect();
            ranked.sort_by(|&a, &b| Goal::Maximize.order(values[a as usize], values[b as usize]));
            ranked.truncate((i + 1) / eta as usize);
            let expected = ranked
                .into_iter()
                .find(|n| !values[*n as usize].is_nan() && !promoted.contains(n));
            prop_assert_eq!(asha.promotable().map(|p| p.number), expected);
            if i % 2 == 0 && let Some(number) = expected {
                asha.promote(number);
                promoted.insert(number);
            }
        }
    }
}

/// A pseudorandom number in [0, 1) for a trial and an amount of training.
fn draw(number: u32, at: u64) -> f64 {
    let mut hash = (u64::from(number) << 32 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash = (hash ^ hash >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^= hash >> 32;
    (hash >> 11) as f64 / (1u64 << 53) as f64
}

/// Trials with learning curves. The last trials are better than the first ones by `improvement`,
/// and values have noise.
struct Sweep {
    trials: u32,
    running: usize,
    improvement: f64,
    noise: f64,
}

impl Sweep {
    fn value(&self, number: u32, at: u64) -> f64 {
        let improvement_so_far = self.improvement * f64::from(number) / f64::from(self.trials);
        draw(number, 0) - improvement_so_far + self.noise * draw(number, at) + 1.0 / at as f64
    }

    /// Runs until all trials are created, with the given number still running.
    fn run(&self, scheduler: &mut Scheduler) {
        let population = scheduler.kind().population();
        let drawn = population.map_or(self.trials, |population| population.min(self.trials));
        let mut queue: VecDeque<(u32, u64, u64)> = VecDeque::new();
        let mut trained: BTreeMap<u32, u64> = BTreeMap::new();
        let mut next = 0;
        while next < self.trials {
            match scheduler.slot_action(5, next, true) {
                Some(SlotAction::Promote(Promotion { number, target })) => {
                    assert_eq!(scheduler.promote(number), Some(target));
                    queue.push_back((number, trained.remove(&number).unwrap(), target));
                }
                Some(SlotAction::Exploit(copy)) => {
                    let until = scheduler.replace(copy.number, next, copy.at).unwrap();
                    trained.remove(&copy.number);
                    queue.push_back((next, copy.at, until));
                    next += 1;
                }
                None if next < drawn => {
                    let number = next;
                    let parameters = Assignment::new();
                    scheduler.observe(&Event::Created { number, parameters });
                    queue.push_back((number, 0, scheduler.first_target(number)));
                    next += 1;
                }
                None => {}
            }

            if queue.len() == self.running {
                let (number, from, until) = queue.pop_front().unwrap();
                if self.train(scheduler, number, from, until) {
                    trained.insert(number, until);
                }
            }
        }
    }

    /// Returns whether the trial is then waiting.
    fn train(&self, scheduler: &mut Scheduler, number: u32, from: u64, until: u64) -> bool {
        let mut ending = Ending::Completed;
        for at in from + 1..=until {
            let value = self.value(number, at);
            match scheduler.observe(&Event::Observed { number, at, value }) {
                Verdict::Continue | Verdict::Finish { .. } => {}
                Verdict::Stop { .. } => ending = Ending::Pruned,
                Verdict::Pause => {
                    scheduler.checkpoint_saved(number);
                    return true;
                }
            }
        }
        scheduler.observe(&Event::Ended { number, ending });
        false
    }
}

#[track_caller]
fn check_long(kind: SchedulerKind, budget: u64, sweep: &Sweep, bytes_max: f64) {
    let mut scheduler = Scheduler::new(kind, Goal::Minimize, budget).unwrap();
    sweep.run(&mut scheduler);
    let bytes = postcard::to_vec(&scheduler).unwrap();
    let per_trial = bytes.len() as f64 / f64::from(sweep.trials);
    assert!(per_trial < bytes_max, "{kind:?}: {per_trial} bytes a trial");
    assert_eq!(
        postcard::from_bytes::<Scheduler>(&bytes).unwrap(),
        scheduler
    );
}

/// A hundred thousand trials, a thousand of them running: memory grows by a fixed amount per trial.
/// The test only finishes in time because the cost of an event grows neither with the trials on a
/// rung nor with the completed ones, even if each trial is better than all before it.
#[test]
fn a_long_sweep_has_bounded_memory() {
    const BUDGET: u64 = 9;
    let min = 1;
    let max = BUDGET;
    let eta = 3;
    let threshold = 0.1;
    let delta = 0.0;

    for (kind, bytes_max) in [
        (SchedulerKind::None, 1.0),
        (SchedulerKind::Asha { min, max, eta }, 70.0),
        (SchedulerKind::Hyperband { min, max, eta }, 60.0),
        (SchedulerKind::Bohb { min, max, eta }, 60.0),
        (SchedulerKind::Pasha { min, max, eta }, 140.0),
        (SchedulerKind::Median { min, startup: 5 }, 130.0), // nine values and sums
        (
            SchedulerKind::Wilcoxon {
                threshold,
                startup: 2,
            },
            6.0,
        ),
        (
            SchedulerKind::Plateau {
                min,
                patience: 2,
                delta,
            },
            12.0,
        ),
    ] {
        for (improvement, noise) in [(0.0, 0.3), (100.0, 0.0)] {
            let trials = 100_000;
            let running = 1_000;
            let sweep = Sweep {
                trials,
                running,
                improvement,
                noise,
            };
            check_long(kind, BUDGET, &sweep, bytes_max);
        }
    }
}

/// Each arrival at a rung fits a forecast, so this sweep is shorter.
#[test]
fn a_long_sweep_with_forecasts_has_bounded_memory() {
    let min = 1;
    let max = 9;
    let sweep = Sweep {
        trials: 5_000,
        running: 500,
        improvement: 1.0,
        noise: 0.3,
    };
    check_long(SchedulerKind::Auto { min, max }, max, &sweep, 160.0);
    check_long(SchedulerKind::AutoStopping { min, max }, max, &sweep, 100.0);
}

/// Only the current members are kept, however many forks there were. Each turn ranks the
/// population, so it has only 50 members here, and all run.
#[test]
fn a_long_population_has_bounded_memory() {
    let kind = SchedulerKind::Pbt {
        population: 50,
        interval: 1,
        quantile: 0.2,
        resample: 0.25,
        perturb: 0.2,
    };
    let trials = 100_000;
    let running = 50;
    let improvement = 0.0;
    let noise = 0.3;
    let sweep = Sweep {
        trials,
        running,
        improvement,
        noise,
    };
    check_long(kind, 10_000_000, &sweep, 0.1);
}
