//! Which class a model predicts: the most probable one, or the positive one of two from a threshold
//! on.

use bonfire_client::dataset::prepared::Parts;
use bonfire_client::{Client, Error, text};
use bonfire_domain::batch::weight_of;
use bonfire_domain::classes::{Positive, default_positive, with_class};
use bonfire_domain::dataset::OutputShape;
use bonfire_domain::description::{ClassThreshold, ThresholdScores};
use serde_json::json;

use super::origin::refit_of;
use super::{TrainedModel, cannot_predict};

/// The probability from which a model with two classes predicts the positive one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Threshold {
    Probability(f64),
    BestF1,
}

/// Turns probabilities into a class. The default chooses the most probable one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ClassRule {
    /// The positive class of two, and the probability from which it is predicted.
    threshold: Option<(usize, f32)>,
}

impl ClassRule {
    /// The rule in the description of a model.
    pub fn of(trained: &TrainedModel, output: &OutputShape) -> ClassRule {
        ClassRule {
            threshold: trained.description.threshold_for(output),
        }
    }

    /// The class for the probabilities of a row. Without a threshold, the first one wins a tie.
    pub fn class(self, row: &[f64]) -> usize {
        let better = |best: usize, class: usize| if row[class] > row[best] { class } else { best };
        match self.threshold {
            Some((positive, from)) if row[positive] as f32 >= from => positive,
            Some((positive, _)) => 1 - positive,
            None => (0..row.len()).fold(0, better),
        }
    }
}

impl TrainedModel {
    /// The positive class of the model's output.
    pub fn positive(&self, output: &OutputShape) -> Option<Positive> {
        match (self.is_program(), output) {
            (true, OutputShape::Classes { names, counts }) => {
                default_positive(names, counts).map(Positive::at)
            }
            _ => Positive::of(&self.spec().ok()?, output),
        }
    }

    /// A metric with the class that it is about, such as `valid.f1 of "fraud"`.
    pub fn metric_title(&self, metric: &str) -> String {
        let class = self.description.output.as_ref().and_then(|output| {
            let class = self.positive(output)?.class_of(metric)?;
            Some(output.classes()[class].as_str())
        });
        with_class(metric, class)
    }

    /// The same for the objective of its trial. Empty for a program without one.
    pub fn objective_title(&self) -> String {
        match self.description.objective_metric() {
            Some(metric) => self.metric_title(metric),
            None => self
                .spec()
                .map(|spec| spec.objective.metric)
                .unwrap_or_default(),
        }
    }

    /// Puts a threshold into the description. `None` keeps the one that it may have.
    ///
    /// - `client`: the fleet of the model, for its validation rows.
    ///
    /// # Errors
    /// The model does not have two classes, or the validation rows for `best-f1` are not available.
    pub async fn set_threshold(
        &mut self,
        client: Option<&Client>,
        threshold: Option<Threshold>,
    ) -> Result<(), Error> {
        let Some(threshold) = threshold else {
            return Ok(());
        };

        let output = self.columns()?.output;
        let names = output.classes();
        let positive = self.positive(&output).filter(|_| names.len() == 2);
        let Some(Positive {
            class: positive, ..
        }) = positive
        else {
            let has = match names.len() {
                0 => "predicts no classes".to_owned(),
                classes => format!("has {classes}"),
            };
            let text = format!(
                "--threshold needs a model with two classes, but {} {has}",
                self.name
            );
            return Err(Error::invalid(text));
        };

        let (probability, validation) = match threshold {
            Threshold::Probability(probability) => (probability, None),
            Threshold::BestF1 => {
                let scores = self.validation_scores(client, positive).await?;
                let best = best_f1(scores).ok_or_else(|| {
                    let text = format!(
                        "no validation row of {} is {:?}",
                        self.name, names[positive]
                    );
                    Error::invalid(text).hint(GIVE_NUMBER)
                })?;
                let scores = ThresholdScores {
                    f1: best.f1,
                    precision: best.precision,
                    recall: best.recall,
                };
                (best.threshold, Some(scores))
            }
        };

        self.description.threshold = Some(ClassThreshold {
            class: names[positive].clone(),
            probability,
            validation,
        });
        Ok(())
    }

    /// Chooses the threshold in the same way as that of an earlier version was chosen.
    ///
    /// # Errors
    /// As [`TrainedModel::set_threshold`], or the threshold would be for another class.
    pub async fn set_threshold_as(
        &mut self,
        client: &Client,
        earlier: &TrainedModel,
    ) -> Result<(), Error> {
        let Some(old) = &earlier.description.threshold else {
            return Ok(());
        };
        let threshold = match old.validation {
            Some(_) => Threshold::BestF1,
            None => Threshold::Probability(old.probability),
        };
        if self.columns()?.output.classes().len() != 2 {
            let model = &earlier.name;
            let trial = &self.name;
            let text = format!("{model} has a threshold, but {trial} does not have two classes");
            let hint = format!("register {trial} by hand, and roll it out with bonfire deploy");
            return Err(Error::invalid(text).hint(hint));
        }
        self.set_threshold(Some(client), Some(threshold)).await?;
        let Some(new) = self.threshold_class().filter(|new| *new != old.class) else {
            return Ok(());
        };
        let model = &earlier.name;
        let old = &old.class;
        let trial = &self.name;
        let text = format!(
            "the threshold of {model} is for the class {old:?}, but the positive class of {trial} is {new:?}"
        );
        Err(Error::invalid(text).hint(format!("set data.positive to {old:?} in its spec")))
    }

    /// The class of the threshold in the description.
    pub fn threshold_class(&self) -> Option<&str> {
        Some(&self.description.threshold.as_ref()?.class)
    }

    /// A sentence about the threshold, if there is one.
    pub fn threshold_note(&self) -> Option<String> {
        let stored = self.description.threshold.as_ref()?;
        let whose = refit_of(&self.description)
            .map(|trial| format!(" of the original trial {trial}"))
            .unwrap_or_default();
        let metrics = stored.validation.map(|ThresholdScores { f1, precision, recall }| {
            format!("; on the validation rows{whose}: f1 {f1:.3}, precision {precision:.3}, recall {recall:.3}")
        });
        Some(format!(
            "{:?} is predicted if its probability is at least {}{}",
            stored.class,
            text::exact(&json!(stored.probability)),
            metrics.unwrap_or_default()
        ))
    }

    /// For each validation row, the probability of the positive class, whether the row has it, and
    /// its weight. A model that was trained again on all rows has no validation rows, so the trial
    /// that it repeats is used.
    async fn validation_scores(
        &self,
        client: Option<&Client>,
        positive: usize,
    ) -> Result<Vec<(f32, bool, f64)>, Error> {
        let missing = || {
            let text = format!(
                "best-f1 needs the validation rows of {}, which are not available",
                self.name
            );
            Error::invalid(text).hint(GIVE_NUMBER)
        };
        let client = client.ok_or_else(missing)?;
        let original = match self.spec()?.tracking.tags.get(bonfire_client::REFIT_OF) {
            Some(trial) => Some(
                super::trained::fetch(client, trial, true, false)
                    .await
                    .map_err(|_| missing())?,
            ),
            None => None,
        };
        let model = original.as_ref().unwrap_or(self);
        let rows = model
            .prepared_rows(client, Parts::Validation, u64::MAX)
            .await?
            .ok_or_else(missing)?;

        let mut predictor = model.predictor(&model.columns()?)?;
        let mut scores = Vec::new();
        for batch in rows.validation() {
            let labels = predictor.targets(&batch);
            let weights = batch.weights.clone();
            let probabilities = predictor.predict_prepared(batch).map_err(cannot_predict)?;
            let rows = probabilities.as_chunks::<2>().0.iter();
            for (index, (row, label)) in rows.zip(labels).enumerate() {
                scores.push((
                    row[positive] as f32,
                    label as usize == positive,
                    weight_of(&weights, index),
                ));
            }
        }

        Ok(scores)
    }
}

const GIVE_NUMBER: &str = "give a probability instead, such as --threshold 0.2";

#[derive(Debug, PartialEq)]
struct BestF1 {
    threshold: f64,
    f1: f64,
    precision: f64,
    recall: f64,
}

/// The threshold with the highest F1 score; the highest one of equally good ones. `None` if no row
/// is positive.
fn best_f1(mut scores: Vec<(f32, bool, f64)>) -> Option<BestF1> {
    scores.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
    let positives: f64 = scores
        .iter()
        .filter(|(_, is_positive, _)| *is_positive)
        .map(|(_, _, weight)| weight)
        .sum();
    let mut best: Option<BestF1> = None;
    let mut found = 0.0;
    let mut predicted = 0.0;
    for (i, (score, is_positive, weight)) in scores.iter().enumerate() {
        found += weight * f64::from(*is_positive);
        predicted += weight;
        let next = scores.get(i + 1).map(|(next, _, _)| *next);
        let f1 = 2.0 * found / (predicted + positives);
        if next != Some(*score) && f1 > best.as_ref().map_or(0.0, |best| best.f1) {
            best = Some(BestF1 {
                threshold: next.map_or(0.0, |next| short_between(next, *score)),
                f1,
                precision: found / predicted,
                recall: found / positives,
            });
        }
    }
    best
}

/// A number with few digits near the middle, above `low` and at most `high`. Users can type it and
/// get the same predictions.
fn short_between(low: f32, high: f32) -> f64 {
    let middle = f64::midpoint(low.into(), high.into());
    let rounded = (1..9).filter_map(|digits| format!("{middle:.digits$e}").parse().ok());
    let mut between = rounded.filter(|x: &f64| low < *x as f32 && *x as f32 <= high);
    between.next().unwrap_or(high.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_threshold_replaces_the_most_probable_class() {
        let from = |positive| ClassRule {
            threshold: Some((positive, 0.2)),
        };
        assert_eq!(ClassRule::default().class(&[0.8, 0.2]), 0);
        assert_eq!(from(1).class(&[0.8, 0.2]), 1);
        assert_eq!(from(1).class(&[0.9, 0.1]), 0);
        assert_eq!(from(0).class(&[0.3, 0.7]), 0);
    }

    #[test]
    fn the_best_threshold_does_not_divide_equal_scores() {
        let scores = [
            (0.1, false),
            (0.4, true),
            (0.3, true),
            (0.3, false),
            (0.9, true),
            (0.1, false),
        ];
        let expected = BestF1 {
            threshold: 0.2,
            f1: 6.0 / 7.0,
            precision: 0.75,
            recall: 1.0,
        };
        assert_eq!(
            best_f1(
                scores
                    .iter()
                    .map(|(score, is_positive)| (*score, *is_positive, 1.0))
                    .collect()
            ),
            Some(expected)
        );
        assert_eq!(best_f1(vec![(0.5, false, 1.0)]), None);
        let next = 0.5_f32.next_up();
        assert_eq!(short_between(0.5, next) as f32, next);
    }
}
