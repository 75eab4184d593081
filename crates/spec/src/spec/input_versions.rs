//! The forms in which a model gets the columns of a table: `train.trees_version`,
//! `train.rows_version` and `data.dates_version`.
//!
//! A submission sets each of them to 2 where it makes a difference. In a stored spec, none means 1.
//! They are part of the key of the prepared rows, and checkpoints fit only these rows, so a sweep
//! keeps its forms. They do not choose how a model is trained.

use super::{DataSpec, ModelInput, Spec};

/// The version that new sweeps get.
pub(crate) const NEWEST: u32 = 2;

impl DataSpec {
    /// Whether numbers such as 20240131 are dates, and a part of a date is a feature as soon as all
    /// its values occur.
    pub fn has_dates_version_2(&self) -> bool {
        self.dates_version == Some(NEWEST)
    }

    /// Whether the model reads columns, and not one image or one text.
    pub(crate) fn is_table(&self) -> bool {
        self.image.is_none() && self.text.is_none()
    }
}

impl Spec {
    /// Whether trees get their columns as they are. Otherwise they get the inputs of a network.
    pub fn has_tree_inputs(&self) -> bool {
        self.train.trees_version == Some(NEWEST)
    }

    /// Whether the prepared rows of a network have the index of each category, instead of its
    /// one-hot inputs.
    pub fn indexes_categories(&self) -> bool {
        self.train.rows_version == Some(NEWEST)
            && !self.model.is_trees()
            && self.data.iter().any(DataSpec::is_table)
    }

    /// Whether a submission gives this spec version 2 of dates, if its table has some.
    pub fn gets_dates_version_2(&self) -> bool {
        let is_open = |data: &DataSpec| data.is_table() && data.dates_version.is_none();
        self.has_own_loop()
            && self.model.input() == ModelInput::Numbers
            && self.data.iter().any(is_open)
    }

    /// Keeps a submission from giving this spec newer forms than `stored` has.
    pub fn keep_input_versions(&mut self, stored: &Spec) {
        let has_group_folds = self.has_group_folds_of_classes();
        let (Some(old), Some(new)) = (&stored.data, &mut self.data) else {
            return;
        };
        if has_group_folds {
            new.split.stratify.get_or_insert(old.split.is_stratified());
        }
        if !stored.has_own_loop() || !old.is_table() {
            return;
        }

        new.dates_version.get_or_insert(number(old.dates_version));
        let train = &mut self.train;
        if stored.model.is_trees() {
            train
                .trees_version
                .get_or_insert(number(stored.train.trees_version));
        } else {
            train
                .rows_version
                .get_or_insert(number(stored.train.rows_version));
        }
    }

    /// Takes the versions as `stored` has them, except those that are set to another number.
    pub(super) fn take_input_versions(&mut self, stored: &Spec, is_set: impl Fn(&str) -> bool) {
        let take = |path, own: &mut Option<u32>, stored| {
            if !is_set(path) || number(*own) == number(stored) {
                *own = stored;
            }
        };
        let train = &mut self.train;
        take(
            "train.trees_version",
            &mut train.trees_version,
            stored.train.trees_version,
        );
        take(
            "train.rows_version",
            &mut train.rows_version,
            stored.train.rows_version,
        );
        if let (Some(old), Some(new)) = (&stored.data, &mut self.data) {
            take(
                "data.dates_version",
                &mut new.dates_version,
                old.dates_version,
            );
        }
    }
}

fn number(version: Option<u32>) -> u32 {
    version.unwrap_or(1)
}
