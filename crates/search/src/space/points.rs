//! Counts the points of a space that have no active continuous parameter, and converts between a
//! point and its index, without listing the points. In a finite space these are all points.
//!
//! Parameters connected by conditions form a component. Components are independent, so the index of
//! a point is a number with one digit for each component. Within a component, the parameters are
//! visited in order. Earlier values affect later parameters only by making some of them inactive,
//! so the number of ways to choose the later values (completions) is computed once for each set of
//! inactive parameters.

use std::collections::{BTreeMap, BTreeSet};

use super::{Parameter, SpaceError, SpaceProblem};
use crate::{Assignment, Value};

/// Maximum number of cases that are counted. A case is a parameter together with the set of later
/// parameters that are inactive.
const CASES_MAX: usize = 1 << 16;

/// The parameters of a component, from the current one on, that can no longer become active.
type RuledOut = BTreeSet<usize>;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Points {
    components: Vec<Component>,
    size: u128,
}

#[derive(Clone, Debug, PartialEq)]
struct Component {
    nodes: Vec<ParameterNode>,
    /// For each parameter, the number of ways to choose its value and all later ones, at most
    /// `u128::MAX`.
    completions: Vec<BTreeMap<RuledOut, u128>>,
    size: u128,
}

/// A parameter in the graph of a component.
#[derive(Clone, Debug, PartialEq)]
struct ParameterNode {
    /// Its index in the parameters of the space.
    parameter: usize,
    cardinality: u128,
    /// The parameters with a condition on this one: their index in the component, and the indices
    /// of the values that make them active.
    children: Vec<(usize, BTreeSet<u128>)>,
    /// The indices of all values that are in conditions. All other values have the same effect on
    /// the children.
    condition_values: BTreeSet<u128>,
}

impl Points {
    /// `parameters` must be valid and sorted.
    ///
    /// # Errors
    /// [`SpaceProblem::ConditionsTooComplex`] if there are too many cases to count.
    pub(super) fn count(parameters: &[Parameter]) -> Result<Points, SpaceError> {
        let mut components = Vec::new();
        let mut size: u128 = 1;
        let mut cases = 0;
        for members in find_components(parameters) {
            let nodes = find_nodes(parameters, &members);
            let completions = vec![BTreeMap::new(); nodes.len()];
            let mut component = Component {
                nodes,
                completions,
                size: 1,
            };
            let Some(completions) = component.count(0, RuledOut::new(), &mut cases) else {
                return Err(SpaceError {
                    parameter: parameters[members[0]].name.clone(),
                    problem: SpaceProblem::ConditionsTooComplex { max: CASES_MAX },
                });
            };
            component.size = completions;
            size = size.saturating_mul(completions);
            components.push(component);
        }
        Ok(Points { components, size })
    }

    pub(super) fn size(&self) -> u128 {
        self.size
    }

    /// The index of `point`, which must be in the space. The size must be exact.
    pub(super) fn index_of(&self, parameters: &[Parameter], point: &Assignment) -> Option<u128> {
        self.components
            .iter()
            .try_fold(0, |point_index, component| {
                Some(point_index * component.size + component.index_of(parameters, point)?)
            })
    }

    /// The point with an index below the size, which must be exact.
    pub(super) fn point(&self, parameters: &[Parameter], mut point_index: u128) -> Assignment {
        let mut point = Assignment::new();
        for component in self.components.iter().rev() {
            component.insert_values(parameters, point_index % component.size, &mut point);
            point_index /= component.size;
        }
        point
    }
}

impl Component {
    /// The number of ways to choose the values of the parameters from `at` on. `None` if there are
    /// too many cases.
    fn count(&mut self, at: usize, ruled_out: RuledOut, cases: &mut usize) -> Option<u128> {
        if at == self.nodes.len() {
            return Some(1);
        }
        if let Some(completions) = self.completions[at].get(&ruled_out) {
            return Some(*completions);
        }
        *cases += 1;
        if *cases > CASES_MAX {
            return None;
        }
        let with_other_value = self.count(at + 1, self.after(at, None, &ruled_out), cases)?;
        let mut completions = with_other_value;
        if !ruled_out.contains(&at) {
            let node = &self.nodes[at];
            let in_conditions: Vec<u128> = node.condition_values.iter().copied().collect();
            completions =
                with_other_value.saturating_mul(node.cardinality - in_conditions.len() as u128);
            for index in in_conditions {
                let next = self.after(at, Some(index), &ruled_out);
                completions = completions.saturating_add(self.count(at + 1, next, cases)?);
            }
        }
        self.completions[at].insert(ruled_out, completions);
        Some(completions)
    }

    /// The parameters that can no longer become active once the parameter at `at` has the value
    /// with that index. `None` means that it is inactive, or has a value that is in no condition.
    fn after(&self, at: usize, index: Option<u128>, ruled_out: &RuledOut) -> RuledOut {
        let mut next = ruled_out.clone();
        next.remove(&at);
        for (child, active_values) in &self.nodes[at].children {
            if !index.is_some_and(|index| active_values.contains(&index)) {
                next.insert(*child);
            }
        }
        next
    }

    /// The number that [`Component::count`] has stored for this case.
    fn completions(&self, at: usize, ruled_out: &RuledOut) -> u128 {
        // Counting has visited all cases that occur here. Only the end has no entry.
        let completions = self
            .completions
            .get(at)
            .and_then(|completions| completions.get(ruled_out));
        completions.copied().unwrap_or(1)
    }

    fn index_of(&self, parameters: &[Parameter], point: &Assignment) -> Option<u128> {
        let mut point_index = 0;
        let mut ruled_out = RuledOut::new();
        for (at, node) in self.nodes.iter().enumerate() {
            let after_other = self.after(at, None, &ruled_out);
            if ruled_out.contains(&at) {
                ruled_out = after_other;
                continue;
            }
            let parameter = &parameters[node.parameter];
            let index = parameter.range.index_of(point.get(&parameter.name)?)?;
            // Smaller values that are in no condition.
            let mut others = index;
            for smaller in node.condition_values.range(..index) {
                others -= 1;
                point_index +=
                    self.completions(at + 1, &self.after(at, Some(*smaller), &ruled_out));
            }
            point_index += others * self.completions(at + 1, &after_other);
            ruled_out = self.after(at, Some(index), &ruled_out);
        }
        Some(point_index)
    }

    /// The inverse of `index_of`: inserts the values of the component into `point`.
    fn insert_values(
        &self,
        parameters: &[Parameter],
        mut point_index: u128,
        point: &mut Assignment,
    ) {
        let mut ruled_out = RuledOut::new();
        for (at, node) in self.nodes.iter().enumerate() {
            if ruled_out.contains(&at) {
                ruled_out = self.after(at, None, &ruled_out);
                continue;
            }
            let index = self.take_value(at, &ruled_out, &mut point_index);
            let parameter = &parameters[node.parameter];
            point.insert(parameter.name.clone(), parameter.range.nth(index));
            ruled_out = self.after(at, Some(index), &ruled_out);
        }
    }

    /// Extracts the index of the parameter's value from the index of the point, and leaves the rest
    /// for the following parameters.
    fn take_value(&self, at: usize, ruled_out: &RuledOut, point_index: &mut u128) -> u128 {
        let with_other_value = self.completions(at + 1, &self.after(at, None, ruled_out));
        let mut next = 0;
        for &value in &self.nodes[at].condition_values {
            let before = with_other_value.saturating_mul(value - next);
            if *point_index < before {
                break;
            }
            *point_index -= before;
            let with_value = self.completions(at + 1, &self.after(at, Some(value), ruled_out));
            if *point_index < with_value {
                return value;
            }
            *point_index -= with_value;
            next = value + 1;
        }
        // If other values have no completions, all points have a value that is in a condition.
        let index = next + point_index.checked_div(with_other_value).unwrap_or(0);
        *point_index = point_index.checked_rem(with_other_value).unwrap_or(0);
        index
    }
}

/// The parameters of each component, ascending. Components are sorted by their first parameter.
fn find_components(parameters: &[Parameter]) -> Vec<Vec<usize>> {
    let by_name: BTreeMap<&str, usize> = parameters
        .iter()
        .enumerate()
        .map(|(i, p)| (p.name.as_str(), i))
        .collect();
    let mut component_of: Vec<usize> = (0..parameters.len()).collect();
    for (child, parameter) in parameters.iter().enumerate() {
        for parent in parameter
            .when
            .iter()
            .filter_map(|c| by_name.get(c.parameter.as_str()))
        {
            let a = component_of[*parent];
            let b = component_of[child];
            let keep = a.min(b);
            let drop = a.max(b);
            component_of
                .iter_mut()
                .filter(|c| **c == drop)
                .for_each(|c| *c = keep);
        }
    }
    let mut components: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (i, component) in component_of.into_iter().enumerate() {
        components.entry(component).or_default().push(i);
    }
    components.into_values().collect()
}

/// Continuous parameters have no values here, so points in which they are active are not counted.
fn find_nodes(parameters: &[Parameter], members: &[usize]) -> Vec<ParameterNode> {
    let indices = |parent: &Parameter, values: &[Value]| -> BTreeSet<u128> {
        values
            .iter()
            .filter_map(|value| parent.range.index_of(value))
            .collect()
    };

    let mut nodes = Vec::new();
    for &member in members {
        let parent = &parameters[member];
        let mut children = Vec::new();
        for (position, &child) in members.iter().enumerate() {
            for condition in &parameters[child].when {
                if condition.parameter == parent.name {
                    children.push((position, indices(parent, &condition.any_of)));
                }
            }
        }
        let cardinality = parent.range.cardinality().unwrap_or(0);
        let condition_values = children
            .iter()
            .flat_map(|(_, active_values)| active_values.iter().copied())
            .collect();
        nodes.push(ParameterNode {
            parameter: member,
            cardinality,
            children,
            condition_values,
        });
    }

    nodes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Condition, Range, Space, Value};

    fn parameter(name: &str, min: i64, max: i64, when: &[(&str, &[i64])]) -> Parameter {
        let when = when.iter().map(|(parent, any_of)| Condition {
            parameter: (*parent).to_owned(),
            any_of: any_of.iter().map(|v| Value::Int(*v)).collect(),
        });
        let range = Range::Integer {
            min,
            max,
            log: false,
        };
        Parameter {
            name: name.to_owned(),
            range,
            when: when.collect(),
        }
    }

    /// Checks all points in the order of their indices, each as a line of values with `-` for
    /// absent ones.
    #[track_caller]
    fn check(parameters: &[Parameter], expected: &[&str]) {
        let space = Space::new(parameters.to_vec()).unwrap();
        assert_eq!(space.size(), Some(expected.len() as u128));
        for (point_index, expected) in expected.iter().enumerate() {
            let point = space.point(point_index as u128).unwrap();
            assert!(space.contains(&point), "{point:?}");
            assert_eq!(
                space.index_of(&point),
                Some(point_index as u128),
                "{point:?}"
            );
            let names = space.parameters().iter().map(|p| &p.name);
            let text: Vec<String> = names
                .map(|name| point.get(name).map_or("-".to_owned(), Value::to_string))
                .collect();
            assert_eq!(text.join(" "), *expected, "point {point_index}");
        }
        assert_eq!(space.point(expected.len() as u128), None);
    }

    #[test]
    fn a_space_without_parameters_has_one_point() {
        check(&[], &[""]);
    }

    #[test]
    fn the_last_parameter_changes_fastest() {
        check(
            &[parameter("a", 1, 2, &[]), parameter("b", 5, 7, &[])],
            &["1 5", "1 6", "1 7", "2 5", "2 6", "2 7"],
        );
    }

    #[test]
    fn a_child_is_active_for_some_values() {
        check(
            &[
                parameter("a", 0, 4, &[]),
                parameter("b", 0, 1, &[("a", &[1, 3])]),
            ],
            &["0 -", "1 0", "1 1", "2 -", "3 0", "3 1", "4 -"],
        );
    }

    #[test]
    fn children_can_have_children_and_several_parents() {
        check(
            &[
                parameter("a", 0, 1, &[]),
                parameter("b", 0, 1, &[]),
                parameter("c", 8, 9, &[("a", &[1]), ("b", &[1])]),
                parameter("d", 0, 1, &[("c", &[9])]),
            ],
            &[
                "0 0 - -", "0 1 - -", "1 0 - -", "1 1 8 -", "1 1 9 0", "1 1 9 1",
            ],
        );
    }

    #[test]
    fn contradictory_conditions_are_never_met() {
        check(
            &[
                parameter("a", 0, 1, &[]),
                parameter("b", 0, 9, &[("a", &[0]), ("a", &[1])]),
            ],
            &["0 -", "1 -"],
        );
    }

    #[test]
    fn huge_spaces_are_counted_without_listing() {
        let wide = [
            parameter("a", i64::MIN, i64::MAX, &[]),
            parameter("b", 1, 1000, &[("a", &[0, 7])]),
        ];
        let space = Space::new(wide.to_vec()).unwrap();
        let size = (1u128 << 64) - 2 + 2000;
        assert_eq!(space.size(), Some(size));
        for point_index in [
            0,
            1 << 63,
            (1 << 63) + 1,
            (1 << 63) + 1500,
            (1 << 63) + 9000,
            size - 1,
        ] {
            let point = space.point(point_index).unwrap();
            assert_eq!(space.index_of(&point), Some(point_index), "{point:?}");
        }
    }

    #[test]
    fn the_size_is_limited_to_the_largest_number() {
        let many: Vec<Parameter> = (0..200)
            .map(|i| parameter(&format!("p{i}"), 0, 9, &[]))
            .collect();
        let space = Space::new(many).unwrap();
        assert_eq!(space.size(), Some(u128::MAX));
        assert_eq!(space.point(0), None);
    }

    #[test]
    fn many_parents_of_one_child_are_counted_and_many_entangled_pairs_are_refused() {
        let name = |kind: char, i: usize| format!("{kind}{i:02}");
        let mut one: Vec<Parameter> = (0..40)
            .map(|i| parameter(&name('a', i), 0, 1, &[]))
            .collect();
        let mut pairs = one.clone();
        let parents: Vec<String> = one.iter().map(|p| p.name.clone()).collect();
        let all: Vec<(&str, &[i64])> = parents.iter().map(|n| (n.as_str(), &[1][..])).collect();
        one.push(parameter("b", 1, 3, &all));
        assert_eq!(Space::new(one).unwrap().size(), Some((1 << 40) + 2));

        pairs.push(parameter("b", 1, 3, &all));
        pairs.extend((0..40).map(|i| parameter(&name('c', i), 0, 1, &[(&name('a', i), &[1])])));
        let errors = Space::new(pairs).unwrap_err();
        assert_eq!(errors.len(), 1);
        assert_eq!(
            errors[0].problem,
            SpaceProblem::ConditionsTooComplex { max: CASES_MAX }
        );
    }
}
