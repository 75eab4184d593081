//! Property tests of samplers that receive results.

use proptest::collection::vec;
use proptest::prelude::*;

use super::{
    any_event, any_range, any_rungs, any_sampler, any_value, distinct, points, search, small_range,
    spaces, suggest_one_by_one, with_results, with_scheduler,
};
use crate::{
    Condition, Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Space, Suggestion,
    Value,
};

/// The results of a trial: the values of its evaluations, and how it ends, if it does.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    values: Vec<f64>,
    ending: Option<Ending>,
    /// From this evaluation on, the trial does not meet a requirement.
    infeasible_from: usize,
    /// The results arrive after this many more trials have been created.
    delay: u32,
}

pub(super) fn outcomes(count: usize) -> impl Strategy<Value = Vec<Outcome>> {
    let ending = prop_oneof![
        4 => Just(Some(Ending::Completed)),
        1 => Just(Some(Ending::Pruned)),
        1 => Just(Some(Ending::Failed)),
        1 => Just(Some(Ending::Cancelled)),
        1 => Just(None),
    ];
    let value = prop_oneof![3 => -5.0..5.0, 1 => any_value()];
    let infeasible_from = prop_oneof![3 => Just(usize::MAX), 1 => 0usize..4];
    let outcome = (vec(value, 0..6), ending, 0u32..4, infeasible_from);
    let outcome = outcome.prop_map(|(values, ending, delay, infeasible_from)| Outcome {
        values,
        ending,
        infeasible_from,
        delay,
    });
    vec(outcome, count)
}

fn events_of(number: u32, outcome: &Outcome) -> Vec<Event> {
    let values = outcome.values.iter().zip(1..);
    let observed = values.map(|(&value, at)| {
        if at > outcome.infeasible_from as u64 {
            Event::Violated {
                number,
                at,
                value,
                violation: at as f64,
                before: at % 2 == 0,
            }
        } else {
            Event::Observed { number, at, value }
        }
    });
    let ended = outcome.ending.map(|ending| Event::Ended { number, ending });
    observed.chain(ended).collect()
}

/// Runs a sweep in which the sampler receives the results of trials. Results that arrive between
/// the same two creations are passed in an order that `reverse` reverses; the events of each trial
/// stay in order. Returns the history and the results.
pub(super) fn search_with_results(
    sampler: &mut Sampler,
    outcomes: &[Outcome],
    reverse: bool,
) -> (Vec<Event>, Vec<Suggestion>) {
    let mut history = Vec::new();
    let mut suggestions = Vec::new();
    for number in 0..outcomes.len() as u32 {
        let suggestion = sampler.suggest(number);
        let Suggestion::Trial(parameters) = suggestion.clone() else {
            suggestions.push(suggestion);
            break;
        };
        suggestions.push(suggestion);
        history.push(Event::Created { number, parameters });
        sampler.observe(&history[history.len() - 1]);
        let mut reporting: Vec<u32> = (0..=number)
            .filter(|n| n + outcomes[*n as usize].delay == number)
            .collect();
        if reverse {
            reporting.reverse();
        }
        for number in reporting {
            for event in events_of(number, &outcomes[number as usize]) {
                sampler.observe(&event);
                history.push(event);
            }
        }
    }
    (history, suggestions)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..Default::default() })]

    #[test]
    fn the_order_of_results_between_two_creations_and_a_restart_change_nothing(
        space in spaces(any_range()), kind in with_results(), seed: u64, outcomes in outcomes(28), maximize: bool,
        scheduler in any_rungs(),
    ) {
        let goal = if maximize { Goal::Maximize } else { Goal::Minimize };
        let fresh = || with_scheduler(kind, &space, goal, seed, &scheduler);
        let mut sampler = fresh();
        let (history, suggestions) = search_with_results(&mut sampler, &outcomes, false);
        prop_assert!(points(&suggestions).iter().all(|point| space.contains(point)));
        let mut reversed = fresh();
        prop_assert_eq!(&search_with_results(&mut reversed, &outcomes, true).1, &suggestions);
        prop_assert_eq!(&reversed, &sampler);

        let next = outcomes.len() as u32;
        let expected = sampler.suggest(next);
        prop_assert_eq!(&sampler.suggest(next), &expected, "asked twice");
        let mut replayed = fresh();
        history.iter().for_each(|event| replayed.observe(event));
        prop_assert_eq!(&replayed.suggest(next), &expected);
        let bytes = postcard::to_vec(&sampler).unwrap();
        let restored: Sampler = postcard::from_bytes(&bytes).unwrap();
        prop_assert_eq!(&restored, &sampler);
        prop_assert_eq!(&restored.suggest(next), &expected);
    }

    #[test]
    fn a_batch_equals_suggestions_one_by_one(
        space in spaces(prop_oneof![any_range(), small_range()]), kind in any_sampler(), seed: u64,
        outcomes in outcomes(14), count in 0u32..6,
    ) {
        let mut sampler = Sampler::new(kind, space, Goal::Minimize, seed).unwrap();
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, false);
        let first = suggestions.len() as u32;
        let batch = sampler.suggest_many(first, count);
        prop_assert_eq!(batch, suggest_one_by_one(&mut sampler, first, count));
    }

    #[test]
    fn any_history_gives_valid_suggestions(
        space in spaces(prop_oneof![any_range(), small_range()]), kind in any_sampler(), seed: u64,
        events in vec(any_event(), 0..80), number: u32, scheduler in any_rungs(),
    ) {
        let mut sampler = with_scheduler(kind, &space, Goal::Maximize, seed, &scheduler);
        search(&mut sampler, 10);
        events.iter().for_each(|event| sampler.observe(event));
        if let Suggestion::Trial(point) = sampler.suggest(number) {
            prop_assert!(space.contains(&point), "{:?}", point);
        }
        let bytes = postcard::to_vec(&sampler).unwrap();
        prop_assert_eq!(&postcard::from_bytes::<Sampler>(&bytes).unwrap(), &sampler);
    }

    #[test]
    fn a_finite_space_is_searched_to_its_end_whatever_the_results(
        space in spaces(small_range()), kind in with_results(), seed: u64, outcomes in outcomes(81), constant: bool,
        scheduler in any_rungs(),
    ) {
        let size = space.size().unwrap();
        prop_assume!(size <= 80);
        let mut outcomes = outcomes;
        if constant {
            outcomes.iter_mut().for_each(|o| *o = Outcome { values: vec![1.5], ending: Some(Ending::Completed), infeasible_from: usize::MAX, delay: 0 });
        }
        let mut sampler = with_scheduler(kind, &space, Goal::Minimize, seed, &scheduler);
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, false);
        let points = points(&suggestions);
        prop_assert_eq!(points.len() as u128, size);
        prop_assert_eq!(distinct(&points) as u128, size);
        let ended = matches!(suggestions.last(), Some(Suggestion::Exhausted { .. }));
        prop_assert!(ended, "{:?}", suggestions.last());
    }
}

/// Points whose continuous parameter is inactive can be distinguished: each is tried once, then
/// only the branch that has more points.
#[test]
fn points_without_an_active_continuous_parameter_do_not_repeat() {
    let flag = |name: &str| Parameter {
        name: name.to_owned(),
        range: Range::Integer {
            min: 0,
            max: 2,
            log: false,
        },
        when: vec![],
    };

    let real = Parameter {
        name: "x".to_owned(),
        range: Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        },
        when: vec![Condition {
            parameter: "a".to_owned(),
            any_of: vec![Value::Int(0)],
        }],
    };
    let space = Space::new(vec![flag("a"), flag("b"), real]).unwrap();
    assert_eq!(space.size(), None);

    for kind in [
        SamplerKind::Random,
        SamplerKind::Sobol,
        SamplerKind::Tpe,
        SamplerKind::Gp,
        SamplerKind::Cmaes,
        SamplerKind::Auto,
    ] {
        let mut sampler = Sampler::new(kind, space.clone(), Goal::Minimize, 3).unwrap();
        let outcome = |number| Outcome {
            values: vec![f64::from(number)],
            ending: Some(Ending::Completed),
            infeasible_from: usize::MAX,
            delay: 0,
        };
        let outcomes: Vec<Outcome> = (0..60).map(outcome).collect();
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, false);
        let points = points(&suggestions);
        assert_eq!(points.len(), 60);
        assert_eq!(distinct(&points), 60, "{kind:?}");
    }
}

/// A hundred thousand trials, a thousand of them running: memory grows by a fixed amount per trial.
#[test]
fn a_long_history_has_bounded_memory() {
    const TRIALS: u32 = 100_000;
    const RUNNING: u32 = 1_000;
    let real = |i| Parameter {
        name: format!("p{i}"),
        range: Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        },
        when: vec![],
    };
    let space = Space::new((0..10).map(real).collect()).unwrap();
    let draws = Sampler::new(SamplerKind::Random, space.clone(), Goal::Minimize, 5).unwrap();

    for kind in [
        SamplerKind::Tpe,
        SamplerKind::Gp,
        SamplerKind::Cmaes,
        SamplerKind::Auto,
    ] {
        let mut sampler = Sampler::new(kind, space.clone(), Goal::Minimize, 5).unwrap();
        for number in 0..TRIALS {
            let Suggestion::Trial(parameters) = draws.suggest(number) else {
                panic!("a continuous space does not end");
            };
            let value = parameters.values().filter_map(Value::as_f64).sum();
            sampler.observe(&Event::Created { number, parameters });
            if number < TRIALS - RUNNING {
                for at in 1..4 {
                    sampler.observe(&Event::Observed { number, at, value });
                }
                let ending = Ending::Completed;
                sampler.observe(&Event::Ended { number, ending });
            }
        }
        let bytes = postcard::to_vec(&sampler).unwrap().len();
        let per_trial = bytes as f64 / f64::from(TRIALS);
        assert!(per_trial < 130.0, "{kind:?}: {per_trial} bytes a trial");
        assert_eq!(sampler.suggest_many(TRIALS, 3).len(), 3);
    }
}
