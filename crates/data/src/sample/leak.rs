//! Decides whether one column alone predicts the label nearly perfectly.
//!
//! Each row is predicted from the other rows with the same value or, for a number that appears
//! once, with the nearest one. No row predicts itself, so an id explains nothing. The squared error
//! is compared with that of always predicting the mean. Classes count as one-hot vectors, so that a
//! rare class must be found, too. Numbers count by their ranks, so that a few extreme ones do not
//! decide.

use std::collections::BTreeMap;

use bonfire_spec::BatchTarget;

/// The share of the squared error that may remain, for classes and for numbers.
const CLASS_ERROR_MAX: f64 = 0.1;
const RANK_ERROR_MAX: f64 = 0.02;
/// With fewer rows, or fewer outside the most common class, a column may fit by chance.
const ROWS_MIN: usize = 50;
const OTHER_ROWS_MIN: f64 = 10.0;

/// The label of each row as a vector with one entry that is not 0: its index and its value.
pub(super) struct Target {
    rows: Vec<(usize, f64)>,
    dimensions: usize,
    /// The largest sum of squared errors that is nearly perfect.
    error_max: f64,
}

/// The sum of the labels of some rows.
struct Sum {
    entries: Vec<f64>,
    /// The squared length of `entries`.
    square: f64,
}

impl Target {
    /// `None` if there are too few rows to tell.
    pub fn of(labels: &BatchTarget) -> Option<Target> {
        let (rows, share): (Vec<(usize, f64)>, f64) = match labels {
            BatchTarget::Classes(ids) => {
                let rows = ids.iter().map(|id| (*id as usize, 1.0));
                (rows.collect(), CLASS_ERROR_MAX)
            }
            BatchTarget::Values(values) => {
                let mut sorted = values.clone();
                sorted.sort_unstable_by(f32::total_cmp);
                let rank = |x: &f32| {
                    let below = sorted.partition_point(|other| other < x);
                    (
                        0,
                        (below + sorted.partition_point(|other| other <= x)) as f64,
                    )
                };
                (values.iter().map(rank).collect(), RANK_ERROR_MAX)
            }
            BatchTarget::Tokens(_) => return None,
        };

        let dimensions = rows.iter().map(|(index, _)| index + 1).max()?;
        let mut sum = Sum::new(dimensions);
        let count = rows.len() as f64;
        rows.iter().for_each(|label| sum.add(*label, 1.0));
        let most = sum.entries.iter().copied().fold(0.0, f64::max);
        let is_enough =
            rows.len() >= ROWS_MIN && (dimensions == 1 || count - most >= OTHER_ROWS_MIN);
        let error: f64 = rows.iter().map(|label| sum.error(*label, count)).sum();
        is_enough.then_some(Target {
            rows,
            dimensions,
            error_max: share * error,
        })
    }

    /// - `values`: for each row; `None` if it is missing.
    pub fn follows_from_categories(&self, values: &[Option<&str>]) -> bool {
        let mut groups: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
        for (row, value) in values.iter().enumerate() {
            groups.entry(*value).or_default().push(row);
        }
        // Values that appear once are one group, as with the number of a complaint that only those
        // have who left.
        let (single, repeated): (Vec<_>, Vec<_>) =
            groups.into_values().partition(|rows| rows.len() == 1);
        let single = single.concat();
        let mut sum = Sum::new(self.dimensions);
        let groups = repeated.iter().chain([&single]);
        self.is_small(groups.map(|rows| self.error_within(rows, &mut sum)))
    }

    /// - `values`: for each row; `None` if it is missing.
    pub fn follows_from_numbers(&self, values: &[Option<f64>]) -> bool {
        let (mut rows, missing): (Vec<usize>, Vec<usize>) =
            (0..values.len()).partition(|row| values[*row].is_some());
        let value = |row: usize| values[row].unwrap_or_default();
        rows.sort_by(|a, b| value(*a).total_cmp(&value(*b)));
        let groups: Vec<&[usize]> = rows.chunk_by(|a, b| values[*a] == values[*b]).collect();
        let mut sum = Sum::new(self.dimensions);
        let of_missing = self.error_within(&missing, &mut sum);
        let errors = groups.iter().enumerate().map(|(i, rows)| {
            let [only] = rows else {
                return self.error_within(rows, &mut sum);
            };
            let distance = |other: &&&[usize]| (value(other[0]) - value(*only)).abs();
            let before = i.checked_sub(1).map(|i| &groups[i]);
            let neighbours = before.into_iter().chain(groups.get(i + 1));
            let nearest = neighbours.min_by(|a, b| distance(a).total_cmp(&distance(b)));
            self.with_sum(
                nearest.copied().unwrap_or_default(),
                &mut sum,
                |sum, count| sum.error(self.rows[*only], count.max(1.0)),
            )
        });
        self.is_small(errors.chain([of_missing]))
    }

    /// Whether the sum of errors is nearly perfect. Stops as soon as it is not.
    fn is_small(&self, mut errors: impl Iterator<Item = f64>) -> bool {
        let add = |sum: f64, error: f64| Some(sum + error).filter(|sum| *sum < self.error_max);
        errors.try_fold(0.0, add).is_some()
    }

    /// The squared errors if each of these rows is predicted by the mean of the others. A single
    /// row does not count.
    fn error_within(&self, rows: &[usize], sum: &mut Sum) -> f64 {
        if rows.len() < 2 {
            return 0.0;
        }
        self.with_sum(rows, sum, |sum, count| {
            let error: f64 = rows
                .iter()
                .map(|row| sum.error(self.rows[*row], count))
                .sum();
            error * (count / (count - 1.0)).powi(2)
        })
    }

    /// Calls `act` with the sum and the number of some rows. `sum` is 0 before and after.
    fn with_sum(&self, rows: &[usize], sum: &mut Sum, act: impl Fn(&Sum, f64) -> f64) -> f64 {
        rows.iter().for_each(|row| sum.add(self.rows[*row], 1.0));
        let result = act(sum, rows.len() as f64);
        rows.iter().for_each(|row| sum.add(self.rows[*row], -1.0));
        sum.square = 0.0;
        result
    }
}

impl Sum {
    fn new(dimensions: usize) -> Sum {
        Sum {
            entries: vec![0.0; dimensions],
            square: 0.0,
        }
    }

    fn add(&mut self, label: (usize, f64), sign: f64) {
        let (index, value) = label;
        let before = self.entries[index];
        self.entries[index] += sign * value;
        self.square += self.entries[index].powi(2) - before.powi(2);
    }

    /// The squared distance of a label from the mean of the `count` rows in the sum.
    fn error(&self, label: (usize, f64), count: f64) -> f64 {
        let (index, value) = label;
        value * value - 2.0 * value * self.entries[index] / count + self.square / (count * count)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const ROWS: u32 = 1_000;

    /// Numbers from 0 to 1 without a pattern.
    fn noise(row: u32) -> f64 {
        f64::from(blake3::hash(&row.to_le_bytes()).as_bytes()[0]) / 256.0 + f64::from(row) * 1e-9
    }

    fn has_left(row: u32) -> bool {
        row % 25 == 3
    }

    fn follows(target: &Target, value: impl Fn(u32) -> Option<f64>) -> bool {
        target.follows_from_numbers(&(0..ROWS).map(value).collect::<Vec<_>>())
    }

    #[test]
    fn a_rare_class_must_be_found_and_not_only_the_common_one() {
        let classes = (0..ROWS).map(|row| has_left(row).into()).collect();
        let target = Target::of(&BatchTarget::Classes(classes)).unwrap();
        let refund = |row| if has_left(row) { 5.0 + noise(row) } else { 0.0 };
        assert!(follows(&target, |row| Some(refund(row))));
        assert!(follows(&target, |row| Some(if row == 3 {
            0.0
        } else {
            refund(row)
        })));
        assert!(follows(&target, |row| has_left(row).then(|| noise(row))));
        assert!(!follows(&target, |row| Some(
            refund(row) * f64::from(row % 2)
        )));
        assert!(!follows(&target, |row| Some(noise(row))));
        assert!(!follows(&target, |row| Some(row.into())));
        assert!(!follows(&target, |_| Some(1.0)));
        let ids: Vec<String> = (0..ROWS).map(|row| format!("c{row}")).collect();
        let id_if = |has_id: fn(u32) -> bool| {
            let id = |row: u32| has_id(row).then_some(ids[row as usize].as_str());
            target.follows_from_categories(&(0..ROWS).map(id).collect::<Vec<_>>())
        };
        assert!(id_if(has_left));
        assert!(!id_if(|_| true));
    }

    #[test]
    fn a_number_follows_from_any_function_of_it_but_not_from_a_good_feature() {
        let price = |row| (10.0 * noise(row)).exp();
        let prices = (0..ROWS).map(|row| price(row) as f32).collect();
        let target = Target::of(&BatchTarget::Values(prices)).unwrap();
        assert!(follows(&target, |row| Some(-0.19 * price(row))));
        assert!(!follows(&target, |row| Some(
            noise(row) + 0.3 * noise(row + ROWS)
        )));
    }

    #[test]
    fn few_rows_show_nothing() {
        assert!(Target::of(&BatchTarget::Classes(vec![0, 1, 0, 1])).is_none());
        let classes = (0..ROWS).map(|row| (row < 3).into()).collect();
        assert!(Target::of(&BatchTarget::Classes(classes)).is_none());
    }
}
