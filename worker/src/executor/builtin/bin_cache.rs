//! Tree models train on rows whose values are sorted into bins. An executor keeps the binned rows
//! of its last such trial, so that the next trial need not read and sort the rows again.

use bonfire_domain::Digest;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::spec::TreeMethod;
use bonfire_engine::{BinnedRows, RoundTrainer};
use bonfire_runtime::executor::trial::Trial;

use super::model_data::{EvalSplit, ModelData};
use super::threads::ThreadControl;
use super::train::from_train_error;

/// The cached bins of a single trial: one entry, or one entry per fold.
#[derive(Default)]
pub struct BinCache {
    entries: Vec<(BinKey, BinnedRows)>,
}

/// Everything that determines the bins.
#[derive(PartialEq)]
struct BinKey {
    /// The digest of the prepared rows.
    digest: Digest,
    method: TreeMethod,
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
    pub(super) fn keep_only(&mut self, digests: &[Digest], method: TreeMethod) {
        self.entries
            .retain(|(key, _)| digests.contains(&key.digest) && key.method == method);
    }

    /// The binned training rows of a model, from the cache if possible.
    ///
    /// # Errors
    /// Returns how the attempt ends if the rows cannot be read or binned.
    pub(super) fn rows(
        &mut self,
        trial: &Trial<'_>,
        data: &ModelData,
        trainer: &dyn RoundTrainer,
        threads: &mut ThreadControl,
    ) -> Result<BinnedRows, AttemptEnd> {
        let key = BinKey {
            digest: data.digest,
            method: trial.spec.tree_method(),
        };
        if let Some((_, rows)) = self.entries.iter().find(|(cached, _)| *cached == key) {
            return Ok(rows.clone());
        }

        let count = data.rows(EvalSplit::Train);
        let mut read_result = Ok(());
        eprintln!("sorting {count} rows into bins");
        let mut batches = data
            .read(trial, EvalSplit::Train, 0..count)?
            .inspect(|_| threads.use_all_allowed(trial))
            .map_while(|batch| batch.map_err(|end| read_result = Err(end)).ok());
        let rows = trainer.bin_rows(&data.manifest.encodings, &mut batches);
        drop(batches);

        // After an interruption, `rows` is incomplete and must not be cached.
        read_result?;
        let rows = rows.map_err(from_train_error)?;
        self.entries.push((key, rows.clone()));
        Ok(rows)
    }
}
