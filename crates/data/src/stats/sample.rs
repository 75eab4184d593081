//! Estimates the distribution of numeric columns from a sample of rows.

use super::Moments;
use crate::permute::mix;

/// Maximum number of rows in the sample.
const SAMPLE_MAX: usize = 8_192;
/// Number of quantiles.
const QUANTILES: usize = 32;

/// A random sample of rows, which is always the same for the same number of rows.
#[derive(Default)]
pub struct Sample {
    /// The hash of each row in the sample.
    hashes: Vec<u64>,
    /// A row is in the sample if its hash begins with this many zero bits.
    zero_bits: u32,
}

impl Sample {
    /// Adds the next block, and returns its rows that belong to the sample.
    ///
    /// - `rows_before`: rows in all earlier blocks.
    pub fn add_block(&mut self, rows_before: u64, rows: usize) -> Vec<usize> {
        let mut selected = Vec::new();
        for row in 0..rows {
            let number = (rows_before + row as u64).wrapping_add(1);
            let hash = mix(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            if hash.leading_zeros() >= self.zero_bits {
                self.hashes.push(hash);
                selected.push(row);
            }
        }
        selected
    }

    /// Makes the sample smaller if it has too many rows. Returns for each row of the sample whether
    /// it stays.
    pub fn shrink(&mut self) -> Option<Vec<bool>> {
        if self.hashes.len() <= SAMPLE_MAX {
            return None;
        }
        self.zero_bits += 1;
        let is_kept: Vec<bool> = self
            .hashes
            .iter()
            .map(|hash| hash.leading_zeros() >= self.zero_bits)
            .collect();
        retain_rows(&mut self.hashes, &is_kept);
        Some(is_kept)
    }
}

/// Removes the values of rows that are not in the sample any more.
pub fn retain_rows<T>(values: &mut Vec<T>, is_kept: &[bool]) {
    let mut is_kept = is_kept.iter();
    values.retain(|_| is_kept.next().copied().unwrap_or(true));
}

/// Quantiles of the sample, each with the share of values that are less than or equal to it.
pub fn distribution(sample: &[f64], moments: &Moments) -> Vec<(f64, f64)> {
    let mut sorted: Vec<f64> = sample.iter().copied().filter(|x| x.is_finite()).collect();
    sorted.sort_unstable_by(f64::total_cmp);
    let Some(last) = sorted.len().checked_sub(1) else {
        return Vec::new();
    };
    let share = |value: f64| {
        let below = sorted.partition_point(|other| *other <= value);
        below as f64 / sorted.len() as f64
    };
    let values = (1..QUANTILES).map(|quantile| sorted[quantile * last / QUANTILES]);
    let mut values: Vec<f64> = [moments.min].into_iter().chain(values).collect();
    values.push(moments.max);
    values.dedup();
    values
        .into_iter()
        .map(|value| (value, share(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_has_the_distribution_of_all_rows() {
        let mut sample = Sample::default();
        let mut values = Vec::new();
        let mut moments = Moments::default();
        for block in 0..100u64 {
            let rows_before = block * 4_096;
            let selected = sample.add_block(rows_before, 4_096);
            let value = |row: &usize| (rows_before + *row as u64) as f64;
            values.extend(selected.iter().map(value));
            if let Some(is_kept) = sample.shrink() {
                retain_rows(&mut values, &is_kept);
            }
        }
        moments.add(0.0);
        moments.add(409_599.0);
        assert!(
            (4_000..=SAMPLE_MAX).contains(&values.len()),
            "{}",
            values.len()
        );
        let found = distribution(&values, &moments);
        assert_eq!(found.last(), Some(&(409_599.0, 1.0)));
        for (value, share) in found {
            assert!((value / 409_600.0 - share).abs() < 0.03, "{value} {share}");
        }
    }

    #[test]
    fn distribution_of_few_values_is_exact() {
        let mut moments = Moments::default();
        let values: Vec<f64> = (1..=100).map(f64::from).collect();
        values.iter().for_each(|value| moments.add(*value));
        let found = distribution(&values, &moments);
        let exact = |(value, share): &(f64, f64)| (value / 100.0 - share).abs() < 1e-12;
        assert!(
            found.len() == QUANTILES + 1 && found.iter().all(exact),
            "{found:?}"
        );
        assert!(distribution(&[f64::NAN], &moments).is_empty());
    }
}
