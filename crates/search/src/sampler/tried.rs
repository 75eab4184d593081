//! The indices of the points that were already tried, stored as ranges: a nearly exhausted space
//! needs few of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A set of point indices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TriedPoints {
    /// Maps the start of each range to its end (exclusive). Ranges do not touch or overlap.
    ranges: BTreeMap<u128, u128>,
    count: u128,
}

impl TriedPoints {
    /// `index` must be below `u128::MAX`.
    pub(super) fn insert(&mut self, index: u128) {
        if self.contains(index) {
            return;
        }
        self.count += 1;
        let end = self.ranges.remove(&(index + 1)).unwrap_or(index + 1);
        match self.ranges.range_mut(..index).next_back() {
            Some((_, before)) if *before == index => *before = end,
            _ => {
                self.ranges.insert(index, end);
            }
        }
    }

    pub(super) fn contains(&self, index: u128) -> bool {
        self.next_untried(index) != index
    }

    /// The smallest index from `index` on that is not in the set.
    pub(super) fn next_untried(&self, index: u128) -> u128 {
        match self.ranges.range(..=index).next_back() {
            Some((_, end)) if *end > index => *end,
            _ => index,
        }
    }
}

/// The tried points plus those chosen in the current batch. The base set does not change.
#[derive(Clone, Debug)]
pub(super) struct TriedInBatch<'a> {
    base: &'a TriedPoints,
    /// The points of the batch that are not in `base`.
    batch: BTreeSet<u128>,
}

impl<'a> TriedInBatch<'a> {
    pub(super) fn of(base: &'a TriedPoints) -> TriedInBatch<'a> {
        TriedInBatch {
            base,
            batch: BTreeSet::new(),
        }
    }

    pub(super) fn insert(&mut self, index: u128) {
        if !self.base.contains(index) {
            self.batch.insert(index);
        }
    }

    pub(super) fn contains(&self, index: u128) -> bool {
        self.base.contains(index) || self.batch.contains(&index)
    }

    /// The smallest index from `index` on that is in neither set.
    pub(super) fn next_untried(&self, index: u128) -> u128 {
        let mut untried = self.base.next_untried(index);
        while self.batch.contains(&untried) {
            untried = self.base.next_untried(untried + 1);
        }
        untried
    }

    pub(super) fn count(&self) -> u128 {
        self.base.count + self.batch.len() as u128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(indices: &[u128], ranges: &[(u128, u128)]) {
        let mut tried = TriedPoints::default();
        for index in indices {
            tried.insert(*index);
        }
        assert_eq!(
            tried.ranges,
            ranges.iter().copied().collect(),
            "{indices:?}"
        );
        assert_eq!(
            tried.count,
            ranges.iter().map(|(start, end)| end - start).sum()
        );
        for index in 0..20 {
            assert_eq!(
                tried.contains(index),
                indices.contains(&index),
                "{indices:?} {index}"
            );
            let untried = (index..).find(|r| !indices.contains(r));
            assert_eq!(
                Some(tried.next_untried(index)),
                untried,
                "{indices:?} {index}"
            );
        }
    }

    #[test]
    fn batch_view_equals_the_merged_set() {
        for (before, added) in [
            (&[][..], &[][..]),
            (&[1, 2, 5], &[3, 5, 6, 0]),
            (&[], &[4, 5, 5]),
        ] {
            let mut base = TriedPoints::default();
            let mut all = TriedPoints::default();
            before.iter().for_each(|index| base.insert(*index));
            before
                .iter()
                .chain(added)
                .for_each(|index| all.insert(*index));
            let mut view = TriedInBatch::of(&base);
            added.iter().for_each(|index| view.insert(*index));
            assert_eq!(view.count(), all.count);
            for index in 0..10 {
                assert_eq!(view.contains(index), all.contains(index), "{index}");
                assert_eq!(view.next_untried(index), all.next_untried(index), "{index}");
            }
        }
    }

    #[test]
    fn ranges_grow_and_join() {
        check(&[], &[]);
        check(&[5, 5], &[(5, 6)]);
        check(&[5, 6, 4], &[(4, 7)]);
        check(&[1, 3, 2], &[(1, 4)]);
        check(&[9, 0, 2, 8, 1], &[(0, 3), (8, 10)]);
    }
}
