//! Finds the rows that the served model has not trained on, and chooses those to hold out.

use std::collections::{HashMap, HashSet};

use bonfire_data::RowIndices;
use itertools::Itertools;

use crate::text;

/// Limits of the number of rows that are held out.
const ROWS_MIN: usize = 30;
const ROWS_MAX: usize = 10_000;
/// Two tables have the same rows if the labels at the same positions differ at most this much,
/// relative to those of unrelated rows.
const LABEL_DIFFERENCE_MAX: f64 = 0.1;
/// Inputs identify their rows if at least this share of them is distinct.
const DISTINCT_SHARE_MIN: f64 = 0.9;

/// A row with a label that the served model could predict.
#[derive(Clone, Copy)]
pub struct LabelledRow {
    pub index: u64,
    /// A hash of what the served model reads.
    pub input: u64,
    /// The value, or the number of the class.
    pub label: f64,
    /// Negative infinity if there is none.
    pub time: f64,
    /// A model that has trained on one row of a group cannot be judged by the others.
    pub group: Option<u64>,
}

/// Makes rows with the same inputs a group, if the served model's training rows show that inputs
/// are rarely equal by chance.
pub fn group_copies(rows: &mut [LabelledRow], seen: &mut [Vec<LabelledRow>]) {
    let training = seen.first().map_or(&[][..], Vec::as_slice);
    let distinct: HashSet<u64> = training.iter().map(|row| row.input).collect();
    if distinct.len() as f64 >= DISTINCT_SHARE_MIN * training.len() as f64 {
        for row in rows.iter_mut().chain(seen.iter_mut().flatten()) {
            row.group = Some(row.input);
        }
    }
}

/// The rows that are in none of the tables `seen`, and in none of their groups, from the oldest to
/// the newest.
///
/// A seen row whose inputs are no longer there may have been deleted, or only changed, for example
/// by rounding. It is then looked for by its time, and then by its position.
pub fn unseen(mut rows: Vec<LabelledRow>, seen: Vec<Vec<LabelledRow>>) -> Vec<LabelledRow> {
    rows.sort_by(|a, b| a.time.total_cmp(&b.time));
    let groups: HashSet<u64> = seen.iter().flatten().filter_map(|row| row.group).collect();
    for mut seen in seen {
        // Later rows are new, even if they have the inputs of a deleted row.
        let times = seen.iter().map(|row| row.time);
        let latest = times
            .filter(|time| time.is_finite())
            .reduce(f64::max)
            .unwrap_or(f64::INFINITY);
        let later = rows.split_off(rows.partition_point(|row| row.time <= latest));
        remove_pairs(&mut rows, &mut seen, |row| Some(row.input));
        remove_pairs(&mut rows, &mut seen, |row| {
            row.time.is_finite().then(|| row.time.to_bits())
        });
        if has_same_labels(&rows, &seen) {
            remove_pairs(&mut rows, &mut seen, |row| Some(row.index));
        }
        rows.extend(later);
    }
    rows.retain(|row| row.group.is_none_or(|group| !groups.contains(&group)));
    rows
}

/// Removes rows with the same key from both lists, one for one: a table with few distinct values
/// gets the same rows again and again.
fn remove_pairs(
    rows: &mut Vec<LabelledRow>,
    seen: &mut Vec<LabelledRow>,
    key: fn(&LabelledRow) -> Option<u64>,
) {
    let mut counts = seen.iter().filter_map(key).counts();
    let mut take = |row: &LabelledRow| match key(row).and_then(|key| counts.get_mut(&key)) {
        Some(count @ 1..) => {
            *count -= 1;
            true
        }
        _ => false,
    };
    rows.retain(|row| !take(row));
    seen.retain(|row| key(row).is_none() || take(row));
}

/// Whether the rows at the same positions have nearly the same labels, which chance does not
/// explain.
fn has_same_labels(rows: &[LabelledRow], seen: &[LabelledRow]) -> bool {
    let old: HashMap<u64, f64> = seen.iter().map(|row| (row.index, row.label)).collect();
    let pair = |row: &LabelledRow| Some((row.label, *old.get(&row.index)?));
    let (new, mut old): (Vec<f64>, Vec<f64>) = rows.iter().filter_map(pair).unzip();
    let difference = |old: &[f64]| new.iter().zip(old).map(|(a, b)| (a - b).abs()).sum::<f64>();
    let in_place = difference(&old);
    old.rotate_left(new.len() / 2);
    in_place <= LABEL_DIFFERENCE_MAX * difference(&old)
}

/// The newest half of the `new` rows, but at most a fifth of all labelled ones. The other half
/// teaches the new model what has changed. Groups stay whole.
pub fn hold_out(labelled: usize, new: &[LabelledRow]) -> Result<RowIndices, String> {
    let count = (new.len() / 2).min(labelled / 5).min(ROWS_MAX);
    if count < ROWS_MIN {
        let all = text::count(labelled as u64, "labelled row");
        let new = new.len();
        let all_min = 5 * ROWS_MIN;
        let new_min = 2 * ROWS_MIN;
        return Err(format!(
            "of {all}, {new} are new to the served version; a comparison needs {all_min}, with {new_min} new ones"
        ));
    }
    let grouped = new.iter().filter_map(|row| Some((row.group?, row.index)));
    let mut groups = grouped.into_group_map();
    let mut held_out = Vec::new();
    for row in new.iter().rev() {
        match row.group {
            _ if held_out.len() >= count => break,
            Some(group) => held_out.extend(groups.remove(&group).unwrap_or_default()),
            None => held_out.push(row.index),
        }
    }
    Ok(held_out.into_iter().collect())
}

/// The largest share of validation rows with which a split by time still trains on half of the
/// `new` rows that are not held out. `None` if too few rows would validate.
pub fn validation_share(
    rows: &[LabelledRow],
    new: &[LabelledRow],
    held_out: &RowIndices,
) -> Option<f64> {
    let is_kept = |row: &&LabelledRow| !held_out.contains(&row.index);
    let new: Vec<&LabelledRow> = new.iter().filter(is_kept).collect();
    let last_trained = new.get(new.len().saturating_sub(1) / 2)?.time;
    let kept = || rows.iter().filter(is_kept);
    let later = kept().filter(|row| row.time > last_trained).count();
    (later >= ROWS_MIN / 2).then(|| later as f64 / kept().count() as f64)
}

#[cfg(test)]
mod tests {
    use bonfire_domain::Digest;

    use super::*;

    /// Rows with these inputs. Their time follows from their index, and their label from their
    /// input: one in eight is positive.
    fn rows(inputs: impl Iterator<Item = u64>, time: fn(u64) -> f64) -> Vec<LabelledRow> {
        let row = |(input, index): (u64, u64)| LabelledRow {
            index,
            input,
            label: f64::from(Digest::of(&input.to_le_bytes()).hex().as_str() < "2"),
            time: time(index),
            group: None,
        };
        inputs.zip(0..).map(row).collect()
    }

    fn no_time(_: u64) -> f64 {
        f64::NEG_INFINITY
    }

    fn held_out(mut rows: Vec<LabelledRow>, seen: &[LabelledRow]) -> Result<RowIndices, String> {
        let mut seen = vec![seen.to_vec()];
        group_copies(&mut rows, &mut seen);
        hold_out(rows.len(), &unseen(rows, seen))
    }

    /// Changes the inputs of every `nth` row.
    fn changed(mut rows: Vec<LabelledRow>, nth: usize) -> Vec<LabelledRow> {
        for row in rows.iter_mut().step_by(nth) {
            row.input += 1 << 32;
        }
        rows
    }

    #[test]
    fn the_newest_half_of_the_new_rows_is_held_out() {
        let seen = rows(100..1_100, no_time);
        let in_order = held_out(rows(100..1_200, no_time), &seen);
        assert_eq!(in_order, Ok((1_050..1_100).collect()));
        let newest_first = held_out(rows(0..1_100, |index| -(index as f64)), &seen);
        assert_eq!(newest_first, Ok((0..50).collect()));
        let all_new = held_out(rows(2_000..2_500, no_time), &seen);
        assert_eq!(all_new, Ok((400..500).collect()));
        let oldest_deleted = held_out(rows(200..1_200, no_time), &seen);
        assert_eq!(oldest_deleted, Ok((950..1_000).collect()));
        let few = held_out(rows(100..1_159, no_time), &seen).unwrap_err();
        assert!(few.contains("59 are new"), "{few}");
    }

    #[test]
    fn rows_with_changed_inputs_are_not_new() {
        for nth in [1, 3] {
            let mut in_place = changed(rows(0..1_100, no_time), nth);
            in_place[3].label = 1.0 - in_place[3].label;
            let found = held_out(in_place, &rows(0..1_000, no_time));
            assert_eq!(found, Ok((1_050..1_100).collect()));

            let seen = rows(0..1_000, |index| (index / 10) as f64);
            let moved = changed(rows(100..1_100, |index| (index / 10 + 10) as f64), nth);
            assert_eq!(held_out(moved, &seen), Ok((950..1_000).collect()));
        }
    }

    #[test]
    fn a_split_by_time_trains_on_new_rows() {
        let share = |time| {
            let rows = rows(0..1_100, time);
            validation_share(&rows, &rows[900..], &(1_000..1_100).collect())
        };
        assert_eq!(share(|index| index as f64), Some(0.05));
        assert_eq!(share(|index| (index / 40) as f64), Some(0.04));
        assert_eq!(share(|index| (index / 100) as f64), None);
    }

    #[test]
    fn equal_rows_that_were_added_are_new() {
        let repeated = |count: u64| rows((0..count).map(|row| row % 4), no_time);
        let found = held_out(repeated(500), &repeated(400));
        assert_eq!(found, Ok((450..500).collect()));
        let seen = rows((0..400).map(|row| row % 4), |index| index as f64);
        let replaced = rows((0..400).map(|row| row % 4), |index| (index + 400) as f64);
        assert_eq!(held_out(replaced, &seen), Ok((320..400).collect()));
    }

    #[test]
    fn copies_are_held_out_together_and_those_of_seen_rows_are_not_new() {
        let twice = rows((0..1_100).chain(900..1_100), no_time);
        let found = held_out(twice, &rows(0..1_000, no_time));
        assert_eq!(found, Ok((1_050..1_100).chain(1_250..1_300).collect()));
    }
}
