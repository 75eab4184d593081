//! Splits rows into training, validation and test data.

use serde::{Deserialize, Serialize};

use super::{DataSpec, Goal, Objective, Spec, Task, is_default};

/// The objective of a trial without validation rows.
const TRAIN_LOSS: &str = "train.loss";

/// Shares of the rows in (0, 1), with a sum of at most 1. 0: no rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Split {
    pub train: f64,
    /// 0 if `data.valid` is set.
    pub valid: f64,
    /// Rows for a final measurement, which the search never uses. 0: none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub test: f64,
    /// A trial trains one model for each fold, which is validated on that fold and trained on the
    /// others. 0: a single model.
    #[serde(default, skip_serializing_if = "is_default")]
    pub folds: u32,
    /// Whether folds by group get about the same share of each class. Otherwise they only get about
    /// the same number of rows. A submission sets it, so `None` means no in a stored sweep.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stratify: Option<bool>,
    /// Whether equal rows of a random split get the same part. A submission sets it if the rows
    /// have more copies than chance explains.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copies_together: bool,
    pub seed: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub by: SplitBy,
    /// The column with groups or times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<String>,
}

/// How rows are assigned to parts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum SplitBy {
    /// Randomly, with the same share of each class.
    #[default]
    Row,
    /// Rows with the same value in `column` stay together.
    Group,
    /// By time: the oldest rows are for training, the newest for validation or testing.
    Time,
    /// No split: all rows are for training, also those of `data.valid`.
    None,
}

/// Number of rows or bytes in each part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shares {
    pub train: u64,
    pub valid: u64,
    pub test: u64,
}

impl Spec {
    /// `false` if all rows are for training.
    pub fn has_validation(&self) -> bool {
        let data = self.data.as_ref();
        data.is_none_or(|data| data.split.by != SplitBy::None)
    }

    pub fn has_stratified_groups(&self) -> bool {
        self.data.iter().any(|data| data.split.is_stratified())
    }

    /// Whether `data.split.stratify` has an effect.
    pub fn has_group_folds_of_classes(&self) -> bool {
        let has_folds = |data: &DataSpec| data.split.folds > 0 && data.split.by == SplitBy::Group;
        self.task == Some(Task::Classification) && self.data.iter().any(has_folds)
    }

    /// Whether bonfire draws the validation rows, and so may choose others.
    pub fn has_random_split(&self) -> bool {
        let is_random = |data: &DataSpec| data.split.by == SplitBy::Row && data.valid.is_none();
        !self.joins_texts() && self.data.iter().any(is_random)
    }

    /// Uses all rows for training. The model gets the same columns as before.
    pub fn remove_split(&mut self) {
        let Some(data) = &mut self.data else {
            return;
        };
        let column = data.split.column.as_ref();
        let kept_out = column
            .filter(|column| data.split.keeps_out(column, &data.features))
            .map(|column| crate::glob::escape(column))
            .filter(|column| !data.drop.contains(column));
        data.drop.extend(kept_out);
        data.split = Split::none(data.split.seed);
        self.objective = Objective::new(TRAIN_LOSS.to_owned(), Goal::Minimize);
    }
}

impl SplitBy {
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl Split {
    /// Returns the split that leaves all rows for training.
    pub(crate) fn none(seed: u64) -> Split {
        Split {
            train: 1.0,
            valid: 0.0,
            test: 0.0,
            folds: 0,
            stratify: None,
            copies_together: false,
            seed,
            by: SplitBy::None,
            column: None,
        }
    }

    pub fn is_stratified(&self) -> bool {
        self.stratify == Some(true)
    }

    /// Takes what a submission has filled in for a stored sweep.
    pub(super) fn keep_completions(&mut self, stored: &Split, is_set: impl Fn(&str) -> bool) {
        if !is_set("data.split.stratify") || self.is_stratified() == stored.is_stratified() {
            self.stratify = stored.stratify;
        }
        if !is_set("data.split.copies_together") {
            self.copies_together = stored.copies_together;
        }
    }

    /// Number of rows in each part. `fill_all`: training and validation get at least one of two
    /// rows, and testing one of three.
    pub fn shares(&self, rows: u64, fill_all: bool) -> Shares {
        let part = |share: f64| (share * rows as f64).round() as u64;
        let min = u64::from(fill_all && rows >= 2);
        let test = if self.test > 0.0 {
            let max = rows.saturating_sub(if fill_all { 2 } else { 0 });
            part(self.test).clamp(u64::from(fill_all).min(max), max)
        } else {
            0
        };
        let rest = rows - test;
        if self.valid == 0.0 {
            let train = if self.is_whole() {
                rest
            } else {
                part(self.train).clamp(min.min(rest), rest)
            };
            let valid = 0;
            return Shares { train, valid, test };
        }
        let train = part(self.train).clamp(min, rest.saturating_sub(min).max(min));
        let left = rest - train;
        let valid = if self.is_whole() {
            left
        } else {
            part(self.valid).clamp(min.min(left), left)
        };
        Shares { train, valid, test }
    }

    /// Number of bytes in each part of a text: first training, then validation, then testing.
    pub fn byte_shares(&self, bytes: u64) -> Shares {
        // Exact for counts below 2^53.
        let part = |share: f64| (share * bytes as f64) as u64;
        let train = if self.is_whole() && self.valid == 0.0 && self.test == 0.0 {
            bytes
        } else {
            part(self.train).min(bytes)
        };
        let left = bytes - train;
        let valid = if self.is_whole() && self.test == 0.0 {
            left
        } else {
            part(self.valid).min(left)
        };
        let left = left - valid;
        let test = if self.is_whole() {
            left
        } else {
            part(self.test).min(left)
        };
        Shares { train, valid, test }
    }

    /// Whether the parts contain all rows.
    pub fn is_whole(&self) -> bool {
        self.train + self.valid + self.test > 1.0 - 1e-9
    }

    /// Number of parts, counting each fold.
    pub fn parts(&self) -> u64 {
        let test = u64::from(self.test > 0.0);
        match self.folds {
            0 => u64::from(self.train > 0.0) + u64::from(self.valid > 0.0) + test,
            folds => u64::from(folds) + test,
        }
    }

    /// Number of models in a trial.
    pub fn models(&self) -> u32 {
        self.folds.max(1)
    }

    /// The fold of the row or group at `index`, if `count` of them are distributed in order.
    pub fn fold_of(&self, index: u64, count: u64) -> u32 {
        let fold = u128::from(index) * u128::from(self.folds) / u128::from(count.max(1));
        u32::try_from(fold).unwrap_or(u32::MAX)
    }

    /// Whether a column is only used for the split. Models learn from it if it is in `features`.
    pub fn keeps_out(&self, column: &str, features: &[String]) -> bool {
        self.column.as_deref() == Some(column) && !features.iter().any(|name| name == column)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{self, Spec};

    fn split(train: f64, valid: f64, test: f64) -> Split {
        Split {
            train,
            valid,
            test,
            folds: 0,
            stratify: None,
            copies_together: false,
            seed: 7,
            by: SplitBy::Row,
            column: None,
        }
    }

    #[track_caller]
    fn check(split: &Split, rows: u64, fill_all: bool, expected: [u64; 3]) {
        let found = split.shares(rows, fill_all);
        let found = [found.train, found.valid, found.test];
        assert_eq!(found, expected, "{split:?} {rows} {fill_all}");
    }

    #[test]
    fn test_rows_are_set_aside_first() {
        let three = split(0.6, 0.2, 0.2);
        check(&three, 100, true, [60, 20, 20]);
        check(&three, 4, true, [2, 1, 1]);
        check(&three, 3, true, [1, 1, 1]);
        check(&three, 2, true, [1, 1, 0]);
        check(&three, 1, true, [1, 0, 0]);
        check(&split(0.5, 0.2, 0.1), 100, false, [50, 20, 10]);
    }

    #[test]
    fn a_validation_file_leaves_all_rows_to_train() {
        check(&split(1.0, 0.0, 0.0), 7, true, [7, 0, 0]);
        check(&split(1.0, 0.0, 0.0), 1, true, [1, 0, 0]);
        check(&split(0.8, 0.0, 0.2), 10, true, [8, 0, 2]);
        check(&split(0.5, 0.0, 0.0), 10, true, [5, 0, 0]);
    }

    #[test]
    fn a_text_is_split_in_order() {
        let check = |split: Split, expected: [u64; 3]| {
            let found = split.byte_shares(101);
            assert_eq!([found.train, found.valid, found.test], expected);
        };
        check(split(0.8, 0.2, 0.0), [80, 21, 0]);
        check(split(0.6, 0.2, 0.2), [60, 20, 21]);
        check(split(1.0, 0.0, 0.0), [101, 0, 0]);
        check(split(0.5, 0.1, 0.0), [50, 10, 0]);
    }

    #[test]
    fn a_split_without_new_fields_is_serialised_as_before() {
        let text = r#"{"train":0.8,"valid":0.2,"seed":7}"#;
        assert_eq!(
            serde_json::to_string(&split(0.8, 0.2, 0.0)).ok().as_deref(),
            Some(text)
        );
        assert_eq!(serde_json::from_str(text).ok(), Some(split(0.8, 0.2, 0.0)));
    }

    fn spec_of(text: &str) -> Spec {
        let text = format!("kind: sweep\nversion: 1\nname: t\n{text}");
        match spec::check(text.as_bytes(), &[]) {
            Ok(spec) => spec,
            Err(problems) => panic!("{text}: {problems:?}"),
        }
    }

    /// Shares of train, valid and test.
    #[track_caller]
    fn check_spec(data: &str, expected: [f64; 3]) {
        let data = format!("data: {{ dataset: d, label: y, {data} }}\n");
        let model = "task: regression\nmodel: { kind: mlp }\n";
        let spec = spec_of(&format!("{model}{data}"));
        let again = spec::check(spec.resolved().to_string().as_bytes(), &[]);
        assert_eq!(again.as_ref(), Ok(&spec), "{data}");
        let split = spec.data.map(|data| data.split).expect("a spec with data");
        assert_eq!([split.train, split.valid, split.test], expected, "{data}");
    }

    #[test]
    fn shares_that_are_not_set_get_the_remaining_rows() {
        check_spec("split: { seed: 3 }", [0.8, 0.2, 0.0]);
        check_spec("split: { test: 0.2 }", [0.6, 0.2, 0.2]);
        check_spec("split: { train: 0.7, test: 0.1 }", [0.7, 0.2, 0.1]);
        check_spec("split: { valid: 0.3, test: 0.3 }", [0.4, 0.3, 0.3]);
        check_spec(
            "split: { train: 0.5, valid: 0.1, test: 0.1 }",
            [0.5, 0.1, 0.1],
        );
        check_spec("split: { by: group, column: who }", [0.8, 0.2, 0.0]);
        check_spec("valid: v.csv", [1.0, 0.0, 0.0]);
        check_spec("valid: v.csv, split: { test: 0.2 }", [0.8, 0.0, 0.2]);
        check_spec("valid: v.csv, split: { train: 0.5 }", [0.5, 0.0, 0.0]);
    }

    #[test]
    fn folds_share_all_rows_except_test_rows() {
        check_spec("split: { folds: 5 }", [0.8, 0.2, 0.0]);
        check_spec("split: { folds: 4, test: 0.2 }", [0.6, 0.2, 0.2]);
        check_spec("split: { folds: 2, by: group, column: g }", [0.5, 0.5, 0.0]);
    }

    /// The logs of older versions contain such specs.
    #[test]
    fn a_spec_without_new_fields_is_serialised_as_before() {
        let spec =
            spec_of("task: classification\ndata: { dataset: d, label: y }\nmodel: { kind: mlp }");
        let data = r#""data":{"dataset":"d","label":"y","split":{"train":0.8,"valid":0.2,"seed":7},"batch":64,"#;
        assert!(spec.canonical().contains(data), "{}", spec.canonical());
    }
}
