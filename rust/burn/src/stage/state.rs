//! The file `state.json` of a checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use bonfire_trial::Position;
use serde::{Deserialize, Serialize};

use super::rows::RowRecords;
use crate::fingerprint::Fingerprint;
use crate::loader::ShardRows;
use crate::records::BoxedError;

const FORMAT: u32 = 1;
const STATE_FILE: &str = "state.json";

/// The values of the metrics by epoch, and by a name such as `valid.loss`. The values are texts,
/// because JSON has no NaN.
pub type MetricHistory = BTreeMap<usize, BTreeMap<String, String>>;

/// How far a training is, and the settings with which the training has run. Each checkpoint has a
/// copy.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct TrainingState {
    /// All random numbers follow from this seed and from the position.
    pub seed: u64,
    pub virtual_shards: usize,
    /// Tells the builds of a program apart.
    pub build: Option<u64>,
    /// The number of training rows and the seed that shuffles them, from the first epoch on.
    pub rows: Option<(usize, Option<u64>)>,
    /// Epochs that are trained and validated.
    pub epochs: usize,
    /// The rows and batches that are done in the next epoch.
    pub rows_done: usize,
    pub batches_done: usize,
    /// Whether the training has continued within that epoch, so that burn's metrics have missed the
    /// earlier rows.
    pub lacks_train_metrics: bool,
    /// Updates of the weights.
    pub step: u64,
    /// The rows of the epoch that has begun last.
    #[serde(default)]
    pub epoch_rows: usize,
    /// The number of that epoch, and a hash of the batches that the program has made for that
    /// epoch.
    #[serde(default)]
    pub own_batches: Option<(usize, u64)>,
    /// The number of batches in a Learner's last validation.
    #[serde(default)]
    pub validated_batches: u64,
    /// Whether a hand-written loop has called `end_early`.
    #[serde(default)]
    pub has_ended_early: bool,
    pub first_pass: Option<FirstPass>,
}

/// A Learner's first pass over its model, which a restarted process can repeat.
#[derive(Clone, Serialize, Deserialize)]
pub struct FirstPass {
    pub shard: ShardRows,
    /// The trial, the build and the device.
    pub conditions: String,
    pub weights: Fingerprint,
    pub gradient: Fingerprint,
}

/// What burn's record of a module lacks.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct ModuleForm {
    /// False for the result of `valid()`.
    pub is_training: bool,
    /// The other modules in `state!` whose running statistics change together with this module's,
    /// as those of a clone do.
    pub shares_with: BTreeSet<String>,
}

/// The content of a checkpoint's `state.json`.
#[derive(Default, Serialize, Deserialize)]
pub struct StateFile {
    pub format: u32,
    pub state: TrainingState,
    #[serde(default)]
    pub fingerprints: RowRecords,
    /// Of a Learner.
    pub metrics: MetricHistory,
    /// Of a Learner's model.
    pub param_ids: Vec<u64>,
    /// The parts of a hand-written loop by their names, each with the ids of its parameters.
    #[serde(default)]
    pub parts: BTreeMap<String, Vec<u64>>,
    /// The modules among these parts. Empty in checkpoints of older versions.
    #[serde(default)]
    pub modules: BTreeMap<String, ModuleForm>,
}

impl TrainingState {
    pub fn count_epoch(&mut self) {
        self.epochs += 1;
        self.rows_done = 0;
        self.batches_done = 0;
    }

    pub fn awaits_validation(&self) -> bool {
        self.rows_done >= self.epoch_rows.max(1)
    }

    /// The fleet keeps only the first checkpoint of a step, and the checkpoint with the epoch's
    /// value must count. So the last step and the last row of an epoch count only after the
    /// validation.
    pub fn position(&self) -> Position {
        let rows = self.epoch_rows.max(1);
        Position {
            epoch: self.epochs as f64 + self.rows_done.min(rows - 1) as f64 / rows as f64,
            step: self.step - u64::from(self.awaits_validation()),
        }
    }
}

impl StateFile {
    pub fn read(folder: &Path) -> Result<StateFile, BoxedError> {
        let saved: StateFile = serde_json::from_slice(&fs::read(folder.join(STATE_FILE))?)?;
        if saved.format != FORMAT {
            return Err(format!(
                "it has format {}: upgrade the crate bonfire-burn",
                saved.format
            )
            .into());
        }
        Ok(saved)
    }

    pub fn write(mut self, folder: &Path) -> Result<(), BoxedError> {
        self.format = FORMAT;
        Ok(fs::write(
            folder.join(STATE_FILE),
            serde_json::to_vec(&self)?,
        )?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_version_0_4_0_is_read() {
        let text = r#"{"format":1,"state":{"seed":11787875197477899795,"virtual_shards":1,"build":17713132390049308917,"rows":[35,42],
            "epochs":1,"rows_done":0,"batches_done":0,"lacks_train_metrics":false,"step":5},
            "metrics":{"1":{"valid.loss":"1.3310610055923462"}},"param_ids":[7968098690535826397]}"#;
        let saved: StateFile = serde_json::from_str(text).unwrap();
        assert_eq!(
            saved.state.position(),
            Position {
                epoch: 1.0,
                step: 5
            }
        );
        assert_eq!(saved.metrics[&1]["valid.loss"], "1.3310610055923462");
    }
}
