//! The files of a checkpoint: burn's records of the model and the optimiser, and the position of the training.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use burn::module::list_param_ids;
use burn::optim::OptimizerRecord;
use burn::store::ModuleRecord;
use burn::tensor::Bytes;
use burn::train::checkpoint::{
    AsyncCheckpointer, Checkpoint, Checkpointer, CheckpointerError, KeepLastNCheckpoints,
};
use burn::train::metric::store::EventStoreClient;
use burn::train::{Interrupter, Learner, LearnerModel, LearningCheckpointer};
use burn_pack::{Reader, Writer};
use serde::{Deserialize, Serialize};

use super::metrics::MetricHistory;

const FORMAT: u32 = 1;
const MODEL_FILE: &str = "model.bpk";
const OPTIMIZER_FILE: &str = "optimizer.bpk";
const STATE_FILE: &str = "state.json";

/// Any error from reading or writing a checkpoint.
type BoxedError = Box<dyn std::error::Error>;

/// How far a training is, and the settings with which the training has run. Each checkpoint has a copy.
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
    /// Whether the training has continued within that epoch, so that burn's metrics have missed the earlier rows.
    pub lacks_train_metrics: bool,
    /// Updates of the weights.
    pub step: u64,
}

/// The content of a checkpoint's `state.json`.
#[derive(Serialize, Deserialize)]
struct StateFile {
    format: u32,
    state: TrainingState,
    metrics: MetricHistory,
    /// In the order of a visit.
    param_ids: Vec<u64>,
}

pub fn write<M: LearnerModel>(
    folder: &Path,
    learner: &Learner<M>,
    state: TrainingState,
    metrics: MetricHistory,
    store: &EventStoreClient,
) -> Result<(), BoxedError> {
    // A Learner shows its optimiser only to this type. Dropping the checkpointer waits for its threads.
    let errors = Interrupter::new();
    LearningCheckpointer::new(
        AsyncCheckpointer::new(RecordWriter(Some(folder.join(MODEL_FILE))))
            .with_interrupter(errors.clone()),
        AsyncCheckpointer::new(RecordWriter(Some(folder.join(OPTIMIZER_FILE))))
            .with_interrupter(errors.clone()),
        AsyncCheckpointer::new(RecordWriter(None)),
        Box::new(KeepLastNCheckpoints::new(1)),
    )
    .checkpoint(learner, 1, store);
    if let Some(error) = errors.error() {
        return Err(error.into());
    }
    let saved = StateFile {
        format: FORMAT,
        state,
        metrics,
        param_ids: param_ids(learner),
    };
    Ok(fs::write(
        folder.join(STATE_FILE),
        serde_json::to_vec(&saved)?,
    )?)
}

pub fn read<M: LearnerModel>(
    folder: &Path,
    learner: &mut Learner<M>,
) -> Result<(TrainingState, MetricHistory), BoxedError> {
    let saved: StateFile = serde_json::from_slice(&fs::read(folder.join(STATE_FILE))?)?;
    if saved.format != FORMAT {
        return Err(format!(
            "it has format {}: upgrade the crate bonfire-burn",
            saved.format
        )
        .into());
    }
    let ids: HashMap<_, _> = saved
        .param_ids
        .into_iter()
        .zip(param_ids(learner))
        .collect();
    learner.load_model(ModuleRecord::from_bytes(with_ids(
        &folder.join(MODEL_FILE),
        &ids,
    )?)?);
    learner.load_optim(OptimizerRecord::from_bytes(with_ids(
        &folder.join(OPTIMIZER_FILE),
        &ids,
    )?)?);
    // The record of a schedule may have the learning rate itself, which a fork would then keep instead of the new rate.
    for _ in 0..saved.state.step {
        learner.lr_step();
    }
    Ok((saved.state, saved.metrics))
}

fn param_ids<M: LearnerModel>(learner: &Learner<M>) -> Vec<u64> {
    list_param_ids(&learner.model())
        .iter()
        .map(|id| id.val())
        .collect()
}

/// A record with the `ParamId`s of this process. With the saved ids, a `ParamGroup` that the program has made from ids would match nothing,
/// and its parameters would lose their own learning rate or optimiser.
fn with_ids(file: &Path, ids: &HashMap<u64, u64>) -> Result<Bytes, BoxedError> {
    // In an optimiser's record, each name begins with an id.
    let rename = |name: &str| {
        let (first, rest) = name.split_at(name.find('.').unwrap_or(name.len()));
        let id = first.parse().ok().and_then(|old: u64| ids.get(&old));
        id.map_or_else(|| name.to_owned(), |id| format!("{id}{rest}"))
    };
    let reader = Reader::from_file(file)?;
    let scalars = reader.scalars().clone();
    let metadata = reader.metadata().clone();
    let mut tensors = reader.into_tensors()?;
    for tensor in &mut tensors {
        tensor.name = rename(&tensor.name);
        tensor.param_id = tensor.param_id.map(|old| *ids.get(&old).unwrap_or(&old));
    }
    let mut writer = Writer::new(tensors);
    for (name, value) in scalars {
        writer = writer.with_scalar(&rename(&name), value);
    }
    for (name, value) in metadata {
        writer = writer.with_metadata(&rename(&name), &value);
    }
    Ok(writer.into_bytes()?)
}

/// Writes a record to this file, or nowhere.
struct RecordWriter(Option<PathBuf>);

impl<R: Checkpoint> Checkpointer<R> for RecordWriter {
    fn save(&self, _: usize, record: R) -> Result<(), CheckpointerError> {
        self.0.clone().map_or(Ok(()), |file| record.save(file))
    }

    fn restore(&self, _: usize) -> Result<R, CheckpointerError> {
        R::load(self.0.clone().unwrap_or_default())
    }

    fn delete(&self, _: usize) -> Result<(), CheckpointerError> {
        Ok(())
    }
}
