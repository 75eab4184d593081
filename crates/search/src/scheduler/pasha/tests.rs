use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::Promotion;

fn observe(pasha: &mut Pasha, number: u32, at: u64, value: f64) -> Verdict {
    pasha.observe(&Event::Observed { number, at, value })
}

/// Runs one worker until nothing is left to do, where `loss` gives the loss of trial i after u
/// units. Returns the number of trials on each rung, and the highest open rung.
fn run(trials: u32, max: u64, eta: u32, loss: impl Fn(u32, u64) -> f64) -> (Vec<u32>, u64) {
    let mut pasha = Pasha::new(Goal::Minimize, 1, max, eta);
    let mut reached = vec![0; pasha.asha.targets().len()];
    let mut next = 0;
    loop {
        let (number, from, target) =
            if let Some(Promotion { number, target }) = pasha.asha.promotable(pasha.top) {
                let from = pasha.asha.target_of(number).unwrap();
                assert_eq!(pasha.asha.promote(pasha.top, number), Some(target));
                (number, from, target)
            } else if next < trials {
                next += 1;
                (next - 1, 0, pasha.asha.target(0))
            } else {
                break;
            };
        for at in from + 1..=target {
            observe(&mut pasha, number, at, loss(number, at));
        }
        let rung = pasha
            .asha
            .targets()
            .iter()
            .position(|t| *t == target)
            .unwrap();
        reached[rung] += 1;
    }
    (reached, pasha.asha.target(pasha.top))
}

/// Whether the highest rung and the one below rank trials in the same order, if trials closer than
/// epsilon on the lower rung may be swapped. Implements the definition directly, by sorting both.
fn is_stable(pasha: &Pasha) -> bool {
    let score = |number: u32, rung: usize| pasha.trials[&number].scores[rung];
    let ranked = |rung: usize| {
        let mut numbers = pasha.on_top.clone();
        numbers.sort_by(|a, b| score(*a, rung).total_cmp(&score(*b, rung)).then(a.cmp(b)));
        numbers
    };
    let below = pasha.top - 1;
    let pairs = ranked(pasha.top).into_iter().zip(ranked(below));
    pairs.into_iter().all(|(here, there)| {
        let a = score(here, below);
        let b = score(there, below);
        here == there || a == b || (a - b).abs() <= pasha.epsilon
    })
}

/// Whether another rung should open after a value, by the definition.
fn should_open_rung(before: &Pasha, number: u32, at: u64, value: f64) -> bool {
    let mut pasha = before.clone();
    let waited = pasha.asha.rung_of(number).is_some_and(|(_, waits)| waits);
    pasha.asha.observe(&Event::Observed { number, at, value });
    if waited || pasha.all_open() {
        return false;
    }
    pasha.record_value(number, at, value);
    match pasha.asha.rung_of(number) {
        Some((rung, true)) if pasha.store_score(number, rung) && rung == pasha.top => {
            pasha.update_epsilon(number);
            pasha.on_top.push(number);
            !is_stable(&pasha)
        }
        _ => false,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..Default::default() })]

    /// Trials are promoted at random, and their losses come close to each other and cross.
    /// Sometimes the state is saved and loaded.
    #[test]
    fn rungs_open_when_sorted_rankings_differ(
        steps in vec((0u32..24, 0i32..40, any::<bool>(), 0u8..12), 0..400), eta in 2u32..4, noise in 0.0f64..0.5,
    ) {
        let mut pasha = Pasha::new(Goal::Maximize, 1, 40, eta);
        let mut at = BTreeMap::new();
        for (number, draw, promote, restart) in steps {
            if promote && let Some(Promotion { number, .. }) = pasha.asha.promotable(pasha.top) {
                pasha.asha.promote(pasha.top, number);
            }
            if pasha.asha.rung_of(number).is_some_and(|(_, waits)| waits) {
                continue;
            }
            let at = at.entry(number).or_insert(0);
            *at += 1;
            let value = match draw {
                0 => f64::NAN,
                _ => f64::from(number / 2) + noise * f64::from(draw),
            };
            let expected = should_open_rung(&pasha, number, *at, value);
            let top = pasha.top;
            observe(&mut pasha, number, *at, value);
            prop_assert_eq!(pasha.top > top, expected);
            if restart == 0 {
                let bytes = postcard::to_vec(&pasha).unwrap();
                let restored: Pasha = postcard::from_bytes(&bytes).unwrap();
                prop_assert_eq!(&restored, &pasha);
                pasha = restored;
            }
        }
    }
}

/// A third of the trials reach the highest rung, and each is compared with only a few others.
/// Sorting all of them each time would take more than 100 million comparisons.
#[test]
fn new_trials_with_the_same_rank_on_both_rungs_cost_one_comparison() {
    const TRIALS: u32 = 20_000;
    let mut pasha = Pasha::new(Goal::Minimize, 1, 81, 3);
    let loss = |number: u32, at: u64| f64::from(number * 7_919 % TRIALS) + 1.0 / at as f64;
    for number in 0..TRIALS {
        observe(&mut pasha, number, 1, loss(number, 1));
        while let Some(Promotion { number, target }) = pasha.asha.promotable(pasha.top) {
            pasha.asha.promote(pasha.top, number);
            for at in 2..=target {
                observe(&mut pasha, number, at, loss(number, at));
            }
        }
    }
    assert_eq!(pasha.top, 1);
    assert!(pasha.on_top.len() > 6_000, "{}", pasha.on_top.len());
    assert_eq!(pasha.rankings.comparisons, pasha.on_top.len());
}

#[test]
fn a_stable_ranking_opens_no_further_rung() {
    let (reached, top) = run(27, 81, 3, |trial, at| f64::from(trial) + 1.0 / at as f64);
    assert_eq!(top, 3);
    assert!(reached[1] >= 9 && reached[2..] == [0, 0, 0], "{reached:?}");
}

#[test]
fn a_reversed_ranking_opens_the_next_rung() {
    // Up to 3 units the order is that of the numbers, then the reverse. In the second case it
    // changes later.
    let late = |trial: u32, at: u64| match at {
        0..=2 => 100.0 - f64::from(trial),
        _ => f64::from(trial),
    };
    let (reached, top) = run(27, 81, 3, late);
    assert_eq!(top, 9);
    assert!(reached[2] > 0 && reached[3..] == [0, 0], "{reached:?}");
}

/// Each rung ranks trials differently, and losses come closer with more training. So noise there
/// does not explain the ranking of the rung below.
#[test]
fn a_ranking_that_always_changes_opens_all_rungs() {
    let noisy = |trial: u32, at: u64| {
        let stage = (0..5).filter(|i| at > 3u64.pow(*i)).count() as i32;
        let place = (trial.wrapping_mul(0x9e37_79b9) ^ stage as u32).wrapping_mul(0x85eb_ca6b);
        100.0 - 10.0 * f64::from(stage)
            + f64::from(place >> 20) / 4096.0 * libm::pow(0.1, f64::from(stage))
    };
    let (reached, top) = run(243, 81, 3, noisy);
    assert_eq!(top, 81);
    assert!(reached[4] > 0, "{reached:?}");
}

#[test]
fn the_last_rung_opens_like_any_other() {
    let turned = |trial: u32, at: u64| match at {
        0..=2 => 100.0 - f64::from(trial),
        _ => f64::from(trial),
    };
    let (reached, top) = run(27, 9, 3, turned);
    assert_eq!(top, 9);
    assert!(reached[2] >= 1, "{reached:?}");
}

#[test]
fn equal_and_invalid_values_open_no_further_rung() {
    for value in [1.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let (reached, top) = run(20, 27, 2, |_, _| value);
        assert_eq!((reached[0], top), (20, 2), "{value}");
    }
}

#[test]
fn with_one_or_two_rungs_all_are_open() {
    assert_eq!(run(4, 1, 3, |_, _| 1.0), (vec![4], 1));
    assert_eq!(run(6, 3, 3, |trial, _| f64::from(trial)).1, 3);
}

#[test]
fn only_curves_that_cross_twice_count_as_noise() {
    let curve = |losses: &[f64]| -> Vec<(u64, f64)> { (1..).zip(losses.iter().copied()).collect() };
    for (a, b, expected) in [
        (vec![1.0, 3.0, 1.0], vec![2.0, 2.0, 1.5], Some(0.5)),
        (vec![1.0, 3.0, 3.0], vec![2.0, 2.0, 1.5], None),
        (vec![1.0, 2.0, 3.0], vec![2.0, 2.0, 4.0], None), // a tie is no crossing
        (vec![1.0], vec![2.0], None),
    ] {
        assert_eq!(
            noise_distance(&curve(&a), &curve(&b)),
            expected,
            "{a:?} {b:?}"
        );
    }
}

#[test]
fn percentiles_are_those_of_numpy() {
    assert_eq!(percentile(vec![7.0]), 7.0);
    assert!((percentile((1..=10).map(f64::from).collect()) - 9.1).abs() < 1e-12);
}

/// Two trials that keep changing places count as equal, so no rung is added for them.
#[test]
fn noise_opens_no_further_rung() {
    let opens_rung = |noisy: bool| {
        let mut pasha = Pasha::new(Goal::Minimize, 3, 27, 2);
        for number in 0..4 {
            for at in 1..=3 {
                // The first two alternate below 1. The others are far behind.
                let turn = if noisy && at == 2 {
                    1 - number.min(1)
                } else {
                    number
                };
                let loss = if number < 2 {
                    f64::from(turn) * 0.1
                } else {
                    9.0
                };
                observe(&mut pasha, number, at, 1.0 - 0.1 * at as f64 + loss);
            }
        }
        for number in [0, 1] {
            assert_eq!(pasha.asha.promote(pasha.top, number), Some(6));
            for at in 4..=6 {
                let turned = 1 - number;
                observe(&mut pasha, number, at, 0.1 + f64::from(turned) * 0.2);
            }
        }
        (pasha.epsilon, pasha.asha.target(pasha.top))
    };
    assert_eq!(opens_rung(false), (0.0, 12));

    let (epsilon, top) = opens_rung(true);
    // They are further apart on the higher rung than on the lower one, where they alternated.
    assert!((epsilon - 0.2).abs() < 1e-12, "{epsilon}");
    assert_eq!(top, 6);
}
