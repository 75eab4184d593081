//! Finds the best split of a node from the histograms of its columns.

use std::ops::{Add, Sub};

use super::bins::Bins;
use super::categories::DEVIATIONS_MIN;
use super::table::Column;

/// A category's mean gradient is as if it had this many further rows without one.
const SMOOTHING_ROWS: f64 = 10.0;
/// A category with fewer rows in a node is small.
const FREQUENT_ROWS_MIN: f64 = 10.0;
/// A split by a set of categories leaves about this many rows on each side.
const SET_ROWS_MIN: f64 = 60.0;
/// What the best division of categories gains by chance for each of them, in units of
/// [`SplitRules::noise`]: 2 / pi.
const CHANCE_GAIN: f64 = std::f64::consts::FRAC_2_PI;
/// That is subtracted for the categories beyond this number. The best threshold of a number gains
/// by chance too.
const FREE_CATEGORIES: usize = 32;

/// The sums of the gradients and hessians of some rows. They are exact, and the hessian is only 0
/// without rows.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[repr(align(16))]
pub(super) struct Sums {
    pub gradient: f64,
    pub hessian: f64,
}

impl Add for Sums {
    type Output = Sums;
    fn add(self, other: Sums) -> Sums {
        Sums {
            gradient: self.gradient + other.gradient,
            hessian: self.hessian + other.hessian,
        }
    }
}

impl Sub for Sums {
    type Output = Sums;
    fn sub(self, other: Sums) -> Sums {
        Sums {
            gradient: self.gradient - other.gradient,
            hessian: self.hessian - other.hessian,
        }
    }
}

/// What applies to all nodes of a tree.
pub(super) struct SplitRules {
    pub l2: f64,
    /// Above 0.
    pub leaf_weight_min: f64,
    /// The gain of a random split.
    pub noise: f64,
}

pub(super) struct Split {
    /// The index of the column in the table.
    pub column: usize,
    pub left: Sums,
    pub test: Test,
}

/// Which bins go left.
pub(super) enum Test {
    /// Those from 1 to `last`.
    Below {
        last: usize,
        missing_goes_left: bool,
    },
    /// They have at most half of the weight, so that unknown categories go with most rows.
    Among(Vec<u8>),
}

/// The search in one node.
pub(super) struct Search<'a> {
    rules: &'a SplitRules,
    all: Sums,
    rows: usize,
    /// What a split must exceed: the sum of `gradient^2 / (hessian + l2)` over the leaves.
    score: f64,
    pub best: Option<Split>,
}

impl<'a> Search<'a> {
    pub fn new(rules: &'a SplitRules, all: Sums, rows: usize) -> Search<'a> {
        // Rounding must not look like a gain.
        let score = all.gradient * all.gradient / (all.hessian + rules.l2) * (1.0 + 1e-9);
        Search {
            rules,
            all,
            rows,
            score,
            best: None,
        }
    }

    pub fn try_column(&mut self, index: usize, column: &Column, histogram: &[Sums]) {
        match &column.bins {
            Bins::Numbers { median_bin, .. } => self.try_numbers(index, *median_bin, histogram),
            Bins::Categories(_) => self.try_categories(index, column, histogram),
        }
    }

    fn try_numbers(&mut self, column: usize, median_bin: usize, histogram: &[Sums]) {
        let missing = histogram[0];
        let bins = &histogram[1..];
        let has_missing = missing.hessian > 0.0;
        // The first scan leaves the missing values on the right, with at least one bin. The second
        // one begins with them.
        for first in (usize::from(!has_missing)..2).rev() {
            let end = if first == 1 && has_missing {
                last_with_rows(histogram)
            } else {
                histogram.len()
            };
            let Some((count, left)) = self.scan(histogram[first..end].iter().copied(), 0.0, 0.0)
            else {
                continue;
            };

            // The threshold is in the middle of the bins that have no rows here.
            let last = first + count - 1;
            let empty = bins[last..]
                .iter()
                .take_while(|bin| bin.hessian == 0.0)
                .count();
            let (last, missing_goes_left) = match last {
                0 => (0, true),
                _ if has_missing => (last + empty / 2, first == 0),
                // If the node has seen no missing value, one is treated like the median.
                _ => (last + empty / 2, median_bin <= last + empty / 2),
            };

            self.best = Some(Split {
                column,
                left,
                test: Test::Below {
                    last,
                    missing_goes_left,
                },
            });
        }
    }

    /// Tries each category alone. Then sorts the categories by their mean gradient, and divides
    /// that list.
    ///
    /// Source: Fisher 1958, <https://doi.org/10.1080/01621459.1958.10501479>.
    fn try_categories(&mut self, index: usize, column: &Column, histogram: &[Sums]) {
        let bins = || histogram[1..].iter().zip(1..=u8::MAX);
        let half = self.all.hessian / 2.0;
        // The mean weight of a row.
        let row = self.all.hessian / self.rows as f64;
        let mean = self.all.gradient / self.all.hessian;
        let noise = self.rules.noise;

        let mut try_list = |list: &[(f64, u8)], penalty: f64, weight_min: f64| {
            let mut weight = 0.0;
            let sums = list.iter().map(|(_, bin)| histogram[usize::from(*bin)]);
            let smaller_half = sums.take_while(|sums| {
                weight += sums.hessian;
                weight <= half
            });
            if let Some((count, left)) = self.scan(smaller_half, penalty, weight_min) {
                let test = Test::Among(list[..count].iter().map(|(_, bin)| *bin).collect());
                self.best = Some(Split {
                    column: index,
                    left,
                    test,
                });
            }
        };

        let with_rows = || bins().filter(|(sums, _)| sums.hessian > 0.0);
        // The best of n categories gains up to 2 ln n by chance. Nothing is subtracted for a few.
        let penalty = 2.0 * libm::log(column.many_categories.max(1) as f64) * noise;
        with_rows().for_each(|(_, bin)| try_list(&[(0.0, bin)], penalty, 0.0));

        let mut try_both_ends = |mut sorted: Vec<(f64, u8)>, penalty: f64, weight_min: f64| {
            try_list(&sorted, penalty, weight_min);
            sorted.reverse();
            try_list(&sorted, penalty, weight_min);
        };
        let is_frequent = |bin: u8| histogram[usize::from(bin)].hessian >= FREQUENT_ROWS_MIN * row;
        let key = |sums: &Sums| {
            (sums.gradient - mean * sums.hessian) / (sums.hessian + SMOOTHING_ROWS * row)
        };
        let mut sorted: Vec<(f64, u8)> = with_rows().map(|(sums, bin)| (key(sums), bin)).collect();
        sorted.sort_by(|a, b| a.0.total_cmp(&b.0));

        let frequent: Vec<_> = sorted
            .iter()
            .copied()
            .filter(|(_, bin)| is_frequent(*bin))
            .collect();

        // That some categories differ does not show that all of them do. The next test finds large
        // differences.
        let doubtful = frequent.len().saturating_sub(FREE_CATEGORIES);
        let penalty = CHANCE_GAIN * noise * doubtful as f64;
        try_both_ends(frequent, penalty, SET_ROWS_MIN * row);

        if column.many_categories > 0 {
            // Small categories fit any noise, so a set with them must gain clearly more than by
            // chance. That gain has a standard deviation of about the square root of their number.
            let count = sorted.len() as f64;
            let by_chance = CHANCE_GAIN * count + DEVIATIONS_MIN * count.sqrt();
            try_both_ends(sorted, by_chance * noise, 0.0);
        }
    }

    /// Moves one bin after the other to the left. If that improves the score, returns the best
    /// number of bins and their sums.
    fn scan(
        &mut self,
        bins: impl Iterator<Item = Sums>,
        penalty: f64,
        weight_min: f64,
    ) -> Option<(usize, Sums)> {
        let l2 = self.rules.l2;
        let leaf_weight_min = self.rules.leaf_weight_min.max(weight_min);
        let mut left = Sums::default();
        let mut best = None;
        let mut to_beat = self.score + penalty;
        for (index, bin) in bins.enumerate() {
            left = left + bin;
            let right = self.all - left;
            if right.hessian < leaf_weight_min {
                break;
            }
            // The score as a fraction, because a division in each bin would take most of the time.
            let left_weight = left.hessian + l2;
            let right_weight = right.hessian + l2;
            let numerator = left.gradient * left.gradient * right_weight
                + right.gradient * right.gradient * left_weight;
            let denominator = left_weight * right_weight;
            if numerator > to_beat * denominator
                && left.hessian >= leaf_weight_min
                && bin.hessian > 0.0
            {
                to_beat = numerator / denominator;
                best = Some((index + 1, left));
            }
        }
        if best.is_some() {
            self.score = to_beat - penalty;
        }
        best
    }
}

/// At least 1.
fn last_with_rows(histogram: &[Sums]) -> usize {
    let last = histogram.iter().rposition(|bin| bin.hessian > 0.0);
    last.unwrap_or(0).max(1)
}
