//! The rows of a model, in batches. Which rows are in which batch depends only on the spec, the
//! data and the step.
//!
//! Each training batch is divided into a fixed number of virtual shards, whatever the number of
//! workers. Each worker computes the gradients of some of the shards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bonfire_data::{
    Augmenter, BatchRequest, DataError, Loader, Order, PieceLimits, Prepared, RemotePart,
    shard_positions,
};
use bonfire_domain::Digest;
use bonfire_domain::batch::Batch;
use bonfire_domain::dataset::{BLOCK_ROWS, PreparedManifest, PreparedPart};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Spec;
use bonfire_domain::validate::{batches_per_epoch, outputs_of, validate_prepared};
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::ends::io_failure;
use bonfire_runtime::protocol::frames::{LocalBlob, LocalData, RemoteData};

use super::batches;
use super::fleet_blobs::FleetBlobs;

/// The training, validation or test rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EvalSplit {
    Train,
    Valid,
    Test,
}

/// The prepared rows for a model, and how they are divided into steps, batches and virtual shards.
pub(super) struct ModelData {
    pub(super) manifest: PreparedManifest,
    /// Digest of the prepared manifest.
    pub(super) digest: Digest,
    /// The splits that are on this machine.
    prepared: Arc<Prepared>,
    /// The splits that are not on this machine, in the order of [`EvalSplit`].
    remote: [Option<Arc<RemotePart>>; 3],
    pub(super) order: Order,
    augmenter: Option<Augmenter>,
    batch_size: u64,
    /// Number of validation or test rows in a batch.
    pub(super) eval_batch_rows: u64,
    batches_per_epoch: u64,
    /// Whether a step uses all rows, as a round of trees does.
    has_rounds: bool,
    /// Number of batches in a step: 1, or `inner_steps` if workers make several local updates
    /// between two exchanges. The last step of an epoch may have fewer.
    batches_per_step: u64,
    virtual_shards: u32,
}

impl ModelData {
    /// Opens the files of a prepared manifest.
    ///
    /// # Errors
    /// The manifest is invalid or does not fit the spec, or a file cannot be read.
    pub(super) fn open(spec: &Spec, data: &LocalData) -> Result<ModelData, DataError> {
        let invalid = |problem: String| DataError::Request { problem };
        let manifest: PreparedManifest = serde_json::from_str(&data.manifest)
            .map_err(|e| invalid(format!("the manifest of the prepared data is invalid: {e}")))?;
        let data_spec = spec
            .data
            .as_ref()
            .ok_or_else(|| invalid("the spec has no data".into()))?;

        // These checks depend on the number of rows. For example, there may be too few rows for
        // batch normalization.
        validate_prepared(spec, &manifest).map_err(|problems| {
            let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
            invalid(problems.join("; "))
        })?;

        let files = by_digest(&data.files);
        let mut local = manifest.clone();
        let parts = [&mut local.train, &mut local.valid]
            .into_iter()
            .chain(&mut local.test);
        let mut remote = [None, None, None];
        for (part, remote_part) in parts.zip(&mut remote) {
            let is_local = part
                .files
                .iter()
                .all(|file| files.contains_key(&file.blob.digest));
            if !is_local && let Some(source) = &data.remote {
                *remote_part = Some(Arc::new(open_remote(&manifest, part, source)?));
                *part = PreparedPart {
                    rows: 0,
                    files: Vec::new(),
                };
            }
        }

        let prepared = Prepared::open(&local, &|digest| path_of(&files, digest))?;
        let rows = manifest.train.rows;
        let outputs = outputs_of(&manifest.output);
        let eval_batch_rows = spec.rows_per_prediction(&manifest.input, outputs);
        Ok(ModelData {
            eval_batch_rows: eval_batch_rows.min(data_spec.batch.max(1).into()),
            digest: manifest.digest(),
            order: Order::of(spec, &manifest),
            augmenter: Augmenter::new(data_spec.augment, &manifest.input, spec.train.seed),
            prepared: Arc::new(prepared),
            remote,
            batch_size: u64::from(data_spec.batch.max(1)),
            batches_per_epoch: batches_per_epoch(spec, rows),
            has_rounds: spec.model.is_trees(),
            batches_per_step: spec
                .train
                .strategy
                .map_or(1, |strategy| strategy.inner_steps.into()),
            virtual_shards: spec.virtual_shards(),
            manifest,
        })
    }

    /// Number of steps in an epoch. The last step may have fewer batches, and its last batch fewer
    /// rows.
    pub(super) fn steps_per_epoch(&self) -> u64 {
        if self.has_rounds {
            1
        } else {
            self.batches_per_epoch().div_ceil(self.batches_per_step)
        }
    }

    pub(super) fn batches_per_epoch(&self) -> u64 {
        self.batches_per_epoch
    }

    /// Number of batches in this step.
    pub(super) fn batches_in_step(&self, step: u64) -> usize {
        let steps = self.steps_per_epoch();
        let batches = self.batches_per_epoch();
        step_batches(step, steps, batches, self.batches_per_step).count()
    }

    /// Starts to create the batches of the steps `from..until` for these virtual shards.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn load(
        &self,
        from: u64,
        until: u64,
        shards: Vec<u32>,
    ) -> Result<Loader, AttemptEnd> {
        let rows = self.order.rows();
        let batch_size = self.batch_size;
        let all_shards = self.virtual_shards;
        let steps = self.steps_per_epoch();
        let batches = self.batches_per_epoch();
        let batches_per_step = self.batches_per_step;

        if let Some(part) = &self.remote[EvalSplit::Train as usize] {
            let own_rows = self.order.window_rows().min(rows) * shards.len() as u64;
            if let pieces @ 2.. = part.pieces_for(own_rows / u64::from(all_shards)) {
                eprintln!(
                    "a shuffle window needs {pieces} pieces, so its rows are read {pieces} times: give this worker a larger cache, or lower data.shuffle"
                );
            }
        }

        let plan = (from..until).flat_map(move |step| {
            let batch_numbers = step_batches(step, steps, batches, batches_per_step);
            shards.clone().into_iter().flat_map(move |shard| {
                batch_numbers.clone().map(move |batch| {
                    shard_request(rows, batches, batch_size, all_shards, batch, shard)
                })
            })
        });

        let loader = match self.remote[EvalSplit::Train as usize].clone() {
            Some(part) => Loader::start_remote(part, Some(self.order), self.augmenter, plan),
            None => Loader::start(Arc::clone(&self.prepared), self.order, self.augmenter, plan),
        };
        loader.map_err(io_failure("cannot start the loader"))
    }

    pub(super) fn rows(&self, split: EvalSplit) -> u64 {
        match split {
            EvalSplit::Train => self.manifest.train.rows,
            EvalSplit::Valid => self.manifest.valid.rows,
            EvalSplit::Test => self.manifest.test.as_ref().map_or(0, |test| test.rows),
        }
    }

    /// Divides the rows of a split among workers, without dividing a batch.
    pub(super) fn divide(&self, split: EvalSplit, workers: usize) -> Vec<Range<u64>> {
        let rows = self.rows(split);
        let workers = workers as u64;
        let batches = rows.div_ceil(self.eval_batch_rows);
        let start = |worker: u64| rows.min(batches * worker / workers * self.eval_batch_rows);
        (0..workers).map(|i| start(i)..start(i + 1)).collect()
    }

    /// Reads a range of a split's rows in stored order, with prefetching. Training rows come in
    /// blocks, and other rows in batches that fit into memory. The caller must not take a batch
    /// after an error.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn read<'a>(
        &'a self,
        trial: &'a Trial<'a>,
        split: EvalSplit,
        rows: Range<u64>,
    ) -> Result<impl Iterator<Item = Result<Batch, AttemptEnd>>, AttemptEnd> {
        let size = match split {
            EvalSplit::Train => BLOCK_ROWS,
            EvalSplit::Valid | EvalSplit::Test => self.eval_batch_rows,
        };
        let end = rows.end;
        let requests = rows.step_by(size as usize).map(move |start| BatchRequest {
            epoch: 0,
            shard: 0,
            positions: start..end.min(start + size),
        });

        let read = match split {
            EvalSplit::Train => Prepared::train_rows_batch,
            EvalSplit::Valid => Prepared::valid_batch,
            EvalSplit::Test => Prepared::test_batch,
        };
        let loader = match self.remote[split as usize].clone() {
            Some(part) => Loader::start_remote(part, None, None, requests.clone()),
            None => Loader::start_stored(Arc::clone(&self.prepared), read, requests.clone()),
        };
        let mut loader = loader.map_err(io_failure("cannot start the loader"))?;

        Ok(requests.map(move |_| {
            batches::wait(&mut loader, || trial.continue_evaluation())?;
            let batch = loader.next().map(|(_, batch)| batch);
            batch.ok_or_else(|| failed(Failure::Panicked, "the loader has ended early"))
        }))
    }
}

/// Opens a split whose files are not on this machine.
fn open_remote(
    manifest: &PreparedManifest,
    part: &PreparedPart,
    source: &RemoteData,
) -> Result<RemotePart, DataError> {
    let limits = PieceLimits {
        memory_bytes: source.memory_bytes,
        disk_bytes: source.disk_bytes,
        folder: source.folder.clone(),
    };
    let blobs = Arc::new(FleetBlobs(source.socket.clone()));
    let remote_part = RemotePart::new(manifest, part, blobs, limits)?;

    let cached = by_digest(&source.cached);
    Ok(remote_part.with_cache(|digest| cached.get(digest).cloned()))
}

/// The batches of a step, counted from the start of the training. An epoch has `steps` steps and
/// `batches` batches.
fn step_batches(step: u64, steps: u64, batches: u64, batches_per_step: u64) -> Range<u64> {
    let epoch_start = step / steps * batches;
    let first = step % steps * batches_per_step;
    epoch_start + first..epoch_start + batches.min(first + batches_per_step)
}

/// The rows of a virtual shard in a batch. An epoch has `batches` batches, the last of which takes
/// all remaining rows.
fn shard_request(
    rows: u64,
    batches: u64,
    batch_size: u64,
    shards: u32,
    batch: u64,
    shard: u32,
) -> BatchRequest {
    let start = batch % batches * batch_size;
    let is_last = batch % batches + 1 == batches;
    let size = if is_last { rows - start } else { batch_size };
    // The spec only allows epochs that fit into a u32.
    let epoch = u32::try_from(batch / batches).unwrap_or(u32::MAX);
    let positions = shard_positions(start, size, shard, shards);
    BatchRequest {
        epoch,
        shard,
        positions,
    }
}

/// How an attempt ends if its data cannot be prepared or opened.
pub(super) fn from_data_error(error: DataError) -> AttemptEnd {
    let failure = if error.is_user_error() {
        Failure::Unusable
    } else {
        Failure::Io
    };
    failed(failure, error)
}

pub(super) fn by_digest(files: &[LocalBlob]) -> BTreeMap<Digest, PathBuf> {
    files
        .iter()
        .map(|file| (file.blob.digest, file.path.clone()))
        .collect()
}

/// The path of a file. If the worker did not provide the file, returns only the file's name, so
/// that opening fails with that name in the error.
pub(super) fn path_of(files: &BTreeMap<Digest, PathBuf>, digest: &Digest) -> PathBuf {
    files
        .get(digest)
        .cloned()
        .unwrap_or_else(|| PathBuf::from(digest.hex()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_step_of_an_epoch_may_have_fewer_batches() {
        let found = (0..4).map(|step| step_batches(step, 2, 5, 3));
        assert_eq!(found.collect::<Vec<_>>(), [0..3, 3..5, 5..8, 8..10]);
    }

    #[track_caller]
    fn check(rows: u64, batch_size: u64, shards: u32, batch: u64, expected: &[(u64, u64)]) {
        let found: Vec<(u64, u64)> = (0..shards)
            .map(|shard| {
                shard_request(
                    rows,
                    rows.div_ceil(batch_size),
                    batch_size,
                    shards,
                    batch,
                    shard,
                )
                .positions
            })
            .map(|positions| (positions.start, positions.end))
            .collect();
        assert_eq!(
            found, expected,
            "{rows} rows, batch {batch} of size {batch_size}"
        );
    }

    #[test]
    fn each_epoch_uses_each_row_once() {
        check(10, 4, 1, 0, &[(0, 4)]);
        check(10, 4, 1, 2, &[(8, 10)]);
        check(10, 4, 1, 3, &[(0, 4)]);
        check(10, 4, 2, 1, &[(4, 6), (6, 8)]);
        check(10, 4, 4, 2, &[(8, 8), (8, 9), (9, 9), (9, 10)]);
        check(3, 8, 2, 5, &[(0, 1), (1, 3)]);
        assert_eq!(shard_request(9, 2, 4, 1, 3, 0).positions, 4..9);
    }
}
