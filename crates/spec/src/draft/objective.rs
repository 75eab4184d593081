//! Chooses the metric by which trials are ranked.

use super::choose::Choice;
use super::text::comment;
use crate::classes::default_positive;
use crate::dataset::Column;
use crate::scoring::Metric;
use crate::spec::Task;
use crate::validate::{Rows, all_classes};

/// A class is rare if it has less than this part of an equal share of the rows: 15 % with two
/// classes, 10 % with three.
const RARE: f64 = 0.3;

/// The line of the spec with the objective. It is a comment if the default suits the label.
pub(super) fn line(choice: &Choice<'_>, rows: Rows) -> String {
    let other = match choice.task {
        Task::Classification => {
            if let Some(line) = choice.label.and_then(|label| for_rare_class(label, rows)) {
                return line;
            }
            "{ metric: valid.macro_f1, goal: maximize } # the default is valid.accuracy"
        }
        Task::Regression => "{ metric: valid.mae, goal: minimize } # the default is valid.rmse",
        Task::LanguageModel => {
            "{ metric: valid.perplexity, goal: minimize } # the default is valid.loss"
        }
    };
    format!("# objective: {other}")
}

/// `None` if no class is rare, or if there are too many classes to know their counts.
fn for_rare_class(label: &Column, rows: Rows) -> Option<String> {
    let (names, counts) = all_classes(label)?;
    let classes = names.len();
    if let (1, Rows::Sample { rows, .. }) = (classes, rows) {
        return Some(format!(
            "# A sample of {rows} rows has only one class, so a model that never predicts the others can have a high accuracy.\n  \
             objective: {{ metric: valid.macro_f1, goal: maximize }} # gives all classes the same weight"
        ));
    }

    let rarest = (0..classes).min_by_key(|class| counts[*class])?;
    let share = counts[rarest] as f64 / counts.iter().sum::<u64>() as f64;
    if share * classes as f64 >= RARE {
        return None;
    }

    let rare = &names[rarest];
    let (metric, what) = match classes {
        2 if default_positive(&names, &counts) == Some(rarest) => (
            Metric::AveragePrecision,
            "measures how well these rows are found",
        ),
        2 => (
            Metric::RocAuc,
            "measures how well these rows are told from the others",
        ),
        _ => (Metric::MacroF1, "gives all classes the same weight"),
    };

    let of = match rows {
        Rows::All(_) => "the rows".to_owned(),
        Rows::First(rows) => format!("the first {rows} rows"),
        Rows::Sample { rows, .. } => format!("a sample of {rows} rows"),
    };
    Some(format!(
        "# The class {} is rare ({:.1} % of {of}), so a model that never predicts it can have a high accuracy.\n  \
         objective: {{ metric: {}, goal: maximize }} # {what}",
        comment(&format!("{rare:?}")),
        100.0 * share,
        metric.valid_key()
    ))
}
