//! A rung: the values of the trials that reached it, best first, and the trials that may be
//! promoted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A trial on a rung. Sorted best first, then by trial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Entry {
    /// [`crate::Goal::rank`] of the value. `u64::MAX` means NaN.
    pub(super) rank: u64,
    pub(super) number: u32,
}

/// The entries in two parts: those above the limit for promotion, which are the best `1 / eta`, and
/// the rest. So adding and reading take O(log n).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rung {
    /// The best floor(n / eta).
    top: BTreeSet<Entry>,
    rest: BTreeSet<Entry>,
    /// The entries of `top` that may be promoted.
    candidates: BTreeSet<Entry>,
    /// The entries of `rest` that may not be promoted, even if the limit moves below them: they
    /// ended while waiting, or were promoted before they fell below the limit.
    closed: BTreeSet<Entry>,
}

impl Rung {
    /// Adds a trial that is not on the rung yet.
    pub(super) fn record(&mut self, entry: Entry, eta: u32) {
        self.rest.insert(entry);
        self.swap_misplaced();
        let top_size = (self.top.len() + self.rest.len()) / eta as usize;
        while self.top.len() < top_size {
            let Some(best) = self.rest.pop_first() else {
                break;
            };
            self.add_to_top(best);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.top.is_empty() && self.rest.is_empty()
    }

    /// Lets the best entry pass, even if the rung has too few to promote any.
    pub(super) fn admit_best(&mut self) {
        if self.top.is_empty()
            && let Some(best) = self.rest.pop_first()
        {
            self.add_to_top(best);
        }
    }

    pub(super) fn best_candidate(&self) -> Option<Entry> {
        self.candidates.first().copied()
    }

    /// Removes a trial from the candidates. Returns whether it was one.
    pub(super) fn promote(&mut self, entry: Entry) -> bool {
        self.candidates.remove(&entry)
    }

    /// Whether a trial may be promoted.
    pub(super) fn is_candidate(&self, entry: Entry) -> bool {
        self.candidates.contains(&entry)
    }

    /// The number of trials that may be promoted.
    pub(super) fn candidate_count(&self) -> usize {
        self.candidates.len()
    }

    /// How many entries of `rest` would be above the limit if `more` trials reached the rung with
    /// worse values.
    pub(super) fn joining_top(&self, more: usize, eta: u32) -> usize {
        let top_size = (self.top.len() + self.rest.len() + more) / eta as usize;
        top_size.saturating_sub(self.top.len())
    }

    /// Of the best `count` entries of `rest`, those that would become candidates above the limit,
    /// best first.
    pub(super) fn below(&self, count: usize) -> impl Iterator<Item = Entry> {
        let first = self.rest.iter().take(count);
        let open = first.filter(|entry| entry.rank != u64::MAX && !self.closed.contains(entry));
        open.copied()
    }

    /// The trials above the limit for promotion, except for those with NaN.
    pub(super) fn above(&self) -> impl Iterator<Item = Entry> {
        let numbers = self.top.iter().filter(|entry| entry.rank != u64::MAX);
        numbers.copied()
    }

    /// The trial has ended. Its value still counts, but it is never promoted.
    pub(super) fn close(&mut self, entry: Entry) {
        self.candidates.remove(&entry);
        if self.rest.contains(&entry) {
            self.closed.insert(entry);
        }
    }

    /// Restores the order between `top` and `rest` after an insertion into `rest`, by swapping the
    /// worst entry of `top` and the best one of `rest`.
    fn swap_misplaced(&mut self) {
        let (Some(worst), Some(best)) = (self.top.last().copied(), self.rest.first().copied())
        else {
            return;
        };
        if best < worst {
            self.rest.remove(&best);
            self.add_to_top(best);
            self.top.remove(&worst);
            self.rest.insert(worst);
            // An entry that leaves `top` and was not a candidate must not become one when it
            // returns.
            if !self.candidates.remove(&worst) {
                self.closed.insert(worst);
            }
        }
    }

    /// Adds an entry to `top`, and to the candidates if it may be promoted.
    fn add_to_top(&mut self, entry: Entry) {
        self.top.insert(entry);
        if !self.closed.remove(&entry) && entry.rank != u64::MAX {
            self.candidates.insert(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(rank: u64, number: u32) -> Entry {
        Entry { rank, number }
    }

    /// Records ranks for trials 0, 1, ... and lists the candidates, best first.
    #[track_caller]
    fn check(ranks: &[u64], eta: u32, expected: &[u32]) {
        let mut rung = Rung::default();
        for (number, rank) in ranks.iter().enumerate() {
            rung.record(entry(*rank, number as u32), eta);
        }
        let candidates: Vec<u32> = rung.candidates.iter().map(|e| e.number).collect();
        assert_eq!(candidates, expected, "{ranks:?} eta {eta}");
    }

    #[test]
    fn candidates_are_the_best_share_rounded_down() {
        check(&[5, 4], 3, &[]);
        check(&[5, 4, 6], 3, &[1]);
        check(&[5, 4, 6, 1, 2], 3, &[3]);
        check(&[5, 4, 6, 1, 2, 9], 3, &[3, 4]);
        check(&[9, 8, 7, 6, 5, 4, 3, 2, 1], 3, &[8, 7, 6]);
    }

    #[test]
    fn ties_go_to_the_lower_number() {
        check(&[7; 6], 3, &[0, 1]);
    }

    #[test]
    fn nan_is_no_candidate() {
        check(&[u64::MAX; 4], 2, &[]);
        check(&[u64::MAX, 3, u64::MAX, u64::MAX], 2, &[1]);
    }

    #[test]
    fn a_promoted_trial_that_fell_out_of_the_top_is_not_promoted_again() {
        let mut rung = Rung::default();
        rung.record(entry(5, 0), 2);
        rung.record(entry(6, 1), 2);
        assert!(rung.promote(entry(5, 0)));
        rung.record(entry(1, 2), 2); // is now the only one in the top
        assert_eq!(rung.best_candidate(), Some(entry(1, 2)));
        assert!(rung.promote(entry(1, 2)));
        rung.record(entry(7, 3), 2); // the top has two trials again: trial 0 is back
        assert_eq!(rung.best_candidate(), None);
    }

    #[test]
    fn entries_below_the_limit_may_become_candidates() {
        let mut rung = Rung::default();
        for (number, rank) in [(0, 5), (1, 6), (2, 7), (3, u64::MAX), (4, 8)] {
            rung.record(entry(rank, number), 3);
        }
        // One of five trials is above the limit. With four more, three of nine would be.
        for (more, places) in [(0, 0), (1, 1), (3, 1), (4, 2), (7, 3)] {
            assert_eq!(rung.joining_top(more, 3), places, "{more} more");
        }
        let below = |rung: &Rung, places| -> Vec<u32> {
            rung.below(places).map(|entry| entry.number).collect()
        };
        assert_eq!(below(&rung, 0), [0; 0]);
        assert_eq!(below(&rung, 2), [1, 2]);
        rung.close(entry(6, 1));
        assert_eq!(below(&rung, 2), [2], "an ended trial still counts");
        assert_eq!(below(&rung, 9), [2, 4], "NaN is never promoted");
        assert!(rung.is_candidate(entry(5, 0)) && !rung.is_candidate(entry(7, 2)));
    }

    #[test]
    fn an_ended_trial_counts_but_is_not_promoted() {
        let mut rung = Rung::default();
        rung.record(entry(5, 0), 2);
        rung.close(entry(5, 0));
        rung.record(entry(6, 1), 2);
        assert_eq!(rung.best_candidate(), None);
        rung.record(entry(7, 2), 2);
        rung.record(entry(8, 3), 2);
        assert_eq!(rung.best_candidate(), Some(entry(6, 1)));
    }
}
