//! The positive class of a spec: its default, and whether the label has it.

use super::columns::{Checker, Rows, label_column};
use super::label::merged_classes;
use crate::classes::default_positive;
use crate::dataset::{Column, order_classes};
use crate::meaning::Categories;
use crate::scoring::Metric;
use crate::spec::{Spec, Task, nearest};

pub(super) const PATH: &str = "data.positive";

/// Sets `data.positive` to the name of a class: the one that it means, or else the default. So all
/// trials, folds and later models of a sweep have the same one, whichever rows they get.
pub fn name_positive(spec: &mut Spec, columns: &[Column]) {
    let is_classification = spec.task == Some(Task::Classification);
    let Some(data) = spec.data.as_mut().filter(|_| is_classification) else {
        return;
    };
    let Some((names, counts)) = label_column(data, columns).and_then(all_classes) else {
        return;
    };
    let class = match &data.positive {
        Some(written) => Categories::new(&names).find(written),
        None => default_positive(&names, &counts),
    };
    if let Some(class) = class {
        data.positive = Some(names[class].clone());
    }
}

/// The classes of a label in the order of a model, and their numbers of rows. `None` if the column
/// does not list them all.
pub(crate) fn all_classes(label: &Column) -> Option<(Vec<String>, Vec<u64>)> {
    let merged = merged_classes(label);
    let names = order_classes(&merged);
    let counts = names.iter().map(|name| merged[name]).collect();
    (label.distinct == Some(label.top.len() as u64)).then_some((names, counts))
}

/// What is wrong with `data.positive` for a label with these classes.
pub(super) fn positive_problem(spec: &Spec, names: &[String]) -> Option<String> {
    let Some(positive) = spec.positive() else {
        return missing_positive(spec).filter(|_| names.len() > 2);
    };
    if Categories::new(names).find(positive).is_some() {
        return None;
    }
    let hint = match (nearest(positive, names.iter().map(String::as_str)), names) {
        (Some(near), _) => format!("; did you mean {near:?}?"),
        (None, [first, second]) => format!(": choose {first:?} or {second:?}"),
        _ => String::new(),
    };
    Some(format!("the label has no class {positive:?}{hint}"))
}

/// The problem if there are more than two classes, and a metric of the spec is about a class that
/// it does not name.
fn missing_positive(spec: &Spec) -> Option<String> {
    let mut metrics = spec.secondary_metrics();
    metrics.insert(&spec.objective.metric);
    let needs_positive = |key: &str| Metric::of_key(key).is_some_and(Metric::needs_positive);
    let metric = metrics.into_iter().find(|metric| needs_positive(metric))?;
    // A custom model may have its own metric with this name.
    (spec.positive().is_none() && !spec.has_custom_metrics()).then(|| {
        format!(
            "is required for {metric}, because the label has more than two classes; name one of them, or use valid.macro_f1"
        )
    })
}

impl Checker<'_> {
    pub(super) fn check_positive(&mut self, spec: &Spec, label: &Column, rows: Rows) {
        let problem = match (all_classes(label), rows) {
            (Some((names, _)), Rows::All(_)) => positive_problem(spec, &names),
            // Later rows may have further classes.
            (Some((names, _)), _) if names.len() <= 2 => None,
            _ => missing_positive(spec),
        };
        if let Some(problem) = problem {
            self.push(PATH, problem);
        }
    }
}
