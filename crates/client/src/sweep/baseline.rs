//! The baseline of a sweep: the value of its objective if the same class, or the mean, is always
//! predicted.

use bonfire_domain::Digest;
use bonfire_domain::batch::{Target, weight_of};
use bonfire_domain::classes::{ClassTotals, Positive};
use bonfire_domain::dataset::{OutputShape, Preparation};
use bonfire_domain::meaning::beginning;
use bonfire_domain::scoring::{Counts, Errors, Formula, Metric};
use bonfire_domain::spec::Task;
use bonfire_domain::view::SweepDocument;

use crate::dataset::prepared::{Parts, PreparedRows};
use crate::{Client, documents, text};

/// Larger validation data is not downloaded for the baseline.
const BYTES_MAX: u64 = 256 << 20;

/// What a model without features predicts, and its score.
#[derive(Debug, PartialEq)]
pub struct Baseline {
    /// For example `always predicting "no"`.
    pub what: String,
    pub value: f64,
    /// ` for the class "yes"` if the metric is about one class, otherwise empty.
    pub about: String,
}

impl Baseline {
    /// `None` for a metric that is not one of validation rows, or if it is undefined for these
    /// labels.
    ///
    /// - `output`: describes the training rows.
    /// - `labels`: those of the rows to score, in blocks, with their sample weights.
    pub fn of(
        metric: &str,
        output: &OutputShape,
        positive: Option<Positive>,
        labels: impl Iterator<Item = (Target, Vec<f32>)>,
    ) -> Option<Baseline> {
        let metric = Metric::of_valid_key(metric)?;
        let mut ids = Vec::new();
        let mut values = Vec::new();
        let mut weights = Vec::new();
        for (block, of_block) in labels {
            weights.extend(of_block);
            match block {
                Target::Classes(block) => ids.extend(block),
                Target::Values(block) => values.extend(block),
                Target::Tokens(_) => return None,
            }
        }

        if ids.is_empty() && values.is_empty() {
            return None;
        }

        let baseline = match output {
            OutputShape::Classes { names, counts } => {
                let class = positive.and_then(|positive| positive.class_of(metric.name()));
                // Of equally common classes, the first one.
                let common = (0..counts.len()).rev().max_by_key(|class| counts[*class])?;
                // A model that never predicts the positive class would have a precision, recall and
                // F1 of 0.
                let predicted = class.filter(|_| metric.needs_positive()).unwrap_or(common);
                let name = |class: usize| beginning(&names[class]);
                Baseline {
                    what: if metric == Metric::Loss {
                        "always predicting the shares of the classes".to_owned()
                    } else {
                        format!("always predicting {:?}", name(predicted))
                    },
                    value: of_classes(metric, counts, predicted, positive, &ids, &weights)?,
                    about: class.map_or_else(String::new, |class| {
                        format!(" for the class {:?}", name(class))
                    }),
                }
            }
            OutputShape::Value { mean, std } => Baseline {
                what: format!("always predicting the mean ({})", text::number(*mean)),
                value: of_values(metric, *std, &values, &weights)?,
                about: String::new(),
            },
            OutputShape::NextByte | OutputShape::NextToken { .. } => return None,
        };
        baseline.value.is_finite().then_some(baseline)
    }
}

/// - `training`: the number of training rows of each class.
fn of_classes(
    metric: Metric,
    training: &[u64],
    predicted: usize,
    positive: Option<Positive>,
    ids: &[i32],
    weights: &[f32],
) -> Option<f64> {
    let mut classes = vec![ClassTotals::default(); training.len()];
    for (row, id) in ids.iter().enumerate() {
        classes.get_mut(usize::try_from(*id).ok()?)?.rows += weight_of(weights, row);
    }

    let all: f64 = classes.iter().map(|class| class.rows).sum();
    classes[predicted].predicted = all;
    classes[predicted].correct = classes[predicted].rows;
    let shares: Vec<f64> = classes.iter().map(|class| class.rows / all).collect();
    let present = shares.iter().filter(|share| **share > 0.0).count();
    // The share of the class that is ranked, or the mean over all that have rows.
    let ranked = positive.map_or(1.0 / present as f64, |positive| shares[positive.ranked]);
    let can_rank = present > 1 && ranked > 0.0;
    Some(match metric.formula() {
        Formula::Ranking { baseline, .. } => can_rank.then(|| baseline(ranked))?,
        Formula::Loss => {
            let rows = training.iter().sum::<u64>() as f64;
            let classes = shares
                .iter()
                .zip(training)
                .filter(|(share, _)| **share > 0.0);
            classes
                .map(|(share, count)| -share * (*count as f64 / rows).ln())
                .sum()
        }
        Formula::AllClasses(_) | Formula::PositiveClass(_) => {
            let classes = &classes;
            Counts::Classes { classes, positive }.value_of(metric)?
        }
        Formula::Errors { .. } | Formula::LossPerByte(_) => return None,
    })
}

/// - `values`: standardised, so the prediction is 0.
fn of_values(metric: Metric, std: f64, values: &[f32], weights: &[f32]) -> Option<f64> {
    let sum_of = |term: fn(f64) -> f64| {
        let weighted = |(row, x): (usize, &f32)| weight_of(weights, row) * term(f64::from(*x));
        values.iter().enumerate().map(weighted).sum::<f64>()
    };
    let squares = sum_of(|x| x * x);
    let errors = Errors {
        rows: sum_of(|_| 1.0),
        squared_errors: squares,
        absolute_errors: sum_of(f64::abs),
        targets: sum_of(|x| x),
        squared_targets: squares,
        std,
    };
    match metric.formula() {
        Formula::Loss => Some(errors.mse()),
        Formula::Errors { baseline, .. } => Some(baseline(&errors)),
        Formula::AllClasses(_)
        | Formula::PositiveClass(_)
        | Formula::Ranking { .. }
        | Formula::LossPerByte(_) => None,
    }
}

/// Describes the baseline on the validation rows of the best trial, as the mean over its folds.
/// `None` if there is none, or the fleet cannot tell.
pub async fn describe(client: &Client, sweep: &SweepDocument) -> Option<String> {
    let best = sweep.best.as_ref()?;
    let metric = &sweep.objective.metric;
    let trial = documents::trial(&client.fleet, &best.trial).await.ok()?;
    let spec = documents::trial_spec(&trial.spec, &best.trial).ok()?;
    spec.data
        .as_ref()
        .filter(|data| data.label.is_some() && spec.program.is_none())?;
    let folds = Preparation::of(&spec, Digest::parse(trial.dataset.as_deref()?)?)?.folds();
    let bytes_max = BYTES_MAX / folds.len() as u64;
    let mut baselines = Vec::new();

    for fold in &folds {
        let rows = PreparedRows::fetch_for(client, fold, Parts::Validation, bytes_max)
            .await
            .ok()??;
        let labels = rows.validation().map(|batch| (batch.target, batch.weights));
        // As for a trial, a fold in which the metric is undefined does not count.
        baselines.extend(Baseline::of(
            metric,
            &rows.output,
            Positive::of(&spec, &rows.output),
            labels,
        ));
    }

    let Baseline { what, about, .. } = baselines.first()?;
    let what = match (baselines.iter().all(|other| other.what == *what), spec.task) {
        (true, _) => what,
        (false, Some(Task::Regression)) => "always predicting the mean",
        (false, _) => "always predicting the most common class",
    };
    let value = baselines.iter().map(|fold| fold.value).sum::<f64>() / baselines.len() as f64;
    let is_better = match sweep.objective.goal.as_str() {
        "maximize" => best.value > value,
        _ => best.value < value,
    };
    let mean = match folds.len() {
        1 => String::new(),
        folds => format!(" as the mean of the {folds} folds"),
    };

    let verdict = if is_better {
        ""
    } else {
        "; no trial is better than that"
    };
    let value = text::number(value);
    Some(format!("{what} has {metric} {value}{about}{mean}{verdict}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(output: &OutputShape, labels: &Target, expected: &[(&str, f64)]) {
        let positive = Some(Positive::at(1));
        for (metric, expected) in expected {
            let labels = std::iter::once((labels.clone(), Vec::new()));
            let found = Baseline::of(&format!("valid.{metric}"), output, positive, labels).unwrap();
            assert!((found.value - expected).abs() < 1e-9, "{metric}: {found:?}");
        }
        assert_eq!(
            Baseline::of(
                "train.loss",
                output,
                positive,
                std::iter::once((labels.clone(), Vec::new()))
            ),
            None
        );
        assert_eq!(
            Baseline::of("valid.loss", output, positive, std::iter::empty()),
            None
        );
    }

    #[test]
    fn the_most_common_class_of_the_training_rows_is_predicted() {
        let output = OutputShape::Classes {
            names: vec!["no".to_owned(), "yes".to_owned()],
            counts: vec![90, 10],
        };
        let loss = -0.75 * 0.9_f64.ln() - 0.25 * 0.1_f64.ln();
        let expected = [
            ("accuracy", 0.75),
            ("macro_f1", 3.0 / 7.0),
            ("roc_auc", 0.5),
            ("average_precision", 0.25),
            ("precision", 0.25),
            ("recall", 1.0),
            ("f1", 0.4),
            ("loss", loss),
        ];
        check(&output, &Target::Classes(vec![0, 1, 0, 0]), &expected);
    }

    #[test]
    fn the_mean_of_the_training_rows_is_predicted() {
        let output = OutputShape::Value {
            mean: 50.0,
            std: 10.0,
        };
        let expected = [
            ("loss", 5.0),
            ("rmse", 500.0_f64.sqrt()),
            ("mae", 20.0),
            ("r2", -0.25),
        ];
        check(&output, &Target::Values(vec![-1.0, 3.0]), &expected);
    }
}
