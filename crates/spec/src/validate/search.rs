//! Checks searched values against the data.
//!
//! Checks some possible trials with all their parameters, so that only real problems are reported.
//! Problems with other combinations are found when the data is prepared.

use std::collections::BTreeSet;

use bonfire_search::{Assignment, Parameter, Space, Value};

use super::Rows;
use super::columns::fit_one;
use crate::dataset::Column;
use crate::spec::{Problem, Spec, candidates, meet_conditions, value_text};

/// Maximum number of values for each parameter.
const VALUES_MAX: usize = 64;
/// Maximum number of values of all parameters together. Each is checked in up to two trials.
const CHECKS_MAX: usize = 1_024;
/// Maximum number of checked values times columns. Wide tables get fewer checks.
const COLUMNS_MAX: usize = 1 << 22;
/// This field also depends on the data, although it is not in `data` or `model`.
const SHARDS: &str = "train.virtual_shards";

/// Whether each trial has its own value for a field.
pub(super) fn is_always_searched(spec: &Spec, path: &str) -> bool {
    let mut parameters = parameters(spec);
    parameters.any(|parameter| parameter.name == path && parameter.when.is_empty())
}

/// Tries all values in lists and both ends of ranges. Reports the first problem of each parameter.
///
/// - `known`: problems that were already reported.
pub(super) fn search_problems(
    spec: &Spec,
    columns: &[Column],
    rows: Rows,
    known: &[Problem],
) -> Vec<Problem> {
    let Some(search) = &spec.search else {
        return Vec::new();
    };

    let space = &search.space;
    let require = &search.require;
    let mut reported: BTreeSet<String> = known
        .iter()
        .map(|problem| problem.message.clone())
        .collect();
    let mut problems = Vec::new();
    let mut left = CHECKS_MAX.min(COLUMNS_MAX / columns.len().max(1));
    for parameter in parameters(spec).filter(|parameter| depends_on_data(&parameter.name)) {
        let mut values = candidates(&parameter.range);
        values.truncate(VALUES_MAX.min(left));
        left -= values.len();
        let found = values.iter().find_map(|value| {
            let ends: [Choose; 2] = [<[Value]>::first, <[Value]>::last];
            let trials = ends
                .map(|choose| trial_with(space, parameter, value, choose))
                .map(|trial| {
                    require
                        .allow(&trial)
                        .then(|| spec.with_parameters(&trial).ok())?
                });
            // Invalid combinations were already reported without the data.
            let mut problems = trials
                .into_iter()
                .flatten()
                .flat_map(|trial| fit_one(&trial, columns, rows));
            let new = problems.find(|problem| {
                let is_of_other = problem.path != parameter.name
                    && parameters(spec).any(|other| other.name == problem.path);
                !is_of_other && !reported.contains(&problem.message)
            });
            new.map(|problem| (value, problem))
        });

        if let Some((value, problem)) = found {
            problems.push(problem_of_value(parameter, value, &problem));
            reported.insert(problem.message);
        }
    }

    problems
}

/// Parameters that are fields of the spec.
fn parameters(spec: &Spec) -> impl Iterator<Item = &Parameter> {
    let parameters = spec.searched_parameters().iter();
    parameters.filter(|_| !spec.allows_any_names())
}

fn depends_on_data(name: &str) -> bool {
    name.starts_with("data.") || name.starts_with("model.") || name == SHARDS
}

/// Chooses a value for each other parameter of a trial.
type Choose = fn(&[Value]) -> Option<&Value>;

/// The parameters of a trial with this value.
fn trial_with(space: &Space, parameter: &Parameter, value: &Value, choose: Choose) -> Assignment {
    let mut trial = meet_conditions(space, parameter);
    trial.insert(parameter.name.clone(), value.clone());
    // Parents come first.
    for other in space.parameters() {
        if trial.contains_key(&other.name) || !space.active(&trial, other) {
            continue;
        }
        let values = candidates(&other.range);
        trial.extend(choose(&values).map(|value| (other.name.clone(), value.clone())));
    }
    trial
}

/// The problem of a trial, as a problem of the parameter whose value causes it.
fn problem_of_value(parameter: &Parameter, value: &Value, problem: &Problem) -> Problem {
    let name = &parameter.name;
    let field = if problem.path == *name {
        String::new()
    } else {
        format!("{}: ", problem.path)
    };
    let value = value_text(value);
    let message = &problem.message;
    let message = format!("{value} does not fit the data: {field}{message}");
    Problem::at_path(format!("search.parameters.{name}"), message)
}
