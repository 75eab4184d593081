//! The space in the form that models use: a point has one coordinate per parameter, all on the same
//! scale.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::distances::Distances;
use crate::{Assignment, Range, Space};

/// The coordinate of an inactive parameter.
pub(super) const INACTIVE: f64 = -1.0;

pub(super) fn is_inactive(coordinate: f64) -> bool {
    coordinate < 0.0
}

/// Ordered ranges with more values than this are treated as continuous.
const ORDERED_VALUES_MAX: u128 = 32;

/// The meaning of a coordinate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Axis {
    /// The index of one of `count` unordered values. `distances` between them are given only if
    /// they differ.
    Category {
        count: usize,
        distances: Option<Arc<Distances>>,
    },
    /// The index of one of a few ordered values. Value i covers the interval from `edges[i]` to
    /// `edges[i + 1]` of [0, 1].
    Ordered { edges: Vec<f64> },
    /// A position in [0, 1], on a logarithmic scale if the range says so.
    Continuous,
}

/// The parameters of a space in order, as axes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Axes {
    axes: Vec<Axis>,
    conditional: bool,
    /// Whether all parameters are continuous and none has a condition.
    continuous: bool,
}

impl Axis {
    fn of(range: &Range) -> Axis {
        match (range, range.cardinality()) {
            (Range::Choice { values, ordered }, _) if !*ordered => Axis::Category {
                count: values.len(),
                distances: None,
            },
            (Range::ChoiceWithDistances { values, distance }, _) => Axis::Category {
                count: values.len(),
                distances: Some(Arc::new(Distances::of(distance))),
            },
            (_, Some(count)) if count <= ORDERED_VALUES_MAX => Axis::Ordered {
                edges: edges(range, count as usize),
            },
            _ => Axis::Continuous,
        }
    }

    /// Converts the coordinate of an ordered axis to a position in [0, 1]. The parameter must be
    /// active.
    pub(super) fn position(&self, coordinate: f64) -> f64 {
        match self {
            Axis::Ordered { edges } => {
                let cell = (coordinate as usize).min(edges.len() - 2);
                (edges[cell] + edges[cell + 1]) / 2.0
            }
            Axis::Category { .. } | Axis::Continuous => coordinate,
        }
    }

    /// The inverse of [`Axis::position`].
    pub(super) fn coordinate(&self, position: f64) -> f64 {
        match self {
            Axis::Ordered { edges } => {
                let inner = &edges[1..edges.len() - 1];
                inner.partition_point(|edge| *edge <= position) as f64
            }
            Axis::Category { .. } | Axis::Continuous => position,
        }
    }

    /// Converts a uniformly random number in [0, 1) to a random coordinate.
    pub(super) fn sample(&self, uniform: f64) -> f64 {
        match self {
            Axis::Category { count, .. } => libm::floor(uniform * *count as f64),
            Axis::Ordered { .. } | Axis::Continuous => self.coordinate(uniform),
        }
    }
}

/// The positions at which the intervals of the values begin, and 1.
fn edges(range: &Range, count: usize) -> Vec<f64> {
    let edges: Vec<f64> = (0..=count)
        .map(|i| range.interval_start(i as u128))
        .collect();
    // On a logarithmic scale beyond 2^53, neighbours round to the same float.
    if edges.windows(2).all(|pair| pair[1] > pair[0]) {
        edges
    } else {
        (0..=count).map(|i| i as f64 / count as f64).collect()
    }
}

impl Axes {
    pub(super) fn of(space: &Space) -> Axes {
        let parameters = space.parameters();
        Axes {
            axes: parameters.iter().map(|p| Axis::of(&p.range)).collect(),
            conditional: parameters.iter().any(|p| !p.when.is_empty()),
            continuous: !parameters.is_empty()
                && parameters
                    .iter()
                    .all(|p| p.when.is_empty() && p.range.cardinality().is_none()),
        }
    }

    pub(super) fn all(&self) -> &[Axis] {
        &self.axes
    }

    pub(super) fn is_conditional(&self) -> bool {
        self.conditional
    }

    pub(super) fn are_continuous(&self) -> bool {
        self.continuous
    }

    pub(super) fn len(&self) -> usize {
        self.axes.len()
    }

    /// The coordinates of a point, or `None` if it is not in the space.
    pub(super) fn encode(&self, space: &Space, point: &Assignment) -> Option<Box<[f64]>> {
        if !space.contains(point) {
            return None;
        }
        self.coordinates(space, point)
    }

    /// The coordinates of a point of another space. Parameters that the point does not have are
    /// treated as inactive. `None` if a value is outside the parameter's range in this space.
    pub(super) fn coordinates(&self, space: &Space, point: &Assignment) -> Option<Box<[f64]>> {
        let coordinate = |(i, axis): (usize, &Axis)| {
            let parameter = &space.parameters()[i];
            match (point.get(&parameter.name), axis) {
                (None, _) => Some(INACTIVE),
                (Some(value), Axis::Continuous) => parameter.range.position_of(value),
                (Some(value), _) => parameter.range.index_of(value).map(|index| index as f64),
            }
        };
        self.axes.iter().enumerate().map(coordinate).collect()
    }

    /// The position that [`Axes::encode`] returns for the value at `position`: for a discrete
    /// value, the middle of its interval.
    pub(super) fn rounded(&self, space: &Space, d: usize, position: f64) -> f64 {
        let range = &space.parameters()[d].range;
        let rounded = range.position_of(&range.value_at(position));
        rounded.unwrap_or(position)
    }

    /// The positions of the two values next to the one at `position`. Empty for continuous
    /// parameters.
    pub(super) fn neighbours(
        &self,
        space: &Space,
        d: usize,
        position: f64,
    ) -> impl Iterator<Item = f64> {
        let range = &space.parameters()[d].range;
        let index = range.index_of(&range.value_at(position));
        let neighbours = index.map(|index| [index.checked_sub(1), Some(index + 1)]);
        let count = range.cardinality().unwrap_or(0);
        let neighbours = neighbours
            .into_iter()
            .flatten()
            .flatten()
            .filter(move |index| *index < count);
        neighbours.filter_map(|index| range.position_of(&range.nth(index)))
    }

    /// The point for some coordinates, together with the coordinates that [`Axes::encode`] returns
    /// for it. They differ from the given ones if values are discrete. `coordinate(i)`: see
    /// [`Axes::decode`].
    pub(super) fn decode_rounded(
        &self,
        space: &Space,
        coordinate: impl FnMut(usize) -> f64,
    ) -> (Assignment, Vec<f64>) {
        let (point, mut rounded) = self.decode_with_coordinates(space, coordinate);
        for (i, (axis, parameter)) in self.axes.iter().zip(space.parameters()).enumerate() {
            let value = match axis {
                Axis::Continuous => point.get(&parameter.name),
                _ => None,
            };
            if let Some(position) = value.and_then(|value| parameter.range.position_of(value)) {
                rounded[i] = position;
            }
        }
        (point, rounded)
    }

    /// Like [`Axes::decode`], and also returns the coordinates that were used.
    pub(super) fn decode_with_coordinates(
        &self,
        space: &Space,
        mut coordinate: impl FnMut(usize) -> f64,
    ) -> (Assignment, Vec<f64>) {
        let mut coordinates = vec![INACTIVE; self.len()];
        let point = self.decode(space, |d| {
            coordinates[d] = coordinate(d);
            coordinates[d]
        });
        (point, coordinates)
    }

    /// The point for some coordinates. `coordinate(i)` is called in order, and only for active
    /// parameters.
    pub(super) fn decode(
        &self,
        space: &Space,
        mut coordinate: impl FnMut(usize) -> f64,
    ) -> Assignment {
        let mut point = Assignment::new();
        for (i, (axis, parameter)) in self.axes.iter().zip(space.parameters()).enumerate() {
            if self.conditional && !space.active(&point, parameter) {
                continue;
            }
            let coordinate = coordinate(i);
            let value = match axis {
                Axis::Continuous => parameter.range.value_at(coordinate),
                _ => parameter.range.nth(coordinate as u128),
            };
            point.insert(parameter.name.clone(), value);
        }
        point
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Condition, Parameter, Value};

    fn texts(count: usize, ordered: bool) -> Range {
        let values = (0..count).map(|i| Value::Text(format!("v{i:02}")));
        Range::Choice {
            values: values.collect(),
            ordered,
        }
    }

    fn integers(min: i64, max: i64, log: bool) -> Range {
        Range::Integer { min, max, log }
    }

    #[track_caller]
    fn check(range: Range, values: &[(Value, f64)], expected: &Axis) {
        let parameter = |name: &str, range, when| Parameter {
            name: name.into(),
            range,
            when,
        };
        let when = Condition {
            parameter: "a".into(),
            any_of: vec![Value::Int(1)],
        };
        let parameters = vec![
            parameter("a", integers(0, 1, false), vec![]),
            parameter("b", range, vec![when]),
        ];
        let space = Space::new(parameters).unwrap();
        let axes = Axes::of(&space);
        assert_eq!(&axes.all()[1], expected);

        let inactive = Assignment::from([("a".to_owned(), Value::Int(0))]);
        let coordinates = axes.encode(&space, &inactive).unwrap();
        assert_eq!(*coordinates, [0.0, INACTIVE]);
        assert_eq!(axes.decode(&space, |i| coordinates[i]), inactive);
        for (value, coordinate) in values {
            let point = Assignment::from([
                ("a".to_owned(), Value::Int(1)),
                ("b".to_owned(), value.clone()),
            ]);
            let found = axes.encode(&space, &point).unwrap();
            assert!((found[1] - coordinate).abs() < 1e-12, "{value} {found:?}");
            assert_eq!(axes.decode(&space, |i| found[i]), point, "{value}");
            if *expected == Axis::Continuous {
                continue;
            }
            let position = axes.all()[1].position(found[1]);
            assert_eq!(axes.all()[1].coordinate(position), found[1], "{value}");
        }

        let other = Assignment::from([("a".to_owned(), Value::Int(2))]);
        assert_eq!(axes.encode(&space, &other), None);
    }

    #[test]
    fn unordered_values_are_categories() {
        let text = |t: &str| Value::Text(t.into());
        check(
            texts(40, false),
            &[(text("v00"), 0.0), (text("v39"), 39.0)],
            &Axis::Category {
                count: 40,
                distances: None,
            },
        );
    }

    #[test]
    fn few_ordered_values_have_an_index() {
        let edges = vec![0.0, 0.25, 0.5, 0.75, 1.0];
        let int = |v| Value::Int(v);
        check(
            integers(3, 6, false),
            &[(int(3), 0.0), (int(6), 3.0)],
            &Axis::Ordered { edges },
        );
        let low = libm::log(0.5);
        let log = |v: f64| (libm::log(v) - low) / (libm::log(2.5) - low);
        check(
            integers(1, 2, true),
            &[(int(1), 0.0), (int(2), 1.0)],
            &Axis::Ordered {
                edges: vec![0.0, log(1.5), 1.0],
            },
        );
        let huge = 1 << 60;
        check(
            integers(huge, huge + 1, true),
            &[(int(huge), 0.0), (int(huge + 1), 1.0)],
            &Axis::Ordered {
                edges: vec![0.0, 0.5, 1.0],
            },
        );
    }

    #[test]
    fn many_ordered_values_and_reals_have_a_position() {
        let real = |min, max, log| Range::Real { min, max, log };
        check(
            integers(0, 99, false),
            &[(Value::Int(0), 0.005), (Value::Int(99), 0.995)],
            &Axis::Continuous,
        );
        check(
            texts(50, true),
            &[(Value::Text("v25".into()), 0.51)],
            &Axis::Continuous,
        );
        check(
            real(-1.0, 3.0, false),
            &[(Value::Real(-1.0), 0.0), (Value::Real(1.0), 0.5)],
            &Axis::Continuous,
        );
        check(
            real(f64::MIN, f64::MAX, false),
            &[(Value::Real(0.0), 0.5)],
            &Axis::Continuous,
        );
    }
}
