//! The figures of a classification, from the same probabilities and classes that `predict` writes.

use std::collections::BTreeMap;

use bonfire_domain::batch::weight_of;
use bonfire_domain::classes::{ClassTotals, Positive};
use bonfire_domain::meaning::beginning;
use bonfire_domain::scoring::{Counts, Metric};
use bonfire_engine::Ranking;
use bonfire_serving::model::ClassRule;
use serde::Serialize;

/// Number of bins for the calibration: probabilities from 0 to 0.1, and so on.
const BINS: usize = 10;
/// Maximum number of classes for a confusion matrix. Its size is the square of this number.
const CONFUSION_CLASSES_MAX: usize = 4_096;

/// The part of an evaluation that only a classification has.
#[derive(Debug, Default, Serialize)]
pub struct ClassFigures {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub classes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub positive: Option<String>,
    /// For each metric that is about one class, this class.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub class_of: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub by_class: Vec<ClassRow>,
    /// Confusion matrix: rows are true classes, columns are predicted ones. Empty if there are more
    /// than [`CONFUSION_CLASSES_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub confusion: Vec<Vec<u64>>,
    /// In bins by the probability of the predicted class.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub calibration: Vec<CalibrationBin>,
}

#[derive(Debug, Serialize)]
pub struct ClassRow {
    pub class: String,
    /// Number of rows with this label.
    pub rows: u64,
    pub precision: f64,
    pub recall: f64,
    pub f1: f64,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct CalibrationBin {
    pub rows: u64,
    /// Mean predicted probability.
    pub probability: f64,
    /// Share of correct predictions.
    pub accuracy: f64,
}

impl ClassFigures {
    /// A note if no row has the positive class.
    pub fn absent_note(&self) -> Option<String> {
        let positive = self.positive.as_ref()?;
        let is_absent = |row: &ClassRow| row.class == *positive && row.rows == 0;
        self.by_class.iter().any(is_absent).then(|| {
            format!(
                "no row has the positive class {:?}, so its precision, recall and F1 are 0, and it has no ROC AUC or average precision",
                beginning(positive)
            )
        })
    }
}

/// Counts labelled predictions.
pub struct ClassCounter {
    rule: ClassRule,
    positive: Option<Positive>,
    counts: Vec<ClassTotals>,
    /// The number of rows of each class.
    rows: Vec<u64>,
    ranking: Ranking,
    loss_sum: f64,
    /// The bins of the calibration have sums instead of means.
    figures: ClassFigures,
}

impl ClassCounter {
    pub fn new(classes: &[String], rule: ClassRule, positive: Option<Positive>) -> ClassCounter {
        let count = classes.len();
        let side = if count <= CONFUSION_CLASSES_MAX {
            count
        } else {
            0
        };
        ClassCounter {
            rule,
            positive,
            counts: vec![ClassTotals::default(); count],
            rows: vec![0; count],
            ranking: Ranking::new(count, positive),
            loss_sum: 0.0,
            figures: ClassFigures {
                classes: classes.to_vec(),
                positive: positive.map(|positive| classes[positive.class].clone()),
                confusion: vec![vec![0; side]; side],
                calibration: vec![CalibrationBin::default(); BINS],
                ..ClassFigures::default()
            },
        }
    }

    /// - `probabilities`: shape `[rows, classes]`.
    pub fn add(&mut self, probabilities: &[f64], labels: &[i32], weights: &[f32]) {
        self.ranking
            .add_probabilities(probabilities, labels, weights);
        for (index, (row, label)) in probabilities
            .chunks(self.counts.len())
            .zip(labels)
            .enumerate()
        {
            let weight = weight_of(weights, index);
            let label = *label as usize;
            let predicted = self.rule.class(row);
            // As in scikit-learn, a probability of 0 has a finite loss.
            self.loss_sum -= weight * row[label].clamp(f64::EPSILON, 1.0).ln();
            self.rows[label] += 1;
            self.counts[label].rows += weight;
            self.counts[label].correct += weight * f64::from(predicted == label);
            self.counts[predicted].predicted += weight;
            if let Some(counts) = self.figures.confusion.get_mut(label) {
                counts[predicted] += 1;
            }
            let bin = ((row[predicted] * BINS as f64) as usize).min(BINS - 1);
            let bin = &mut self.figures.calibration[bin];
            bin.rows += 1;
            bin.probability += row[predicted];
            bin.accuracy += f64::from(u8::from(label == predicted));
        }
    }

    /// The metrics, and the other figures.
    pub fn finish(self) -> (BTreeMap<&'static str, f64>, ClassFigures) {
        let mut figures = self.figures;
        let rows: f64 = self.counts.iter().map(|counts| counts.rows).sum();
        let mut metrics = BTreeMap::from([(Metric::Loss.name(), self.loss_sum / rows)]);
        let counts = Counts::Classes {
            classes: &self.counts,
            positive: self.positive,
        };
        metrics.extend(counts.metrics());
        metrics.extend(self.ranking.metrics());

        for metric in metrics.keys() {
            if let Some(class) = self.positive.and_then(|positive| positive.class_of(metric)) {
                figures
                    .class_of
                    .insert(metric, figures.classes[class].clone());
            }
        }

        let row = |((class, counts), rows): ((&String, &ClassTotals), u64)| ClassRow {
            class: class.clone(),
            rows,
            precision: counts.precision(),
            recall: counts.recall(),
            f1: counts.f1(),
        };

        figures.by_class = figures
            .classes
            .iter()
            .zip(&self.counts)
            .zip(self.rows)
            .map(row)
            .collect();

        for bin in &mut figures.calibration {
            let rows = bin.rows.max(1) as f64;
            bin.probability /= rows;
            bin.accuracy /= rows;
        }

        (metrics, figures)
    }
}
