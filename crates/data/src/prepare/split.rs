//! Assigns rows to training, validation and test: at random within each class, or by group or time.

use std::sync::Arc;

use bonfire_spec::spec::Split;

use super::value_map::ValueMap;
use crate::block::Values;
use crate::permute::{Permutation, key};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowPart {
    Train = 0,
    Valid = 1,
    Test = 2,
    Unused,
}

/// Assigns one row after the other to a part.
#[derive(Clone, Debug)]
pub(super) enum Splitter {
    /// Each class is split separately. A regression has one class.
    Rows(Vec<ClassSplit>),
    /// As `Rows`, but one fold is for validation and the others are for training.
    Folds {
        split: Split,
        fold: u32,
        classes: Vec<ClassSplit>,
    },
    /// Rows with the same value in a column get the same part.
    Groups(Arc<ValueMap<RowPart>>),
    /// The part of each row, and the number of rows that were assigned.
    Listed(Arc<[RowPart]>, usize),
    /// All rows are in one part.
    All(RowPart),
}

/// The split of a class. Its rows are permuted; the first ones are for training, the next ones for
/// validation, and so on.
#[derive(Clone, Debug)]
pub(super) struct ClassSplit {
    permutation: Permutation,
    train: u64,
    valid: u64,
    test: u64,
    /// Rows assigned so far.
    assigned: u64,
}

impl Splitter {
    /// - `counts[c]`: usable rows of class c.
    /// - `needs_both`: whether each class needs a row for training and one for validation, so at
    ///   least two rows.
    /// - `fold`: the fold used for validation, if there are folds.
    pub fn of_rows(split: &Split, fold: Option<u32>, counts: &[u64], needs_both: bool) -> Splitter {
        let class = |(c, rows): (usize, &u64)| {
            let shares = split.shares(*rows, needs_both);
            let permutation = Permutation::new(*rows, key(&[split.seed, c as u64]));
            ClassSplit {
                permutation,
                train: shares.train,
                valid: shares.valid,
                test: shares.test,
                assigned: 0,
            }
        };
        let classes = counts.iter().enumerate().map(class).collect();
        match fold {
            None => Splitter::Rows(classes),
            Some(fold) => Splitter::Folds {
                split: split.clone(),
                fold,
                classes,
            },
        }
    }

    /// The part of the next row, which belongs to `class`.
    ///
    /// - `group`: the column to split by, if there is one.
    /// - `row`: the index of the row in this column.
    pub fn next(&mut self, class: usize, group: Option<&Values<'_>>, row: usize) -> RowPart {
        match self {
            Splitter::Rows(classes) => classes
                .get_mut(class)
                .map_or(RowPart::Unused, ClassSplit::next),
            Splitter::Folds {
                split,
                fold,
                classes,
            } => match classes.get_mut(class) {
                Some(class) => class.next_of_folds(split, *fold),
                None => RowPart::Unused,
            },
            Splitter::Groups(parts) => {
                let part = group.and_then(|group| parts.get(group, row));
                part.unwrap_or(RowPart::Unused)
            }
            Splitter::Listed(parts, assigned) => {
                let part = parts.get(*assigned).copied();
                *assigned += 1;
                part.unwrap_or(RowPart::Unused)
            }
            Splitter::All(part) => *part,
        }
    }
}

impl ClassSplit {
    fn next_of_folds(&mut self, split: &Split, fold: u32) -> RowPart {
        let rank = self.permutation.apply(self.assigned);
        self.assigned += 1;
        match rank.checked_sub(self.test) {
            None => RowPart::Test,
            Some(rank) if split.fold_of(rank, self.train + self.valid) == fold => RowPart::Valid,
            Some(_) => RowPart::Train,
        }
    }

    fn next(&mut self) -> RowPart {
        let rank = self.permutation.apply(self.assigned);
        self.assigned += 1;
        let valid_end = self.train + self.valid;
        let test_end = self.train + self.valid + self.test;
        match rank {
            rank if rank < self.train => RowPart::Train,
            rank if rank < valid_end => RowPart::Valid,
            rank if rank < test_end => RowPart::Test,
            _ => RowPart::Unused,
        }
    }
}

#[cfg(test)]
mod tests {
    use bonfire_spec::spec::{Shares, SplitBy};

    use super::*;

    fn split(shares: [f64; 3], seed: u64) -> Split {
        let [train, valid, test] = shares;
        Split {
            train,
            valid,
            test,
            folds: 0,
            stratify: None,
            copies_together: false,
            seed,
            by: SplitBy::Row,
            column: None,
        }
    }

    fn parts(split: &Split, rows: u64, needs_both: bool) -> Vec<RowPart> {
        let mut splitter = Splitter::of_rows(split, None, &[rows], needs_both);
        (0..rows).map(|_| splitter.next(0, None, 0)).collect()
    }

    #[track_caller]
    fn check(train: f64, valid: f64, rows: u64, needs_both: bool, expected: (u64, u64)) {
        let split = split([train, valid, 0.0], 7);
        let (train, valid) = expected;
        let shares = Shares {
            train,
            valid,
            test: 0,
        };
        assert_eq!(split.shares(rows, needs_both), shares, "{split:?} {rows}");
        let parts = parts(&split, rows, needs_both);
        let count = |part| parts.iter().filter(|p| **p == part).count() as u64;
        assert_eq!(
            (count(RowPart::Train), count(RowPart::Valid)),
            expected,
            "{split:?} {rows}"
        );
    }

    #[test]
    fn shares_are_rounded_without_overlap() {
        check(0.8, 0.2, 1_797, false, (1_438, 359));
        check(0.5, 0.25, 100, false, (50, 25));
        check(0.8, 0.2, 2, true, (1, 1));
        check(0.99, 0.01, 10, true, (9, 1));
        check(0.99, 0.01, 10, false, (10, 0));
        check(0.01, 0.01, 10, true, (1, 1));
        check(0.8, 0.2, 1, true, (1, 0));
        check(0.8, 0.2, 0, true, (0, 0));
        check(0.7, 0.7, 10, false, (7, 3));
    }

    #[test]
    fn another_seed_gives_another_split() {
        let parts = |seed| parts(&split([0.6, 0.2, 0.2], seed), 50, true);
        assert_eq!(parts(1), parts(1));
        assert_ne!(parts(1), parts(2));
        let test = parts(1).iter().filter(|p| **p == RowPart::Test).count();
        assert_eq!(test, 10);
    }

    #[test]
    fn each_row_is_used_for_validation_in_one_fold() {
        let split = Split {
            folds: 4,
            ..split([0.6, 0.2, 0.2], 3)
        };
        let parts = |fold| -> Vec<RowPart> {
            let mut splitter = Splitter::of_rows(&split, Some(fold), &[50, 3], true);
            let classes = (0..53).map(|row| usize::from(row >= 50));
            classes.map(|class| splitter.next(class, None, 0)).collect()
        };
        let folds: Vec<Vec<RowPart>> = (0..4).map(parts).collect();
        for row in 0..53 {
            let of = |part| folds.iter().filter(|parts| parts[row] == part).count();
            let found = (of(RowPart::Train), of(RowPart::Valid), of(RowPart::Test));
            assert!([(3, 1, 0), (0, 0, 4)].contains(&found), "{row}: {found:?}");
        }
        let test = folds[0].iter().filter(|part| **part == RowPart::Test);
        assert_eq!(test.count(), 11);
    }
}
