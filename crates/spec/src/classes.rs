//! The positive class of a classification, and the metrics of a single class.

use serde::{Deserialize, Serialize};

use crate::dataset::OutputShape;
use crate::meaning::{Categories, beginning, truth};
use crate::scoring::Metric;
use crate::spec::Spec;

/// The positive class of a model, as an index into its classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Positive {
    pub class: usize,
    /// The class of the ranking metrics. It is the second one for sweeps and models of versions
    /// without `data.positive`.
    pub ranked: usize,
}

impl Positive {
    /// `None` if there are no classes, or more than two and the spec names none of them.
    pub fn of(spec: &Spec, output: &OutputShape) -> Option<Positive> {
        let OutputShape::Classes { names, counts } = output else {
            return None;
        };
        match spec.positive() {
            Some(name) => Categories::new(names).find(name).map(Positive::at),
            None => default_positive(names, counts).map(|class| Positive { class, ranked: 1 }),
        }
    }

    pub fn at(class: usize) -> Positive {
        Positive {
            class,
            ranked: class,
        }
    }

    /// The class that a metric such as `f1` or `valid.f1` is about; `None` if it is about all
    /// classes.
    pub fn class_of(self, metric: &str) -> Option<usize> {
        let metric = Metric::of_key(metric)?;
        if metric.is_ranking() {
            return Some(self.ranked);
        }
        metric.needs_positive().then_some(self.class)
    }
}

impl Spec {
    /// `data.positive`.
    pub fn positive(&self) -> Option<&str> {
        self.data.as_ref()?.positive.as_deref()
    }
}

/// Of two classes such as `no` and `yes`, or 0 and 1, the true one. Of two others, the rarer one.
/// `None` for more classes.
pub fn default_positive(names: &[String], counts: &[u64]) -> Option<usize> {
    let [first, second] = names else {
        return None;
    };
    Some(match (truth(first), truth(second)) {
        (Some(first), Some(second)) if first != second => usize::from(second),
        _ => usize::from(counts.get(1) <= counts.first()),
    })
}

/// Whether a metric, on any rows, is about the positive class, if there is one.
pub fn uses_positive(metric: &str) -> bool {
    Metric::of_key(metric).is_some_and(|metric| metric.needs_positive() || metric.is_ranking())
}

/// A metric as it is shown to people: `valid.f1 of "fraud"`, or only its name if it is not about
/// this class.
pub fn with_class(metric: &str, class: Option<&str>) -> String {
    match class.filter(|_| uses_positive(metric)) {
        Some(class) => format!("{metric} of {:?}", beginning(class)),
        None => metric.to_owned(),
    }
}

/// How often a class was predicted, and how often that was correct.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassCounts {
    /// Rows of the class that were predicted correctly.
    pub correct: u64,
    /// Rows for which the class was predicted.
    pub predicted: u64,
    /// Rows of the class.
    pub rows: u64,
}

impl ClassCounts {
    pub fn count(&mut self, is_predicted: bool, is_label: bool) {
        self.add(ClassCounts {
            correct: u64::from(is_predicted && is_label),
            predicted: is_predicted.into(),
            rows: is_label.into(),
        });
    }

    pub fn add(&mut self, other: ClassCounts) {
        self.correct = self.correct.saturating_add(other.correct);
        self.predicted = self.predicted.saturating_add(other.predicted);
        self.rows = self.rows.saturating_add(other.rows);
    }

    pub fn totals(self) -> ClassTotals {
        ClassTotals {
            correct: self.correct as f64,
            predicted: self.predicted as f64,
            rows: self.rows as f64,
        }
    }
}

/// Like [`ClassCounts`], with the sums of the rows' sample weights. A share of no rows is 0, as in
/// scikit-learn.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ClassTotals {
    pub correct: f64,
    pub predicted: f64,
    pub rows: f64,
}

impl ClassTotals {
    pub fn precision(self) -> f64 {
        self.correct / self.predicted.max(f64::MIN_POSITIVE)
    }

    pub fn recall(self) -> f64 {
        self.correct / self.rows.max(f64::MIN_POSITIVE)
    }

    pub fn f1(self) -> f64 {
        2.0 * self.correct / (self.predicted + self.rows).max(f64::MIN_POSITIVE)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(data: &str, names: &[&str], counts: &[u64], expected: Option<(usize, usize)>) {
        let text = format!(
            "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: {{ kind: linear }}\ndata: {{ dataset: d, label: y, {data} }}"
        );
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let output = OutputShape::Classes {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            counts: counts.to_vec(),
        };
        let found = Positive::of(&spec, &output).map(|found| (found.class, found.ranked));
        assert_eq!(found, expected, "{data} {names:?}");
    }

    #[test]
    fn the_spec_names_the_positive_class_in_any_spelling() {
        check("positive: a", &["a", "b"], &[9, 1], Some((0, 0)));
        check("positive: false", &["No", "Yes"], &[9, 1], Some((0, 0)));
        check("positive: 2.0", &["1", "2", "3"], &[1, 1, 1], Some((1, 1)));
        check("positive: c", &["a", "b"], &[9, 1], None);
    }

    #[test]
    fn specs_of_earlier_versions_keep_their_classes() {
        check("", &["no", "yes"], &[1, 9], Some((1, 1)));
        check("", &["0", "1"], &[1, 9], Some((1, 1)));
        check("", &["left", "stayed"], &[1, 9], Some((0, 1)));
        check("", &["a", "b"], &[5, 5], Some((1, 1)));
        check("", &["a", "b", "c"], &[5, 5, 1], None);
    }

    #[test]
    fn only_metrics_of_a_class_are_shown_with_it() {
        assert_eq!(with_class("valid.f1", Some("a")), "valid.f1 of \"a\"");
        assert_eq!(with_class("valid.macro_f1", Some("a")), "valid.macro_f1");
        assert_eq!(with_class("roc_auc", None), "roc_auc");
    }
}
