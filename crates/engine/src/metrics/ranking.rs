//! Collects the scores for the ranking metrics, such as the area under the ROC curve.
//!
//! They are computed exactly from all rows, for the positive class against all others. Without one,
//! each class in turn is positive, and the result is the mean over the classes that have rows.

use std::ops::Range;

use bonfire_spec::batch::weight_of;
use bonfire_spec::classes::Positive;
use bonfire_spec::scoring::{Formula, Metric, RankedClass, ScoreLevel};

use crate::metrics::MetricName;

/// Maximum number of scores (rows times classes), which take 256 MiB. If there are more, these
/// metrics are left out.
const SCORES_MAX: usize = 1 << 26;

/// The scores of all rows so far.
pub struct Ranking {
    classes: usize,
    /// The classes that are ranked: all, or the positive one.
    ranked: Range<usize>,
    /// Shape `[rows, ranked]`. A higher score means a higher probability.
    scores: Vec<f32>,
    labels: Vec<usize>,
    /// The sample weights. Empty if all are 1.
    weights: Vec<f32>,
    /// Whether there were more than [`SCORES_MAX`] scores.
    is_full: bool,
}

impl Ranking {
    pub fn new(classes: usize, positive: Option<Positive>) -> Ranking {
        Ranking {
            classes,
            ranked: positive.map_or(0..classes, |positive| positive.ranked..positive.ranked + 1),
            scores: Vec::new(),
            labels: Vec::new(),
            weights: Vec::new(),
            is_full: false,
        }
    }

    /// - `logits`: shape `[rows, classes]`.
    /// - `labels`: the class of each row.
    pub(crate) fn add(&mut self, logits: &[f32], labels: &[i32], weights: &[f32]) {
        if !self.add_labels(labels, weights) {
            return;
        }
        for row in logits.chunks_exact(self.classes.max(1)) {
            let ranked = self.ranked.clone();
            if self.classes == 2 {
                self.scores
                    .extend(ranked.map(|class| row[class] - row[1 - class]));
                continue;
            }
            let largest = row.iter().copied().fold(f32::NEG_INFINITY, f32::max);
            let sum: f64 = row.iter().map(|x| f64::from(x - largest).exp()).sum();
            let total = f64::from(largest) + sum.ln();
            self.scores
                .extend(row[ranked].iter().map(|x| (f64::from(*x) - total) as f32));
        }
    }

    /// Adds rows with the probabilities from `Predictor::predict`. Rows whose probabilities were
    /// rounded to the same number tie.
    pub fn add_probabilities(&mut self, probabilities: &[f64], labels: &[i32], weights: &[f32]) {
        if self.add_labels(labels, weights) {
            let rows = probabilities.chunks_exact(self.classes.max(1));
            let scores = rows.flat_map(|row| &row[self.ranked.clone()]);
            self.scores.extend(scores.map(|score| *score as f32));
        }
    }

    /// Returns false if there is no room for the scores of these rows.
    fn add_labels(&mut self, labels: &[i32], weights: &[f32]) -> bool {
        if self.is_full || self.scores.len() + labels.len() * self.ranked.len() > SCORES_MAX {
            self.is_full = true;
            self.scores = Vec::new();
            return false;
        }
        let labels = labels
            .iter()
            .map(|label| usize::try_from(*label).unwrap_or(usize::MAX));
        self.labels.extend(labels);
        self.weights.extend_from_slice(weights);
        true
    }

    /// Empty if no ranked class has both rows of its own and others, or if there were too many
    /// scores.
    pub fn metrics(&self) -> Vec<(MetricName, f64)> {
        let mut positives: Vec<Vec<(f32, f64)>> = vec![Vec::new(); self.classes];
        if !self.is_full {
            for (row, label) in self.labels.iter().enumerate() {
                let weight = weight_of(&self.weights, row);
                if self.ranked.contains(label) && weight > 0.0 {
                    positives[*label].push((self.score(row, *label), weight));
                }
            }
        }

        let formula = |metric: &Metric| {
            let Formula::Ranking { value, .. } = metric.formula() else {
                return None;
            };
            Some((metric.name(), value, 0.0))
        };
        let mut sums: Vec<_> = Metric::ALL.iter().filter_map(formula).collect();
        let mut classes = 0_u32;

        for class in self.ranked.clone() {
            let positives = std::mem::take(&mut positives[class]);
            if positives.is_empty() {
                continue;
            }
            let ranked = self.rank(class, positives);
            if ranked.negatives > 0.0 {
                for (_, value, sum) in &mut sums {
                    *sum += value(&ranked);
                }
                classes += 1;
            }
        }

        if classes == 0 {
            return Vec::new();
        }

        sums.into_iter()
            .map(|(name, _, sum)| (name, sum / f64::from(classes)))
            .collect()
    }

    fn score(&self, row: usize, class: usize) -> f32 {
        self.scores[row * self.ranked.len() + class - self.ranked.start]
    }

    /// Orders the rows by their scores for a class. Only the scores of positive rows are sorted, so
    /// that the time for a class with few rows is linear in the number of all rows.
    ///
    /// - `positives`: the scores and weights of the rows with this class.
    fn rank(&self, class: usize, mut positives: Vec<(f32, f64)>) -> RankedClass {
        positives.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut levels: Vec<ScoreLevel> = Vec::with_capacity(positives.len());
        for (score, weight) in positives {
            match levels.last_mut() {
                Some(last) if last.score == score => last.positives += weight,
                _ => levels.push(ScoreLevel {
                    score,
                    positives: weight,
                    ..ScoreLevel::default()
                }),
            }
        }

        let mut negatives = 0.0;
        for (row, label) in self.labels.iter().enumerate() {
            if *label == class {
                continue;
            }
            let weight = weight_of(&self.weights, row);
            negatives += weight;
            let score = self.score(row, class);
            let not_above = levels.partition_point(|level| level.score <= score);
            // A negative row below all levels is ranked below every positive row, which is correct.
            if let Some(level) = not_above.checked_sub(1).map(|i| &mut levels[i]) {
                if level.score == score {
                    level.negatives += weight;
                } else {
                    level.negatives_above += weight;
                }
            }
        }

        RankedClass { levels, negatives }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Random logits and labels from a linear congruential generator. Logits are multiples of 8 /
    /// `levels`, with 1 added for the label.
    fn random_rows(rows: usize, classes: usize, levels: u64) -> (Vec<f32>, Vec<i32>) {
        let mut state = 12_345_u64;
        let mut next = || {
            state = (state * 1_103_515_245 + 12_345) % (1 << 31);
            state / 65_536
        };
        let mut logits = Vec::new();
        let mut labels = Vec::new();
        for _ in 0..rows {
            let label = next() as usize % classes;
            for class in 0..classes {
                let logit = (next() % levels) as f32 * 8.0 / levels as f32;
                logits.push(logit + f32::from(u8::from(class == label)));
            }
            labels.push(label as i32);
        }
        (logits, labels)
    }

    /// Expected values are those of scikit-learn 1.9.1: `roc_auc_score` (more than two classes:
    /// `multi_class="ovr"`) and `average_precision_score` (`average="macro"`) of the same rows.
    #[track_caller]
    fn check(rows: usize, classes: usize, levels: u64, auc: f64, precision: f64) {
        let (logits, labels) = random_rows(rows, classes, levels);
        let mut ranking = Ranking::new(classes, (classes == 2).then_some(Positive::at(1)));
        // Rows are added in batches.
        for (logits, labels) in logits.chunks(7 * classes).zip(labels.chunks(7)) {
            ranking.add(logits, labels, &[]);
        }
        let found = ranking.metrics();
        let names: Vec<&str> = found.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["roc_auc", "average_precision"]);
        for ((name, found), expected) in found.iter().zip([auc, precision]) {
            assert!(
                (found - expected).abs() < 1e-12,
                "{name}: {found}, not {expected}"
            );
        }
    }

    #[test]
    fn metrics_equal_those_of_scikit_learn() {
        check(200, 2, 64, 0.6265639075167652, 0.6480094925054453);
        check(300, 3, 32_768, 0.6234800593987564, 0.4632793911930763);
        check(60, 12, 32_768, 0.6335679700315536, 0.25564919711199635);
    }

    #[test]
    fn rows_of_a_single_class_have_no_ranking_metrics() {
        for classes in [2, 3] {
            let mut ranking = Ranking::new(classes, None);
            assert_eq!(ranking.metrics(), vec![]);
            ranking.add(&vec![0.5; 4 * classes], &[1; 4], &[]);
            assert_eq!(ranking.metrics(), vec![]);
        }
    }

    #[test]
    fn classes_without_rows_are_ignored() {
        let mut ranking = Ranking::new(3, None);
        ranking.add(&[5.0, 0.0, 0.0, 0.0, 5.0, 0.0], &[0, 1], &[]);
        let expected = vec![("roc_auc", 1.0), ("average_precision", 1.0)];
        assert_eq!(ranking.metrics(), expected);
    }
}
