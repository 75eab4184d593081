//! How the built-in metrics are computed. A row counts as much as its sample weight.
//!
//! Source of the ranking metrics: Fawcett 2006, <https://doi.org/10.1016/j.patrec.2005.10.010>;
//! average precision as in scikit-learn, without interpolation.

use crate::classes::ClassTotals;

/// Sums over the rows of a regression. Errors and targets are standardised.
#[derive(Clone, Copy, Debug, Default)]
pub struct Errors {
    pub rows: f64,
    pub squared_errors: f64,
    pub absolute_errors: f64,
    pub targets: f64,
    pub squared_targets: f64,
    /// The standard deviation by which the targets were divided.
    pub std: f64,
}

/// All rows, ordered by their score for one class. Some rows have this class, and some do not.
#[derive(Clone, Debug)]
pub struct RankedClass {
    /// With ascending scores.
    pub levels: Vec<ScoreLevel>,
    pub negatives: f64,
}

/// A score that at least one positive row has.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScoreLevel {
    pub score: f32,
    /// Positive rows with this score.
    pub positives: f64,
    /// Negative rows with this score.
    pub negatives: f64,
    /// Negative rows with a score between this one and the next higher level.
    pub negatives_above: f64,
}

impl Errors {
    /// The mean squared error, which is the loss of a regression.
    pub fn mse(&self) -> f64 {
        self.squared_errors / self.rows
    }
}

pub(super) fn accuracy(classes: &[ClassTotals]) -> f64 {
    let all = ClassTotals {
        correct: classes.iter().map(|class| class.correct).sum(),
        rows: classes.iter().map(|class| class.rows).sum(),
        ..ClassTotals::default()
    };
    all.recall()
}

/// The mean over the classes that have rows or were predicted.
pub(super) fn macro_f1(classes: &[ClassTotals]) -> f64 {
    let present = || classes.iter().filter(|c| c.predicted > 0.0 || c.rows > 0.0);
    present().map(|c| c.f1()).sum::<f64>() / present().count().max(1) as f64
}

/// The share of all pairs of a positive and a negative row in which the positive one has the higher
/// score. A tie counts half.
pub(super) fn roc_auc(class: &RankedClass) -> f64 {
    let positives: f64 = class.levels.iter().map(|level| level.positives).sum();
    let mut above = 0.0;
    let mut wrong_pairs = 0.0;
    for level in class.levels.iter().rev() {
        above += level.negatives_above;
        wrong_pairs += level.positives * (above + level.negatives / 2.0);
        above += level.negatives;
    }
    1.0 - wrong_pairs / (positives * class.negatives)
}

/// The mean precision over all positive rows: the share of positive rows among all rows with at
/// least the same score.
pub(super) fn average_precision(class: &RankedClass) -> f64 {
    let mut positives = 0.0;
    let mut negatives = 0.0;
    let mut sum = 0.0;
    for level in class.levels.iter().rev() {
        positives += level.positives;
        negatives += level.negatives_above + level.negatives;
        sum += level.positives * positives / (positives + negatives);
    }
    sum / positives
}

pub(super) fn rmse(errors: &Errors) -> f64 {
    errors.mse().sqrt() * errors.std
}

pub(super) fn mae(errors: &Errors) -> f64 {
    errors.absolute_errors / errors.rows * errors.std
}

/// The coefficient of determination. If the target does not vary, 1 for a perfect prediction and 0
/// otherwise.
pub(super) fn r2(errors: &Errors) -> f64 {
    let variation = errors.squared_targets - errors.targets * errors.targets / errors.rows;
    // Rounding errors alone can be as large as this.
    let smallest = 2.0 * f64::EPSILON * errors.rows * errors.squared_targets;
    if variation > smallest {
        1.0 - errors.squared_errors / variation
    } else {
        f64::from(errors.squared_errors == 0.0)
    }
}

/// Not finite if the target does not vary, so that no baseline is shown then.
pub(super) fn r2_of_the_mean(errors: &Errors) -> f64 {
    let mean = errors.targets / errors.rows;
    1.0 - errors.mse() / (errors.mse() - mean * mean)
}

pub(super) fn perplexity(loss: f64) -> f64 {
    libm::exp(loss)
}
