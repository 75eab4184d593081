//! The searches that are proposed for images and texts.

use crate::spec::Task;

/// Batch sizes, each with the number of rows up to which it is used.
const BATCHES: [(u64, u64); 3] = [(1_000, 16), (20_000, 64), (u64::MAX, 256)];
/// A full training has at least about this many steps, unless that takes more than [`EPOCHS_MAX`].
const STEPS_MIN: u64 = 300;
const EPOCHS_MAX: u64 = 100;

/// The batch size for a plain text.
pub(super) const TEXT_BATCH: u64 = 16;
/// `data.text.context`.
pub(super) const CONTEXT: u64 = 128;

/// The batch size. No epoch ends with a single row, which batch normalisation could not use.
///
/// - `fits`: whether a size suits the training rows.
pub(super) fn batch(rows: u64, fits: impl Fn(u64) -> bool) -> u64 {
    let usual = BATCHES
        .iter()
        .find(|(max, _)| rows <= *max)
        .map_or(64, |(_, batch)| *batch);
    (usual..usual + 8)
        .find(|batch| fits(*batch))
        .unwrap_or(usual)
}

/// The usual number of epochs, or more if there are so few rows that the model would learn too
/// little.
pub(super) fn epochs(usual: u64, rows: u64, batch: u64) -> u64 {
    let needed = STEPS_MIN.div_ceil(steps_of_epoch(rows, batch));
    needed.min(EPOCHS_MAX).max(usual)
}

fn steps_of_epoch(rows: u64, batch: u64) -> u64 {
    (rows / 5 * 4).div_ceil(batch).max(1)
}

/// The sections from `model` on, for a plain text of so many bytes. Muon does well with a wide
/// range of learning rates, so there is no search.
pub(super) fn language_model(bytes: u64) -> String {
    let windows = bytes / CONTEXT;
    let epochs = epochs(1, windows, TEXT_BATCH);
    // An evaluation takes about a twelfth of the time of an epoch.
    let period = match steps_of_epoch(windows, TEXT_BATCH) {
        ..=STEPS_MIN => "1 epoch".to_owned(),
        steps => format!("{} steps", STEPS_MIN.max(steps / 4)),
    };
    format!(
        "model: {{ kind: llama, layers: 2, width: 128 }} # reads bytes; a longer text can feed a larger model\n\
         optimizer: {{ kind: muon, lr: 0.005, weight_decay: 0.1 }}\n\
         train: {{ epochs: {epochs}, evaluate: {period} }} # passes over the text, and how often the model is evaluated"
    )
}

/// The sections from `model` on, for a network that begins with random weights.
///
/// - `objective`: the line with this setting.
pub(super) fn from_scratch(model: &str, epochs: u64, objective: &str) -> String {
    format!(
        "{model}\ntrain: {{ epochs: {epochs} }} # passes over the data, for trials that are not stopped early\n\n\
         search:\n  \
           {objective}\n  \
           scheduler: {{ kind: auto }} # stops trials early if their learning curves promise little\n  \
           limit: {{ trials: 27, time: 10m }} # ends at whichever comes first\n  \
           parameters: # what to vary: the path of a setting, and its range\n    \
             optimizer.lr: {{ min: 3.0e-4, max: 1.0e-2, log: true }} # learning rate"
    )
}

/// The same for the head of a pretrained network. It has no time limit, because computing the
/// features may take most of the time.
///
/// - `name`: of the network, with a comment.
pub(super) fn head(name: &str, task: Task, epochs: u64, objective: &str) -> String {
    // Adam gives features that are rarely active as much weight as others, which overfits few rows.
    // For a squared error, the rates at which SGD is stable depend too much on the features.
    let smoothing = "loss: { label_smoothing: 0.1 } # slightly more accurate with few rows; predictions are less confident\n";
    let (optimizer, loss, rates) = match task {
        Task::Classification => ("sgd", smoothing, "min: 0.03, max: 0.3"),
        _ => ("adamw", "", "min: 3.0e-4, max: 1.0e-2"),
    };
    format!(
        "model:\n  \
           kind: pretrained # a published network with a new last layer, the head\n  \
           name: {name}\n  \
           train: head # the network reads each row only once; docs/reference/pretrained.md shows how to train all of it\n\
         optimizer: {{ kind: {optimizer} }}\n\
         {loss}\
         train: {{ epochs: {epochs}, evaluate: {epochs} epochs }} # passes over the data; only the finished head is evaluated\n\
         checkpoint: {{ every: 10 epochs }}\n\n\
         search:\n  \
           {objective}\n  \
           limit: {{ trials: 12 }}\n  \
           parameters: # what to vary: the path of a setting, and its range\n    \
             optimizer.lr: {{ {rates}, log: true }} # learning rate\n    \
             model.dropout: {{ min: 0.0, max: 0.3 }}"
    )
}

/// The same for a table with texts or images. It has no time limit either.
pub(super) fn mixed(objective: &str) -> String {
    format!(
        "model: {{ kind: mlp }}\n\
         train: {{ epochs: 200 }} # passes over the data, or rounds of trees\n\n\
         search:\n  \
           {objective}\n  \
           scheduler: {{ kind: plateau, patience: 20 }} # ends a trial after 20 epochs without improvement\n  \
           limit: {{ trials: 18 }}\n  \
           parameters: # what to vary: the path of a setting, and its range\n    \
             model.kind: {{ values: [linear, mlp, trees] }}\n    \
             optimizer.lr: {{ min: 1.0e-3, max: 3.0e-2, log: true }} # learning rate of linear and mlp\n    \
             model.dropout: {{ min: 0.0, max: 0.5 }} # of mlp\n    \
             model.depth: {{ min: 2, max: 6 }} # of trees\n    \
             model.column_share: {{ min: 0.2, max: 0.6 }}"
    )
}
