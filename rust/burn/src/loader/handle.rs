//! The part of a loader that does not depend on its types: the order of the rows, and the
//! fingerprints of some rows that were loaded.

use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bonfire_trial::{Batch, Error, Order, Result, Trial};
use burn::tensor::Device;
use serde::{Deserialize, Serialize};

use super::ShardRows;
use super::request::{EpochRequest, EpochResponse};
use super::resumable::LoaderOptions;
use crate::fingerprint::{Fingerprint, mix};

/// So many rows get a fingerprint. If the items only show one of two labels, another split still
/// changes half of these rows.
const RECORDED_ROWS: usize = 64;
/// Only so many rows of a shard count, so that the rows come from all parts of an epoch.
const ROWS_OF_SHARD: usize = 16;

/// Reads rows, and returns [`fingerprints_of`] the items.
pub(super) type ReadFn = Box<dyn Fn(Vec<usize>) -> Result<Vec<Fingerprint>> + Send + Sync>;
/// `None` for items without `Debug`.
pub(super) type FingerprintFn<I> = Option<fn(&I) -> Fingerprint>;

pub(crate) struct LoaderHandle {
    pub(super) options: LoaderOptions,
    pub(super) order: Order,
    pub(super) read: ReadFn,
    pub(super) recording: Mutex<RowRecording>,
    pub device: Device,
    pub dataset_rows: usize,
    /// Whether reading a row may download files.
    pub has_files: bool,
    /// For passes without a request.
    pub next_epoch: AtomicUsize,
}

/// What a loader has seen of its dataset.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct RowRecord {
    pub dataset_rows: usize,
    /// Each shard with the fingerprints of its first items.
    pub shards: Vec<(ShardRows, Vec<Fingerprint>)>,
}

#[derive(Default)]
pub(super) struct RowRecording {
    shards: Vec<(ShardRows, Vec<Fingerprint>)>,
    /// The seeds of the shards that are recorded when they are loaded.
    awaited: Vec<u64>,
}

pub(super) fn fingerprints_of<I>(items: &[I], of_item: FingerprintFn<I>) -> Vec<Fingerprint> {
    let of_item = of_item.unwrap_or(|_| Fingerprint::default());
    items.iter().take(ROWS_OF_SHARD).map(of_item).collect()
}

impl LoaderHandle {
    pub fn record(&self) -> RowRecord {
        RowRecord {
            dataset_rows: self.dataset_rows,
            shards: self.recording().shards.clone(),
        }
    }

    pub fn continue_record(&self, record: &RowRecord) {
        self.recording().shards.clone_from(&record.shards);
    }

    /// This may advance a generator of the dataset, so an undisturbed training must not go on
    /// afterwards.
    pub fn read_again(&self, shard: &ShardRows) -> Result<Vec<Fingerprint>> {
        self.device.seed(shard.loading_seed());
        (self.read)(shard.rows.clone())
    }

    /// A hash of the batches that the program makes for an epoch, or 0.
    pub fn hash_of_batches(&self, epoch: usize) -> Result<u64> {
        self.order_of(epoch).map(|(_, hash)| hash)
    }

    pub(super) fn plan(&self, request: EpochRequest) -> Result<EpochResponse> {
        let trial = Trial::current()?;
        let (order, hash_of_batches) = self.order_of(request.epoch)?;
        let mut batches = match request.rows_done {
            Some(rows_done) => order.batches(trial, request.epoch, rows_done)?,
            None => order.whole_batches(trial, request.epoch)?,
        };
        for shard in batches.iter_mut().flat_map(|batch| &mut batch.shards) {
            shard.seed ^= request.seed;
        }
        if !trial.is_by_hand() && trial.rank() == 0 {
            self.choose_recorded(&batches);
        }
        Ok(EpochResponse {
            batches: batches.into(),
            rows: order.rows(),
            items: self.order.rows(),
            shuffle: self.options.shuffle,
            hash_of_batches,
        })
    }

    pub(super) fn note_loaded<I>(&self, shard: ShardRows, items: &[I], of_item: FingerprintFn<I>) {
        if self.recording().awaited.contains(&shard.seed) {
            let fingerprints = fingerprints_of(items, of_item);
            self.recording().shards.push((shard, fingerprints));
        }
    }

    fn order_of(&self, epoch: usize) -> Result<(Order, u64)> {
        let Some(make) = &self.options.make_batches else {
            return Ok((self.order.clone(), 0));
        };
        let seed = mix(Trial::current()?.seed(), self.options.shuffle.unwrap_or(0));
        let batches = make(epoch, mix(seed, epoch as u64));
        let mut hash = 0;
        for batch in &batches {
            if let Some(row) = batch.iter().find(|row| **row >= self.dataset_rows) {
                return Err(Error::new(format!(
                    "a batch of epoch {epoch} has row {row}, but the dataset has only {} rows",
                    self.dataset_rows
                )));
            }
            hash = batch.iter().map(|row| *row as u64).fold(!hash, mix);
        }
        Ok((Order::listed(batches), hash))
    }

    fn choose_recorded(&self, batches: &[Batch]) {
        let mut recording = self.recording();
        let recorded: usize = recording.shards.iter().map(|(_, items)| items.len()).sum();
        let shards = || batches.iter().filter_map(|batch| batch.shards.first());
        let each = shards()
            .next()
            .map_or(1, |shard| shard.rows.len().min(ROWS_OF_SHARD));
        let count = RECORDED_ROWS.saturating_sub(recorded).div_ceil(each);
        let distance = (batches.len() / count.max(1)).max(1);
        recording.awaited = shards()
            .step_by(distance)
            .take(count)
            .map(|shard| shard.seed)
            .collect();
    }

    fn recording(&self) -> MutexGuard<'_, RowRecording> {
        self.recording
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
