//! Ranking metrics: area under the ROC curve, and average precision.
//!
//! Both are computed exactly from all rows, for the positive class against all others. Without one, each class in turn is positive, and
//! the result is the mean over the classes that have rows.
//!
//! Source: Fawcett 2006, <https://doi.org/10.1016/j.patrec.2005.10.010>; average precision as in scikit-learn, without interpolation.

use std::ops::Range;

use bonfire_spec::classes::Positive;

use crate::trainer::MetricName;

/// Maximum number of scores (rows times classes), which take 256 MiB. If there are more, these metrics are left out.
const SCORES_MAX: usize = 1 << 26;

/// The scores of all rows so far.
pub struct Ranking {
    classes: usize,
    /// The classes that are ranked: all, or the positive one.
    ranked: Range<usize>,
    /// Shape `[rows, ranked]`. A higher score means a higher probability.
    scores: Vec<f32>,
    labels: Vec<usize>,
    /// Whether there were more than [`SCORES_MAX`] scores.
    is_full: bool,
}

/// A score that at least one positive row has.
#[derive(Clone, Copy, Default)]
struct Threshold {
    score: f32,
    /// Positive rows with this score.
    positives: u64,
    /// Negative rows with this score.
    negatives: u64,
    /// Negative rows with a score between this one and the next higher threshold.
    negatives_above: u64,
}

impl Ranking {
    pub fn new(classes: usize, positive: Option<Positive>) -> Ranking {
        Ranking {
            classes,
            ranked: positive.map_or(0..classes, |positive| positive.ranked..positive.ranked + 1),
            scores: Vec::new(),
            labels: Vec::new(),
            is_full: false,
        }
    }

    /// - `logits`: shape `[rows, classes]`.
    /// - `labels`: the class of each row.
    pub(crate) fn add(&mut self, logits: &[f32], labels: &[i32]) {
        if !self.add_labels(labels) {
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

    /// Adds rows with the probabilities from [`crate::Predictor::predict`]. Rows whose probabilities were rounded to the same number tie.
    pub fn add_probabilities(&mut self, probabilities: &[f64], labels: &[i32]) {
        if self.add_labels(labels) {
            let rows = probabilities.chunks_exact(self.classes.max(1));
            let scores = rows.flat_map(|row| &row[self.ranked.clone()]);
            self.scores.extend(scores.map(|score| *score as f32));
        }
    }

    /// Returns false if there is no room for the scores of these rows.
    fn add_labels(&mut self, labels: &[i32]) -> bool {
        if self.is_full || self.scores.len() + labels.len() * self.ranked.len() > SCORES_MAX {
            self.is_full = true;
            self.scores = Vec::new();
            return false;
        }
        let labels = labels
            .iter()
            .map(|label| usize::try_from(*label).unwrap_or(usize::MAX));
        self.labels.extend(labels);
        true
    }

    /// Empty if no ranked class has both rows of its own and others, or if there were too many scores.
    pub fn metrics(&self) -> Vec<(MetricName, f64)> {
        let mut positives: Vec<Vec<f32>> = vec![Vec::new(); self.classes];
        if !self.is_full {
            for (row, label) in self.labels.iter().enumerate() {
                if self.ranked.contains(label) {
                    positives[*label].push(self.score(row, *label));
                }
            }
        }
        let mut by_class: Vec<(f64, f64)> = Vec::new();
        for class in self.ranked.clone() {
            let positives = std::mem::take(&mut positives[class]);
            if (1..self.labels.len()).contains(&positives.len()) {
                let thresholds = self.thresholds(class, positives);
                let auc = roc_auc(&thresholds, self.labels.len());
                by_class.push((auc, average_precision(&thresholds)));
            }
        }
        if by_class.is_empty() {
            return Vec::new();
        }
        let mean = |value: fn(&(f64, f64)) -> f64| {
            by_class.iter().map(value).sum::<f64>() / by_class.len() as f64
        };
        vec![
            ("roc_auc", mean(|(auc, _)| *auc)),
            ("average_precision", mean(|(_, precision)| *precision)),
        ]
    }

    fn score(&self, row: usize, class: usize) -> f32 {
        self.scores[row * self.ranked.len() + class - self.ranked.start]
    }

    /// The thresholds of a class, with ascending scores. Only the scores of positive rows are sorted, so that the time for a class with few
    /// rows is linear in the number of all rows.
    ///
    /// - `positives`: the scores of the rows with this class.
    fn thresholds(&self, class: usize, mut positives: Vec<f32>) -> Vec<Threshold> {
        positives.sort_unstable_by(f32::total_cmp);
        let mut thresholds: Vec<Threshold> = Vec::with_capacity(positives.len());
        for score in positives {
            match thresholds.last_mut() {
                Some(last) if last.score == score => last.positives += 1,
                _ => thresholds.push(Threshold {
                    score,
                    positives: 1,
                    ..Threshold::default()
                }),
            }
        }
        for (row, label) in self.labels.iter().enumerate() {
            if *label == class {
                continue;
            }
            let score = self.score(row, class);
            let not_above = thresholds.partition_point(|threshold| threshold.score <= score);
            // A negative row below all thresholds is ranked below every positive row, which is correct.
            if let Some(threshold) = not_above.checked_sub(1).map(|i| &mut thresholds[i]) {
                match threshold.score == score {
                    true => threshold.negatives += 1,
                    false => threshold.negatives_above += 1,
                }
            }
        }
        thresholds
    }
}

/// The share of all pairs of a positive and a negative row in which the positive one has the higher score. A tie counts half.
fn roc_auc(thresholds: &[Threshold], rows: usize) -> f64 {
    let positives: u64 = thresholds.iter().map(|threshold| threshold.positives).sum();
    let negatives = rows as u64 - positives;
    let (mut above, mut wrong_pairs) = (0, 0.0);
    for threshold in thresholds.iter().rev() {
        above += threshold.negatives_above;
        wrong_pairs +=
            threshold.positives as f64 * (above as f64 + threshold.negatives as f64 / 2.0);
        above += threshold.negatives;
    }
    1.0 - wrong_pairs / (positives as f64 * negatives as f64)
}

/// The mean precision over all positive rows: the share of positive rows among all rows with at least the same score.
fn average_precision(thresholds: &[Threshold]) -> f64 {
    let (mut positives, mut negatives, mut sum) = (0, 0, 0.0);
    for threshold in thresholds.iter().rev() {
        positives += threshold.positives;
        negatives += threshold.negatives_above + threshold.negatives;
        sum += threshold.positives as f64 * positives as f64 / (positives + negatives) as f64;
    }
    sum / positives as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Random logits and labels from a linear congruential generator. Logits are multiples of 8 / `levels`, with 1 added for the label.
    fn random_rows(rows: usize, classes: usize, levels: u64) -> (Vec<f32>, Vec<i32>) {
        let mut state = 12_345_u64;
        let mut next = || {
            state = (state * 1_103_515_245 + 12_345) % (1 << 31);
            state / 65_536
        };
        let (mut logits, mut labels) = (Vec::new(), Vec::new());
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

    /// Expected values are those of scikit-learn 1.9.1: `roc_auc_score` (more than two classes: `multi_class="ovr"`) and
    /// `average_precision_score` (`average="macro"`) of the same rows.
    #[track_caller]
    fn check(rows: usize, classes: usize, levels: u64, auc: f64, precision: f64) {
        let (logits, labels) = random_rows(rows, classes, levels);
        let mut ranking = Ranking::new(classes, (classes == 2).then_some(Positive::at(1)));
        // Rows are added in batches.
        for (logits, labels) in logits.chunks(7 * classes).zip(labels.chunks(7)) {
            ranking.add(logits, labels);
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
            ranking.add(&vec![0.5; 4 * classes], &[1; 4]);
            assert_eq!(ranking.metrics(), vec![]);
        }
    }

    #[test]
    fn classes_without_rows_are_ignored() {
        let mut ranking = Ranking::new(3, None);
        ranking.add(&[5.0, 0.0, 0.0, 0.0, 5.0, 0.0], &[0, 1]);
        let expected = vec![("roc_auc", 1.0), ("average_precision", 1.0)];
        assert_eq!(ranking.metrics(), expected);
    }
}
