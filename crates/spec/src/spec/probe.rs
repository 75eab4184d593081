//! Checks possible trials of a search, with all values in lists and some values of ranges, so that
//! invalid combinations are reported before anything runs.

use std::collections::BTreeSet;

use bonfire_search::{Assignment, Parameter, Range, Space, Value};

use super::problem::Sink;
use super::tree::Node;
use super::{SearchSpec, Spec, assign, clash, field, space};

/// Maximum number of values for each parameter.
const VALUES_MAX: usize = 1_000;
/// Maximum number of combinations for each pair.
const COMBINATIONS_MAX: usize = 4_096;

/// Tries single parameters, and then pairs with rules between them.
pub(super) fn run(root: &Node, spec: &Spec, sink: &mut Sink) {
    let Some(search) = &spec.search else {
        return;
    };
    if spec.allows_any_names() {
        return; // its parameters are not fields of the spec
    }

    let base = spec.without_search();
    let searched: BTreeSet<&str> = search
        .space
        .parameters()
        .iter()
        .map(|p| p.name.as_str())
        .collect();
    let reported: BTreeSet<String> = clash::find(&base).into_iter().map(|c| c.message).collect();

    for parameter in search.space.parameters() {
        for value in candidates_with_inside(&parameter.range) {
            let mut assignment = meet_conditions(&search.space, parameter);
            assignment.insert(parameter.name.clone(), value);
            if !search.require.allow(&assignment) {
                continue; // no trial has this value
            }
            let found = find_problem(&base, &assignment, &reported, |paths| {
                // Problems with another parameter are found when the pair is tried.
                let has_this = paths.contains(&parameter.name.as_str());
                let has_others = paths
                    .iter()
                    .any(|path| *path != parameter.name && searched.contains(path));
                has_this && !has_others
            });
            if let Some(message) = found {
                let path = format!("search.parameters.{}", parameter.name);
                sink.push(space::position_of(root, &parameter.name), path, message);
                break;
            }
        }
    }

    for (a, b) in clash::PAIRS {
        let find = |name| search.space.parameters().iter().find(|p| p.name == name);
        if let (Some(a), Some(b)) = (find(a), find(b)) {
            try_pair(root, &base, search, a, b, &reported, sink);
        }
    }
}

fn try_pair(
    root: &Node,
    base: &Spec,
    search: &SearchSpec,
    a: &Parameter,
    b: &Parameter,
    reported: &BTreeSet<String>,
    sink: &mut Sink,
) {
    let pairs = candidates_with_inside(&a.range).into_iter().flat_map(|x| {
        candidates_with_inside(&b.range)
            .into_iter()
            .map(move |y| (x.clone(), y))
    });
    for (x, y) in pairs.take(COMBINATIONS_MAX) {
        let mut assignment = meet_conditions(&search.space, a);
        assignment.extend(meet_conditions(&search.space, b));
        assignment.insert(a.name.clone(), x.clone());
        assignment.insert(b.name.clone(), y.clone());
        if !search.require.allow(&assignment) {
            continue;
        }
        let both =
            |paths: &[&str]| paths.contains(&a.name.as_str()) && paths.contains(&b.name.as_str());
        if let Some(message) = find_problem(base, &assignment, reported, both) {
            let path = format!("search.parameters.{}", a.name);
            let x = space::value_text(&x);
            let y = space::value_text(&y);
            let message = format!(
                "{} = {x} and {} = {y} cannot be combined: {message}",
                a.name, b.name
            );
            sink.push(space::position_of(root, &a.name), path, message);
            return;
        }
    }
}

/// The first problem of a trial with these parameters. Ignores invalid combinations that were
/// already reported, and those of other fields than `is_relevant` selects.
fn find_problem(
    base: &Spec,
    assignment: &Assignment,
    reported: &BTreeSet<String>,
    is_relevant: impl Fn(&[&str]) -> bool,
) -> Option<String> {
    let mut trial = base.clone();
    if let Some(problem) = assign::fill(&mut trial, assignment).into_iter().next() {
        return Some(missing_condition(&problem.path).unwrap_or(problem.message));
    }
    let mut clashes = clash::find(&trial).into_iter();
    let clash =
        clashes.find(|clash| !reported.contains(&clash.message) && is_relevant(&clash.paths));
    clash.map(|clash| clash.message)
}

/// The problem with a parameter that only exists for some kinds, and has no condition for them.
fn missing_condition(name: &str) -> Option<String> {
    let (path, _) = field::split_index(name)?;
    let field = field::at(path).find(|field| !field.kinds.is_empty())?;
    let group = field.group();
    let kinds = field.kinds.join(", ");
    let values = if field.kinds.len() == 1 {
        kinds.clone()
    } else {
        format!("[{kinds}]")
    };
    Some(format!(
        "is used only with {group}.kind {kinds}; add when: {{ {group}.kind: {values} }}"
    ))
}

/// The values to try: all in a list, or both ends of a range.
pub(crate) fn candidates(range: &Range) -> Vec<Value> {
    match range {
        Range::Real { min, max, .. } => vec![Value::Real(*min), Value::Real(*max)],
        Range::Integer { min, max, .. } => vec![Value::Int(*min), Value::Int(*max)],
        Range::Choice { values, .. } | Range::ChoiceWithDistances { values, .. } => {
            values.iter().take(VALUES_MAX).cloned().collect()
        }
    }
}

/// Like [`candidates`], with up to 16 integers between the ends of a range: both ends of a kernel
/// size may be odd, but not all sizes are.
fn candidates_with_inside(range: &Range) -> Vec<Value> {
    let mut values = candidates(range);
    if let Range::Integer { min, max, .. } = range {
        values.extend((*min..*max).skip(1).take(16).map(Value::Int));
    }
    values
}

/// Values for which a parameter exists, including the conditions of its parents.
pub(crate) fn meet_conditions(space: &Space, parameter: &Parameter) -> Assignment {
    let mut met = Assignment::new();
    let mut open = vec![parameter];
    while let Some(parameter) = open.pop() {
        for condition in &parameter.when {
            let Some(value) = condition.any_of.first() else {
                continue;
            };
            met.entry(condition.parameter.clone())
                .or_insert_with(|| value.clone());
            let parent = space
                .parameters()
                .iter()
                .find(|p| p.name == condition.parameter);
            open.extend(parent); // conditions are not circular, so this ends
        }
    }
    met
}
