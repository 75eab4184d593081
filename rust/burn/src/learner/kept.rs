//! Carries the models that burn's checkpointers keep, such as the best one, across restarts.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use burn::train::checkpoint::{
    CheckpointingAction, CheckpointingStrategy, ComposedCheckpointingStrategy,
    KeepLastNCheckpoints, MetricCheckpointingStrategy,
};
use burn::train::metric::LossMetric;
use burn::train::metric::store::{Aggregate, Direction, EventStoreClient, Split};

use crate::records::copy_if_present;

/// In burn's folder, and in our checkpoints.
const SUBFOLDER: &str = "checkpoint";

/// Wraps the program's strategy, to know which epochs the strategy keeps.
#[derive(Clone)]
pub struct KeptModels {
    /// The folder of the training.
    folder: PathBuf,
    choice: Arc<Mutex<KeptEpochs>>,
}

struct KeptEpochs {
    strategy: Box<dyn CheckpointingStrategy>,
    epochs: BTreeSet<usize>,
}

impl KeptModels {
    pub fn new(folder: PathBuf, strategy: impl CheckpointingStrategy + 'static) -> KeptModels {
        let choice = KeptEpochs {
            strategy: Box::new(strategy),
            epochs: BTreeSet::new(),
        };
        KeptModels {
            folder,
            choice: Arc::new(Mutex::new(choice)),
        }
    }

    /// burn's default, which burn does not show: the last two epochs, and the epoch with the lowest
    /// loss.
    pub fn by_default(folder: PathBuf) -> KeptModels {
        let best = MetricCheckpointingStrategy::new(
            &LossMetric::new(),
            Aggregate::Mean,
            Direction::Lowest,
            Split::Valid,
        );
        let both = ComposedCheckpointingStrategy::builder()
            .add(KeepLastNCheckpoints::new(2))
            .add(best);
        KeptModels::new(folder, both.build())
    }

    /// A strategy has no record. So after a restart, this is also called for the finished epochs.
    pub fn decide(&self, epoch: usize, store: &EventStoreClient) -> Vec<CheckpointingAction> {
        let mut choice = self.choice();
        let actions = choice.strategy.checkpointing(epoch, store);
        for action in &actions {
            match action {
                CheckpointingAction::Save => choice.epochs.insert(epoch),
                CheckpointingAction::Delete(old) => choice.epochs.remove(old),
            };
        }
        actions
    }

    pub fn save(&self, checkpoint: &Path) -> io::Result<()> {
        self.copy(&self.folder, checkpoint)
    }

    pub fn restore(&self, checkpoint: &Path) -> io::Result<()> {
        self.copy(checkpoint, &self.folder)
    }

    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        for epoch in &self.choice().epochs {
            let name = format!("{SUBFOLDER}/model-{epoch}.bpk");
            // A checkpoint of a program with burn's own type has no such files.
            copy_if_present(&from.join(&name), &to.join(&name))?;
        }
        Ok(())
    }

    fn choice(&self) -> MutexGuard<'_, KeptEpochs> {
        self.choice.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The strategy that burn gets.
pub struct WatchedStrategy {
    pub kept: KeptModels,
    /// Whether burn's files must be complete when its checkpointer returns.
    pub waits: bool,
}

impl CheckpointingStrategy for WatchedStrategy {
    fn checkpointing(
        &mut self,
        epoch: usize,
        store: &EventStoreClient,
    ) -> Vec<CheckpointingAction> {
        let mut actions = self.kept.decide(epoch, store);
        // burn's threads take an action only when they have finished the one before. There is no
        // epoch 0.
        actions.extend(self.waits.then_some(CheckpointingAction::Delete(0)));
        actions
    }
}
