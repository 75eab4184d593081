//! The median of a growing collection of ranks.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The ranks in two halves, so that the middle two are available at once and adding one takes O(log
/// n).
#[derive(Clone, Debug, Default)]
pub(super) struct RunningMedian {
    /// The floor(n / 2) smallest ranks.
    lower: BinaryHeap<u64>,
    upper: BinaryHeap<Reverse<u64>>,
}

impl RunningMedian {
    pub(super) fn of(ranks: impl Iterator<Item = u64>) -> RunningMedian {
        let mut median = RunningMedian::default();
        ranks.for_each(|rank| median.insert(rank));
        median
    }

    pub(super) fn insert(&mut self, rank: u64) {
        match self.lower.peek() {
            Some(largest) if rank < *largest => self.lower.push(rank),
            _ => self.upper.push(Reverse(rank)),
        }
        if self.lower.len() > self.len() / 2 {
            self.upper.extend(self.lower.pop().map(Reverse));
        } else if self.lower.len() < self.len() / 2 {
            self.lower
                .extend(self.upper.pop().map(|Reverse(rank)| rank));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.lower.len() + self.upper.len()
    }

    /// The two middle ranks: the largest one of the lower half and the smallest one of the upper
    /// half. If the number of ranks is odd, the latter is the median.
    pub(super) fn middle(&self) -> (Option<u64>, Option<u64>) {
        let upper = self.upper.peek().map(|Reverse(rank)| *rank);
        (self.lower.peek().copied(), upper)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn the_middle_ranks_are_those_of_the_sorted_ranks(ranks in vec(0u64..20, 0..60)) {
            let mut median = RunningMedian::default();
            let mut sorted = Vec::new();
            for rank in ranks {
                median.insert(rank);
                sorted.push(rank);
                sorted.sort_unstable();
                let half = sorted.len() / 2;
                let lower = half.checked_sub(1).map(|i| sorted[i]);
                prop_assert_eq!(median.middle(), (lower, Some(sorted[half])));
            }
        }
    }
}
