//! Searches with the Gaussian process.
// A test fails with a panic, and so do its helpers.
#![allow(clippy::unwrap_used)]

use bonfire_search::{
    Assignment, Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Scheduler,
    SchedulerKind, Space, Suggestion, Value, Verdict,
};

fn reals(count: usize) -> Space {
    let parameter = |i| Parameter {
        name: format!("p{i:02}"),
        range: Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        },
        when: vec![],
    };
    Space::new((0..count).map(parameter).collect()).unwrap()
}

/// The first trial, in the middle of the space, is the best, and the values of the others contain
/// no information. Checks that after `trials` trials the next points are in a trust region with
/// this side around it.
#[track_caller]
fn check_region(parameters: usize, trials: u32, side: f64) {
    let space = reals(parameters);
    let mut sampler = Sampler::new(SamplerKind::Gp, space.clone(), Goal::Minimize, 3).unwrap();
    let others = Sampler::new(SamplerKind::Random, space.clone(), Goal::Minimize, 3).unwrap();
    let middle: Assignment = space
        .parameters()
        .iter()
        .map(|parameter| (parameter.name.clone(), Value::Real(0.5)))
        .collect();

    for number in 0..trials {
        let parameters = match others.suggest(number) {
            Suggestion::Trial(point) if number > 0 => point,
            _ => middle.clone(),
        };
        let value = if number == 0 {
            0.0
        } else {
            1.0 + f64::from(number * 7 % 10)
        };
        sampler.observe(&Event::Created { number, parameters });
        let at = 1;
        let ending = Ending::Completed;
        sampler.observe(&Event::Observed { number, at, value });
        sampler.observe(&Event::Ended { number, ending });
    }

    for suggestion in sampler.suggest_many(trials, 8) {
        let Suggestion::Trial(point) = suggestion else {
            panic!("a continuous space does not end");
        };
        for value in point.values() {
            let distance = (value.as_f64().unwrap() - 0.5).abs();
            assert!(distance <= side / 2.0 + 1e-9, "{distance} {point:?}");
        }
    }
}

#[test]
fn many_parameters_are_searched_around_the_best_trial() {
    // Eight failures in a row halve the side. This happens five times.
    check_region(16, 10 + 8 * 5, 0.8 / 32.0);
}

#[test]
fn after_many_trials_few_parameters_are_searched_around_the_best_trial() {
    // Four failures halve the side. The seventh time it is reset.
    check_region(2, 10 + 4 * (7 * 7 + 4), 0.8 / 16.0);
}

/// Searches the minimum of a parabola at 0.3, with one slot and rungs after 1, 3 and 9 units.
/// Returns how many of the later trials are near the opposite end of the range.
fn at_the_far_end(kind: SamplerKind, seed: u64) -> usize {
    let min = 1;
    let max = 9;
    let eta = 3;
    let asha = SchedulerKind::Asha { min, max, eta };
    let mut scheduler = Scheduler::new(asha, Goal::Minimize, max).unwrap();
    let sampler = Sampler::new(kind, reals(1), Goal::Minimize, seed).unwrap();
    let mut sampler = sampler.with_scheduler(&scheduler).unwrap();
    let mut positions: Vec<f64> = Vec::new();
    let mut trained: Vec<u64> = Vec::new();

    while positions.len() < 100 {
        let (number, until) = match scheduler.promotable() {
            Some(promotion) => {
                scheduler.promote(promotion.number);
                (promotion.number, promotion.target)
            }
            None => {
                let number = positions.len() as u32;
                let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                    panic!("a continuous space does not end");
                };
                positions.push(parameters["p00"].as_f64().unwrap());
                trained.push(0);
                let event = Event::Created { number, parameters };
                sampler.observe(&event);
                scheduler.observe(&event);
                (number, scheduler.first_target(number))
            }
        };

        let i = number as usize;
        for at in trained[i] + 1..=until {
            let difference = positions[i] - 0.3;
            let value = difference * difference + 1.0 / at as f64;
            let event = Event::Observed { number, at, value };
            sampler.observe(&event);
            if scheduler.observe(&event) == Verdict::Continue && at == max {
                let ending = Ending::Completed;
                let event = Event::Ended { number, ending };
                sampler.observe(&event);
                scheduler.observe(&event);
            }
        }

        trained[i] = until;
    }

    positions[30..]
        .iter()
        .filter(|position| **position > 0.9)
        .count()
}

/// Trials in a bad region do not reach the higher rungs. The region must not be tried again for
/// lack of values there.
#[test]
fn regions_that_do_not_reach_a_rung_are_not_tried_again() {
    for seed in 1..4 {
        for kind in [SamplerKind::Gp, SamplerKind::Auto, SamplerKind::Tpe] {
            let found = at_the_far_end(kind, seed);
            assert!(found <= 7, "{kind:?} {seed}: {found} of 70");
        }
    }
}

/// The mean logarithm of the costs of 20 trials after the first 15, and the best loss. The loss
/// depends only on the first parameter, and the cost only on the second.
fn timed_search(seed: u64, tells_times: bool) -> (f64, f64) {
    let mut sampler = Sampler::new(SamplerKind::Auto, reals(2), Goal::Minimize, seed).unwrap();
    let mut log_cost = 0.0;
    let mut best = f64::INFINITY;
    for number in 0..35 {
        let Suggestion::Trial(parameters) = sampler.suggest(number) else {
            panic!("a continuous space does not end");
        };
        let [x, y] = ["p00", "p01"].map(|name| parameters[name].as_f64().unwrap());
        let value = (x - 0.3) * (x - 0.3);
        let at = 1;
        sampler.observe(&Event::Created { number, parameters });
        sampler.observe(&Event::Observed { number, at, value });
        if tells_times {
            let seconds = libm::exp(4.0 * y);
            sampler.observe(&Event::Timed { number, seconds });
        }
        let ending = Ending::Completed;
        sampler.observe(&Event::Ended { number, ending });
        best = best.min(value);
        log_cost += if number < 15 { 0.0 } else { 4.0 * y / 20.0 };
    }
    (log_cost, best)
}

#[test]
fn of_equally_good_points_the_cheap_ones_are_tried() {
    let mut saved = 0.0;
    for seed in 0..4 {
        let (timed, best) = timed_search(seed, true);
        assert!(best < 1e-4, "{seed}: {best}");
        saved += (timed_search(seed, false).0 - timed) / 4.0;
    }
    assert!(saved > libm::log(2.0), "{saved}");
}
