//! The files of a checkpoint: burn's records of the model and the optimiser.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use burn::optim::OptimizerRecord;
use burn::store::ModuleRecord;
use burn::train::checkpoint::{
    AsyncCheckpointer, Checkpoint, Checkpointer, CheckpointerError, KeepLastNCheckpoints,
};
use burn::train::metric::store::EventStoreClient;
use burn::train::{Interrupter, Learner, LearnerModel, LearningCheckpointer};

use crate::records::{BoxedError, param_ids, with_ids};
use crate::stage::StateFile;

const MODEL_FILE: &str = "model.bpk";
const OPTIMIZER_FILE: &str = "optimizer.bpk";

pub fn write<M: LearnerModel>(
    folder: &Path,
    learner: &Learner<M>,
    store: &EventStoreClient,
) -> Result<(), BoxedError> {
    // A Learner shows its optimiser only to this type. Dropping the checkpointer waits for its
    // threads.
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
    errors.error().map_or(Ok(()), |error| Err(error.into()))
}

pub fn read<M: LearnerModel>(
    folder: &Path,
    saved: &StateFile,
    learner: &mut Learner<M>,
) -> Result<(), BoxedError> {
    let ids: HashMap<_, _> = saved
        .param_ids
        .iter()
        .copied()
        .zip(param_ids(&learner.model()))
        .collect();
    learner.load_model(ModuleRecord::from_bytes(with_ids(
        &folder.join(MODEL_FILE),
        &ids,
    )?)?);
    learner.load_optim(OptimizerRecord::from_bytes(with_ids(
        &folder.join(OPTIMIZER_FILE),
        &ids,
    )?)?);
    // The record of a schedule may have the learning rate itself, which a fork would then keep
    // instead of the new rate.
    for _ in 0..saved.state.step {
        learner.lr_step();
    }
    Ok(())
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
