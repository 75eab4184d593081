//! Which rows each virtual shard gets in each step. No I/O. A continued trial relies on the same
//! order, so the order must never change.
//!
//! Files are downloaded in *pieces* of neighbouring files. For each epoch, the pieces are shuffled,
//! and cut into one *lane* for each virtual shard. A shard takes its rows only from its lane, so a
//! worker downloads only the lanes of its shards.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use crate::parameters::check_parameters;
use crate::{Error, Result, Trial};

/// Lanes are shuffled in windows. The windows of all lanes together have this size, in order to fit
/// into the caches of the workers.
const WINDOWS_BYTES: u64 = 1 << 30;

/// The batches of a dataset. The batches depend on the seeds, the epoch and the virtual shards, but
/// not on the workers or earlier epochs.
///
/// ```no_run
/// # let trial = bonfire_trial::Trial::current()?;
/// let order = bonfire_trial::Order::new(60_000, 64).shuffle(1);
/// for batch in order.batches(trial, 1, 0)? {
///     // train a step
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Order {
    rows: usize,
    batch_size: usize,
    shuffle: Option<u64>,
    selection: RowSelection,
    pub(crate) pieces: Option<Arc<DownloadPieces>>,
}

/// Which rows an epoch has.
#[derive(Clone, Debug)]
enum RowSelection {
    EachOnce,
    /// With replacement, from a dataset of this length.
    DrawnFrom(usize),
    /// The rows of each batch.
    Listed(Arc<[Vec<usize>]>),
}

/// The ranges of neighbouring rows that a worker downloads together.
#[derive(Debug)]
pub(crate) struct DownloadPieces {
    pub rows: Vec<Range<usize>>,
    /// The mean size of a row.
    pub row_bytes: u64,
}

/// This worker's part of a step.
///
/// ```no_run
/// # let trial = bonfire_trial::Trial::current()?;
/// for batch in bonfire_trial::Order::new(1_000, 64).batches(trial, 1, 0)? {
///     println!("{} % of the epoch", batch.positions.end / 10);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Batch {
    /// How many rows of the epoch all workers together have done before and after this step.
    pub positions: Range<usize>,
    /// In a short last batch, a further worker may have no shard.
    pub shards: Vec<Shard>,
}

/// The rows of one pass over the model.
///
/// ```no_run
/// # let trial = bonfire_trial::Trial::current()?;
/// let batches = bonfire_trial::Order::new(1_000, 64).batches(trial, 1, 0)?;
/// for shard in &batches[0].shards {
///     println!("rows {:?}, dropout with seed {}", shard.rows, shard.seed);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Shard {
    /// The shard's number among the virtual shards of all workers.
    pub index: usize,
    /// Indexes into the dataset; at least one.
    pub rows: Vec<usize>,
    /// For all random numbers of this pass. Then no generator has to be saved.
    pub seed: u64,
}

impl Order {
    /// The rows in their own order. `batch_size` counts the rows of all workers together.
    ///
    /// ```no_run
    /// let order = bonfire_trial::Order::new(60_000, 64);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn new(rows: usize, batch_size: usize) -> Order {
        Order {
            rows,
            batch_size,
            shuffle: None,
            selection: RowSelection::EachOnce,
            pieces: None,
        }
    }

    /// These batches of rows in this order, such as buckets by length. Empty batches are left out.
    ///
    /// ```no_run
    /// let order = bonfire_trial::Order::listed(vec![vec![4, 0, 2], vec![1, 3]]);
    /// ```
    pub fn listed(mut batches: Vec<Vec<usize>>) -> Order {
        batches.retain(|batch| !batch.is_empty());
        let rows = batches.iter().map(Vec::len).sum();
        Order {
            selection: RowSelection::Listed(batches.into()),
            ..Order::new(rows, usize::MAX)
        }
    }

    /// Gives each epoch `count` rows, which are drawn with replacement by the seeds of
    /// [`Order::shuffle`] and of the trial.
    ///
    /// ```no_run
    /// let order = bonfire_trial::Order::sampled(1_000_000, 25_000, 64);
    /// ```
    pub fn sampled(rows: usize, count: usize, batch_size: usize) -> Order {
        let count = if rows == 0 { 0 } else { count };
        Order {
            selection: RowSelection::DrawnFrom(rows),
            ..Order::new(count, batch_size)
        }
    }

    /// The number of rows in an epoch.
    ///
    /// ```
    /// assert_eq!(bonfire_trial::Order::sampled(1_000_000, 25_000, 64).rows(), 25_000);
    /// ```
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Shuffles the rows for each epoch, by this seed and by [`Trial::seed`].
    ///
    /// ```no_run
    /// let order = bonfire_trial::Order::new(60_000, 64).shuffle(1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn shuffle(self, seed: u64) -> Order {
        Order {
            shuffle: Some(seed),
            ..self
        }
    }

    /// The steps of an epoch, each with the virtual shards of this worker. Fails if a batch has
    /// fewer rows than there are shards.
    ///
    /// `rows_done`: 0, or the end of [`Batch::positions`] to continue after that batch.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let rest_of_third_epoch = bonfire_trial::Order::new(60_000, 64).batches(trial, 3, 640)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn batches(&self, trial: &Trial, epoch: usize, rows_done: usize) -> Result<Vec<Batch>> {
        check_parameters()?;
        trial.note_followed("train.virtual_shards");
        let shards = trial.virtual_shards();
        let workers = trial.workers();
        if shards < workers {
            return Err(Error::new(format!(
                "{workers} workers need at least as many virtual shards, but there are {shards}"
            )));
        }
        let own_shards = part(&(0..shards), trial.rank(), workers);
        self.divide(trial.seed(), epoch, rows_done, shards, own_shards)
    }

    /// All steps of an epoch for a worker that works alone, as in a validation. Each batch is a
    /// single shard.
    ///
    /// The sizes of the batches differ by at most one row. A mean over batches, such as burn's
    /// `LossMetric`, would otherwise give the few rows of a short last batch as much weight as a
    /// full batch.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// for batch in bonfire_trial::Order::new(10_000, 256).whole_batches(trial, 1)? {
    ///     let rows = &batch.shards[0].rows;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn whole_batches(&self, trial: &Trial, epoch: usize) -> Result<Vec<Batch>> {
        let mut batches = self.divide(trial.seed(), epoch, 0, 1, 0..1)?;
        if matches!(self.selection, RowSelection::Listed(_)) {
            return Ok(batches);
        }
        let rows: Vec<_> = batches
            .iter()
            .flat_map(|batch| &batch.shards[0].rows)
            .copied()
            .collect();
        let count = batches.len();
        for (index, batch) in batches.iter_mut().enumerate() {
            batch.positions = part(&(0..self.rows), index, count);
            batch.shards[0].rows = rows[batch.positions.clone()].to_vec();
        }
        Ok(batches)
    }

    fn divide(
        &self,
        seed: u64,
        epoch: usize,
        rows_done: usize,
        shards: usize,
        own_shards: Range<usize>,
    ) -> Result<Vec<Batch>> {
        if self.batch_size < shards {
            return Err(Error::new(format!(
                "a batch of {} rows cannot be divided into {shards} virtual shards: raise the batch size, which counts the rows of all workers, or lower train.virtual_shards",
                self.batch_size
            )));
        }
        let key = derive(
            derive(derive(0, seed), self.shuffle.unwrap_or(0)),
            epoch as u64,
        );
        let sequence = self.sequence(derive(key, 0), shards);
        let batch = |positions: Range<usize>| {
            let key = derive(key, positions.end as u64);
            let parts = self.shards_of(positions.clone(), shards).enumerate();
            let parts =
                parts
                    .filter(|(index, _)| own_shards.contains(index))
                    .map(|(index, part)| Shard {
                        index,
                        rows: sequence[part].to_vec(),
                        seed: derive(key, index as u64),
                    });
            Batch {
                positions,
                shards: parts.collect(),
            }
        };
        Ok(self.steps(rows_done).into_iter().map(batch).collect())
    }

    fn steps(&self, rows_done: usize) -> Vec<Range<usize>> {
        if let RowSelection::Listed(batches) = &self.selection {
            let mut end = 0;
            let steps = batches.iter().map(|batch| {
                end += batch.len();
                end - batch.len()..end
            });
            return steps.filter(|step| step.end > rows_done).collect();
        }
        let starts = (rows_done..self.rows).step_by(self.batch_size);
        starts
            .map(|start| start..self.rows.min(start.saturating_add(self.batch_size)))
            .collect()
    }

    /// A short last batch has fewer shards instead of tiny shards, which would spoil the statistics
    /// of batch normalisation.
    fn shards_of(&self, step: Range<usize>, shards: usize) -> impl Iterator<Item = Range<usize>> {
        let usual_rows = match self.selection {
            RowSelection::Listed(_) => 1,
            _ => (self.batch_size.min(self.rows) / shards).max(1),
        };
        let used = step.len().div_ceil(usual_rows).min(shards);
        (0..used).map(move |index| part(&step, index, used))
    }

    /// The row at each position of an epoch.
    fn sequence(&self, key: u64, shards: usize) -> Vec<usize> {
        match &self.selection {
            RowSelection::EachOnce => self.permutation(key, shards),
            RowSelection::DrawnFrom(rows) => {
                let draw = |position| (derive(key, position) % *rows as u64) as usize;
                (0..self.rows as u64).map(draw).collect()
            }
            RowSelection::Listed(batches) => batches.concat(),
        }
    }

    fn permutation(&self, key: u64, shards: usize) -> Vec<usize> {
        let mut sequence: Vec<_> = (0..self.rows).collect();
        match (self.shuffle, &self.pieces) {
            (None, _) => {}
            (Some(_), None) => shuffle(&mut sequence, key),
            (Some(_), Some(pieces)) => self.fill_from_lanes(&mut sequence, pieces, key, shards),
        }
        sequence
    }

    fn fill_from_lanes(
        &self,
        sequence: &mut [usize],
        pieces: &DownloadPieces,
        key: u64,
        shards: usize,
    ) {
        let mut lanes: Vec<Vec<usize>> = vec![Vec::new(); shards];
        for step in self.steps(0) {
            for (positions, part) in lanes.iter_mut().zip(self.shards_of(step, shards)) {
                positions.extend(part);
            }
        }
        let mut shuffled = pieces.rows.clone();
        shuffle(&mut shuffled, derive(key, u64::MAX));
        let mut rows = shuffled.into_iter().flatten();
        let window_rows = (WINDOWS_BYTES / pieces.row_bytes.max(1)) as usize / shards;
        for window in lanes
            .iter_mut()
            .flat_map(|lane| lane.chunks_mut(window_rows.max(1)))
        {
            shuffle(window, derive(key, window[0] as u64));
            for (position, row) in window.iter().zip(&mut rows) {
                sequence[*position] = row;
            }
        }
    }
}

/// One of `count` parts of a range, whose lengths differ by at most one.
fn part(whole: &Range<usize>, index: usize, count: usize) -> Range<usize> {
    let [start, end] = [index, index + 1].map(|edge| whole.start + whole.len() * edge / count);
    start..end
}

/// The shuffle of Fisher and Yates. `rand` may change its results between versions.
fn shuffle<T>(items: &mut [T], key: u64) {
    for last in 1..items.len() {
        items.swap(
            last,
            (derive(key, last as u64) % (last as u64 + 1)) as usize,
        );
    }
}

/// The random number at an index of SplitMix64's stream for a key.
fn derive(key: u64, index: u64) -> u64 {
    let mut bits = key.wrapping_add(index.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for (shift, factor) in [
        (30, 0xbf58_476d_1ce4_e5b9),
        (27, 0x94d0_49bb_1331_11eb),
        (31, 1),
    ] {
        bits = (bits ^ (bits >> shift)).wrapping_mul(factor);
    }
    bits
}
