//! Checks that a restarted process, and each further worker, reads the rows that the first worker
//! has read.

use bonfire_trial::Result;
use burn::tensor::Device;
use serde::{Deserialize, Serialize};

use super::Stage;
use crate::fingerprint::{CPU_TOLERANCE, Fingerprint, GPU_TOLERANCE};
use crate::loader::{LoaderHandle, RowRecord, ShardRows};

/// With a warning of this topic, the coordinator marks the trial as not exact.
pub const ROWS_DIFFER: &str = "rows-differ";

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RowRecords {
    pub train: RowRecord,
    pub valid: RowRecord,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum RowVerdict {
    /// Nothing was recorded, or this worker has not read the rows.
    Unknown,
    /// The items show nothing that tells rows apart.
    Opaque,
    Same,
    /// A row changes with each reading, as with a sampler or an augmentation.
    Random,
    /// The dataset has other rows, as with a split without a seed.
    Replaced,
}

/// The fingerprints of one row.
struct RowReadings {
    recorded: Fingerprint,
    /// Two readings with the recorded seed. A seeded sampler that begins anew may give the recorded
    /// row once.
    again: [Fingerprint; 2],
    /// Shows an augmentation that draws from burn's generator.
    with_other_seed: Fingerprint,
}

impl Stage {
    pub(super) fn row_records(&self) -> RowRecords {
        let [train, valid] = [&self.train, &self.valid].map(|loader| {
            loader
                .as_ref()
                .map(|loader| loader.record())
                .unwrap_or_default()
        });
        RowRecords { train, valid }
    }

    pub(super) fn compare_with_checkpoint(&mut self, records: &RowRecords) -> Result<()> {
        if let Some(loader) = &self.train
            && let Some((epoch, hash)) = self.state.own_batches
            && [
                loader.hash_of_batches(epoch)?,
                loader.hash_of_batches(epoch)?,
            ] != [hash; 2]
        {
            let text = "the function in DataLoaderBuilder::batches has made other batches than before the restart, so the trial is not exact: let the function depend only on its arguments";
            self.trial.warn(ROWS_DIFFER, text)?;
        }
        self.compare(records, true, "after a restart")
    }

    /// Must come after the last step of this process, because reading may advance a generator of
    /// the dataset.
    pub fn compare_workers(&mut self) -> Result<()> {
        if self.trial.workers() == 1 {
            return Ok(());
        }
        let records = self.broadcast(&self.row_records())?;
        self.compare(&records, self.trial.rank() > 0, "between the workers")
    }

    fn compare(&mut self, records: &RowRecords, reads: bool, occasion: &str) -> Result<()> {
        let verdict = |loader: Option<&LoaderHandle>, record| match loader {
            // All workers have the same files, and must not download the share of the first worker.
            Some(loader) if reads && (self.trial.rank() == 0 || !loader.has_files) => {
                check(loader, record)
            }
            _ => Ok(RowVerdict::Unknown),
        };
        let train = verdict(self.train.as_deref(), &records.train)?;
        let valid = verdict(self.valid.as_deref(), &records.valid)?;
        let [differs, leaks, is_opaque] = self.group.any([
            matches!(train, RowVerdict::Random | RowVerdict::Replaced),
            valid == RowVerdict::Replaced
                || (train == RowVerdict::Replaced && valid != RowVerdict::Same),
            train == RowVerdict::Opaque,
        ])?;

        if differs {
            let text = format!(
                "the training rows differ {occasion}, so the weights are not those of an undisturbed run: give the dataset a fixed seed, replace SamplerDataset with DataLoaderBuilder::sample, and augment with Tensor::random"
            );
            self.trial.warn(ROWS_DIFFER, &text)?;
        }

        if leaks {
            let text = format!(
                "the dataset has other rows {occasion}. If the program draws its split anew at each start, validation rows leak into the training, and the values are too good: split with a fixed seed, and submit a new sweep"
            );
            self.trial.warn("validation-leak", &text)?;
        }

        if is_opaque {
            let text = format!(
                "bonfire cannot check that the rows are the same {occasion}, because the items have no Debug, or show only tensors: derive Debug, and give an item its label or its id as a plain field"
            );
            self.trial.warn("unchecked-rows", &text)?;
        }

        Ok(())
    }
}

pub fn tolerance_on(device: &Device) -> f64 {
    if crate::gradients::is_cpu(device) {
        CPU_TOLERANCE
    } else {
        GPU_TOLERANCE
    }
}

fn check(loader: &LoaderHandle, record: &RowRecord) -> Result<RowVerdict> {
    if record.shards.is_empty() {
        return Ok(RowVerdict::Unknown);
    }
    if record.dataset_rows != loader.dataset_rows {
        return Ok(RowVerdict::Replaced);
    }

    let mut rows = Vec::new();
    for (shard, recorded) in &record.shards {
        let again = loader
            .read_again(shard)?
            .into_iter()
            .zip(loader.read_again(shard)?);
        let reseeded = loader.read_again(&ShardRows {
            rows: shard.rows.clone(),
            seed: !shard.seed,
        })?;
        for ((recorded, again), with_other_seed) in
            recorded.iter().copied().zip(again).zip(reseeded)
        {
            rows.push(RowReadings {
                recorded,
                again: again.into(),
                with_other_seed,
            });
        }
    }

    let verdict = judge(&rows, tolerance_on(&loader.device));
    // Otherwise the loader records anew, so that a fork which has changed its rows on purpose gets
    // its warning only once.
    if verdict == RowVerdict::Same {
        loader.continue_record(record);
    }

    Ok(verdict)
}

fn judge(rows: &[RowReadings], tolerance: f64) -> RowVerdict {
    let is_same = |row: &RowReadings| {
        row.again
            .iter()
            .all(|again| row.recorded.is_close(again, tolerance))
    };
    if rows.iter().all(is_same) {
        let is_opaque = rows.len() > 1 && rows.iter().all(|row| row.recorded == rows[0].recorded);
        return if is_opaque {
            RowVerdict::Opaque
        } else {
            RowVerdict::Same
        };
    }
    // The labels alone show a new split beneath an augmentation of floats.
    if are_replaced(rows, Fingerprint::has_same_words)
        || are_replaced(rows, |one, other| one.is_close(other, GPU_TOLERANCE))
    {
        RowVerdict::Replaced
    } else {
        RowVerdict::Random
    }
}

/// By chance, an augmented row may also be the same in all new readings. But more rows are then
/// unsteady.
fn are_replaced(rows: &[RowReadings], is_same: fn(&Fingerprint, &Fingerprint) -> bool) -> bool {
    let mut unsteady = 0;
    let mut replaced = 0;
    for row in rows {
        if !row
            .again
            .iter()
            .all(|again| is_same(again, &row.with_other_seed))
        {
            unsteady += 1;
        } else if !is_same(&row.recorded, &row.with_other_seed) {
            replaced += 1;
        }
    }
    replaced > 3 * unsteady && 8 * replaced >= rows.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fingerprint::mix;

    /// An item is one of two labels and a float. `percent` of the readings are augmented.
    fn verdict(seed: u64, percent: u64, has_new_split: bool) -> RowVerdict {
        let read = |row: u64, reading: u64| {
            let item = mix(mix(seed, row), u64::from(has_new_split && reading > 0));
            let is_flipped = mix(item, reading) % 100 < percent;
            let value = (1 + item % 999) as f64;
            Fingerprint::of_item(&(item % 2, if is_flipped { -value } else { value }))
        };
        let rows = (0..64).map(|row| RowReadings {
            recorded: read(row, 0),
            again: [read(row, 1), read(row, 2)],
            with_other_seed: read(row, 3),
        });
        judge(&rows.collect::<Vec<_>>(), CPU_TOLERANCE)
    }

    #[test]
    fn an_augmentation_is_no_new_split_and_hides_none() {
        for seed in 0..100 {
            assert_eq!(verdict(seed, 0, false), RowVerdict::Same);
            for percent in [5, 20, 50, 90] {
                assert_eq!(verdict(seed, percent, false), RowVerdict::Random, "{seed}");
                assert_eq!(verdict(seed, percent, true), RowVerdict::Replaced, "{seed}");
            }
        }
    }
}
