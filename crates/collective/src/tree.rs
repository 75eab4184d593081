//! A fixed binary tree over the ids of virtual shards, which defines the order of additions.
//!
//! `sum(lo..hi) = sum(lo..mid) + sum(mid..hi)` with `mid = lo + (hi - lo) / 2`. A shard without
//! samples is left out. Adding zeros for it could change bits, because `-0 + 0 = 0`. Any worker can
//! compute the sum of a complete subtree and send it as one part; the result is bit-identical.

use std::collections::BTreeMap;
use std::ops::Range;

/// A partial sum. The result of `absorb` must depend only on the two values.
pub trait Part: Sized {
    /// Replaces this part by its sum with the next part to the right.
    ///
    /// # Errors
    /// [`ReduceError::Length`] if they have different lengths.
    fn absorb(&mut self, right: Self) -> Result<(), ReduceError>;
}

/// For tests: a flat gradient, shape `[parameters]`.
impl Part for Vec<f32> {
    fn absorb(&mut self, right: Vec<f32>) -> Result<(), ReduceError> {
        if self.len() != right.len() {
            return Err(ReduceError::Length {
                left: self.len(),
                right: right.len(),
            });
        }
        for (left, right) in self.iter_mut().zip(&right) {
            *left += right;
        }
        Ok(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReduceError {
    #[error("a tree needs at least one virtual shard")]
    NoShards,
    #[error("virtual shards {start}..{end} are not a node of the tree over {shards} shards")]
    NoSuchNode { start: u32, end: u32, shards: u32 },
    #[error("virtual shards {start}..{end} overlap with shards that were already added")]
    Overlap { start: u32, end: u32 },
    #[error("a vector of {left} values cannot be added to one of {right}")]
    Length { left: usize, right: usize },
}

/// Adds the parts of `shards` virtual shards, which may come in any order. Complete subtrees are
/// summed at once, so parts in ascending order need memory for only `log2(shards)` of them, if
/// shards without samples are reported with [`Tree::add_empty`].
#[derive(Debug)]
pub struct Tree<P> {
    shards: u32,
    /// The sums of complete subtrees whose sibling is not complete yet, by (start, end). `None` if
    /// a subtree has no samples.
    nodes: BTreeMap<(u32, u32), Option<P>>,
}

impl<P: Part> Tree<P> {
    /// # Errors
    /// [`ReduceError::NoShards`] if `shards` is 0.
    pub fn new(shards: u32) -> Result<Tree<P>, ReduceError> {
        if shards == 0 {
            return Err(ReduceError::NoShards);
        }
        let nodes = BTreeMap::new();
        Ok(Tree { shards, nodes })
    }

    /// Adds the part of one virtual shard.
    ///
    /// # Errors
    /// As [`Tree::add_node`].
    pub fn add(&mut self, shard: u32, part: P) -> Result<(), ReduceError> {
        self.add_node(shard..shard.saturating_add(1), part)
    }

    /// Records that a virtual shard has no samples. Its subtree can then be complete without it.
    ///
    /// # Errors
    /// As [`Tree::add_node`].
    pub fn add_empty(&mut self, shard: u32) -> Result<(), ReduceError> {
        self.insert(shard..shard.saturating_add(1), None)
    }

    /// Adds the sum of a complete subtree, as returned by [`Tree::into_nodes`].
    ///
    /// # Errors
    /// [`ReduceError::NoSuchNode`], [`ReduceError::Overlap`] or [`ReduceError::Length`]; the tree
    /// cannot be used afterwards.
    pub fn add_node(&mut self, node: Range<u32>, part: P) -> Result<(), ReduceError> {
        self.insert(node, Some(part))
    }

    /// The part to which that of `shard` would be added first, if it is there. A caller that adds
    /// to it in place needs no memory for the second part; it must then call [`Tree::add_empty`].
    pub fn left_sibling(&mut self, shard: u32) -> Option<&mut P> {
        let start = shard.checked_sub(1)?;
        let end = shard.checked_add(1)?;
        let parent = ancestors(self.shards, &(shard..end)).ok()?.pop()?;
        let sibling = self.nodes.get_mut(&(start, shard))?;
        sibling.as_mut().filter(|_| parent == (start, end))
    }

    fn insert(&mut self, node: Range<u32>, mut part: Option<P>) -> Result<(), ReduceError> {
        let start = node.start;
        let end = node.end;
        let ancestors = ancestors(self.shards, &node)?;
        let previous = self.nodes.range(..(end, 0)).next_back();
        if previous.is_some_and(|((_, previous_end), _)| *previous_end > start) {
            return Err(ReduceError::Overlap { start, end });
        }
        let mut summed = (start, end);
        // Adds the siblings that are already there, from the bottom up.
        for parent in ancestors.into_iter().rev() {
            let middle = middle(parent.0, parent.1);
            if summed.0 == parent.0 {
                let Some(right) = self.nodes.remove(&(middle, parent.1)) else {
                    break;
                };
                part = join(part, right)?;
            } else {
                let Some(left) = self.nodes.remove(&(parent.0, middle)) else {
                    break;
                };
                part = join(left, part)?;
            }
            summed = parent;
        }
        self.nodes.insert(summed, part);
        Ok(())
    }

    /// The sums of all complete subtrees so far, to be added to another tree.
    pub fn into_nodes(self) -> Vec<(Range<u32>, P)> {
        self.nodes
            .into_iter()
            .filter_map(|((start, end), part)| Some((start..end, part?)))
            .collect()
    }

    /// The sum of all parts; `None` if there were none.
    ///
    /// # Errors
    /// [`ReduceError::Length`] if parts have different lengths.
    pub fn finish(mut self) -> Result<Option<P>, ReduceError> {
        self.sum(0, self.shards)
    }

    fn sum(&mut self, start: u32, end: u32) -> Result<Option<P>, ReduceError> {
        if let Some(part) = self.nodes.remove(&(start, end)) {
            return Ok(part);
        }
        if end - start == 1 || self.nodes.is_empty() {
            return Ok(None);
        }
        let middle = middle(start, end);
        let left = self.sum(start, middle)?;
        let right = self.sum(middle, end)?;
        join(left, right)
    }
}

/// The sum of two neighbours. A subtree without samples is left out.
fn join<P: Part>(left: Option<P>, right: Option<P>) -> Result<Option<P>, ReduceError> {
    match (left, right) {
        (Some(mut left), Some(right)) => {
            left.absorb(right)?;
            Ok(Some(left))
        }
        (left, right) => Ok(left.or(right)),
    }
}

/// The fewest complete subtrees of `node` that cover `shards`, from left to right.
pub fn subtrees(node: Range<u32>, shards: &Range<u32>) -> Vec<Range<u32>> {
    if shards.end <= node.start || node.end <= shards.start || shards.is_empty() {
        return Vec::new();
    }
    if shards.start <= node.start && node.end <= shards.end {
        return vec![node];
    }
    let middle = middle(node.start, node.end);
    let halves = [node.start..middle, middle..node.end];
    halves.map(|half| subtrees(half, shards)).concat()
}

/// For each shard of a subtree with `shards` shards, the number of larger subtrees that end with
/// it.
/// A sum from left to right makes so many additions after that shard.
pub fn additions_after_shards(shards: u32) -> Vec<usize> {
    if shards <= 1 {
        return vec![0; shards as usize];
    }
    let left = middle(0, shards);
    let mut additions = [left, shards - left].map(additions_after_shards).concat();
    additions[shards as usize - 1] += 1;
    additions
}

fn middle(start: u32, end: u32) -> u32 {
    start + (end - start) / 2
}

/// The ancestors of a node, starting with the root.
fn ancestors(shards: u32, node: &Range<u32>) -> Result<Vec<(u32, u32)>, ReduceError> {
    let mut start = 0;
    let mut end = shards;
    let mut ancestors = Vec::new();
    while (start, end) != (node.start, node.end) {
        let middle = middle(start, end);
        ancestors.push((start, end));
        if end - start > 1 && node.start >= start && node.end <= middle && !node.is_empty() {
            end = middle;
        } else if end - start > 1 && node.start >= middle && node.end <= end && !node.is_empty() {
            start = middle;
        } else {
            return Err(ReduceError::NoSuchNode {
                start: node.start,
                end: node.end,
                shards,
            });
        }
    }
    Ok(ancestors)
}

/// For tests: adds the flat gradients of virtual shards along the tree.
///
/// - `parts[i]`: (virtual shard, flat gradient of shape `[parameters]`), in any order. Shards
///   without samples are left out.
/// - `shards`: the number of virtual shards in the step.
/// - Returns shape `[parameters]`; empty if there are no parts.
///
/// # Errors
/// [`ReduceError`]: a shard is out of range or appears twice, or lengths differ.
pub fn reduce_tree(parts: Vec<(u32, Vec<f32>)>, shards: u32) -> Result<Vec<f32>, ReduceError> {
    let mut tree = Tree::new(shards)?;
    for (shard, part) in parts {
        tree.add(shard, part)?;
    }
    Ok(tree.finish()?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    /// A part that records the additions as text.
    impl Part for String {
        fn absorb(&mut self, right: String) -> Result<(), ReduceError> {
            *self = format!("({self}+{right})");
            Ok(())
        }
    }

    #[track_caller]
    fn check(shards: u32, shards_to_add: &[u32], expected: &str) {
        let mut tree = Tree::new(shards).unwrap();
        for shard in shards_to_add {
            tree.add(*shard, shard.to_string()).unwrap();
        }
        let sum = tree.finish().unwrap().unwrap_or_default();
        assert_eq!(sum, expected, "{shards} shards, parts {shards_to_add:?}");
    }

    #[test]
    fn the_order_of_additions_is_fixed() {
        check(1, &[0], "0");
        check(4, &[0, 1, 2, 3], "((0+1)+(2+3))");
        check(4, &[3, 1, 0, 2], "((0+1)+(2+3))");
        check(3, &[2, 1, 0], "(0+(1+2))");
        check(5, &[0, 1, 2, 3, 4], "((0+1)+(2+(3+4)))");
    }

    #[test]
    fn adding_to_the_left_sibling_keeps_the_order() {
        for shards in 1..20 {
            let [mut plain, mut in_place] = [(); 2].map(|()| Tree::<String>::new(shards).unwrap());
            for shard in 0..shards {
                plain.add(shard, shard.to_string()).unwrap();
                if let Some(left) = in_place.left_sibling(shard) {
                    left.absorb(shard.to_string()).unwrap();
                    in_place.add_empty(shard).unwrap();
                } else {
                    in_place.add(shard, shard.to_string()).unwrap();
                }
            }
            assert_eq!(in_place.finish(), plain.finish());
        }
    }

    #[test]
    fn shards_without_samples_are_left_out() {
        check(4, &[0, 1, 3], "((0+1)+3)");
        check(4, &[3], "3");
        check(8, &[7, 2, 0], "((0+2)+7)");
        check(4, &[], "");
    }

    /// Members send each node separately, so there must be few, even if a small batch leaves most
    /// shards empty.
    #[test]
    fn empty_shards_complete_their_subtrees() {
        let mut tree = Tree::new(16).unwrap();
        for shard in 0..12 {
            match shard % 3 {
                1 => tree.add(shard, shard.to_string()).unwrap(),
                _ => tree.add_empty(shard).unwrap(),
            }
        }
        let expected =
            [(0..8, "(1+(4+7))"), (8..12, "10")].map(|(node, sum)| (node, sum.to_owned()));
        assert_eq!(tree.into_nodes(), expected);
        let mut empty: Tree<String> = Tree::new(2).unwrap();
        empty.add_empty(1).unwrap();
        empty.add_empty(0).unwrap();
        assert_eq!(empty.finish(), Ok(None));
    }

    #[track_caller]
    fn check_refused(shards: u32, nodes: &[(u32, u32)], expected: ReduceError) {
        let refused = Tree::new(shards).and_then(|mut tree| {
            nodes
                .iter()
                .try_for_each(|(start, end)| tree.add_node(*start..*end, vec![0f32]))
        });
        assert_eq!(refused, Err(expected), "{nodes:?}");
    }

    #[test]
    fn invalid_parts_are_refused() {
        let not_a_node = |start, end| ReduceError::NoSuchNode {
            start,
            end,
            shards: 4,
        };
        let overlap = |start, end| ReduceError::Overlap { start, end };
        check_refused(0, &[], ReduceError::NoShards);
        check_refused(4, &[(4, 5)], not_a_node(4, 5));
        check_refused(4, &[(1, 3)], not_a_node(1, 3));
        check_refused(4, &[(2, 2)], not_a_node(2, 2));
        check_refused(4, &[(0, 1), (0, 1)], overlap(0, 1));
        check_refused(4, &[(0, 2), (1, 2)], overlap(1, 2));
        check_refused(4, &[(1, 2), (0, 2)], overlap(0, 2));
        check_refused(4, &[(0, 4), (2, 3)], overlap(2, 3));
        assert_eq!(
            reduce_tree(vec![(0, vec![1.0]), (1, vec![])], 2),
            Err(ReduceError::Length { left: 1, right: 0 })
        );
    }

    /// For each shard: its gradient or none, the member that computes it, and its position in the
    /// order of arrival.
    fn steps() -> impl Strategy<Value = (Vec<Option<[f32; 3]>>, Vec<usize>, Vec<u64>)> {
        (1usize..24).prop_flat_map(|shards| {
            let value = proptest::option::weighted(0.8, proptest::array::uniform3(-1e6f32..1e6));
            (
                proptest::collection::vec(value, shards),
                proptest::collection::vec(0usize..4, shards),
                proptest::collection::vec(any::<u64>(), shards),
            )
        })
    }

    proptest! {
        #[test]
        fn members_and_order_of_arrival_do_not_change_bits((values, members, order) in steps()) {
            let shards = values.len() as u32;
            let all: Vec<(u32, Vec<f32>)> = (0u32..)
                .zip(&values)
                .filter_map(|(shard, value)| value.map(|value| (shard, value.to_vec())))
                .collect();
            let expected_sum = reduce_tree(all.clone(), shards).unwrap();

            let mut shuffled = all.clone();
            shuffled.sort_by_key(|(shard, _)| order[*shard as usize]);
            let mut root = Tree::new(shards).unwrap();
            for member in 0..4 {
                let mut local = Tree::new(shards).unwrap();
                for (shard, value) in &shuffled {
                    if members[*shard as usize] == member {
                        local.add(*shard, value.clone()).unwrap();
                    }
                }
                for (node, part) in local.into_nodes() {
                    root.add_node(node, part).unwrap();
                }
            }
            let distributed_sum = root.finish().unwrap().unwrap_or_default();
            let bits = |v: &[f32]| v.iter().map(|x| x.to_bits()).collect::<Vec<_>>();
            prop_assert_eq!(bits(&expected_sum), bits(&distributed_sum));
        }
    }
}
