//! Turns a dataset version into prepared data: training, validation and test rows of fixed width.
//! The bytes are the same on every machine.
//!
//! The rows are read two or three times: to count classes and usable rows, to compute statistics,
//! and to write. The part of a row depends only on the seed, its class and its rank within the
//! class, so nothing has to be stored per row.

mod columns;
mod dates;
mod division;
mod embedded;
mod encode;
mod examples;
mod features;
mod file;
mod fingerprints;
mod fit;
mod groups;
mod images;
mod kept;
mod label;
mod listed;
mod offset;
mod part;
mod ranges;
mod request;
mod rows;
mod selection;
mod split;
mod strata;
#[cfg(test)]
mod tests;
mod text_rows;
mod texts;
mod unseen;
mod value_map;
mod windows;
mod write;

pub use division::{Division, PendingPart, PrepareStep};
pub use embedded::ColumnNetwork;
pub use features::{FeatureJob, feature_piece_keys, prepare_feature_piece, prepare_features};
pub use file::EncodedRows;
pub use fingerprints::{Fingerprints, fingerprints};
pub use request::RequestEncoder;
pub use split::RowPart;
pub use text_rows::{ExampleReader, TextRows};
pub use unseen::ModelColumns;

use std::path::Path;

use bonfire_spec::dataset::{DatasetManifest, Preparation, PreparedManifest};
use bonfire_spec::network::Architecture;
use bonfire_spec::spec::{Separate, SplitBy, TEST, Task};

use crate::blob::{Output, OutputDir};
use crate::block_reader::BlobPath;
use crate::error::DataError;
use crate::import::Progress;
use crate::prepared::Prepared;

/// Prepares the training, validation and test rows of a dataset version.
///
/// - `separate`: the datasets that [`Preparation::separate`] names.
/// - `blob`: called each time a file is opened. Only one file is open at a time.
///
/// Classification is split by class, regression at random, and text for a language model of bytes
/// in file order. With `split.by`, rows with the same group or time stay together. Statistics and
/// encodings come from the training rows only, computed in f64, in row order. The columns are
/// shared among the threads of the current pool.
///
/// # Errors
/// [`DataError::Request`] if the request does not fit the data (label, columns, classes, split),
/// [`DataError::Cell`] for a value with its row and column, [`DataError::Damaged`] for a dataset
/// file, and [`DataError::Cancelled`].
pub fn prepare(
    dataset: &DatasetManifest,
    separate: Separate<&DatasetManifest>,
    preparation: &Preparation,
    blob: BlobPath<'_>,
    out: impl Into<Output>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    prepare_from_features(dataset, separate, preparation, &[], blob, out, progress)
}

/// Like [`prepare`], also for rows that have the features of a pretrained network.
///
/// - `features`: the results of [`prepare_features`] for each of
///   [`Preparation::sources_of_features`].
///
/// # Errors
/// Those of [`prepare`].
pub fn prepare_from_features(
    dataset: &DatasetManifest,
    separate: Separate<&DatasetManifest>,
    preparation: &Preparation,
    features: &[PreparedManifest],
    blob: BlobPath<'_>,
    out: impl Into<Output>,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let sources = preparation.sources_of_features();
    if !sources
        .iter()
        .map(Preparation::key)
        .eq(features.iter().map(|found| found.key))
    {
        return Err(DataError::request("the features belong to other rows"));
    }

    let features = features
        .iter()
        .map(|manifest| Prepared::open(manifest, blob))
        .collect::<Result<Vec<_>, _>>()?;
    if dataset.version != preparation.version {
        let have = dataset.version.short();
        let want = preparation.version.short();
        return Err(DataError::request(format!(
            "the dataset has version {have}, but {want} is to be prepared"
        )));
    }

    if separate.map(|one| one.version) != preparation.separate() {
        return Err(DataError::request(
            "the validation or test rows have another version than the one to be prepared",
        ));
    }

    let mut out = OutputDir::open(out.into())?;
    let job = PrepareRequest {
        dataset,
        preparation,
        blob,
        features: &features,
        first_image: None,
    };

    let architecture = preparation
        .network
        .as_ref()
        .map(|network| &network.architecture);
    let manifest = if let Some(Architecture::Decoder(decoder)) = architecture {
        examples::prepare(&job, decoder, separate, &mut out, progress)?
    } else if preparation.task == Task::LanguageModel {
        windows::prepare(&job, separate, &mut out, progress)?
    } else {
        rows::prepare(&job, separate, &mut out, progress)?
    };
    out.keep()?;
    Ok(manifest)
}

/// What to prepare, and where the files of the dataset are.
#[derive(Clone, Copy)]
struct PrepareRequest<'a> {
    dataset: &'a DatasetManifest,
    preparation: &'a Preparation,
    blob: BlobPath<'a>,
    /// The features of the dataset's rows, followed by as many of each separate dataset. Empty if
    /// the rows need none.
    features: &'a [Prepared],
    /// Set if the images are decoded already. Each row then gets the number of its image, and this
    /// is that of the dataset's first row.
    first_image: Option<u64>,
}

/// A separate dataset, all of whose rows belong to one part.
struct SeparateRows<'a> {
    /// Its setting in a spec.
    key: &'static str,
    part: RowPart,
    job: PrepareRequest<'a>,
}

impl<'a> PrepareRequest<'a> {
    fn separate(&self, datasets: Separate<&'a DatasetManifest>) -> Vec<SeparateRows<'a>> {
        let features_of_each = self.features.len() / (1 + datasets.each().count());
        let mut rows_before = self.dataset.rows;
        let rows_of = |(index, (key, dataset)): (usize, (&'static str, &'a DatasetManifest))| {
            let job = PrepareRequest {
                dataset,
                features: &self.features[index * features_of_each..],
                first_image: self.first_image.map(|first| first + rows_before),
                ..*self
            };
            rows_before += dataset.rows;
            let part = match (key, self.preparation.split.by) {
                (TEST, _) => RowPart::Test,
                (_, SplitBy::None) => RowPart::Train,
                _ => RowPart::Valid,
            };
            SeparateRows { key, part, job }
        };
        (1..).zip(datasets.each()).map(rows_of).collect()
    }
}

impl SeparateRows<'_> {
    /// For `map_err`: says that the number of a row refers to this dataset.
    fn named(&self) -> impl Fn(DataError) -> DataError {
        |error| error.in_file(Path::new(self.key))
    }
}

/// Reports the progress of a job that reads the rows several times.
fn report(
    progress: &mut dyn FnMut(Progress) -> bool,
    done: u64,
    total: u64,
) -> Result<(), DataError> {
    let total = Some(total);
    Progress::Rows { done, total }.report(progress)
}
