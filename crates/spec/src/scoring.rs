//! The built-in metrics. A new one is a row in the table below, and a function in `formulas.rs`.
//!
//! Programs and custom models report metrics with any names, so reports and specs name metrics by
//! strings.

mod formulas;

use bonfire_search::Goal;

pub use self::formulas::{Errors, RankedClass, ScoreLevel};
use self::formulas::{
    accuracy, average_precision, macro_f1, mae, perplexity, r2, r2_of_the_mean, rmse, roc_auc,
};
use crate::classes::{ClassTotals, Positive};
use crate::spec::Task;

/// Declares the enum together with the list of its variants, so that none can be missing there.
macro_rules! metrics {
    ($($variant:ident: $name:literal, $goal:ident, $formula:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Metric {
            $($variant,)*
        }

        impl Metric {
            pub const ALL: &[Metric] = &[$(Metric::$variant,)*];

            /// Its name without `train.` or `valid.`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Metric::$variant => $name,)*
                }
            }

            pub fn goal(self) -> Goal {
                match self {
                    $(Metric::$variant => Goal::$goal,)*
                }
            }

            pub fn formula(self) -> Formula {
                match self {
                    $(Metric::$variant => $formula,)*
                }
            }
        }
    };
}

// The first metric of a task is its default objective.
metrics! {
    Accuracy: "accuracy", Maximize, Formula::AllClasses(accuracy);
    MacroF1: "macro_f1", Maximize, Formula::AllClasses(macro_f1);
    RocAuc: "roc_auc", Maximize, Formula::Ranking { value: roc_auc, baseline: |_| 0.5 };
    AveragePrecision: "average_precision", Maximize, Formula::Ranking { value: average_precision, baseline: |share| share };
    Precision: "precision", Maximize, Formula::PositiveClass(ClassTotals::precision);
    Recall: "recall", Maximize, Formula::PositiveClass(ClassTotals::recall);
    F1: "f1", Maximize, Formula::PositiveClass(ClassTotals::f1);
    Rmse: "rmse", Minimize, Formula::Errors { value: rmse, baseline: rmse };
    Mae: "mae", Minimize, Formula::Errors { value: mae, baseline: mae };
    R2: "r2", Maximize, Formula::Errors { value: r2, baseline: r2_of_the_mean };
    Loss: "loss", Minimize, Formula::Loss;
    Perplexity: "perplexity", Minimize, Formula::LossPerByte(perplexity);
}

/// What a metric needs, and how it is computed from that.
///
/// The baseline of a metric is its value for a model that always predicts the same. Where a formula
/// has none of its own, it is computed from these predictions.
#[derive(Clone, Copy)]
pub enum Formula {
    /// The mean loss, which each task defines.
    Loss,
    /// From the predicted classes.
    AllClasses(fn(&[ClassTotals]) -> f64),
    /// From the counts of the positive class. Without one, the metric does not exist.
    PositiveClass(fn(ClassTotals) -> f64),
    /// From the scores of all rows for the positive class. Without one, it is the mean over all
    /// classes that have rows.
    Ranking {
        value: fn(&RankedClass) -> f64,
        /// From the share of the rows that have the class.
        baseline: fn(f64) -> f64,
    },
    /// From the errors of a regression.
    Errors {
        value: fn(&Errors) -> f64,
        /// From the errors of always predicting the mean of the training rows.
        baseline: fn(&Errors) -> f64,
    },
    /// From the mean loss of a language model.
    LossPerByte(fn(f64) -> f64),
}

/// What was counted over some rows. Ranking metrics need the scores of all rows instead.
#[derive(Clone, Copy)]
pub enum Counts<'a> {
    Classes {
        classes: &'a [ClassTotals],
        positive: Option<Positive>,
    },
    Errors(&'a Errors),
    /// The mean loss of a language model.
    Bytes {
        loss: f64,
    },
}

impl Metric {
    /// The metric with a name such as `f1`.
    pub fn named(name: &str) -> Option<Metric> {
        let mut all = Metric::ALL.iter().copied();
        all.find(|metric| metric.name() == name)
    }

    /// The metric with a name such as `f1` or `valid.f1`, on any rows.
    pub fn of_key(key: &str) -> Option<Metric> {
        Metric::named(key.split_once('.').map_or(key, |(_, name)| name))
    }

    /// The metric of the validation rows with a name such as `valid.f1`.
    pub fn of_valid_key(key: &str) -> Option<Metric> {
        Metric::named(key.strip_prefix("valid.")?)
    }

    /// Its name on the validation rows, such as `valid.f1`.
    pub fn valid_key(self) -> String {
        format!("valid.{}", self.name())
    }

    /// Whether models of a task have it. A spec without a task has the noop model.
    pub fn belongs_to(self, task: Option<Task>) -> bool {
        match self.formula() {
            Formula::Loss => true,
            Formula::AllClasses(_) | Formula::PositiveClass(_) | Formula::Ranking { .. } => {
                task == Some(Task::Classification)
            }
            Formula::Errors { .. } => task == Some(Task::Regression),
            Formula::LossPerByte(_) => task == Some(Task::LanguageModel),
        }
    }

    /// Whether it only exists if there is a positive class.
    pub fn needs_positive(self) -> bool {
        matches!(self.formula(), Formula::PositiveClass(_))
    }

    /// Whether it ranks the rows by their scores.
    pub fn is_ranking(self) -> bool {
        matches!(self.formula(), Formula::Ranking { .. })
    }
}

impl Counts<'_> {
    /// The names and values of all metrics that follow from these counts, without the loss.
    pub fn metrics(self) -> Vec<(&'static str, f64)> {
        let named = |metric: &Metric| Some((metric.name(), self.value_of(*metric)?));
        Metric::ALL.iter().filter_map(named).collect()
    }

    /// `None` if the metric needs something else.
    pub fn value_of(self, metric: Metric) -> Option<f64> {
        match (metric.formula(), self) {
            (Formula::AllClasses(value), Counts::Classes { classes, .. }) => Some(value(classes)),
            (Formula::PositiveClass(value), Counts::Classes { classes, positive }) => {
                Some(value(*classes.get(positive?.class)?))
            }
            (Formula::Errors { value, .. }, Counts::Errors(errors)) => Some(value(errors)),
            (Formula::LossPerByte(value), Counts::Bytes { loss }) => Some(value(loss)),
            (
                Formula::Loss
                | Formula::AllClasses(_)
                | Formula::PositiveClass(_)
                | Formula::Ranking { .. }
                | Formula::Errors { .. }
                | Formula::LossPerByte(_),
                _,
            ) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_metric_is_found_by_its_names() {
        for metric in Metric::ALL {
            assert_eq!(Metric::named(metric.name()), Some(*metric));
            assert_eq!(Metric::of_valid_key(&metric.valid_key()), Some(*metric));
        }
        assert_eq!(Metric::of_key("train.f1"), Some(Metric::F1));
        assert_eq!(Metric::of_valid_key("train.f1"), None);
        assert_eq!(Metric::of_key("valid.top5"), None);
    }

    #[test]
    fn the_first_metric_of_a_task_is_its_usual_objective() {
        let first = |task| Metric::ALL.iter().find(|metric| metric.belongs_to(task));
        assert_eq!(first(Some(Task::Classification)), Some(&Metric::Accuracy));
        assert_eq!(first(Some(Task::Regression)), Some(&Metric::Rmse));
        assert_eq!(first(Some(Task::LanguageModel)), Some(&Metric::Loss));
        assert_eq!(first(None), Some(&Metric::Loss));
    }
}
