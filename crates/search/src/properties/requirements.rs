//! Property tests of searches with requirements and start points.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::results::{outcomes, search_with_results};
use super::{any_range, any_sampler, distinct, points, search, small_range, spaces};
use crate::{
    Assignment, Event, Goal, Parameter, PriorTrial, Range, Requirement, Requirements, Sampler,
    SamplerError, SamplerKind, Space, StartError, Suggestion, Value, complete_start,
};

fn require(texts: &[&str]) -> Requirements {
    let all = texts.iter().map(|text| Requirement::parse(text).unwrap());
    Requirements::new(all.collect())
}

/// Requirements that compare numeric parameters, so that they refuse some points of most spaces.
fn requirements(space: &Space, picks: &[(Index, Index, bool)]) -> Requirements {
    let is_number = |p: &&Parameter| p.range.values().is_none();
    let numbers: Vec<&Parameter> = space.parameters().iter().filter(is_number).collect();
    if numbers.is_empty() {
        return Requirements::default();
    }
    let one = |(a, b, less): &(Index, Index, bool)| {
        let a = &a.get(&numbers).name;
        let b = &b.get(&numbers).name;
        let order = if *less { "<=" } else { ">" };
        Requirement::parse(&format!("`{a}` - 1 {order} `{b}`")).unwrap()
    };
    Requirements::new(picks.iter().map(one).collect())
}

fn picks() -> impl Strategy<Value = Vec<(Index, Index, bool)>> {
    vec(any::<(Index, Index, bool)>(), 0..3)
}

fn any_sampler_or_grid() -> impl Strategy<Value = SamplerKind> {
    prop_oneof![4 => any_sampler(), 1 => Just(SamplerKind::Grid)]
}

/// A sampler with requirements. `None` if nothing is allowed, or if the sampler does not support
/// the space.
fn sampler_with_requirements(
    kind: SamplerKind,
    space: &Space,
    require: &Requirements,
    seed: u64,
) -> Option<Sampler> {
    let sampler = Sampler::new(kind, space.clone(), Goal::Minimize, seed).ok()?;
    sampler.requiring(require.clone()).ok()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..Default::default() })]

    #[test]
    fn suggestions_meet_the_requirements_and_a_restart_changes_nothing(
        space in spaces(prop_oneof![any_range(), small_range()]), kind in any_sampler_or_grid(), seed: u64, picks in picks(),
        outcomes in outcomes(24), given in vec((any::<Index>(), any::<u64>()), 0..3),
    ) {
        let require = requirements(&space, &picks);
        let Some(sampler) = sampler_with_requirements(kind, &space, &require, seed) else { return Ok(()) };
        let part = |(index, salt): &(Index, u64)| {
            let point = space.point_at(&Assignment::new(), |i| salt.wrapping_mul(2 * i as u64 + 1));
            let keep = index.index(point.len() + 1);
            point.into_iter().take(keep).collect::<Assignment>()
        };
        let given: Vec<Assignment> = given.iter().map(part).collect();
        let start = complete_start(&space, &require, seed, &given).unwrap_or_default();
        let prior: Vec<PriorTrial> = results_of_other_search(30, 0.5).into_iter().map(|trial| PriorTrial {
            parameters: space.point_at(&Assignment::new(), |i| (trial.rank * 1e18) as u64 ^ i as u64),
            ..trial
        }).take(if seed % 2 == 0 { 30 } else { 0 }).collect();
        let fresh = sampler.starting(start.clone()).learning_from(&[prior]);
        let mut sampler = fresh.clone();
        let (history, suggestions) = search_with_results(&mut sampler, &outcomes, false);
        let found = points(&suggestions);
        for point in &found {
            prop_assert!(space.contains(point) && require.allow(point), "{:?}", point);
        }
        let first: Vec<&Assignment> = start.iter().take(found.len()).collect();
        prop_assert_eq!(&found[..first.len()], &first[..]);

        let next = suggestions.len() as u32;
        let expected = sampler.suggest_many(next, 3);
        let mut replayed = fresh;
        history.iter().for_each(|event| replayed.observe(event));
        prop_assert_eq!(&replayed.suggest_many(next, 3), &expected);
        let bytes = postcard::to_vec(&sampler).unwrap();
        let restored: Sampler = postcard::from_bytes(&bytes).unwrap();
        prop_assert_eq!(&restored.suggest_many(next, 3), &expected);
    }

    #[test]
    fn each_allowed_point_of_a_finite_space_is_suggested_once(
        space in spaces(small_range()), kind in any_sampler_or_grid(), seed: u64, picks in picks(), first: Index,
    ) {
        let size = space.size().unwrap();
        prop_assume!(size <= 400);
        let require = requirements(&space, &picks);
        let allowed: Vec<Assignment> = (0..size).filter_map(|rank| space.point(rank)).filter(|point| require.allow(point)).collect();
        let made = Sampler::new(kind, space.clone(), Goal::Minimize, seed).unwrap();
        let made = made.requiring(require.clone());
        if allowed.is_empty() {
            prop_assert_eq!(made.unwrap_err(), SamplerError::NoAllowedPoint { points: size });
            return Ok(());
        }
        let made = made.unwrap();
        prop_assert_eq!(made.points(), Some(allowed.len() as u128));
        let start = vec![first.get(&allowed).clone()];
        let mut sampler = made.starting(start.clone());
        let suggestions = search(&mut sampler, allowed.len() as u32 + 1);
        let points = points(&suggestions);
        prop_assert_eq!(points.len(), allowed.len());
        prop_assert_eq!(distinct(&points), allowed.len());
        prop_assert_eq!(points[0], &start[0]);
        let ended = matches!(suggestions.last(), Some(Suggestion::Exhausted { .. }));
        prop_assert!(ended, "{:?}", suggestions.last());
    }
}

fn real(name: &str) -> Parameter {
    Parameter {
        name: name.to_owned(),
        range: Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        },
        when: vec![],
    }
}

/// A space without allowed points is refused. If almost nothing is allowed, the search ends with a
/// reason.
#[test]
fn allowed_points_are_found_even_if_they_are_rare() {
    let space = Space::new(vec![real("a"), real("b")]).unwrap();
    let kinds = [
        SamplerKind::Random,
        SamplerKind::Sobol,
        SamplerKind::Tpe,
        SamplerKind::Gp,
        SamplerKind::Cmaes,
        SamplerKind::Auto,
    ];
    for kind in kinds {
        let made = Sampler::new(kind, space.clone(), Goal::Minimize, 1).unwrap();
        let refused = made.clone().requiring(require(&["a + b > 2"])).unwrap_err();
        assert_eq!(refused, SamplerError::NoAllowedPointFound { draws: 10_000 });
        // The allowed points are 0.2 % of the space. Each suggestion must find one.
        let requirements = require(&["a + b < 0.0633"]);
        let mut sampler = made.requiring(requirements.clone()).unwrap();
        for number in 0..40 {
            let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                panic!("{kind:?} {number}");
            };
            assert!(requirements.allow(&parameters));
            let value = parameters.values().filter_map(Value::as_f64).sum();
            sampler.observe(&Event::Created { number, parameters });
            sampler.observe(&Event::Observed {
                number,
                at: 1,
                value,
            });
            let ending = crate::Ending::Completed;
            sampler.observe(&Event::Ended { number, ending });
        }
    }
}

/// A finite space that is too large to be listed can be searched, but a grid of it is refused.
#[test]
fn large_finite_spaces_can_be_searched_but_not_as_a_grid() {
    let integer = |name: &str| Parameter {
        range: Range::Integer {
            min: 1,
            max: 1_000,
            log: false,
        },
        ..real(name)
    };
    let space = Space::new(vec![integer("a"), integer("b")]).unwrap();
    let requirements = require(&["a % 32 == 0", "a <= b"]);
    let of = |kind| {
        let made = Sampler::new(kind, space.clone(), Goal::Minimize, 1).unwrap();
        made.requiring(requirements.clone())
    };
    let size = 1_000_000;
    let max = 1 << 18;
    let refused = of(SamplerKind::Grid).unwrap_err();
    assert_eq!(refused, SamplerError::ConstrainedGridTooLarge { size, max });
    for kind in [SamplerKind::Random, SamplerKind::Sobol, SamplerKind::Tpe] {
        let mut sampler = of(kind).unwrap();
        let suggestions = search(&mut sampler, 60);
        let points = points(&suggestions);
        assert_eq!(distinct(&points), 60);
        assert!(
            points.iter().all(|point| requirements.allow(point)),
            "{kind:?}"
        );
    }
}

#[track_caller]
fn check_start(given: &[&[(&str, f64)]], texts: &[&str], expected: Result<usize, (usize, &str)>) {
    let kind = Parameter {
        range: Range::Choice {
            values: vec![Value::Int(1), Value::Int(2)],
            ordered: false,
        },
        ..real("kind")
    };

    let child = Parameter {
        when: vec![crate::Condition {
            parameter: "kind".to_owned(),
            any_of: vec![Value::Int(2)],
        }],
        ..real("child")
    };
    let space = Space::new(vec![real("a"), kind, child]).unwrap();

    let point = |pairs: &&[(&str, f64)]| {
        let pairs = pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Value::Real(*value)));
        pairs.collect::<Assignment>()
    };
    let given: Vec<Assignment> = given.iter().map(point).collect();
    let require = require(texts);
    let found = complete_start(&space, &require, 1, &given);
    for (completed, given) in found.iter().flatten().zip(&given) {
        assert!(
            space.contains(completed) && require.allow(completed),
            "{completed:?}"
        );
        assert!(
            given
                .iter()
                .all(|(name, value)| completed[name].is_same(value))
        );
    }

    let found = found
        .map(|points| points.len())
        .map_err(|(index, error): (usize, StartError)| (index, error.to_string()));
    assert_eq!(
        found,
        expected.map_err(|(index, text)| (index, text.to_owned()))
    );
}

#[test]
fn start_points_are_completed_or_refused() {
    check_start(&[&[], &[], &[("a", 0.5)], &[("child", 0.25)]], &[], Ok(4));
    check_start(&[&[("a", 0.5)]], &["kind == 2 and child > 0.9"], Ok(1));
    check_start(
        &[&[("b", 0.5)]],
        &[],
        Err((0, "b is not a parameter of this search")),
    );
    check_start(
        &[&[], &[("a", 1.5)]],
        &[],
        Err((1, "a: 1.5 is outside its range")),
    );

    check_start(
        &[&[("kind", 1.0), ("child", 0.5)]],
        &[],
        Err((
            0,
            "child is used only if kind is 2, and this configuration has 1.0",
        )),
    );
    let complete: &[(&str, f64)] = &[("a", 0.5), ("kind", 1.0)];
    check_start(
        &[complete, complete],
        &[],
        Err((1, "repeats the configuration at 0")),
    );

    check_start(
        &[complete],
        &["a < 0.5"],
        Err((0, "violates search.require: a < 0.5")),
    );
    check_start(
        &[&[("kind", 2.0)]],
        &["kind == 1"],
        Err((
            0,
            "none of 10000 random completions meets search.require; give values for more parameters",
        )),
    );
}

#[test]
fn more_start_points_than_configurations_are_refused() {
    let kind = Parameter {
        range: small_choice(&[1, 2]),
        ..real("kind")
    };
    let space = Space::new(vec![kind]).unwrap();
    let given = vec![Assignment::new(); 3];
    let found = complete_start(&space, &Requirements::default(), 1, &given);
    let is_repeated = matches!(found, Err((2, StartError::Twice { .. })));
    assert!(is_repeated, "{found:?}");
}

#[test]
fn a_parent_gets_a_value_that_suits_all_given_parameters() {
    let kind = Parameter {
        range: small_choice(&[1, 2, 3]),
        ..real("kind")
    };
    let child = |name: &str, values: &[i64]| Parameter {
        when: vec![crate::Condition {
            parameter: "kind".to_owned(),
            any_of: values.iter().copied().map(Value::Int).collect(),
        }],
        ..real(name)
    };
    let space = Space::new(vec![kind, child("a", &[1, 3]), child("b", &[2, 3])]).unwrap();
    let given = ["a", "b"].map(|name| (name.to_owned(), Value::Real(0.5)));
    let found = complete_start(&space, &Requirements::default(), 1, &[given.into()]).unwrap();
    assert_eq!(found[0]["kind"], Value::Int(3));
}

fn small_choice(values: &[i64]) -> Range {
    Range::Choice {
        values: values.iter().copied().map(Value::Int).collect(),
        ordered: false,
    }
}

/// Trials of other searches: a bowl over two numbers. Only the order of the values matters.
fn results_of_other_search(count: u32, shift: f64) -> Vec<PriorTrial> {
    let draws = Sampler::new(SamplerKind::Random, plane(), Goal::Minimize, 9).unwrap();
    let mut results: Vec<(f64, Assignment)> = (0..count)
        .filter_map(|number| match draws.suggest(number) {
            Suggestion::Trial(point) => Some((bowl(&point, shift), point)),
            Suggestion::Exhausted { .. } => None,
        })
        .collect();
    results.sort_by(|a, b| a.0.total_cmp(&b.0));
    let last = f64::from(count - 1);
    let ranked = (0..count).zip(results);
    ranked
        .map(|(rank, (_, parameters))| PriorTrial {
            parameters,
            rank: f64::from(rank) / last,
        })
        .collect()
}

fn plane() -> Space {
    Space::new(vec![real("a"), real("b")]).unwrap()
}

fn bowl(point: &Assignment, centre: f64) -> f64 {
    let squares = point
        .values()
        .filter_map(Value::as_f64)
        .map(|x| (x - centre) * (x - centre));
    squares.sum()
}

/// The mean over seeds of the best value among the first trials.
fn best_of_first(kind: SamplerKind, prior: &[PriorTrial], trials: u32) -> f64 {
    let best = |seed: u64| {
        let made = Sampler::new(kind, plane(), Goal::Minimize, seed).unwrap();
        let mut sampler = made.learning_from(&[prior.to_vec()]);
        let mut best = f64::INFINITY;
        for number in 0..trials {
            let Suggestion::Trial(parameters) = sampler.suggest(number) else {
                break;
            };
            let value = bowl(&parameters, 0.8);
            best = best.min(value);
            sampler.observe(&Event::Created { number, parameters });
            sampler.observe(&Event::Observed {
                number,
                at: 1,
                value,
            });
            let ending = crate::Ending::Completed;
            sampler.observe(&Event::Ended { number, ending });
        }
        best
    };
    (0..12).map(best).sum::<f64>() / 12.0
}

/// Results of the same search make the first trials better. Results of an unrelated one are soon
/// ignored.
#[test]
fn results_of_similar_searches_help_and_misleading_ones_are_soon_ignored() {
    for kind in [SamplerKind::Tpe, SamplerKind::Auto] {
        let alone = best_of_first(kind, &[], 8);
        let with_prior = best_of_first(kind, &results_of_other_search(80, 0.8), 8);
        assert!(with_prior < alone, "{kind:?}: {with_prior} and {alone}");
        let with_misleading_prior = best_of_first(kind, &results_of_other_search(80, 0.1), 60);
        assert!(
            with_misleading_prior < 0.02,
            "{kind:?}: {with_misleading_prior}"
        );
    }
}
