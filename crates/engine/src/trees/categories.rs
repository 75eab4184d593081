//! What trees can ask about a categorical column: whether a row has one of some frequent
//! categories, and the code of its category.
//!
//! The code estimates how much the mean target of a category differs from that of all rows. A
//! training row gets the code from the rows of the other folds, so that its own label is not in it.
//!
//! Source of the code: Micci-Barreca 2001, <https://doi.org/10.1145/507533.507538>.

use std::cmp::Reverse;

use super::bins::{BINS_MAX, Bins};

/// If a column has at most this many categories, each has a bin, and they have no codes.
pub(super) const FEW_CATEGORIES: usize = 16;
/// Of more categories, those with this many rows have a bin, up to a limit.
const CATEGORY_ROWS_MIN: usize = 3;
const BINNED_CATEGORIES_MAX: usize = 8 * BINS_MAX;
const FOLDS: usize = 5;
/// Categories count as different if they differ by this many standard deviations more than they
/// would by chance.
pub(super) const DEVIATIONS_MIN: f64 = 3.0;

/// The category of each training row.
pub(super) struct Categories {
    /// Rows without a category have the number of categories.
    of_rows: Vec<u32>,
    /// The number of rows of each category, followed by that of the rows without one.
    rows: Vec<usize>,
}

impl Categories {
    /// - `inputs`: the index of each row's category, or a negative number.
    pub fn new(inputs: &[f32], count: usize) -> Categories {
        let index = |x: &f32| {
            if *x >= 0.0 {
                (*x as u32).min(count as u32)
            } else {
                count as u32
            }
        };
        let of_rows: Vec<u32> = inputs.iter().map(index).collect();
        let mut rows = vec![0; count + 1];
        of_rows
            .iter()
            .for_each(|category| rows[*category as usize] += 1);
        Categories { of_rows, rows }
    }

    pub fn count(&self) -> usize {
        self.rows.len() - 1
    }

    /// The frequent categories in groups, as many as there are bins, with the bin of each row.
    pub fn bins(&self) -> Vec<(Bins, Vec<u8>)> {
        let rows_min = if self.count() <= FEW_CATEGORIES {
            1
        } else {
            CATEGORY_ROWS_MIN
        };
        let rows = |category: &u32| self.rows[*category as usize];
        let is_frequent = |category: &u32| (rows_min..self.of_rows.len()).contains(&rows(category));
        let mut frequent: Vec<u32> = (0..self.count() as u32).filter(is_frequent).collect();
        frequent.sort_by_key(|category| Reverse(rows(category)));
        frequent.truncate(BINNED_CATEGORIES_MAX);
        let of_group = |group: &[u32]| {
            let mut bins = vec![0; self.rows.len()];
            for (category, bin) in group.iter().zip(1..=u8::MAX) {
                bins[*category as usize] = bin;
            }
            let of_rows = self.of_rows.iter().map(|category| bins[*category as usize]);
            (Bins::Categories(group.to_vec()), of_rows.collect())
        };
        frequent.chunks(BINS_MAX).map(of_group).collect()
    }

    /// The code of each category, and that of each training row. `None` if there are few
    /// categories, or they do not differ.
    ///
    /// - `target`: gets the index of a row.
    pub fn codes(&self, target: impl Fn(usize) -> f64) -> Option<(Vec<f32>, Vec<f32>)> {
        let all_rows = self.of_rows.len();
        if self.count() <= FEW_CATEGORIES {
            return None;
        }

        let mean = (0..all_rows).map(&target).sum::<f64>() / all_rows as f64;
        // The sum of the deviations, and the number of rows.
        let mut sums = vec![[(0.0, 0.0); FOLDS]; self.rows.len()];
        let mut squares = 0.0;
        for (row, category) in self.of_rows.iter().enumerate() {
            let deviation = target(row) - mean;
            let (sum, rows) = &mut sums[*category as usize][fold(row)];
            *sum += deviation;
            *rows += 1.0;
            squares += deviation * deviation;
        }

        let add = |folds: &[(f64, f64); FOLDS], without: usize| {
            let others = folds
                .iter()
                .enumerate()
                .filter(|(fold, _)| *fold != without);
            others.fold((0.0, 0.0), |all, (_, one)| (all.0 + one.0, all.1 + one.1))
        };
        let totals: Vec<(f64, f64)> = sums.iter().map(|folds| add(folds, FOLDS)).collect();
        let (within, between) = variances(&totals, squares, all_rows as f64)?;

        // A code is as if its category had this many further rows with the overall mean.
        let smoothing = (within / between).max(1e-3);
        // Smaller differences between training rows would mostly tell their folds apart, and so
        // hint at their own labels.
        let step = (within * self.count() as f64 / all_rows as f64)
            .sqrt()
            .max(1e-12);
        let code = |(sum, rows): (f64, f64)| sum / (rows + smoothing);

        let of_row = |(row, category): (usize, &u32)| {
            let folds = sums[..self.count()].get(*category as usize);
            folds.map_or(0.0, |folds| {
                ((code(add(folds, fold(row))) / step).round() * step) as f32
            })
        };
        let of_rows = self.of_rows.iter().enumerate().map(of_row).collect();
        let of_categories = totals[..self.count()]
            .iter()
            .map(|total| code(*total) as f32)
            .collect();
        Some((of_categories, of_rows))
    }
}

/// Mixes the bits of the row's index, because the categories of a sorted table may repeat with any
/// period.
fn fold(row: usize) -> usize {
    let bits = (row as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((bits ^ (bits >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as usize % FOLDS
}

/// The variance of the target within the categories and between them, from a one-way analysis of
/// variance. `None` if chance explains the differences.
///
/// - `totals`: for each category, the sum of its rows' deviations from the overall mean, and their
///   number.
/// - `squares`: the sum of all squared deviations.
fn variances(totals: &[(f64, f64)], squares: f64, rows: f64) -> Option<(f64, f64)> {
    let seen = || totals.iter().filter(|(_, rows)| *rows > 0.0);
    let categories = seen().count() as f64;
    if categories < 2.0 || categories >= rows {
        return None;
    }
    let explained: f64 = seen().map(|(sum, rows)| sum * sum / rows).sum();
    let within = (squares - explained).max(0.0) / (rows - categories);
    let excess = explained / (categories - 1.0) - within;
    let chance = within * (2.0 / (categories - 1.0) + 2.0 / (rows - categories)).sqrt();
    let squared_rows: f64 = seen().map(|(_, rows)| rows * rows).sum();
    let usual_rows = (rows - squared_rows / rows) / (categories - 1.0);
    (excess > DEVIATIONS_MIN * chance).then_some((within, excess / usual_rows))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn shops() -> Categories {
        Categories::new(
            &(0..2_000_u16)
                .map(|row| f32::from(row % 100))
                .collect::<Vec<_>>(),
            100,
        )
    }

    #[test]
    fn the_code_of_a_row_does_not_follow_its_label() {
        let codes = |change: f64| {
            let target = |row: usize| (row % 100) as f64 + if row == 7 { change } else { 0.0 };
            shops().codes(target).unwrap()
        };
        let before = codes(0.0);
        let after = codes(20.0);
        assert!((after.0[7] - before.0[7] - 1.0).abs() < 0.02);
        assert!((after.1[7] - before.1[7]).abs() < 0.1);
    }

    #[test]
    fn categories_that_do_not_differ_have_no_code() {
        assert!(shops().codes(|row| fold(row + 5_000) as f64).is_none());
    }
}
