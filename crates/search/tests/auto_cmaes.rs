//! The sampler `auto` with many trials and only continuous parameters: CMA-ES continues from the
//! best trials.
// A test fails with a panic, and so do its helpers.
#![allow(clippy::unwrap_used)]

use bonfire_search::{
    Assignment, Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion,
    Value,
};

/// The number of first trials, which TPE suggests. With this many values, `auto` changes to CMA-ES.
const TPE_TRIALS: u32 = 401;

fn space() -> Space {
    let range = Range::Real {
        min: -5.0,
        max: 5.0,
        log: false,
    };
    let parameter = |i| Parameter {
        name: format!("x{i}"),
        range: range.clone(),
        when: vec![],
    };
    Space::new((0..5).map(parameter).collect()).unwrap()
}

fn rosenbrock(point: &Assignment) -> f64 {
    let x: Vec<f64> = point.values().filter_map(Value::as_f64).collect();
    let valley = |pair: &[f64]| {
        let a = pair[1] - pair[0] * pair[0];
        let b = 1.0 - pair[0];
        100.0 * a * a + b * b
    };
    x.windows(2).map(valley).sum()
}

fn results(number: u32, value: f64) -> [Event; 2] {
    let at = 1;
    let ending = Ending::Completed;
    [
        Event::Observed { number, at, value },
        Event::Ended { number, ending },
    ]
}

/// The events of the first trials. They are suggested by TPE, because it is fast. Other samplers
/// can learn from them, too.
fn tpe_trials(seed: u64) -> Vec<Event> {
    let mut sampler = Sampler::new(SamplerKind::Tpe, space(), Goal::Minimize, seed).unwrap();
    let mut events = Vec::new();
    for number in 0..TPE_TRIALS {
        let Suggestion::Trial(parameters) = sampler.suggest(number) else {
            panic!("a continuous space does not end");
        };
        let results = results(number, rosenbrock(&parameters));
        let created = Event::Created { number, parameters };
        for event in [created].into_iter().chain(results) {
            sampler.observe(&event);
            events.push(event);
        }
    }
    events
}

fn after(kind: SamplerKind, seed: u64, events: &[Event]) -> Sampler {
    let mut sampler = Sampler::new(kind, space(), Goal::Minimize, seed).unwrap();
    events.iter().for_each(|event| sampler.observe(event));
    sampler
}

/// The best value of the trials that this sampler suggests after the first ones, up to trial
/// `until`.
fn best(kind: SamplerKind, seed: u64, until: u32) -> f64 {
    let mut sampler = after(kind, seed, &tpe_trials(seed));
    let mut best = f64::INFINITY;
    for number in TPE_TRIALS..until {
        let Suggestion::Trial(parameters) = sampler.suggest(number) else {
            panic!("a continuous space does not end");
        };
        let value = rosenbrock(&parameters);
        best = best.min(value);
        sampler.observe(&Event::Created { number, parameters });
        results(number, value)
            .iter()
            .for_each(|result| sampler.observe(result));
    }
    best
}

/// TPE alone stays at a value of about 4.
#[test]
fn it_finds_better_values_than_tpe() {
    let median = |kind| {
        let mut found = [1, 2, 3].map(|seed| best(kind, seed, 1_200));
        found.sort_by(f64::total_cmp);
        found[1]
    };
    let auto = median(SamplerKind::Auto);
    let tpe = median(SamplerKind::Tpe);
    assert!(auto < 0.1 * tpe, "{auto} and {tpe}");
}

/// Up to ten trials run at a time, and three results arrive between two creations. The suggestions
/// do not depend on the order of these results, nor on whether the state was saved and loaded.
#[test]
fn the_order_of_results_and_a_restart_change_nothing() {
    let first = tpe_trials(3);
    let mut sampler = after(SamplerKind::Auto, 3, &first);
    let mut reversed = sampler.clone();
    let mut history = first.clone();
    let mut running: Vec<(u32, f64)> = Vec::new();

    for number in TPE_TRIALS..TPE_TRIALS + 400 {
        let suggestion = sampler.suggest(number);
        assert_eq!(reversed.suggest(number), suggestion, "{number}");
        if number % 57 == 0 {
            let bytes = postcard::to_vec(&sampler).unwrap();
            sampler = postcard::from_bytes(&bytes).unwrap();
            assert_eq!(
                sampler.suggest(number),
                suggestion,
                "deserialised at {number}"
            );
            let replayed = after(SamplerKind::Auto, 3, &history);
            assert_eq!(replayed, sampler, "replayed at {number}");
        }

        let Suggestion::Trial(parameters) = suggestion else {
            panic!("a continuous space does not end");
        };

        running.push((number, rosenbrock(&parameters)));
        let created = Event::Created { number, parameters };
        sampler.observe(&created);
        reversed.observe(&created);
        history.push(created);

        if running.len() == 10 {
            let done: Vec<(u32, f64)> = running.drain(..3).collect();
            for (number, value) in &done {
                for result in results(*number, *value) {
                    sampler.observe(&result);
                    history.push(result);
                }
            }
            for (number, value) in done.iter().rev() {
                results(*number, *value)
                    .iter()
                    .for_each(|result| reversed.observe(result));
            }
        }
    }

    assert_eq!(reversed, sampler);
}
