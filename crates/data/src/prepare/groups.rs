//! Splits by group or time: assigns each group or time to a part, so that its rows stay together.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_spec::dates::{date_order, microseconds};
use bonfire_spec::spec::{Split, SplitBy};

use super::split::RowPart;
use super::value_map::ValueMap;
use crate::error::DataError;
use crate::permute::{Permutation, key};

/// Part of the key for the shuffle of groups, so that it differs from the shuffles of rows, which
/// use the same seed.
const GROUPS_KEY: u64 = u64::MAX;

/// Assigns a part to each value of the column to split by.
///
/// - `counts`: the usable rows with each value.
/// - `fold`: the fold used for validation, if there are folds.
///
/// # Errors
/// There are fewer groups or times than parts, or the split is by time and a text is not a date.
pub(super) fn parts(
    counts: ValueMap<u64>,
    split: &Split,
    fold: Option<u32>,
    column: &str,
) -> Result<ValueMap<RowPart>, DataError> {
    let refused = |problem| DataError::request(format!("split: column {column}: {problem}"));
    // Sorted, because the random choice depends on the order of the groups.
    let numbers: BTreeMap<_, _> = counts.numbers.into_iter().collect();
    let texts: BTreeMap<_, _> = counts.texts.into_iter().collect();

    // Values with the same key are the same group or time, and keys sort by time.
    let keys: Vec<u64> = match split.by {
        SplitBy::Time => {
            let dates = texts.keys().map(String::as_str);
            let order = date_order(dates.clone()).map_err(|error| refused(error.to_string()))?;
            let dates = dates.map(|date| microseconds(date, order).map_or(0, ordered_integer));
            let numbers = numbers.keys().map(|bits| ordered_real(*bits));
            numbers.chain(dates).collect()
        }
        _ => (0..(numbers.len() + texts.len()) as u64).collect(),
    };

    let mut sizes: BTreeMap<u64, u64> = BTreeMap::new();
    for (key, rows) in keys.iter().zip(numbers.values().chain(texts.values())) {
        *sizes.entry(*key).or_insert(0) += rows;
    }

    let distinct = sizes.len() as u64;
    let parts = split.parts();
    if distinct < parts {
        let what = split.by.name();
        let values = match distinct {
            1 => "only one value".to_owned(),
            _ => format!("{distinct} different values"),
        };
        return Err(refused(format!(
            "the usable rows have {values}, and each of the {parts} parts needs a {what} of its own"
        )));
    }

    let rows: Vec<u64> = sizes.values().copied().collect();
    let parts = match (split.by, fold) {
        (SplitBy::Time, _) => by_time(&rows, split),
        (_, Some(fold)) => by_fold(&rows, split, fold),
        (_, None) => by_group(&rows, split),
    };
    let parts: BTreeMap<u64, RowPart> = sizes.into_keys().zip(parts).collect();
    let mut parts = keys.iter().map(|key| parts[key]);
    Ok(ValueMap {
        numbers: numbers.into_keys().zip(parts.by_ref()).collect(),
        texts: texts.into_keys().zip(parts).collect(),
    })
}

/// Selects groups at random for testing, then for validation, until each part is as close to its
/// share as possible. The others are for training.
fn by_group(rows: &[u64], split: &Split) -> Vec<RowPart> {
    let mut free = random_order(rows.len(), split);
    let mut parts = vec![RowPart::Unused; rows.len()];
    for (i, (part, target)) in targets(rows, split).into_iter().enumerate() {
        let later_parts = split.parts() as usize - i - 1;
        let selected = match target {
            Some(target) => select(&mut free, rows, target, later_parts),
            None => std::mem::take(&mut free),
        };
        for group in selected {
            parts[group] = part;
        }
    }
    parts
}

/// Selects groups at random for testing, then distributes the others over the folds: the largest
/// first, each to the fold with the fewest rows.
fn by_fold(rows: &[u64], split: &Split, fold: u32) -> Vec<RowPart> {
    let mut free = random_order(rows.len(), split);
    let mut parts = vec![RowPart::Train; rows.len()];
    if split.test > 0.0 {
        let target = split.shares(rows.iter().sum(), false).test;
        for group in select(&mut free, rows, target, split.folds as usize) {
            parts[group] = RowPart::Test;
        }
    }
    // stable: groups of equal size keep their random order.
    free.sort_by_key(|group| std::cmp::Reverse(rows[*group]));
    let mut folds: BTreeSet<(u64, u32)> = (0..split.folds).map(|fold| (0, fold)).collect();
    for group in free {
        let Some((sum, smallest)) = folds.pop_first() else {
            continue;
        };
        folds.insert((sum + rows[group], smallest));
        if smallest == fold {
            parts[group] = RowPart::Valid;
        }
    }
    parts
}

/// The groups in random order.
pub(super) fn random_order(groups: usize, split: &Split) -> Vec<usize> {
    let count = groups as u64;
    let order = Permutation::new(count, key(&[split.seed, GROUPS_KEY]));
    (0..count).map(|i| order.apply(i) as usize).collect()
}

/// Removes from `free` the groups, in order, that fit into `target` rows, then the smallest other
/// one if that gets closer to the target.
///
/// Selects at least one group and leaves at least `left_min`.
fn select(free: &mut Vec<usize>, rows: &[u64], target: u64, left_min: usize) -> Vec<usize> {
    let mut selected = Vec::new();
    let mut left = Vec::new();
    let mut sum = 0;
    let selected_max = free.len().saturating_sub(left_min);
    for group in free.drain(..) {
        if sum + rows[group] <= target && selected.len() < selected_max {
            sum += rows[group];
            selected.push(group);
        } else {
            left.push(group);
        }
    }
    let smallest = (0..left.len()).min_by_key(|i| rows[left[*i]]);
    if let Some(i) = smallest.filter(|_| selected.len() < selected_max) {
        let is_closer = (sum + rows[left[i]]).abs_diff(target) < target - sum;
        if is_closer || selected.is_empty() {
            selected.push(left.remove(i));
        }
    }
    *free = left;
    selected
}

/// The newest times are for testing, those before them for validation, and the oldest for training.
/// Each boundary is where the number of rows is closest to the share.
fn by_time(rows: &[u64], split: &Split) -> Vec<RowPart> {
    let mut parts = vec![RowPart::Unused; rows.len()];
    let mut start = 0;
    let mut end = rows.len();
    for (i, (part, target)) in targets(rows, split).into_iter().enumerate() {
        let later_parts = split.parts() as usize - i - 1;
        let count_max = (end - start).saturating_sub(later_parts);
        let count = match (target, part) {
            (None, _) => count_max,
            (Some(target), RowPart::Train) => {
                count_for(rows[start..end].iter(), target).min(count_max)
            }
            (Some(target), _) => count_for(rows[start..end].iter().rev(), target).min(count_max),
        };
        match part {
            RowPart::Train => {
                parts[start..start + count].fill(part);
                start += count;
            }
            _ => {
                parts[end - count..end].fill(part);
                end -= count;
            }
        }
    }
    parts
}

/// The number of first entries, at least one, whose sum is closest to `target`.
fn count_for<'a>(rows: impl Iterator<Item = &'a u64>, target: u64) -> usize {
    let mut sum = 0_u64;
    let mut count = 0;
    for rows in rows {
        if count > 0 && (sum + rows).abs_diff(target) >= sum.abs_diff(target) {
            break;
        }
        sum += rows;
        count += 1;
    }
    count
}

/// The parts that get rows, in the order in which they are filled, each with its number of rows.
/// `None` means all remaining rows.
fn targets(rows: &[u64], split: &Split) -> Vec<(RowPart, Option<u64>)> {
    let shares = split.shares(rows.iter().sum(), false);
    let train = (!split.is_whole()).then_some(shares.train);
    let all = [
        (RowPart::Test, split.test, Some(shares.test)),
        (RowPart::Valid, split.valid, Some(shares.valid)),
        (RowPart::Train, split.train, train),
    ];
    let used = all.into_iter().filter(|(_, share, _)| *share > 0.0);
    used.map(|(part, _, rows)| (part, rows)).collect()
}

/// Maps the bits of a number to an integer that sorts in the same order.
fn ordered_real(bits: u64) -> u64 {
    match bits >> 63 {
        0 => bits | (1 << 63),
        _ => !bits,
    }
}

fn ordered_integer(x: i64) -> u64 {
    x.cast_unsigned() ^ (1 << 63)
}

#[cfg(test)]
mod tests {
    use super::super::value_map::bits;
    use super::*;

    fn split(train: f64, valid: f64, test: f64, by: SplitBy, seed: u64) -> Split {
        let column = Some("c".to_owned());
        Split {
            train,
            valid,
            test,
            folds: 0,
            stratify: None,
            copies_together: false,
            seed,
            by,
            column,
        }
    }

    /// The number of training, validation and test rows.
    fn sums(rows: &[u64], parts: &[RowPart]) -> [u64; 3] {
        [RowPart::Train, RowPart::Valid, RowPart::Test].map(|part| {
            let of = rows.iter().zip(parts).filter(|(_, p)| **p == part);
            of.map(|(rows, _)| rows).sum()
        })
    }

    #[track_caller]
    fn check_groups(rows: &[u64], shares: [f64; 3], expected: [u64; 3]) {
        let [train, valid, test] = shares;
        for seed in 0..20 {
            let split = split(train, valid, test, SplitBy::Group, seed);
            let parts = by_group(rows, &split);
            assert_eq!(sums(rows, &parts), expected, "{rows:?} seed {seed}");
            assert_eq!(parts, by_group(rows, &split));
        }
    }

    #[test]
    fn groups_are_split_as_close_to_the_shares_as_possible() {
        check_groups(&[10; 40], [0.8, 0.2, 0.0], [320, 80, 0]);
        check_groups(&[10; 40], [0.6, 0.2, 0.2], [240, 80, 80]);
        check_groups(&[10; 40], [0.5, 0.2, 0.0], [200, 80, 0]);
        check_groups(&[10; 40], [0.8, 0.0, 0.2], [320, 0, 80]);
        // One group has nearly all rows.
        check_groups(&[1_000, 5, 5], [0.8, 0.2, 0.0], [1_000, 10, 0]);
        check_groups(&[50, 50], [0.99, 0.01, 0.0], [50, 50, 0]);
        check_groups(&[7, 7, 7], [0.98, 0.01, 0.01], [7, 7, 7]);
    }

    #[test]
    fn each_group_is_used_for_validation_in_one_fold() {
        let rows: Vec<u64> = (1..=30).collect();
        let split = Split {
            folds: 3,
            ..split(0.6, 0.2, 0.2, SplitBy::Group, 5)
        };
        let folds = [0, 1, 2].map(|fold| by_fold(&rows, &split, fold));
        for (group, _) in rows.iter().enumerate() {
            let of = |part| folds.iter().filter(|parts| parts[group] == part).count();
            let found = (of(RowPart::Valid), of(RowPart::Test));
            assert!([(1, 0), (0, 3)].contains(&found), "{group}: {found:?}");
        }
        for parts in &folds {
            let [_, valid, test] = sums(&rows, parts);
            assert!(test.abs_diff(93) <= 2, "{test}");
            assert!(valid.abs_diff((465 - test) / 3) <= 2, "{valid} {test}");
        }
    }

    #[test]
    fn another_seed_selects_other_groups() {
        let parts = |seed| by_group(&[3; 30], &split(0.8, 0.2, 0.0, SplitBy::Group, seed));
        assert_ne!(parts(1), parts(2));
    }

    #[track_caller]
    fn check_times(rows: &[u64], shares: [f64; 3], expected: &str) {
        let [train, valid, test] = shares;
        let parts = by_time(rows, &split(train, valid, test, SplitBy::Time, 7));
        let letter = |part: &RowPart| match part {
            RowPart::Train => 't',
            RowPart::Valid => 'v',
            RowPart::Test => 'x',
            RowPart::Unused => '-',
        };
        let found: String = parts.iter().map(letter).collect();
        assert_eq!(found, expected, "{rows:?} {shares:?}");
    }

    #[test]
    fn oldest_rows_are_for_training_and_newest_for_validation() {
        check_times(&[1; 10], [0.8, 0.2, 0.0], "ttttttttvv");
        check_times(&[1; 10], [0.6, 0.2, 0.2], "ttttttvvxx");
        check_times(&[1; 10], [0.5, 0.2, 0.0], "ttttt---vv");
        check_times(&[1; 10], [0.8, 0.0, 0.2], "ttttttttxx");
        check_times(&[1, 1, 98], [0.8, 0.2, 0.0], "ttv");
        check_times(&[98, 1, 1], [0.8, 0.2, 0.0], "tvv");
        check_times(&[5, 5], [0.01, 0.99, 0.0], "tv");
        check_times(&[5, 5, 5], [0.01, 0.01, 0.98], "tvx");
    }

    #[test]
    fn keys_sort_like_the_numbers() {
        let reals = [f64::MIN, -2.0, -1e-9, 0.0, 1e-9, 3.0, f64::MAX];
        assert!(reals.map(|x| ordered_real(bits(x))).is_sorted());
        assert_eq!(bits(-0.0), bits(0.0));
        assert!(
            [i64::MIN, -1, 0, 1, i64::MAX]
                .map(ordered_integer)
                .is_sorted()
        );
    }
}
