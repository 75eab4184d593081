//! The search space: parameters, their ranges, and the conditions under which they are active.

mod check;
mod points;
mod problem;
mod range;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use problem::{Bound, SpaceError, SpaceProblem};
pub use range::Range;
pub(crate) use range::unit;

use crate::{Assignment, Value};
use points::Points;

/// Maximum number of parameters of a space.
pub const PARAMETERS_MAX: usize = 1024;
/// Maximum number of values of a choice with distances. Each pair of values has a distance, so
/// there are quadratically many distances.
pub const DISTANCE_VALUES_MAX: usize = 64;
/// Maximum number of values of a choice or of a condition.
pub const VALUES_MAX: usize = 4096;

/// An entry of `when:`. It is true if the named parameter, which is called the parent, is active
/// and has one of these values. Numbers are compared by value, so 1 equals 1.0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Condition {
    pub parameter: String,
    pub any_of: Vec<Value>,
}

impl Condition {
    /// Whether the condition is true if the parent has this value.
    pub(crate) fn allows(&self, value: &Value) -> bool {
        self.any_of.iter().any(|allowed| allowed.is_same(value))
    }
}

/// A parameter of a sweep. It is active if all conditions in `when` are true, and absent otherwise.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Parameter {
    pub name: String,
    pub range: Range,
    pub when: Vec<Condition>,
}

/// A validated set of parameters. Only the parameters are saved; the rest is computed again when
/// loaded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Parameter>", into = "Vec<Parameter>")]
pub struct Space {
    parameters: Vec<Parameter>,
    /// Gives an index to each point without an active continuous parameter. `None` if the
    /// conditions are too complex to count these points.
    points: Option<Points>,
    /// Whether no parameter is continuous, so that every point has an index.
    finite: bool,
}

impl Space {
    /// Checks the parameters and sorts them: parents first, otherwise by name. A space without
    /// parameters is valid and has one point, the empty assignment. A range with `min == max` is
    /// valid too.
    ///
    /// # Errors
    /// All problems in the order of `parameters`. Cycles of conditions come last.
    pub fn new(parameters: Vec<Parameter>) -> Result<Space, Vec<SpaceError>> {
        let errors = check::find_problems(&parameters);
        if !errors.is_empty() {
            return Err(errors);
        }
        let parameters = check::sorted(&parameters);
        let finite = parameters.iter().all(|p| p.range.cardinality().is_some());
        let points = match Points::count(&parameters) {
            Ok(points) => Some(points),
            Err(error) if finite => return Err(vec![error]),
            Err(_) => None,
        };
        Ok(Space {
            parameters,
            points,
            finite,
        })
    }

    /// The parameters, with parents before children.
    pub fn parameters(&self) -> &[Parameter] {
        &self.parameters
    }

    /// Whether all conditions of `p` are true in `a`. An inactive parent is absent from `a`, so
    /// conditions on it are false.
    pub fn active(&self, a: &Assignment, p: &Parameter) -> bool {
        p.when.iter().all(|condition| {
            let value = a.get(&condition.parameter);
            value.is_some_and(|value| condition.allows(value))
        })
    }

    /// Whether `a` has exactly the active parameters, each with a value in its range. Numbers are
    /// compared by value: a real range accepts the integer 1, and an integer range accepts 1.0.
    pub fn contains(&self, a: &Assignment) -> bool {
        let mut present = 0;
        for parameter in &self.parameters {
            match (self.active(a, parameter), a.get(&parameter.name)) {
                (true, Some(value)) if parameter.range.contains(value) => present += 1,
                (false, None) => {}
                _ => return false,
            }
        }
        present == a.len()
    }

    /// The exact number of different assignments, taking conditions into account. `None` if any
    /// parameter is continuous, active or not. `u128::MAX` means that many or more.
    pub fn size(&self) -> Option<u128> {
        self.indexed_points().filter(|_| self.finite)
    }

    /// The number of points that have an index: those without an active continuous parameter, which
    /// are all points of a finite space. `None` if the conditions are too complex to count them.
    /// `u128::MAX` means that many or more; then no point has an index.
    pub(crate) fn indexed_points(&self) -> Option<u128> {
        self.points.as_ref().map(Points::size)
    }

    /// Whether every point has an index.
    pub(crate) fn is_indexed(&self) -> bool {
        self.size().is_some_and(|size| size < u128::MAX)
    }

    /// The index of a point, below [`Space::indexed_points`]. `None` if `a` is not in the space or
    /// has no index (a continuous parameter is active, or there are too many points).
    pub(crate) fn index_of(&self, a: &Assignment) -> Option<u128> {
        let points = self.points.as_ref()?;
        // Even if there are no points, parts of the space may be too large to count.
        if matches!(points.size(), 0 | u128::MAX) || !self.contains(a) {
            return None;
        }
        points.index_of(&self.parameters, a)
    }

    /// The point with an index. The order is that of nested loops in which the last parameter
    /// changes fastest, but parameters connected by conditions are kept together. `None` beyond the
    /// last point, or if points have no index.
    pub(crate) fn point(&self, index: u128) -> Option<Assignment> {
        let points = self.points.as_ref()?;
        if points.size() == u128::MAX || index >= points.size() {
            return None;
        }
        Some(points.point(&self.parameters, index))
    }

    /// The point at a position in the unit cube. `fraction(i)` is the coordinate of parameter i as
    /// a multiple of 2^-64. It is called once for each parameter in order, active or not. Active
    /// parameters that are in `given` get their value from there instead.
    pub(crate) fn point_at(
        &self,
        given: &Assignment,
        mut fraction: impl FnMut(usize) -> u64,
    ) -> Assignment {
        let mut assignment = BTreeMap::new();
        for (i, parameter) in self.parameters.iter().enumerate() {
            let fraction = fraction(i);
            if self.active(&assignment, parameter) {
                let value = match given.get(&parameter.name) {
                    Some(value) => value.clone(),
                    None => parameter.range.value_at_fraction(fraction),
                };
                assignment.insert(parameter.name.clone(), value);
            }
        }
        assignment
    }
}

impl TryFrom<Vec<Parameter>> for Space {
    type Error = SpaceError;

    /// Same as [`Space::new`], but returns only the first error.
    fn try_from(parameters: Vec<Parameter>) -> Result<Space, SpaceError> {
        Space::new(parameters).map_err(|mut errors| errors.swap_remove(0))
    }
}

impl From<Space> for Vec<Parameter> {
    fn from(space: Space) -> Vec<Parameter> {
        space.parameters
    }
}
