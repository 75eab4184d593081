//! `search.require`, `search.start` and `search.from`: constraints on trials, configurations to try
//! first, and earlier sweeps.

use std::collections::BTreeSet;

use bonfire_search::{
    Assignment, RequireError, RequireProblem, Requirement, Sampler, Space, StartError, Value,
    complete_start,
};

use super::problem::{Pos, Sink};
use super::space::{self, ParameterTypes};
use super::tree::{Content, Node};
use super::{SearchSpec, Spec, Task, defaults, suggest};

const REQUIRE: &str = "search.require";
const START: &str = "search.start";
const FROM: &str = "search.from";

/// Checks constraints and start points against the valid parameters, and completes the start
/// points.
pub(super) fn read(root: &Node, types: &ParameterTypes<'_>, spec: &mut Spec, sink: &mut Sink) {
    let had_problem = sink.has_problem(REQUIRE);
    for (i, item) in items(root, REQUIRE).iter().enumerate() {
        // Other types were already reported.
        if let Content::Scalar(_, text) = &item.content
            && !sink.has_problem(&format!("{REQUIRE}[{i}]"))
        {
            read_requirement(item.at, i, text, spec, sink);
        }
    }
    if sink.has_problem(REQUIRE) || had_problem {
        return; // it is unknown whether the start points meet the constraints
    }
    let Some(search) = &mut spec.search else {
        return;
    };
    if let Some(points) = read_points(root, types, &search.space, sink) {
        match complete_start(&search.space, &search.require, search.seed, &points) {
            Ok(points) => search.start = points,
            Err((i, error)) => report_point(root, i, &error, sink),
        }
    }
}

/// Checks that depend on the sampler and the limits.
pub(super) fn check(root: &Node, search: &SearchSpec, sampler: Sampler, sink: &mut Sink) {
    if let Some(name) = duplicate(&search.from) {
        sink.refuse(root, FROM, format!("contains {name} twice"));
    }
    if !search.from.is_empty() && !sampler.uses_results() {
        let message = "this sampler does not learn from results; use auto, tpe, gp or cmaes, or remove search.from";
        sink.refuse(root, FROM, message);
    }
    if !search.from.is_empty() && !search.other_objectives.is_empty() {
        let message =
            "is not supported with search.objectives; remove it, or use a single objective";
        sink.refuse(root, FROM, message);
    }
    let points = search.start.len();
    if let Some(limit) = search.limit.trials.filter(|limit| points > *limit as usize) {
        let message =
            format!("lists {points} configurations, more than search.limit.trials {limit}");
        sink.refuse(root, START, message);
    }
    if let Err(error) = sampler.requiring(search.require.clone()) {
        sink.refuse(root, REQUIRE, error.to_string());
    }
}

/// The first name that appears again.
fn duplicate(names: &[String]) -> Option<&String> {
    let mut seen = BTreeSet::new();
    names.iter().find(|name| !seen.insert(*name))
}

fn items<'a>(root: &'a Node, path: &str) -> &'a [Node] {
    root.find(path).map_or(&[], Node::items)
}

fn read_requirement(at: Pos, i: usize, text: &str, spec: &Spec, sink: &mut Sink) {
    let Some(search) = &spec.search else {
        return;
    };
    let path = format!("{REQUIRE}[{i}]");
    let errors = match Requirement::parse(text) {
        Ok(requirement) => {
            for message in unknown_metrics(&requirement, spec) {
                sink.push(at, path.clone(), message);
            }
            requirement.check(&search.space).err().unwrap_or_default()
        }
        Err(error) => vec![error],
    };
    for error in errors {
        let hint = hint(&error, &search.space);
        sink.push(at, path.clone(), format!("{error}{hint}"));
    }
}

/// Problems with unknown metrics.
fn unknown_metrics(requirement: &Requirement, spec: &Spec) -> Vec<String> {
    if spec.allows_any_names() || (spec.task.is_none() && spec.data.is_some()) {
        return Vec::new(); // the metrics of an invalid task are unknown
    }
    let known = defaults::metrics(spec.task);
    let names: Vec<&str> = known.iter().map(|(name, _)| name.as_str()).collect();
    let owner = spec.task.map_or("the noop model", Task::name);
    // A custom model may have further metrics.
    let is_custom = |name: &str| spec.has_custom_metrics() && name.starts_with("valid.");
    let metrics = requirement.metrics().into_iter();
    let unknown = metrics.filter(|(name, _)| !names.contains(name) && !is_custom(name));
    let message = |(name, at): (&str, usize)| {
        let hint = suggest::hint(name, names.iter().copied());
        let names = names.join(", ");
        format!("at character {at}: unknown metric {name}; {owner} has {names}{hint}")
    };
    unknown.map(message).collect()
}

/// A suggestion for an unknown name.
fn hint(error: &RequireError, space: &Space) -> String {
    let mut parameters = space.parameters().iter();
    match &error.problem {
        RequireProblem::UnknownParameter { name } => {
            suggest::hint(name, parameters.map(|p| p.name.as_str()))
        }
        RequireProblem::NeverHas { parameter, value } => {
            let found = parameters.find(|p| p.name == *parameter);
            let Some(values) = found.and_then(|p| p.range.values()) else {
                return String::new();
            };
            let texts = values.iter().filter_map(|value| match value {
                Value::Text(text) => Some(text.as_str()),
                _ => None,
            });
            suggest::hint(value, texts)
        }
        _ => String::new(),
    }
}

/// The start points in the text; `None` if one is invalid.
fn read_points(
    root: &Node,
    types: &ParameterTypes<'_>,
    space: &Space,
    sink: &mut Sink,
) -> Option<Vec<Assignment>> {
    let mut points = Vec::new();
    let mut all_valid = true;
    for (i, item) in items(root, START).iter().enumerate() {
        let mut point = Assignment::new();
        for entry in item.entries() {
            let name = entry.key.as_str();
            let path = format!("{START}[{i}].{}", entry.key);
            let Some(ty) = types.get(name) else {
                let names = space.parameters().iter().map(|p| p.name.as_str());
                let hint = suggest::hint(name, names);
                let message = format!("is not a parameter of this search{hint}");
                sink.push(entry.at, path, message);
                all_valid = false;
                continue;
            };
            if sink.has_problem(&path) {
                all_valid = false;
                continue;
            }
            let read = ty.read(&entry.value, &path, sink);
            match read.and_then(|json| space::value_of(ty, json)) {
                Some(value) => drop(point.insert(name.to_owned(), value)),
                None => all_valid = false,
            }
        }
        points.push(point);
    }
    all_valid.then_some(points)
}

fn report_point(root: &Node, i: usize, error: &StartError, sink: &mut Sink) {
    let item = items(root, START).get(i);
    let name = match error {
        StartError::Outside { parameter, .. } | StartError::NotActive { parameter, .. } => {
            Some(parameter)
        }
        _ => None,
    };
    let entry = name.and_then(|name| item?.get(name));
    let at = entry.map_or(item.map_or(root.at, |item| item.at), |entry| entry.at);

    let message = match error {
        StartError::Outside { value, .. } => {
            format!(
                "{} is outside the range of this parameter",
                space::value_text(value)
            )
        }
        StartError::NotActive {
            parent,
            wanted,
            value,
            ..
        } => format!("is used only if {parent} is {wanted}, and this configuration has {value}"),
        StartError::Twice { first } => format!("repeats the configuration {START}[{first}]"),
        error => error.to_string(),
    };

    let path = match name {
        Some(name) => format!("{START}[{i}].{name}"),
        None => format!("{START}[{i}]"),
    };
    sink.push(at, path, message);
}
