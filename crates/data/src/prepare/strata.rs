//! Distributes groups over folds so that each fold has about the same share of each class
//! (`data.split.stratify`).

use std::collections::BTreeMap;

use bonfire_spec::spec::Split;

use super::PrepareRequest;
use super::groups::random_order;
use super::label::Label;
use super::selection::{Selection, scan};
use super::split::RowPart;
use super::value_map::ValueMap;
use crate::error::DataError;
use crate::import::Progress;

/// The rows of each class that a group has.
type GroupClassCounts = BTreeMap<usize, u64>;

/// Assigns the groups in `parts` to the folds again, after a pass that counts their classes. Test
/// groups stay what they are.
///
/// # Errors
/// A file cannot be read, or `progress` cancels.
pub(super) fn stratify(
    job: &PrepareRequest<'_>,
    selection: &Selection,
    label: &Label,
    parts: &mut ValueMap<RowPart>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<(), DataError> {
    let (Some(fold), Some(column)) = (job.preparation.fold, selection.split) else {
        return Ok(());
    };

    // Sorted, because the random choice depends on the order of the groups.
    let mut indices = ValueMap::default();
    let mut free = Vec::new();
    for (bits, part) in parts.numbers.iter_mut().collect::<BTreeMap<_, _>>() {
        if *part != RowPart::Test {
            indices.numbers.insert(*bits, free.len());
            free.push(part);
        }
    }

    for (text, part) in parts.texts.iter_mut().collect::<BTreeMap<_, _>>() {
        if *part != RowPart::Test {
            indices.texts.insert(text.clone(), free.len());
            free.push(part);
        }
    }

    let mut groups = vec![GroupClassCounts::new(); free.len()];
    scan(job, selection, 0, progress, |first, values, rows| {
        for row in 0..rows {
            if selection.is_used(job, values, first, row)?
                && let Some(group) = indices.get(&values[column], row)
                && let Some(class) = label.class(&values[selection.label], row)
            {
                *groups[group].entry(class).or_default() += 1;
            }
        }
        Ok(())
    })?;

    let folds = folds_of(&groups, &job.preparation.split);
    for (part, own) in free.into_iter().zip(folds) {
        *part = if own == fold {
            RowPart::Valid
        } else {
            RowPart::Train
        };
    }

    Ok(())
}

/// The fold of each group. Those with the largest share of a class come first. Each goes to a fold
/// that lacks its rarest class, if there is one, and otherwise to where it adds least to the
/// variance of the classes' shares, much as in scikit-learn's `StratifiedGroupKFold`.
fn folds_of(groups: &[GroupClassCounts], split: &Split) -> Vec<u32> {
    let mut totals = GroupClassCounts::new();
    for (class, rows) in groups.iter().flatten() {
        *totals.entry(*class).or_default() += rows;
    }

    let share = |class: &usize, rows: &u64| *rows as f64 / totals[class] as f64;
    let largest = |group: &GroupClassCounts| {
        let shares = group.iter().map(|(class, rows)| share(class, rows));
        shares.fold(0.0, f64::max)
    };
    let largest: Vec<f64> = groups.iter().map(largest).collect();
    let mut order = random_order(groups.len(), split);
    // stable: equal groups keep their random order.
    order.sort_by(|a, b| largest[*b].total_cmp(&largest[*a]));
    let mut folds = vec![(GroupClassCounts::new(), 0_u64); split.folds as usize];
    let mut chosen = vec![0; groups.len()];

    for index in order {
        let group = &groups[index];
        let rarest = group.keys().min_by_key(|class| totals[*class]);
        let cost = |(classes, size): &(GroupClassCounts, u64)| {
            let overlap = |(class, rows): (&usize, &u64)| {
                share(class, rows) * share(class, classes.get(class).unwrap_or(&0))
            };
            let overlap: f64 = group.iter().map(overlap).sum();
            let has_rarest = rarest.is_some_and(|class| classes.contains_key(class));
            // The bits of positive numbers sort like the numbers.
            (has_rarest, overlap.abs().to_bits(), *size)
        };
        let best = (0..folds.len())
            .min_by_key(|fold| cost(&folds[*fold]))
            .unwrap_or(0);
        let (classes, size) = &mut folds[best];
        for (class, rows) in group {
            *classes.entry(*class).or_default() += rows;
            *size += rows;
        }
        chosen[index] = best as u32;
    }

    chosen
}

#[cfg(test)]
mod tests {
    use bonfire_spec::spec::SplitBy;

    use super::*;

    /// `groups`: the rows of two classes in each. `expected`: the same for each of three folds,
    /// sorted.
    #[track_caller]
    fn check(groups: &[[u64; 2]], expected: [[u64; 2]; 3]) {
        let classes = |rows: &[u64; 2]| -> GroupClassCounts {
            let rows = rows.iter().copied().enumerate();
            rows.filter(|(_, rows)| *rows > 0).collect()
        };
        let classes: Vec<GroupClassCounts> = groups.iter().map(classes).collect();
        for seed in 0..20 {
            let split = Split {
                train: 2.0 / 3.0,
                valid: 1.0 / 3.0,
                test: 0.0,
                folds: 3,
                stratify: Some(true),
                copies_together: false,
                seed,
                by: SplitBy::Group,
                column: None,
            };
            let mut found = [[0; 2]; 3];
            for (rows, fold) in groups.iter().zip(folds_of(&classes, &split)) {
                found[fold as usize][0] += rows[0];
                found[fold as usize][1] += rows[1];
            }
            found.sort_unstable();
            assert_eq!(found, expected, "seed {seed}");
        }
    }

    #[test]
    fn each_fold_gets_each_class_that_has_enough_groups() {
        let healthy = [[10, 0]; 9];
        let with = |ill: &[[u64; 2]]| [&healthy[..], ill].concat();
        check(&with(&[[0, 5]; 3]), [[30, 5]; 3]);
        check(&with(&[[10, 1]; 3]), [[40, 1]; 3]);
        check(&with(&[[0, 5]; 2]), [[30, 0], [30, 5], [30, 5]]);
        check(
            &with(&[[0, 40], [0, 1], [0, 1]]),
            [[30, 1], [30, 1], [30, 40]],
        );
        // No fold stays empty.
        check(&[[5, 0], [0, 4], [1, 0]], [[0, 4], [1, 0], [5, 0]]);
    }
}
