//! Start points (`search.start`), which are tried first, in the given order.

use super::allowed::DRAWS_MAX;
use super::{SOBOL_DIMENSIONS_MAX, random, sobol};
use crate::{Assignment, Condition, Requirements, Space, Value};

/// Maximum number of Sobol points that are tried to complete a start point, before random ones are
/// tried.
const ROUNDS: u64 = 64;

/// Why a point cannot be used as a start point.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum StartError {
    #[error("{parameter} is not a parameter of this search")]
    Unknown { parameter: String },
    #[error("{parameter}: {value} is outside its range")]
    Outside { parameter: String, value: Value },
    #[error("{parameter} is used only if {parent} is {wanted}, and this configuration has {value}")]
    NotActive {
        parameter: String,
        parent: String,
        wanted: String,
        value: String,
    },
    #[error("violates search.require: {text}")]
    Refused { text: String },
    #[error(
        "none of {draws} random completions meets search.require; give values for more parameters"
    )]
    NoCompletion { draws: u32 },
    #[error("repeats the configuration at {first}")]
    Twice { first: usize },
}

/// Completes the given points. Point i takes its missing values from point i of the scrambled Sobol
/// sequence, as in a search without start points (or from a random point if there are too many
/// parameters). If `require` refuses the result, or the point was given before, further Sobol and
/// random points are tried. If given parameters need a parent, it gets the first value for which
/// they are active.
///
/// # Errors
/// The first problem, and the point that has it.
pub fn complete_start(
    space: &Space,
    require: &Requirements,
    seed: u64,
    points: &[Assignment],
) -> Result<Vec<Assignment>, (usize, StartError)> {
    let mut completed: Vec<Assignment> = Vec::new();
    for (i, point) in points.iter().enumerate() {
        let given = add_parents(space, point).map_err(|error| (i, error))?;
        let point =
            complete(space, require, seed, &given, &completed).map_err(|error| (i, error))?;
        completed.push(point);
    }
    Ok(completed)
}

/// Whether two assignments are the same point. Numbers are compared by value.
pub(super) fn is_same(a: &Assignment, b: &Assignment) -> bool {
    let mut pairs = a.iter().zip(b);
    a.len() == b.len() && pairs.all(|((n, v), (name, value))| n == name && v.is_same(value))
}

/// Adds the missing parents of the given parameters.
fn add_parents(space: &Space, point: &Assignment) -> Result<Assignment, StartError> {
    let mut assignment = point.clone();
    for (name, value) in point {
        let parameter = space.parameters().iter().find(|p| p.name == *name);
        let Some(parameter) = parameter else {
            let parameter = name.clone();
            return Err(StartError::Unknown { parameter });
        };
        if !parameter.range.contains(value) {
            let parameter = name.clone();
            let value = value.clone();
            return Err(StartError::Outside { parameter, value });
        }
    }

    // In reverse order parents come after their children, so a parent that is set here is checked
    // later.
    for parameter in space.parameters().iter().rev() {
        if !assignment.contains_key(&parameter.name) {
            continue;
        }

        for condition in &parameter.when {
            let parent = condition.parameter.clone();
            if !assignment.contains_key(&parent) {
                let given = space
                    .parameters()
                    .iter()
                    .filter(|other| assignment.contains_key(&other.name));
                let conditions: Vec<&Condition> = given
                    .flat_map(|other| &other.when)
                    .filter(|other| other.parameter == parent)
                    .collect();
                let suits_all = |value: &&Value| conditions.iter().all(|c| c.allows(value));
                let values = &condition.any_of;
                let value = values.iter().find(suits_all).or(values.first());
                assignment.extend(value.map(|value| (parent.clone(), value.clone())));
            }

            let Some(value) = assignment.get(&parent) else {
                continue;
            };
            if condition.allows(value) {
                continue;
            }

            let wanted: Vec<String> = condition.any_of.iter().map(Value::to_string).collect();
            return Err(StartError::NotActive {
                parameter: parameter.name.clone(),
                parent,
                wanted: wanted.join(" or "),
                value: value.to_string(),
            });
        }
    }

    Ok(assignment)
}

fn complete(
    space: &Space,
    require: &Requirements,
    seed: u64,
    given: &Assignment,
    earlier: &[Assignment],
) -> Result<Assignment, StartError> {
    let number = earlier.len() as u32;
    let first = |point: &Assignment| earlier.iter().position(|other| is_same(other, point));
    let is_usable = |point: &Assignment| require.allow(point) && first(point).is_none();
    if space.parameters().len() <= SOBOL_DIMENSIONS_MAX {
        let rounds = (0..ROUNDS).map(|round| sobol::point(space, given, seed, round, number));
        if let Some(point) = rounds.into_iter().find(&is_usable) {
            return Ok(point);
        }
    }
    let point = random::draw(space, given, seed, number, DRAWS_MAX, is_usable);
    if is_usable(&point) {
        return Ok(point);
    }
    if let Some(first) = first(&point) {
        return Err(StartError::Twice { first });
    }
    // If all parameters were given, no other completion is possible.
    match require.first_violated(&point) {
        Some(text) if point.len() == given.len() => Err(StartError::Refused {
            text: text.to_owned(),
        }),
        _ => Err(StartError::NoCompletion { draws: DRAWS_MAX }),
    }
}
