//! Property tests of fronts, hypervolumes, and searches with several objectives.

use proptest::collection::vec;
use proptest::prelude::*;

use super::{
    any_range, any_value, distinct, points, search, small_range, spaces, suggest_one_by_one,
};
use crate::{
    Assignment, Ending, Event, Goal, Parameter, Range, Requirement, Requirements, Sampler,
    SamplerKind, Space, Suggestion, Value, front, hypervolume,
};

fn goals(objectives: usize) -> impl Strategy<Value = Vec<Goal>> {
    let goal = prop_oneof![Just(Goal::Minimize), Just(Goal::Maximize)];
    vec(goal, objectives)
}

/// Goals, and points with as many values. A few values are NaN.
fn goals_and_values(count: usize) -> impl Strategy<Value = (Vec<Goal>, Vec<Vec<f64>>)> {
    (1usize..=3).prop_flat_map(move |objectives| {
        let value = prop_oneof![4 => (0i32..5).prop_map(f64::from), 1 => any_value()];
        (goals(objectives), vec(vec(value, objectives), 0..count))
    })
}

fn dominates(goals: &[Goal], a: &[f64], b: &[f64]) -> bool {
    let pairs = || goals.iter().zip(a.iter().zip(b));
    pairs().all(|(goal, (a, b))| !goal.better(*b, *a))
        && pairs().any(|(goal, (a, b))| goal.better(*a, *b))
}

fn with_results() -> impl Strategy<Value = SamplerKind> {
    prop_oneof![
        Just(SamplerKind::Auto),
        Just(SamplerKind::Tpe),
        Just(SamplerKind::Gp),
        Just(SamplerKind::Nsga2)
    ]
}

fn any_sampler() -> impl Strategy<Value = SamplerKind> {
    prop_oneof![
        4 => with_results(),
        1 => Just(SamplerKind::Sobol),
        1 => Just(SamplerKind::Random),
    ]
}

/// The results of a trial: the values of its evaluations, and how it ends, if it does.
#[derive(Clone, Debug)]
struct Outcome {
    vectors: Vec<Vec<f64>>,
    ending: Option<Ending>,
    /// From this evaluation on, the trial does not meet a requirement.
    infeasible_from: usize,
    /// The results arrive after this many more trials have been created.
    delay: u32,
}

fn outcomes(count: usize) -> impl Strategy<Value = Vec<Outcome>> {
    let ending = prop_oneof![
        5 => Just(Some(Ending::Completed)),
        1 => Just(Some(Ending::Failed)),
        1 => Just(Some(Ending::Cancelled)),
        1 => Just(None),
    ];
    let value = || prop_oneof![4 => -5.0..5.0, 1 => any_value()];
    // Two or three values. If the search has another number of objectives, they are invalid.
    let vector = prop_oneof![8 => vec(value(), 3), 1 => vec(value(), 0..5)];
    let infeasible_from = prop_oneof![4 => Just(usize::MAX), 1 => 0usize..3];
    let outcome = (vec(vector, 0..3), ending, 0u32..4, infeasible_from);
    let outcome = outcome.prop_map(|(vectors, ending, delay, infeasible_from)| Outcome {
        vectors,
        ending,
        infeasible_from,
        delay,
    });
    vec(outcome, count)
}

fn events_of(number: u32, outcome: &Outcome, objectives: usize) -> Vec<Event> {
    let vectors = outcome.vectors.iter().zip(1..);
    let suggestions = vectors.flat_map(|(vector, at)| {
        let mut values = vector.clone();
        if values.len() == 3 {
            values.truncate(objectives);
        }
        let value = values.first().copied().unwrap_or(0.0);
        let first = Event::Observed { number, at, value };
        let vector = if at > outcome.infeasible_from as u64 {
            Event::Violated {
                number,
                at,
                value,
                violation: at as f64,
                before: at % 2 == 0,
            }
        } else {
            Event::ObservedAll { number, at, values }
        };
        [first, vector]
    });
    let ended = outcome.ending.map(|ending| Event::Ended { number, ending });
    suggestions.chain(ended).collect()
}

fn negated(event: &Event) -> Event {
    match event.clone() {
        Event::ObservedAll { number, at, values } => Event::ObservedAll {
            number,
            at,
            values: values.iter().map(|value| -value).collect(),
        },
        other => other,
    }
}

/// Same as `results::search_with_results`, with several objectives.
fn search_with_results(
    sampler: &mut Sampler,
    outcomes: &[Outcome],
    objectives: usize,
    reverse: bool,
    transform: impl Fn(&Event) -> Event,
) -> (Vec<Event>, Vec<Suggestion>) {
    let mut history = Vec::new();
    let mut suggestions = Vec::new();
    for number in 0..outcomes.len() as u32 {
        let suggestion = sampler.suggest(number);
        suggestions.push(suggestion.clone());
        let Suggestion::Trial(parameters) = suggestion else {
            break;
        };
        history.push(Event::Created { number, parameters });
        sampler.observe(&history[history.len() - 1]);
        let mut reporting: Vec<u32> = (0..=number)
            .filter(|n| n + outcomes[*n as usize].delay == number)
            .collect();
        if reverse {
            reporting.reverse();
        }
        for number in reporting {
            for event in events_of(number, &outcomes[number as usize], objectives) {
                let event = transform(&event);
                sampler.observe(&event);
                history.push(event);
            }
        }
    }
    (history, suggestions)
}

fn sampler_with_objectives(kind: SamplerKind, space: &Space, goals: &[Goal], seed: u64) -> Sampler {
    let sampler = Sampler::new(kind, space.clone(), goals[0], seed).unwrap();
    sampler.with_objectives(goals).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_front_equals_that_of_pairwise_comparisons((goals, values) in goals_and_values(24)) {
        let values: Vec<&[f64]> = values.iter().map(|point| &point[..]).collect();
        let has_no_nan = |i: &usize| values[*i].iter().all(|x| !x.is_nan());
        let without_nan: Vec<usize> = (0..values.len()).filter(has_no_nan).collect();
        let is_best = |i: &usize| !without_nan.iter().any(|j| dominates(&goals, values[*j], values[*i]));
        let expected: Vec<usize> = without_nan.iter().copied().filter(is_best).collect();
        prop_assert_eq!(front(&goals, &values), expected);
    }

    #[test]
    fn a_hypervolume_equals_that_of_inclusion_and_exclusion((goals, values) in goals_and_values(9), corner in vec(0i32..6, 3)) {
        let reference: Vec<f64> = corner.iter().take(goals.len()).map(|x| f64::from(*x)).collect();
        let values: Vec<&[f64]> = values.iter().map(|point| &point[..]).collect();
        let finite: Vec<&[f64]> = values.iter().filter(|point| point.iter().all(|x| x.is_finite())).copied().collect();
        let mut expected = 0.0;
        for set in 1u32..1 << finite.len() {
            let members = || (0..finite.len()).filter(|i| set >> i & 1 == 1);
            let mut common = 1.0;
            for (d, goal) in goals.iter().enumerate() {
                // The volume that all members of the set dominate begins at their worst value.
                let worst = members().map(|i| finite[i][d]).reduce(|a, b| if goal.better(a, b) { b } else { a }).unwrap();
                let length = if goal.better(worst, reference[d]) { (reference[d] - worst).abs() } else { 0.0 };
                common *= length;
            }
            expected += if set.count_ones() % 2 == 1 { common } else { -common };
        }
        let found = hypervolume(&goals, &values, &reference);
        prop_assert!((found - expected).abs() < 1e-9 * expected.abs().max(1.0), "{found} {expected}");
        let on_front: Vec<&[f64]> = front(&goals, &finite).into_iter().map(|i| finite[i]).collect();
        let of_front = hypervolume(&goals, &on_front, &reference);
        prop_assert!((found - of_front).abs() < 1e-9 * found.max(1.0), "{found} {of_front}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..Default::default() })]

    #[test]
    fn the_order_of_results_and_a_restart_change_nothing_with_several_objectives(
        space in spaces(any_range()), kind in with_results(), seed: u64, outcomes in outcomes(30),
        goals in prop_oneof![goals(2), goals(3)],
    ) {
        let objectives = goals.len();
        let same = |event: &Event| event.clone();
        let fresh = || sampler_with_objectives(kind, &space, &goals, seed);
        let mut sampler = fresh();
        let (history, suggestions) = search_with_results(&mut sampler, &outcomes, objectives, false, same);
        prop_assert!(points(&suggestions).iter().all(|point| space.contains(point)));
        let mut reversed = fresh();
        prop_assert_eq!(&search_with_results(&mut reversed, &outcomes, objectives, true, same).1, &suggestions);
        prop_assert_eq!(&reversed, &sampler);

        let next = outcomes.len() as u32;
        let expected = sampler.suggest_many(next, 3);
        prop_assert_eq!(&sampler.suggest_many(next, 3), &expected, "asked twice");
        let mut replayed = fresh();
        history.iter().for_each(|event| replayed.observe(event));
        prop_assert_eq!(&replayed.suggest_many(next, 3), &expected);
        let bytes = postcard::to_vec(&sampler).unwrap();
        let restored: Sampler = postcard::from_bytes(&bytes).unwrap();
        prop_assert_eq!(&restored, &sampler);
        prop_assert_eq!(&restored.suggest_many(next, 3), &expected);
    }

    #[test]
    fn maximising_equals_minimising_the_negatives(
        space in spaces(any_range()), kind in with_results(), seed: u64, outcomes in outcomes(20), goals in goals(2),
    ) {
        let mut sampler = sampler_with_objectives(kind, &space, &goals, seed);
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, 2, false, Event::clone);
        let opposite: Vec<Goal> = goals.iter().map(|goal| match goal {
            Goal::Minimize => Goal::Maximize,
            Goal::Maximize => Goal::Minimize,
        }).collect();
        let mut mirror = sampler_with_objectives(kind, &space, &opposite, seed);
        prop_assert_eq!(search_with_results(&mut mirror, &outcomes, 2, false, negated).1, suggestions);
    }

    #[test]
    fn a_batch_equals_suggestions_one_by_one_with_several_objectives(
        space in spaces(prop_oneof![any_range(), small_range()]), kind in any_sampler(), seed: u64,
        outcomes in outcomes(16), count in 0u32..5, goals in goals(2),
    ) {
        let mut sampler = sampler_with_objectives(kind, &space, &goals, seed);
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, 2, false, Event::clone);
        let first = suggestions.len() as u32;
        let batch = sampler.suggest_many(first, count);
        prop_assert_eq!(batch, suggest_one_by_one(&mut sampler, first, count));
    }

    #[test]
    fn a_finite_space_is_searched_to_its_end_with_several_objectives(
        space in spaces(small_range()), kind in with_results(), seed: u64, outcomes in outcomes(81), constant: bool,
        goals in prop_oneof![goals(2), goals(3)],
    ) {
        let size = space.size().unwrap();
        prop_assume!(size <= 80);
        let mut outcomes = outcomes;
        if constant {
            outcomes.iter_mut().for_each(|o| *o = Outcome {
                vectors: vec![vec![1.5; 3]],
                ending: Some(Ending::Completed),
                infeasible_from: usize::MAX,
                delay: 0,
            });
        }
        let mut sampler = sampler_with_objectives(kind, &space, &goals, seed);
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, goals.len(), false, Event::clone);
        let points = points(&suggestions);
        prop_assert_eq!(points.len() as u128, size);
        prop_assert_eq!(distinct(&points) as u128, size);
        let ended = matches!(suggestions.last(), Some(Suggestion::Exhausted { .. }));
        prop_assert!(ended, "{:?}", suggestions.last());
    }

    #[test]
    fn any_history_gives_valid_suggestions_with_several_objectives(
        space in spaces(prop_oneof![any_range(), small_range()]), kind in any_sampler(), seed: u64,
        events in vec((0u32..14, super::any_event(), vec(any_value(), 0..4)), 0..80), goals in goals(2), number: u32,
    ) {
        let mut sampler = sampler_with_objectives(kind, &space, &goals, seed);
        search(&mut sampler, 12);
        for (number, event, values) in events {
            sampler.observe(&event);
            sampler.observe(&Event::ObservedAll { number, at: u64::from(number), values });
        }
        if let Suggestion::Trial(point) = sampler.suggest(number) {
            prop_assert!(space.contains(&point), "{:?}", point);
        }
        let bytes = postcard::to_vec(&sampler).unwrap();
        prop_assert_eq!(&postcard::from_bytes::<Sampler>(&bytes).unwrap(), &sampler);
    }

    #[test]
    fn requirements_hold_with_several_objectives(
        kind in any_sampler(), seed: u64, outcomes in outcomes(24), goals in goals(2), finite: bool,
    ) {
        let parameter = |name: &str| Parameter {
            name: name.to_owned(),
            range: if finite {
                Range::Integer { min: 0, max: 7, log: false }
            } else {
                Range::Real { min: 0.0, max: 7.0, log: false }
            },
            when: vec![],
        };
        let space = Space::new(vec![parameter("a"), parameter("b")]).unwrap();
        let require = Requirements::new(vec![Requirement::parse("a * b <= 6").unwrap()]);
        let mut sampler = sampler_with_objectives(kind, &space, &goals, seed).requiring(require).unwrap();
        let (_, suggestions) = search_with_results(&mut sampler, &outcomes, 2, false, Event::clone);
        prop_assert!(points(&suggestions).iter().all(|point| sampler.allows(point)));
        prop_assert!(!finite || distinct(&points(&suggestions)) == points(&suggestions).len());
    }
}

/// A hundred thousand trials, a thousand of them running: memory grows by a fixed amount per trial,
/// and a long front is not a problem.
#[test]
fn a_long_history_of_several_objectives_has_bounded_memory() {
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

    let goals = [Goal::Minimize, Goal::Maximize];
    let draws = Sampler::new(SamplerKind::Random, space.clone(), Goal::Minimize, 5).unwrap();
    let mut sampler = sampler_with_objectives(SamplerKind::Nsga2, &space, &goals, 5);
    for number in 0..TRIALS {
        let Suggestion::Trial(parameters) = draws.suggest(number) else {
            panic!("a continuous space does not end");
        };
        let values: Vec<f64> = parameters.values().filter_map(Value::as_f64).collect();
        // About one trial in a thousand is on the front.
        let values = vec![values[0], values[0] - 0.01 * values[1]];
        sampler.observe(&Event::Created { number, parameters });
        if number < TRIALS - RUNNING {
            let at = 1;
            let ending = Ending::Completed;
            sampler.observe(&Event::ObservedAll { number, at, values });
            sampler.observe(&Event::Ended { number, ending });
        }
    }

    let bytes = postcard::to_vec(&sampler).unwrap().len();
    let per_trial = bytes as f64 / f64::from(TRIALS);
    assert!(per_trial < 160.0, "{per_trial} bytes a trial");
    let suggestions = sampler.suggest_many(TRIALS, 3);
    let points: Vec<&Assignment> = points(&suggestions);
    assert_eq!(distinct(&points), 3);
}
