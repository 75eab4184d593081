//! Counts the rows that are copies of training rows, and judges whether they are more than new rows
//! would have.

use std::path::Path;

use bonfire_data::Fingerprints;
use bonfire_domain::dataset::{Column, DISTINCT_MAX, DatasetManifest, Preparation};
use bonfire_domain::spec::{Separate, Spec, Task};
use bonfire_domain::validate::feature_columns;

use super::files;
use crate::{Client, Error};

/// At most this many bytes of a dataset with images or texts are downloaded to compare them.
pub const MEDIA_BYTES_MAX: u64 = 1 << 30;
/// The largest share of the rows that may be copies without a note, beyond what is usual for new
/// rows.
const TOLERANCE: f64 = 0.05;
/// Features identify a row if it is less probable that any other row has the same ones by chance.
const COINCIDENCE_MAX: f64 = 0.01;

/// What it means if two rows are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Equality {
    /// An image or a text: each repetition is a copy.
    Copy,
    /// The features have so many values that rows are rarely equal by chance.
    Rare,
    /// New rows may equal training rows as often as these equal each other.
    Common,
}

impl Equality {
    /// - `spec`: with the settings that depend on the data.
    pub fn of(spec: &Spec, dataset: &DatasetManifest) -> Equality {
        let Some(data) = spec
            .data
            .as_ref()
            .filter(|_| spec.task != Some(Task::LanguageModel))
        else {
            return Equality::Common;
        };
        if data.image.is_some() || data.text.is_some() {
            return Equality::Copy;
        }
        let rows = dataset.rows.max(1) as f64;
        // Two rows agree in a column at most as often as its most common value occurs.
        let agreement = |column: &Column| {
            let mean = rows / column.distinct.unwrap_or(DISTINCT_MAX).max(1) as f64;
            let most = column.top.first().map_or(mean, |(_, count)| *count as f64);
            most.max(column.nulls as f64) / rows
        };
        let features = feature_columns(data, &dataset.columns).into_iter();
        if rows * features.map(agreement).product::<f64>() < COINCIDENCE_MAX {
            Equality::Rare
        } else {
            Equality::Common
        }
    }
}

#[derive(Clone, Default)]
pub struct Copies {
    /// Fingerprints of the training rows, sorted.
    training: Vec<u64>,
    /// The share of new rows that equal a training row by chance.
    usual: f64,
    rows: u64,
    known: u64,
}

impl Copies {
    pub fn new(mut training: Vec<u64>, equality: Equality) -> Copies {
        training.sort_unstable();
        let groups = training.chunk_by(|a, b| a == b).map(<[u64]>::len);
        let repeated: usize = groups.filter(|rows| *rows > 1).sum();
        // One more than were seen, since n different rows only show that the share is below about 1
        // / n.
        let share = |rows: usize| (rows + 1) as f64 / (training.len() + 1) as f64;
        let usual = match equality {
            Equality::Copy => 0.0,
            Equality::Rare => share(0),
            Equality::Common => share(repeated),
        };
        Copies {
            training,
            usual,
            ..Copies::default()
        }
    }

    pub fn add(&mut self, fingerprints: impl IntoIterator<Item = u64>) {
        for row in fingerprints {
            self.rows += 1;
            self.known += u64::from(self.is_known(row));
        }
    }

    /// Whether a training row has this fingerprint.
    pub fn is_known(&self, row: u64) -> bool {
        self.training.binary_search(&row).is_ok()
    }

    /// The number of copies and of all added rows, unless chance explains them.
    pub fn found(&self) -> Option<(u64, u64)> {
        let rows = self.rows as f64;
        let usual = self.usual;
        let chance = 3.0 * (usual * (1.0 - usual) / rows).sqrt();
        let is_more = self.known as f64 / rows > usual + chance + TOLERANCE.min(usual);
        is_more.then_some((self.known, self.rows))
    }
}

/// Downloads the files of the versions into `folder`, and hashes the rows of each part of a spec.
///
/// # Errors
/// The files cannot be read, or do not fit the spec.
pub async fn fingerprints(
    client: &Client,
    spec: &Spec,
    dataset: &DatasetManifest,
    separate: Separate<&DatasetManifest>,
    folder: &Path,
) -> Result<Fingerprints, Error> {
    let Some(mut preparation) = Preparation::of(spec, dataset.version) else {
        return Ok(Fingerprints::default());
    };
    for version in std::iter::once(dataset).chain(separate.each().map(|(_, one)| one)) {
        files::fetch(client, version, folder).await?;
    }
    // The layout of a warm start's source decides about the split. Before the submission, the fleet
    // does not have it yet, and it names no rows.
    if let Some(layout) = preparation.source {
        let to = files::path(folder, &layout.digest);
        if files::fetch_file(client, layout.digest, &to).await.is_err() {
            preparation.source = None;
        }
    }
    let blob = |digest: &_| files::path(folder, digest);
    Ok(bonfire_data::fingerprints(
        dataset,
        separate,
        &preparation,
        &blob,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result for these rows, after training on the rows 0 to 799. Rows repeat after `period`.
    fn found(rows: std::ops::Range<u64>, period: u64, equality: Equality) -> Option<(u64, u64)> {
        let mut copies = Copies::new((0..800).map(|row| row % period).collect(), equality);
        copies.add(rows.map(|row| row % period));
        copies.found()
    }

    #[test]
    fn training_rows_are_counted_unless_new_rows_look_the_same() {
        assert_eq!(found(700..1_100, 9_999, Equality::Common), Some((100, 400)));
        assert_eq!(found(1_000..1_100, 9_999, Equality::Common), None);
        assert_eq!(found(1_000..1_100, 6, Equality::Common), None);
        assert_eq!(found(1_000..1_100, 400, Equality::Rare), Some((100, 100)));
        assert_eq!(found(799..1_799, 9_999, Equality::Rare), None);
        assert_eq!(found(799..1_799, 9_999, Equality::Copy), Some((1, 1_000)));
        assert_eq!(found(0..0, 9_999, Equality::Copy), None);
    }
}
