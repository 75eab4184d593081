//! Property tests of all samplers and schedulers, with generated spaces and histories.
#![allow(clippy::unwrap_used)]

mod fronts;
mod requirements;
mod results;
mod schedulers;

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::{
    Assignment, Condition, Ending, Event, Goal, Parameter, Range, Sampler, SamplerKind, Scheduler,
    SchedulerKind, Space, Suggestion, Value,
};

fn any_range() -> impl Strategy<Value = Range> {
    let real = |(a, b): (f64, f64), log| Range::Real {
        min: a.min(b),
        max: a.max(b),
        log,
    };
    let integer = |(a, b): (i64, i64), log| Range::Integer {
        min: a.min(b),
        max: a.max(b),
        log,
    };
    let finite = any::<f64>().prop_filter("finite", |x| x.is_finite());
    let positive = (1e-300..1e300, 1e-300..1e300);
    prop_oneof![
        (finite.clone(), finite).prop_map(move |ends| real(ends, false)),
        positive.prop_map(move |ends| real(ends, true)),
        any::<(i64, i64)>().prop_map(move |ends| integer(ends, false)),
        (1..=i64::MAX, 1..=i64::MAX).prop_map(move |ends| integer(ends, true)),
        small_range(),
    ]
}

/// A range with at most five values.
fn small_range() -> impl Strategy<Value = Range> {
    let texts = |n: i64| (0..n).map(|i| Value::Text(format!("v{i}"))).collect();
    prop_oneof![
        (-3i64..3, 0i64..4).prop_map(|(min, width)| Range::Integer {
            min,
            max: min + width,
            log: false
        }),
        (1i64..4, 0i64..5).prop_map(|(min, width)| Range::Integer {
            min,
            max: min + width,
            log: true
        }),
        (1i64..5).prop_map(move |n| Range::Choice {
            values: texts(n),
            ordered: false
        }),
        vec(0.01f64..100.0, 10).prop_map(move |distances| Range::ChoiceWithDistances {
            values: texts(5),
            distance: arbitrary_distances(&distances),
        }),
        Just(Range::Choice {
            values: vec![Value::Bool(false), Value::Bool(true)],
            ordered: false
        }),
    ]
}

/// Arbitrary distances between five values, which need not fit into a Euclidean space.
fn arbitrary_distances(distances: &[f64]) -> Vec<Vec<f64>> {
    let mut rows = vec![vec![0.0; 5]; 5];
    let pairs = (0..5).flat_map(|i| (0..i).map(move |j| (i, j)));
    for ((i, j), distance) in pairs.zip(distances) {
        rows[i][j] = *distance;
        rows[j][i] = *distance;
    }
    rows
}

/// Up to six parameters. Each has up to two conditions on earlier ones that are not continuous.
fn spaces(range: impl Strategy<Value = Range>) -> impl Strategy<Value = Space> {
    let condition = any::<(Index, [Index; 2])>();
    vec((range, vec(condition, 0..3), any::<u8>()), 0..6).prop_map(|drafts| {
        let mut parameters: Vec<Parameter> = Vec::new();
        for (i, (range, conditions, salt)) in drafts.into_iter().enumerate() {
            let parents: Vec<&Parameter> = parameters
                .iter()
                .filter(|p| !matches!(p.range, Range::Real { .. }))
                .collect();
            let when = conditions
                .iter()
                .filter(|_| !parents.is_empty())
                .map(|(parent, values)| {
                    let parent = parent.get(&parents);
                    let count = parent.range.cardinality().unwrap().min(1 << 40) as usize;
                    let any_of = values
                        .iter()
                        .map(|v| parent.range.nth(v.index(count) as u128));
                    Condition {
                        parameter: parent.name.clone(),
                        any_of: any_of.collect(),
                    }
                });
            let when = when.collect();
            parameters.push(Parameter {
                name: format!("p{salt}.{i}"),
                range,
                when,
            });
        }
        Space::new(parameters).unwrap()
    })
}

/// The next suggestions. Each trial is created before the next one is suggested.
fn suggest_one_by_one(sampler: &mut Sampler, first: u32, count: u32) -> Vec<Suggestion> {
    let mut suggestions = Vec::new();
    for number in first..first + count {
        let suggestion = sampler.suggest(number);
        suggestions.push(suggestion.clone());
        let Suggestion::Trial(parameters) = suggestion else {
            break;
        };
        sampler.observe(&Event::Created { number, parameters });
    }
    suggestions
}

/// A sampler that does not use results.
fn without_results() -> impl Strategy<Value = SamplerKind> {
    prop_oneof![Just(SamplerKind::Random), Just(SamplerKind::Sobol)]
}

/// A sampler that uses results.
fn with_results() -> impl Strategy<Value = SamplerKind> {
    prop_oneof![
        Just(SamplerKind::Auto),
        Just(SamplerKind::Tpe),
        Just(SamplerKind::Gp),
        Just(SamplerKind::Cmaes)
    ]
}

/// A scheduler whose rungs samplers use, or none.
fn any_rungs() -> impl Strategy<Value = Scheduler> {
    let kind = prop_oneof![
        2 => Just(SchedulerKind::None),
        1 => Just(SchedulerKind::Asha { min: 1, max: 4, eta: 2 }),
        1 => Just(SchedulerKind::Hyperband { min: 1, max: 4, eta: 2 }),
        1 => Just(SchedulerKind::Bohb { min: 1, max: 4, eta: 2 }),
        1 => Just(SchedulerKind::Pasha { min: 1, max: 4, eta: 2 }),
        1 => Just(SchedulerKind::Auto { min: 1, max: 4 }),
    ];
    kind.prop_map(|kind| Scheduler::new(kind, Goal::Minimize, 4).unwrap())
}

/// A sampler that uses results, with a scheduler. BOHB works with only one sampler.
fn with_scheduler(
    kind: SamplerKind,
    space: &Space,
    goal: Goal,
    seed: u64,
    scheduler: &Scheduler,
) -> Sampler {
    let kind = match scheduler.kind() {
        SchedulerKind::Bohb { .. } => SamplerKind::Tpe,
        _ => kind,
    };
    let sampler = Sampler::new(kind, space.clone(), goal, seed).unwrap();
    sampler.with_scheduler(scheduler).unwrap()
}

fn any_sampler() -> impl Strategy<Value = SamplerKind> {
    prop_oneof![without_results(), with_results()]
}

fn any_value() -> impl Strategy<Value = f64> {
    prop_oneof![
        3 => -2i32..3, // ties
        1 => Just(i32::MAX),
        1 => Just(i32::MIN),
        1 => Just(i32::MAX - 1),
    ]
    .prop_map(|code| match code {
        i32::MAX => f64::INFINITY,
        i32::MIN => f64::NEG_INFINITY,
        n if n == i32::MAX - 1 => f64::NAN,
        n => f64::from(n),
    })
}

/// An arbitrary event. Its number and units need not fit the other events.
fn any_event() -> impl Strategy<Value = Event> {
    let number = prop_oneof![9 => 0u32..12, 1 => any::<u32>()];
    let at = prop_oneof![9 => 0u64..10, 1 => any::<u64>()];
    let ending = prop_oneof![
        Just(Ending::Completed),
        Just(Ending::Pruned),
        Just(Ending::Failed),
        Just(Ending::Cancelled)
    ];
    prop_oneof![
        1 => (number.clone(), 0i64..9).prop_map(|(number, x)| Event::Created {
            number,
            parameters: Assignment::from([("p0.0".to_owned(), Value::Int(x))]),
        }),
        6 => (number.clone(), at, any_value())
            .prop_map(|(number, at, value)| Event::Observed { number, at, value }),
        2 => (number.clone(), ending).prop_map(|(number, ending)| Event::Ended { number, ending }),
        2 => (number, 0u64..10, any_value(), any::<bool>()).prop_map(|(number, at, value, before)| Event::Violated {
            number,
            at,
            value,
            violation: if value > 0.0 { value } else { 0.5 },
            before,
        }),
    ]
}

/// Suggests `count` trials as in a sweep: each trial is created before the next one is suggested.
fn search(sampler: &mut Sampler, count: u32) -> Vec<Suggestion> {
    let mut suggestions = Vec::new();
    for number in 0..count {
        let suggestion = sampler.suggest(number);
        if let Suggestion::Trial(parameters) = &suggestion {
            sampler.observe(&Event::Created {
                number,
                parameters: parameters.clone(),
            });
        }
        suggestions.push(suggestion);
    }
    suggestions
}

fn points(suggestions: &[Suggestion]) -> Vec<&Assignment> {
    let mut points = Vec::new();
    for suggestion in suggestions {
        if let Suggestion::Trial(point) = suggestion {
            points.push(point);
        }
    }
    points
}

/// The number of different assignments, compared as text because values have no order.
fn distinct(points: &[&Assignment]) -> usize {
    points
        .iter()
        .map(|point| format!("{point:?}"))
        .collect::<BTreeSet<_>>()
        .len()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..Default::default() })]

    #[test]
    fn suggestions_are_points_of_the_space(
        space in spaces(any_range()), kind in any_sampler(), seed: u64, number: u32,
    ) {
        let sampler = Sampler::new(kind, space.clone(), Goal::Minimize, seed).unwrap();
        let Suggestion::Trial(point) = sampler.suggest(number) else {
            return Err(TestCaseError::fail("nothing has been tried yet"));
        };
        prop_assert!(space.contains(&point), "{:?}", point);
    }

    #[test]
    fn suggestions_are_the_same_when_asked_twice_and_after_a_restart(
        space in spaces(any_range()), kind in without_results(), seed: u64, noise in vec(any_event(), 0..8),
    ) {
        let fresh = || Sampler::new(kind, space.clone(), Goal::Maximize, seed).unwrap();
        let mut first = fresh();
        let suggestions = search(&mut first, 12);
        prop_assert_eq!(first.suggest(12), first.suggest(12));

        let mut replayed = fresh();
        for (point, number) in points(&suggestions).into_iter().zip(0..) {
            replayed.observe(&Event::Created { number, parameters: point.clone() });
            for event in noise.iter().filter(|event| !matches!(event, Event::Created { .. })) {
                replayed.observe(event); // results change nothing here
            }
        }
        prop_assert_eq!(&replayed, &first);
        prop_assert_eq!(replayed.suggest(12), first.suggest(12));

        let bytes = postcard::to_vec(&first).unwrap();
        let restored: Sampler = postcard::from_bytes(&bytes).unwrap();
        prop_assert_eq!(restored, first);
    }

    #[test]
    fn each_point_of_a_finite_space_is_suggested_once(
        space in spaces(small_range()), kind in any_sampler(), seed: u64,
    ) {
        let size = space.size().unwrap();
        prop_assume!(size <= 400);
        let mut sampler = Sampler::new(kind, space, Goal::Minimize, seed).unwrap();
        let suggestions = search(&mut sampler, size as u32 + 1);
        let points = points(&suggestions);
        prop_assert_eq!(points.len() as u128, size);
        prop_assert_eq!(distinct(&points) as u128, size);
        let ended = matches!(suggestions.last(), Some(Suggestion::Exhausted { .. }));
        prop_assert!(ended, "{:?}", suggestions.last());
    }

    #[test]
    fn a_grid_suggests_each_point_once(space in spaces(small_range())) {
        let size = space.size().unwrap();
        prop_assume!(size <= 2000);
        let mut grid = Sampler::new(SamplerKind::Grid, space.clone(), Goal::Minimize, 0).unwrap();
        prop_assert_eq!(grid.points(), Some(size));
        let suggestions = search(&mut grid, size as u32 + 1);
        let points = points(&suggestions);
        prop_assert!(points.iter().all(|point| space.contains(point)));
        prop_assert_eq!(distinct(&points) as u128, size);
    }

    #[test]
    fn spaces_are_deserialised_unchanged_and_index_their_points(space in spaces(any_range()), index: Index) {
        let bytes = postcard::to_vec(&space).unwrap();
        prop_assert_eq!(&postcard::from_bytes::<Space>(&bytes).unwrap(), &space);
        let text = serde_json::to_string(&space).unwrap();
        prop_assert_eq!(&serde_json::from_str::<Space>(&text).unwrap(), &space);
        if let Some(size) = space.size().filter(|size| *size < u128::MAX) {
            let rank = index.index(usize::MAX) as u128 % size;
            let point = space.point(rank).unwrap();
            prop_assert!(space.contains(&point));
            prop_assert_eq!(space.index_of(&point), Some(rank));
            prop_assert_eq!(space.point(size), None);
        }
    }
}
