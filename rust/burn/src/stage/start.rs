//! Brings all workers to the same position: at the beginning, after a restart, and in each epoch.

use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bonfire_trial::{Batch, Error, Result};
use burn::data::dataloader::{DataLoader, DataLoaderIterator};
use burn::tensor::Device;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::finished::{OpenCheckpoint, StageStart};
use super::{LengthUnit, ROWS_DIFFER, Stage, StateFile, TrainingState};
use crate::loader::{self, EpochRequest, draw_random_bits};
use crate::records::BoxedError;

/// The batches that are left of an epoch, and the model's input for each of their shards.
pub struct RemainingEpoch<'a, O> {
    pub batches: Arc<[Batch]>,
    pub inputs: Box<dyn DataLoaderIterator<O> + 'a>,
}

impl Stage {
    /// Returns the state of the checkpoint, if any. Seeds the device, so that each start of the
    /// stage draws the same first weights.
    pub fn resume_and_seed(&mut self, device: &Device) -> Result<Option<StateFile>> {
        let saved = self.read_checkpoint(StateFile::read)?;
        if let Some(saved) = &saved {
            self.state = saved.state.clone();
            self.last_checkpoint =
                self.read_checkpoint(|folder| Ok(OpenCheckpoint::open(folder)?))?;
            if self.is_skipped() {
                println!("stage {} is already trained", self.earlier_stages() + 1);
            } else {
                self.report_restart(&saved.state)?;
                self.compare_with_checkpoint(&saved.fingerprints)?;
            }
        } else {
            // The drawn number stands for the seed that the program has given its device.
            self.state.seed =
                self.broadcast_number(draw_random_bits(device) ^ self.trial.seed())?;
        }
        device.seed(self.state.seed);
        self.state.virtual_shards = self.trial.virtual_shards();
        self.state.build = build_hash();
        Ok(saved)
    }

    /// Calls `read` with the folder of this stage's checkpoint, if there is one.
    pub fn read_checkpoint<T>(
        &self,
        read: impl FnOnce(&Path) -> std::result::Result<T, BoxedError>,
    ) -> Result<Option<T>> {
        let (StageStart::Continued(folder) | StageStart::Skipped(folder)) = &self.start else {
            return Ok(None);
        };
        read(folder).map(Some).map_err(|e| {
            Error::new(format!(
                "cannot read the checkpoint {}: {e}",
                folder.display()
            ))
        })
    }

    fn report_restart(&self, state: &TrainingState) -> Result<()> {
        let old = state.virtual_shards;
        let new = self.trial.virtual_shards();
        if old != new {
            let text = format!(
                "the training continues with {new} virtual shards instead of {old}, so its weights will differ from those of an undisturbed one: set train.virtual_shards to the most workers that a trial may get"
            );
            self.trial.warn("virtual-shards", &text)?;
        }
        if state.build != build_hash() {
            let text = format!(
                "the checkpoint and the values up to epoch {} are from another build of the program: if the model or its metrics have changed, submit a new sweep",
                state.epochs
            );
            self.trial.warn("build-changed", &text)?;
        }
        if self.trial.rank() == 0 {
            match self.unit {
                LengthUnit::Epochs => println!(
                    "continues after step {}: {} epochs and {} rows are done",
                    state.step, state.epochs, state.rows_done
                ),
                LengthUnit::Steps => println!("continues after step {}", state.step),
            }
        }
        Ok(())
    }

    pub fn begin_epoch<'a, O>(
        &mut self,
        loader: &'a dyn DataLoader<O>,
    ) -> Result<RemainingEpoch<'a, O>> {
        let epoch = self.state.epochs + 1;
        let request = EpochRequest {
            epoch,
            rows_done: Some(self.state.rows_done),
            seed: self.state.seed,
        };
        let (inputs, response) = loader::request(loader, request);
        let response = response.ok_or_else(|| {
            Error::new("the loader for training cannot continue within an epoch: build it with bonfire_burn::DataLoaderBuilder")
        })??;
        // A loader of the user's may wrap ours, together with others.
        if response.items != loader.num_items() {
            return Err(Error::new(
                "the loader for training combines several loaders: combine their datasets instead",
            ));
        }

        if response.rows == 0 {
            return Err(Error::new("the dataset for training is empty"));
        }

        self.check_order(response.items, response.shuffle)?;
        if self.broadcast_number(response.hash_of_batches)? != response.hash_of_batches {
            return Err(Error::new(
                "the function in DataLoaderBuilder::batches has made other batches than on the first worker: let the function depend only on its arguments",
            ));
        }

        self.state.own_batches = Some((epoch, response.hash_of_batches));
        self.state.epoch_rows = response.rows;
        Ok(RemainingEpoch {
            batches: response.batches,
            inputs,
        })
    }

    /// Workers with different orders would train some rows twice, and other rows never.
    fn check_order(&mut self, rows: usize, shuffle: Option<u64>) -> Result<()> {
        let own = [rows as u64, shuffle.unwrap_or(0)];
        let first = [
            self.broadcast_number(own[0])?,
            self.broadcast_number(own[1])?,
        ];
        if first != own {
            return Err(Error::new(format!(
                "this worker shuffles {} rows with the seed {}, but the first one {} rows with {}: give all workers the same dataset, and a fixed seed",
                own[0], own[1], first[0], first[1]
            )));
        }
        if self
            .state
            .rows
            .replace((rows, shuffle))
            .is_some_and(|old| old != (rows, shuffle))
        {
            let text = "the number of training rows or the seed of shuffle has changed since the checkpoint, so the rest of its epoch has other rows";
            self.trial.warn("reader-changed", text)?;
            self.trial.warn(ROWS_DIFFER, "the order of the training rows differs after a restart, so the trial is not exact: give shuffle a fixed seed")?;
        }
        Ok(())
    }

    /// The number of the first worker.
    pub fn broadcast_number(&mut self, number: u64) -> Result<u64> {
        let mut bytes = number.to_le_bytes();
        self.broadcast_bytes(&mut bytes)?;
        Ok(u64::from_le_bytes(bytes))
    }

    /// The value of the first worker.
    pub fn broadcast<T: Serialize + DeserializeOwned>(&mut self, own: &T) -> Result<T> {
        let mut bytes = serde_json::to_vec(own).map_err(Error::new)?;
        bytes.resize(self.broadcast_number(bytes.len() as u64)? as usize, 0);
        self.broadcast_bytes(&mut bytes)?;
        serde_json::from_slice(&bytes).map_err(Error::new)
    }

    fn broadcast_bytes(&mut self, bytes: &mut [u8]) -> Result<()> {
        let mut values: Vec<_> = bytes.iter().copied().map(f32::from).collect();
        self.group.broadcast(&mut values)?;
        for (byte, value) in bytes.iter_mut().zip(values) {
            *byte = value as u8;
        }
        Ok(())
    }
}

/// The first page of a binary has the sizes of its segments, and the linker's build id, which is a
/// hash of the whole binary.
fn build_hash() -> Option<u64> {
    let mut page = [0; 4_096];
    File::open("/proc/self/exe")
        .ok()?
        .read_exact(&mut page)
        .ok()?;
    Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(page))
}
