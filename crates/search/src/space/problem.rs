//! What can be wrong with the parameters of a search.

use crate::Value;

/// A problem and the parameter that has it.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("parameter {parameter}: {problem}")]
pub struct SpaceError {
    pub parameter: String,
    pub problem: SpaceProblem,
}

/// The texts do not name the parameter, because the caller shows its path and its position in the
/// file.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SpaceProblem {
    #[error("the name is empty")]
    EmptyName,
    #[error("the name is used twice")]
    DuplicateName,
    #[error("more than {max} parameters")]
    TooManyParameters { max: usize },
    #[error("{bound} is not a finite number")]
    BoundNotFinite { bound: Bound },
    #[error("min {min} is above max {max}")]
    MinAboveMax { min: Value, max: Value },
    #[error("min must be above 0 with log: true, found {min}")]
    LogNotPositive { min: Value },
    #[error("values is empty")]
    NoValues,
    #[error("values lists {count} values, more than the limit of {max}")]
    TooManyValues { count: usize, max: usize },
    #[error("values contains {value}, which is not a finite number")]
    ValueNotFinite { value: String },
    #[error("values lists {value} twice")]
    DuplicateValue { value: Value },
    #[error("distance supports at most {max} values")]
    TooManyForDistances { max: usize },
    /// `row`: the first row with the wrong number of entries, from 1. `None` if the number of rows
    /// is wrong.
    #[error(
        "distance must have {expected} rows of {expected} numbers, one for each value, but {}",
        describe_count(*.row, *.found)
    )]
    WrongDistanceCount {
        row: Option<usize>,
        found: usize,
        expected: usize,
    },
    #[error("distance from {value} to itself must be 0")]
    SelfDistanceNotZero { value: Value },
    #[error("distance from {from} to {to} must be a number above 0")]
    DistanceNotPositive { from: Value, to: Value },
    #[error("distance must be symmetric: {from} to {to} differs from {to} to {from}")]
    NotSymmetric { from: Value, to: Value },
    #[error("when: {parent} is not a parameter of this search")]
    UnknownParent { parent: String },
    #[error(
        "when: {parent} is continuous; conditions need a parameter with values, a step or whole numbers"
    )]
    ContinuousParent { parent: String },
    #[error("when: no value given for {parent}")]
    EmptyCondition { parent: String },
    #[error("when: {count} values for {parent}, more than the limit of {max}")]
    ConditionTooLong {
        parent: String,
        count: usize,
        max: usize,
    },
    #[error("when: {parent} never has the value {value}")]
    NotAValueOfParent { parent: String, value: Value },
    /// Each parameter in the list has a condition on the next one, and the last has one on the
    /// first.
    #[error("circular conditions: {}", join_cycle(.parameters))]
    Cycle { parameters: Vec<String> },
    #[error(
        "too many parameters depend on each other through when (more than {max} combinations); remove some conditions"
    )]
    ConditionsTooComplex { max: usize },
}

/// One end of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Bound {
    Min,
    Max,
}

fn describe_count(row: Option<usize>, found: usize) -> String {
    match row {
        Some(row) => format!("row {row} has {found}"),
        None => format!("the number of rows is {found}"),
    }
}

fn join_cycle(cycle: &[String]) -> String {
    let mut names: Vec<&str> = cycle.iter().map(String::as_str).collect();
    names.extend(cycle.first().map(String::as_str));
    names.join(" -> ")
}
