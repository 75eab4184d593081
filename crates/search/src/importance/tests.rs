#![allow(clippy::unwrap_used)]

use super::*;
use crate::{Condition, Ending, Event, Parameter, Sampler, SamplerKind, Suggestion, Value};

fn parameter(name: &str, range: Range) -> Parameter {
    Parameter {
        name: name.to_owned(),
        range,
        when: vec![],
    }
}

fn real(name: &str) -> Parameter {
    let min = 0.0;
    let max = 1.0;
    let log = false;
    parameter(name, Range::Real { min, max, log })
}

fn choice(name: &str, values: &[&str]) -> Parameter {
    let values = values.iter().map(|v| Value::Text((*v).to_owned()));
    parameter(
        name,
        Range::Choice {
            values: values.collect(),
            ordered: false,
        },
    )
}

fn number(point: &Assignment, name: &str) -> f64 {
    point.get(name).and_then(Value::as_f64).unwrap_or(0.0)
}

/// Uniformly random trials with their values.
fn trials(space: &Space, count: u32, value: impl Fn(&Assignment) -> f64) -> Vec<(Assignment, f64)> {
    let sampler = Sampler::new(SamplerKind::Random, space.clone(), Goal::Minimize, 11).unwrap();
    let drawn = (0..count).map(|number| match sampler.suggest(number) {
        Suggestion::Trial(point) => point,
        Suggestion::Exhausted { reason } => panic!("{reason}"),
    });
    drawn.map(|point| (point.clone(), value(&point))).collect()
}

/// Checks that the importance of each parameter differs from the expected one by at most
/// `tolerance`.
#[track_caller]
fn check(
    parameters: Vec<Parameter>,
    count: u32,
    value: impl Fn(&Assignment) -> f64,
    expected: &[(&str, f64)],
    tolerance: f64,
) -> Importances {
    let space = Space::new(parameters).unwrap();
    let results = trials(&space, count, value);
    let found = importance(&space, &results, Goal::Minimize).unwrap();
    let sum: f64 = found.parameters.iter().map(|p| p.importance).sum();
    assert!((sum - 1.0).abs() < 1e-9, "{found:?}");
    assert_eq!(found.parameters.len(), space.parameters().len());
    let descends = |pair: &[Importance]| pair[0].importance >= pair[1].importance;
    assert!(found.parameters.windows(2).all(descends), "{found:?}");
    for (name, expected) in expected {
        let importance = found
            .parameters
            .iter()
            .find(|p| p.parameter == *name)
            .unwrap()
            .importance;
        assert!(
            (importance - expected).abs() <= tolerance,
            "{name}: {found:?}"
        );
    }
    let again = importance(&space, &results, Goal::Minimize);
    assert_eq!(again.as_ref(), Ok(&found));
    found
}

#[test]
fn the_only_parameter_with_an_effect_has_all_importance() {
    let value = |p: &Assignment| (number(p, "b") - 0.3) * (number(p, "b") - 0.3);
    let expected = [("a", 0.0), ("b", 1.0), ("c", 0.0)];
    check(
        vec![real("a"), real("b"), real("c")],
        200,
        value,
        &expected,
        0.03,
    );
}

#[test]
fn importances_of_a_sum_are_the_shares_of_its_variances() {
    // Variances 9/12, 4/12, 1/12 and 0.
    let value = |p: &Assignment| 3.0 * number(p, "a") - 2.0 * number(p, "b") + number(p, "c");
    let parameters = || vec![real("a"), real("b"), real("c"), real("d")];
    let expected = [
        ("a", 9.0 / 14.0),
        ("b", 4.0 / 14.0),
        ("c", 1.0 / 14.0),
        ("d", 0.0),
    ];
    check(parameters(), 400, value, &expected, 0.06);
    let negated = |p: &Assignment| 7.0 - 10.0 * value(p);
    check(parameters(), 400, negated, &expected, 0.06);
}

#[test]
fn the_importance_of_a_category_follows_its_means() {
    // Means 0, 1 and 5: a variance of 14/3; that of 3 x is 9/12.
    let value = |p: &Assignment| {
        let kind = match &p["kind"] {
            Value::Text(kind) if kind == "adam" => 0.0,
            Value::Text(kind) if kind == "sgd" => 1.0,
            _ => 5.0,
        };
        kind + 3.0 * number(p, "x")
    };
    let parameters = vec![
        choice("kind", &["adam", "sgd", "lion"]),
        real("x"),
        choice("idle", &["a", "b", "c", "d"]),
    ];
    let all = 14.0 / 3.0 + 0.75;
    let expected = [("kind", 14.0 / 3.0 / all), ("x", 0.75 / all), ("idle", 0.0)];
    check(parameters, 300, value, &expected, 0.06);
}

#[test]
fn an_interaction_counts_half_for_each_parameter() {
    let value = |p: &Assignment| (number(p, "a") - 0.5) * (number(p, "b") - 0.5);
    let expected = [("a", 0.5), ("b", 0.5), ("c", 0.0)];
    let found = check(
        vec![real("a"), real("b"), real("c")],
        1_000,
        value,
        &expected,
        0.1,
    );
    let first = &found.pairs[0];
    assert_eq!(first.parameters, ["a", "b"]);
    assert!(first.importance > 0.8, "{found:?}");
}

#[test]
fn an_inactive_parameter_explains_nothing() {
    // Only the kind matters. Momentum is active in half of the trials and has no effect.
    let momentum = Parameter {
        when: vec![Condition {
            parameter: "kind".to_owned(),
            any_of: vec![Value::Text("sgd".to_owned())],
        }],
        ..real("momentum")
    };
    let is_sgd = |p: &Assignment| p["kind"] == Value::Text("sgd".to_owned());
    let parameters = || {
        vec![
            choice("kind", &["sgd", "adam"]),
            momentum.clone(),
            real("x"),
        ]
    };
    let value = |p: &Assignment| f64::from(u8::from(is_sgd(p)));
    let expected = [("kind", 1.0), ("momentum", 0.0), ("x", 0.0)];
    check(parameters(), 200, value, &expected, 0.03);
    let value = |p: &Assignment| number(p, "momentum") + 0.1 * number(p, "x");
    let found = check(parameters(), 400, value, &[], 0.0);
    assert_eq!(found.parameters[2].parameter, "x", "{found:?}");
}

#[test]
fn extreme_losses_are_capped() {
    // One trial in fifty diverges, independent of the parameters.
    let value = |p: &Assignment| match number(p, "c") {
        c if c > 0.98 => 1e300 * c,
        _ => number(p, "a"),
    };
    let found = check(vec![real("a"), real("c")], 300, value, &[], 0.0);
    let of = |name| found.parameters.iter().find(|p| p.parameter == name);
    assert!(of("a").unwrap().importance > 0.3, "{found:?}");
}

/// Trials of a search, with their values.
fn search(
    space: &Space,
    kind: SamplerKind,
    seed: u64,
    count: u32,
    value: impl Fn(&Assignment) -> f64,
) -> Vec<(Assignment, f64)> {
    let mut sampler = Sampler::new(kind, space.clone(), Goal::Minimize, seed).unwrap();
    let mut results = Vec::new();
    for number in 0..count {
        let Suggestion::Trial(point) = sampler.suggest(number) else {
            panic!("a real space has no end");
        };
        let result = value(&point);
        for event in [
            Event::Created {
                number,
                parameters: point.clone(),
            },
            Event::Observed {
                number,
                at: 1,
                value: result,
            },
            Event::Ended {
                number,
                ending: Ending::Completed,
            },
        ] {
            sampler.observe(&event);
        }
        results.push((point, result));
    }
    results
}

/// A search runs most trials where values are good, but importance refers to the whole space.
#[test]
fn results_of_a_search_are_weighted_to_represent_the_whole_space() {
    // Two terms with a variance of 1 each. TPE tries the ends of `x` only in its first ten trials,
    // which is too few for the bowl.
    let bowl = |p: &Assignment| {
        let x = number(p, "x") - 0.5;
        13.4 * x * x + 3.46 * number(p, "y")
    };
    let sum = |p: &Assignment| 3.46 * number(p, "x") + 3.46 * number(p, "y");
    let space = Space::new(vec![real("x"), real("y"), real("z")]).unwrap();
    for seed in 1..=2 {
        for results in [
            search(&space, SamplerKind::Auto, seed, 120, bowl),
            search(&space, SamplerKind::Auto, seed, 120, sum),
            search(&space, SamplerKind::Tpe, seed, 120, sum),
        ] {
            let found = importance(&space, &results, Goal::Minimize).unwrap();
            let of = |name: &str| {
                let found = found.parameters.iter().find(|p| p.parameter == name);
                found.unwrap().importance
            };
            assert!((of("x") - 0.5).abs() < 0.15, "{seed}: {found:?}");
            assert!(of("z") < 0.05, "{seed}: {found:?}");
            let together = found.pairs.first().map_or(0.0, |pair| pair.importance);
            assert!(together < 0.05, "{seed}: {found:?}");
        }
    }
}

#[test]
fn integers_with_log_count_by_their_logarithm() {
    let min = 1;
    let max = 1024;
    let log = true;
    let width = parameter("width", Range::Integer { min, max, log });
    let value = |p: &Assignment| libm::log2(number(p, "width")) + number(p, "x");
    check(vec![width, real("x")], 300, value, &[("width", 0.99)], 0.03);
}

#[test]
fn a_single_parameter_has_all_importance() {
    check(vec![real("a")], 16, |p| number(p, "a"), &[("a", 1.0)], 0.0);
}

#[track_caller]
fn check_refused(count: u32, value: impl Fn(&Assignment) -> f64, expected: &str) {
    let space = Space::new(vec![real("a"), real("b")]).unwrap();
    let results = trials(&space, count, value);
    let found = importance(&space, &results, Goal::Maximize);
    assert_eq!(found.unwrap_err().to_string(), expected);
}

#[test]
fn too_few_or_equal_results_are_refused() {
    let too_few = "this sweep has 15 finished trials with a value; importance needs at least 16";
    check_refused(15, |p| number(p, "a"), too_few);
    // Half of the trials have no value.
    let half = |p: &Assignment| match number(p, "a") {
        a if a < 0.5 => f64::NAN,
        a => a,
    };
    let space = Space::new(vec![real("a"), real("b")]).unwrap();
    let finite = trials(&space, 24, half);
    let finite = finite.iter().filter(|(_, v)| v.is_finite()).count();
    assert!(finite < 16);
    let few = too_few.replace("15", &finite.to_string());
    check_refused(24, half, &few);
    let same = "all 50 finished trials have the same value, so no parameter has an effect";
    check_refused(50, |_| 2.5, same);
    let nothing = importance(&Space::new(vec![]).unwrap(), &[], Goal::Minimize);
    assert_eq!(nothing, Err(ImportanceError::NoParameters));
}

/// Points of another space, for example after an edit, are ignored.
#[test]
fn points_of_another_space_are_ignored() {
    let space = Space::new(vec![real("a"), real("b")]).unwrap();
    let mut results = trials(&space, 40, |p| number(p, "a"));
    let expected = importance(&space, &results, Goal::Minimize);
    for x in 0..20 {
        let other = Assignment::from([("a".to_owned(), Value::Int(x))]);
        results.push((other, f64::from(x as i32)));
    }
    assert_eq!(importance(&space, &results, Goal::Minimize), expected);
}

/// The largest input, whose analysis must be fast enough to wait for.
#[test]
fn the_largest_input_is_analysed_in_time() {
    let parameters: Vec<Parameter> = (0..20).map(|i| real(&format!("x{i:02}"))).collect();
    let space = Space::new(parameters).unwrap();
    let results = trials(&space, 2_500, |p| 2.0 * number(p, "x03") + number(p, "x17"));
    let found = importance(&space, &results, Goal::Minimize).unwrap();
    assert_eq!(found.parameters[0].parameter, "x03");
    assert_eq!(found.parameters[1].parameter, "x17");
    assert!(found.parameters[0].importance > 0.7, "{found:?}");
}
