//! Tree models train on rows whose values are sorted into bins. An executor keeps the binned rows
//! of its last such trial, so that the next trial need not read and sort the rows again.

use bonfire_domain::Digest;
use bonfire_domain::batch::Batch;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_engine::{BinnedRows, RoundTrainer, TrainError};
use bonfire_runtime::executor::trial::Trial;

use super::model_data::{EvalSplit, ModelData};
use super::threads::ThreadControl;
use super::train::from_train_error;

/// The cached bins of a single trial: one entry, or one entry per fold.
#[derive(Default)]
pub struct BinCache {
    /// With the digest of the prepared rows.
    entries: Vec<(Digest, BinnedRows)>,
}

impl BinCache {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// Frees the cached rows that the next trial cannot use. Called before that trial reads its own
    /// rows, so that old and new rows are never in memory together.
    ///
    /// - `digests`: the digests of that trial's prepared rows.
    pub(super) fn keep_only(&mut self, digests: &[Digest]) {
        self.entries.retain(|(digest, _)| digests.contains(digest));
    }

    /// Gives a model its binned training rows, from the cache if possible.
    ///
    /// # Errors
    /// Returns how the attempt ends if the rows cannot be read or binned.
    pub(super) fn give_rows(
        &mut self,
        trial: &Trial<'_>,
        data: &ModelData,
        trainer: &mut dyn RoundTrainer,
        threads: &mut ThreadControl,
    ) -> Result<(), AttemptEnd> {
        let cached = self
            .entries
            .iter()
            .find(|(digest, _)| *digest == data.digest);
        let rows = if let Some((_, rows)) = cached {
            rows.clone()
        } else {
            eprintln!("sorting {} rows into bins", data.rows(EvalSplit::Train));
            let rows = with_batches(trial, data, threads, |batches| {
                trainer.bin_rows(&data.manifest.encodings, batches)
            })?;
            self.entries.push((data.digest, rows.clone()));
            rows
        };
        with_batches(trial, data, threads, |batches| {
            trainer.use_rows(rows, batches)
        })
    }
}

/// Calls a function with the training rows. They are not read before it asks for the first batch.
fn with_batches<T>(
    trial: &Trial<'_>,
    data: &ModelData,
    threads: &mut ThreadControl,
    function: impl FnOnce(&mut dyn Iterator<Item = Batch>) -> Result<T, TrainError>,
) -> Result<T, AttemptEnd> {
    let mut start_result = Ok(());
    let mut read_result = Ok(());
    let start = || data.read(trial, EvalSplit::Train, 0..data.rows(EvalSplit::Train));
    let mut batches = std::iter::once_with(start)
        .filter_map(|started| started.map_err(|end| start_result = Err(end)).ok())
        .flatten()
        .inspect(|_| threads.use_all_allowed(trial))
        .map_while(|batch| batch.map_err(|end| read_result = Err(end)).ok());
    let result = function(&mut batches);
    drop(batches);

    // After an interruption, the result lacks rows.
    start_result.and(read_result)?;
    result.map_err(from_train_error)
}
