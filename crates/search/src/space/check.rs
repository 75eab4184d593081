//! Validates parameters, and sorts them so that parents come before their children.

use std::collections::{BTreeMap, BTreeSet};

use super::problem::Bound;
use super::{
    Condition, DISTANCE_VALUES_MAX, PARAMETERS_MAX, Parameter, Range, SpaceError, SpaceProblem,
    VALUES_MAX,
};
use crate::Value;

/// All problems in the order of `parameters`, with cycles last. If there are too many parameters,
/// only that is reported.
pub(super) fn find_problems(parameters: &[Parameter]) -> Vec<SpaceError> {
    if let Some(parameter) = parameters.get(PARAMETERS_MAX) {
        let problem = SpaceProblem::TooManyParameters {
            max: PARAMETERS_MAX,
        };
        return vec![SpaceError {
            parameter: parameter.name.clone(),
            problem,
        }];
    }

    let mut by_name: BTreeMap<&str, &Parameter> = BTreeMap::new();
    for parameter in parameters {
        by_name.entry(&parameter.name).or_insert(parameter);
    }

    let mut errors = Vec::new();
    let mut names = BTreeSet::new();
    for parameter in parameters {
        let mut problems = Vec::new();
        if parameter.name.is_empty() {
            problems.push(SpaceProblem::EmptyName);
        }
        if !names.insert(&parameter.name) {
            problems.push(SpaceProblem::DuplicateName);
        }
        problems.extend(range_problems(&parameter.range));
        for condition in &parameter.when {
            problems.extend(condition_problems(condition, &by_name));
        }
        errors.extend(problems.into_iter().map(|problem| SpaceError {
            parameter: parameter.name.clone(),
            problem,
        }));
    }
    errors.extend(find_cycles(&by_name));
    errors
}

/// Sorts valid parameters: parents before their children, otherwise by name.
pub(super) fn sorted(parameters: &[Parameter]) -> Vec<Parameter> {
    let by_name = parameters.iter().map(|p| (p.name.as_str(), p)).collect();
    let (sorted, _) = sort_parents_first(&by_name);
    sorted
        .into_iter()
        .map(|name| by_name[name].clone())
        .collect()
}

fn range_problems(range: &Range) -> Vec<SpaceProblem> {
    match range {
        Range::Real { min, max, log } => {
            let mut problems = Vec::new();
            for (bound, value) in [(Bound::Min, min), (Bound::Max, max)] {
                if !value.is_finite() {
                    problems.push(SpaceProblem::BoundNotFinite { bound });
                }
            }
            if min > max {
                let min = Value::Real(*min);
                let max = Value::Real(*max);
                problems.push(SpaceProblem::MinAboveMax { min, max });
            }
            if *log && min.is_finite() && *min <= 0.0 {
                problems.push(SpaceProblem::LogNotPositive {
                    min: Value::Real(*min),
                });
            }
            problems
        }
        Range::Integer { min, max, log } => {
            let mut problems = Vec::new();
            if min > max {
                let min = Value::Int(*min);
                let max = Value::Int(*max);
                problems.push(SpaceProblem::MinAboveMax { min, max });
            }
            if *log && *min <= 0 {
                problems.push(SpaceProblem::LogNotPositive {
                    min: Value::Int(*min),
                });
            }
            problems
        }
        Range::Choice { values, .. } => choice_problems(values),
        Range::ChoiceWithDistances { values, distance } => {
            let mut problems = choice_problems(values);
            problems.extend(distance_problem(values, distance));
            problems
        }
    }
}

fn choice_problems(values: &[Value]) -> Vec<SpaceProblem> {
    if values.is_empty() {
        return vec![SpaceProblem::NoValues];
    }
    if values.len() > VALUES_MAX {
        return vec![SpaceProblem::TooManyValues {
            count: values.len(),
            max: VALUES_MAX,
        }];
    }
    let mut problems = Vec::new();
    for value in values {
        if !value.is_finite() {
            problems.push(SpaceProblem::ValueNotFinite {
                value: value.to_string(),
            });
        }
    }
    let mut sorted: Vec<&Value> = values.iter().collect();
    sorted.sort_by(|a, b| a.total_cmp(b));
    for equal in sorted.chunk_by(|a, b| a.is_same(b)) {
        if equal.len() > 1 && equal[0].is_finite() {
            problems.push(SpaceProblem::DuplicateValue {
                value: equal[0].clone(),
            });
        }
    }
    problems
}

/// The first problem of the distances between values.
fn distance_problem(values: &[Value], rows: &[Vec<f64>]) -> Option<SpaceProblem> {
    let expected = values.len();
    if expected > DISTANCE_VALUES_MAX {
        let max = DISTANCE_VALUES_MAX;
        return Some(SpaceProblem::TooManyForDistances { max });
    }

    let wrong_count = |row, found| SpaceProblem::WrongDistanceCount {
        row,
        found,
        expected,
    };
    if rows.len() != expected {
        return Some(wrong_count(None, rows.len()));
    }
    if let Some(i) = rows.iter().position(|row| row.len() != expected) {
        return Some(wrong_count(Some(i + 1), rows[i].len()));
    }

    for (i, row) in rows.iter().enumerate() {
        for (j, distance) in row.iter().enumerate() {
            let from = values[i].clone();
            let to = values[j].clone();
            if i == j && *distance != 0.0 {
                return Some(SpaceProblem::SelfDistanceNotZero { value: from });
            }
            if i != j && !(distance.is_finite() && *distance > 0.0) {
                return Some(SpaceProblem::DistanceNotPositive { from, to });
            }
            if rows[j][i] != *distance {
                return Some(SpaceProblem::NotSymmetric { from, to });
            }
        }
    }

    None
}

fn condition_problems(
    condition: &Condition,
    by_name: &BTreeMap<&str, &Parameter>,
) -> Vec<SpaceProblem> {
    let parent = condition.parameter.clone();
    let Some(found) = by_name.get(condition.parameter.as_str()) else {
        return vec![SpaceProblem::UnknownParent { parent }];
    };
    if condition.any_of.is_empty() {
        return vec![SpaceProblem::EmptyCondition { parent }];
    }
    if matches!(found.range, Range::Real { .. }) {
        return vec![SpaceProblem::ContinuousParent { parent }];
    }
    if condition.any_of.len() > VALUES_MAX {
        let count = condition.any_of.len();
        let max = VALUES_MAX;
        return vec![SpaceProblem::ConditionTooLong { parent, count, max }];
    }
    let invalid_values = condition
        .any_of
        .iter()
        .filter(|value| !found.range.contains(value));
    invalid_values
        .map(|value| SpaceProblem::NotAValueOfParent {
            parent: parent.clone(),
            value: value.clone(),
        })
        .collect()
}

/// The sorted names, and those that cannot be sorted: they are in a cycle or depend on one. Unknown
/// parents are ignored.
fn sort_parents_first<'a>(
    by_name: &BTreeMap<&'a str, &'a Parameter>,
) -> (Vec<&'a str>, BTreeSet<&'a str>) {
    let mut unsorted: BTreeSet<&'a str> = by_name.keys().copied().collect();
    let mut sorted = Vec::new();
    let is_ready = |name: &str, unsorted: &BTreeSet<&str>| {
        let mut conditions = by_name[name].when.iter();
        conditions.all(|condition| !unsorted.contains(&condition.parameter[..]))
    };
    while let Some(&name) = unsorted.iter().find(|name| is_ready(name, &unsorted)) {
        unsorted.remove(name);
        sorted.push(name);
    }
    (sorted, unsorted)
}

/// Reports cycles until none is left, each for its smallest name. Cycles that share a parameter
/// with a reported one are skipped.
fn find_cycles(by_name: &BTreeMap<&str, &Parameter>) -> Vec<SpaceError> {
    let mut errors = Vec::new();
    let mut remaining = by_name.clone();
    loop {
        let (_, unsorted) = sort_parents_first(&remaining);
        let Some(&start) = unsorted.first() else {
            return errors;
        };
        remaining.retain(|name, _| unsorted.contains(name));
        // Each remaining parameter has a parent that remains, too. So following the parents leads
        // to a cycle.
        let mut path = vec![start];
        let cycle = loop {
            let conditions = remaining[path[path.len() - 1]].when.iter();
            let parents = conditions.map(|condition| condition.parameter.as_str());
            let next = parents.filter(|name| remaining.contains_key(name)).min();
            let Some(next) = next else {
                return errors; // cannot happen: a parameter without a remaining parent was sorted
            };
            if let Some(first) = path.iter().position(|name| *name == next) {
                break path.split_off(first);
            }
            path.push(next);
        };
        remaining.retain(|name, _| !cycle.contains(name));
        errors.push(cycle_error(&cycle));
    }
}

/// The error for a cycle, which begins at its smallest name.
fn cycle_error(cycle: &[&str]) -> SpaceError {
    let smallest = cycle.iter().enumerate().min_by_key(|(_, name)| **name);
    let start = smallest.map_or(0, |(i, _)| i);
    let mut cycle: Vec<String> = cycle.iter().map(|name| (*name).to_owned()).collect();
    cycle.rotate_left(start);
    SpaceError {
        parameter: cycle[0].clone(),
        problem: SpaceProblem::Cycle { parameters: cycle },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Space;

    fn real(min: f64, max: f64, log: bool) -> Range {
        Range::Real { min, max, log }
    }

    fn integer(min: i64, max: i64, log: bool) -> Range {
        Range::Integer { min, max, log }
    }

    fn choice(values: &[Value]) -> Range {
        Range::Choice {
            values: values.to_vec(),
            ordered: false,
        }
    }

    fn parameter(name: &str, range: Range, when: &[(&str, &[i64])]) -> Parameter {
        let when = when.iter().map(|(parent, any_of)| Condition {
            parameter: (*parent).to_owned(),
            any_of: any_of.iter().map(|v| Value::Int(*v)).collect(),
        });
        Parameter {
            name: name.to_owned(),
            range,
            when: when.collect(),
        }
    }

    fn small_range() -> Range {
        integer(0, 3, false)
    }

    /// Checks the texts of the errors, or the names of the sorted parameters if there are no
    /// errors.
    #[track_caller]
    fn check(parameters: &[Parameter], expected: &[&str]) {
        let found: Vec<String> = match Space::new(parameters.to_vec()) {
            Ok(space) => space.parameters().iter().map(|p| p.name.clone()).collect(),
            Err(errors) => errors.iter().map(ToString::to_string).collect(),
        };
        assert_eq!(found, expected);
    }

    #[track_caller]
    fn check_range(range: Range, expected: &[&str]) {
        let expected: Vec<String> = expected
            .iter()
            .map(|text| format!("parameter x: {text}"))
            .collect();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        check(
            &[parameter("x", range, &[])],
            if expected.is_empty() {
                &["x"]
            } else {
                &expected
            },
        );
    }

    #[test]
    fn ranges() {
        check_range(real(0.0, 1.0, false), &[]);
        check_range(real(1.0, 1.0, true), &[]);
        check_range(real(2.0, 1.0, false), &["min 2.0 is above max 1.0"]);
        let no_log = "min must be above 0 with log: true, found 0.0";
        check_range(real(0.0, 1.0, true), &[no_log]);
        check_range(
            real(0.0, -1.0, true),
            &["min 0.0 is above max -1.0", no_log],
        );
        check_range(
            real(f64::NAN, f64::INFINITY, true),
            &["min is not a finite number", "max is not a finite number"],
        );
        check_range(integer(3, 3, false), &[]);
        check_range(integer(4, 3, false), &["min 4 is above max 3"]);
        check_range(
            integer(0, 3, true),
            &["min must be above 0 with log: true, found 0"],
        );
    }

    #[test]
    fn choices() {
        check_range(choice(&[]), &["values is empty"]);
        check_range(
            choice(&[Value::Int(1), Value::Real(1.5), Value::Text("1".into())]),
            &[],
        );
        check_range(
            choice(&[Value::Int(1), Value::Int(2), Value::Real(1.0)]),
            &["values lists 1 twice"],
        );
        check_range(
            choice(&[Value::Real(f64::NAN), Value::Real(f64::NAN)]),
            &[
                "values contains NaN, which is not a finite number",
                "values contains NaN, which is not a finite number",
            ],
        );
        let many: Vec<Value> = (0..=VALUES_MAX as i64).map(Value::Int).collect();
        check_range(
            choice(&many),
            &["values lists 4097 values, more than the limit of 4096"],
        );
    }

    #[test]
    fn distances() {
        let with_distances = |rows: &[&[f64]]| Range::ChoiceWithDistances {
            values: vec![Value::Int(1), Value::Int(2)],
            distance: rows.iter().map(|row| row.to_vec()).collect(),
        };
        check_range(with_distances(&[&[0.0, 1.0], &[1.0, 0.0]]), &[]);
        let expected = "distance must have 2 rows of 2 numbers, one for each value, but";
        check_range(
            with_distances(&[&[0.0, 1.0]]),
            &[&format!("{expected} the number of rows is 1")],
        );
        check_range(
            with_distances(&[&[0.0, 1.0], &[1.0, 0.0, 2.0]]),
            &[&format!("{expected} row 2 has 3")],
        );
    }

    #[test]
    fn names() {
        check(
            &[parameter("", small_range(), &[])],
            &["parameter : the name is empty"],
        );
        check(
            &[
                parameter("a", small_range(), &[]),
                parameter("a", real(0.0, 1.0, false), &[]),
            ],
            &["parameter a: the name is used twice"],
        );
        let many: Vec<Parameter> = (0..=PARAMETERS_MAX)
            .map(|i| parameter(&format!("p{i:04}"), small_range(), &[]))
            .collect();
        check(&many, &["parameter p1024: more than 1024 parameters"]);
    }

    #[test]
    fn conditions() {
        check(
            &[
                parameter("a", small_range(), &[]),
                parameter("b", small_range(), &[("a", &[7, 2, 9]), ("x", &[1])]),
                parameter("c", small_range(), &[("a", &[]), ("d", &[1])]),
                parameter("d", real(0.0, 1.0, false), &[]),
            ],
            &[
                "parameter b: when: a never has the value 7",
                "parameter b: when: a never has the value 9",
                "parameter b: when: x is not a parameter of this search",
                "parameter c: when: no value given for a",
                "parameter c: when: d is continuous; conditions need a parameter with values, a step or \
                 whole numbers",
            ],
        );
    }

    #[test]
    fn parents_come_first_then_names() {
        check(
            &[
                parameter("z", small_range(), &[]),
                parameter("b", small_range(), &[("z", &[1])]),
                parameter("a", small_range(), &[("b", &[1]), ("m", &[1])]),
                parameter("m", small_range(), &[]),
            ],
            &["m", "z", "b", "a"],
        );
    }

    #[test]
    fn disjoint_cycles_are_reported_once() {
        check(
            &[
                parameter("a", small_range(), &[("b", &[1])]),
                parameter("b", small_range(), &[("c", &[1]), ("a", &[2])]),
                parameter("c", small_range(), &[("a", &[1])]),
                parameter("d", small_range(), &[("d", &[1])]),
                parameter("e", small_range(), &[("a", &[1])]),
                parameter("f", integer(1, 0, false), &[]),
            ],
            &[
                "parameter f: min 1 is above max 0",
                "parameter a: circular conditions: a -> b -> a",
                "parameter d: circular conditions: d -> d",
            ],
        );
    }
}
