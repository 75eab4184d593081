//! The search over gradient-boosted trees that is proposed for a table.
//! docs/reference/performance.md compares its results with those of other programs.

use crate::spec::Task;

/// With more rows, one split ranks trials well enough, and training takes too long for five models
/// in each trial.
const SMALL_ROWS_MAX: u64 = 10_000;
/// With fewer rows, the folds would have only a few rows each.
const FOLDS_ROWS_MIN: u64 = 50;

/// Whether trials are ranked by cross-validation.
pub(super) fn has_folds(rows: u64) -> bool {
    (FOLDS_ROWS_MIN..=SMALL_ROWS_MAX).contains(&rows)
}

/// The sections `model`, `train` and `search`.
///
/// - `objective`: the line with this setting.
pub(super) fn search(rows: u64, task: Task, objective: &str) -> String {
    // Small tables are overfitted sooner, and leave time for more rounds.
    let (learning_rate, depth) = match rows {
        ..=SMALL_ROWS_MAX => ("min: 0.03, max: 0.12", "min: 2, max: 7"),
        _ => ("min: 0.05, max: 0.2", "min: 5, max: 9"),
    };
    // In a classification, a row weighs at most 0.25, and nearly nothing once it is predicted well.
    let (leaf_weight, l2, row_share) = match task {
        Task::Regression => ("min: 1, max: 20", "min: 0.1, max: 20", 0.6),
        _ => ("min: 0.01, max: 2", "min: 0.03, max: 3", 0.7),
    };
    format!(
        "model: {{ kind: trees }} # gradient-boosted trees; mlp is a neural network, linear the simplest model\n\
         train: {{ epochs: 1000 }} # rounds; each adds a tree to the model\n\n\
         search:\n  \
           {objective}\n  \
           scheduler: {{ kind: plateau, patience: 60 }} # ends a trial after 60 rounds without improvement\n  \
           limit: {{ trials: 40, time: 10m }} # ends at whichever comes first\n  \
           parameters: # what to vary: the path of a setting, and its range\n    \
             model.learning_rate: {{ {learning_rate}, log: true }}\n    \
             model.depth: {{ {depth} }}\n    \
             model.min_leaf_weight: {{ {leaf_weight}, log: true }} # larger leaves overfit less\n    \
             model.l2: {{ {l2}, log: true }}\n    \
             model.row_share: {{ min: {row_share}, max: 1.0 }}\n    \
             model.column_share: {{ min: 0.4, max: 1.0 }}\n    \
             # model.kind: {{ values: [trees, mlp, linear] }} # also tries the other models"
    )
}
