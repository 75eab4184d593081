//! Prepares a dataset version in an executor, and uploads the results.

mod features;

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_data::{DataError, Division, FeatureJob, PendingPart, Progress, prepare_from_features};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{BlobRef, DatasetManifest, Preparation, PreparedManifest};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Separate;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::protocol::ends::{damaged_dataset, io_failure};
use bonfire_runtime::protocol::frames::{BlobSocket, ExecutorMessage, PrepareOrder};
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::fleet_blobs::FleetBlobs;
use super::model_data::{by_digest, from_data_error, path_of};

/// Time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Prepares the data, and returns its manifest as JSON. If the preparation is divided into parts
/// and the order names one, returns that part's result instead.
///
/// # Errors
/// How the attempt that needs the data ends.
pub fn run(order: &PrepareOrder, outbox: &Outbox) -> Result<String, AttemptEnd> {
    let features = order.features.iter().map(|text| serde_json::from_str(text));
    let documents = PrepareDocuments {
        preparation: serde_json::from_str(&order.preparation).map_err(json_error)?,
        dataset: serde_json::from_str(&order.dataset).map_err(json_error)?,
        separate: order
            .separate
            .as_ref()
            .try_map(|json| serde_json::from_str(json))
            .map_err(json_error)?,
        features: features.collect::<Result<_, _>>().map_err(json_error)?,
    };

    let mut last_report = Instant::now();
    let mut progress = |progress: Progress| {
        if let Progress::Rows {
            done: rows,
            total: Some(total),
        } = progress
            && last_report.elapsed() >= PROGRESS_INTERVAL
        {
            last_report = Instant::now();
            outbox.send(&ExecutorMessage::Preparing { rows, total });
        }
        true
    };

    let pool = rayon::ThreadPoolBuilder::new()
        .num_threads(order.threads)
        .build()
        .map_err(io_failure("cannot start a thread"))?;
    pool.install(|| documents.run(order, outbox, &mut progress))
}

fn json_error(error: serde_json::Error) -> AttemptEnd {
    failed(Failure::Io, error)
}

/// An input file that was downloaded into memory.
struct DownloadedFile {
    digest: Digest,
    memory: File,
}

impl DownloadedFile {
    fn download(socket: &BlobSocket, blob: BlobRef) -> io::Result<DownloadedFile> {
        let mut memory = File::from(memfd_create("rows", MFdFlags::MFD_CLOEXEC)?);
        socket.download(blob, None, &mut memory)?;
        Ok(DownloadedFile {
            digest: blob.digest,
            memory,
        })
    }

    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.memory.as_raw_fd()).into()
    }
}

/// The JSON documents of a [`PrepareOrder`].
struct PrepareDocuments {
    preparation: Preparation,
    dataset: DatasetManifest,
    separate: Separate<DatasetManifest>,
    features: Vec<PreparedManifest>,
}

impl PrepareDocuments {
    /// Runs the preparation. Input files that are not on this machine are downloaded into memory
    /// one at a time.
    fn run(
        &self,
        order: &PrepareOrder,
        outbox: &Outbox,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<String, AttemptEnd> {
        let dataset = &self.dataset;
        let separate = self.separate.as_ref();
        let preparation = &self.preparation;
        let features = &self.features[..];

        let part = order.part.as_ref().map(|(results, number)| PendingPart {
            results,
            number: *number,
        });
        let divided_part = Division::of(dataset, separate, preparation).zip(part);
        let inputs = match &divided_part {
            Some((division, part)) => division.inputs(*part).map_err(from_data_error)?,
            None => separate
                .each()
                .map(|(_, one)| one)
                .chain([dataset])
                .flat_map(|version| version.files.clone())
                .collect(),
        };

        let local = by_digest(&order.files);
        let downloaded: RefCell<io::Result<Option<DownloadedFile>>> = RefCell::new(Ok(None));
        let path = |digest: &Digest| {
            let file = match inputs.iter().find(|file| file.blob.digest == *digest) {
                Some(file) if !local.contains_key(digest) => file,
                _ => return path_of(&local, digest),
            };

            let mut downloaded = downloaded.borrow_mut();
            if !matches!(&*downloaded, Ok(Some(current)) if current.digest == *digest) {
                *downloaded = Ok(None); // frees the memory of the previous file
                *downloaded = DownloadedFile::download(&order.socket, file.blob).map(Some);
            }
            match &*downloaded {
                Ok(Some(current)) => current.path(),
                _ => PathBuf::new(), // cannot be opened, which ends the preparation
            }
        };

        let to_json =
            |manifest: PreparedManifest| serde_json::to_string(&manifest).map_err(json_error);
        let blobs = FleetBlobs(order.socket.clone());
        let out = blobs.output();

        let prepared = if preparation.computes_features() {
            let job = FeatureJob {
                dataset,
                preparation,
                blob: &path,
                stored: features,
            };
            features::compute(order, job, outbox, progress).and_then(to_json)
        } else if let Some((division, part)) = &divided_part {
            let result = division.run(*part, &path, &blobs, out, progress);
            result.map_err(|error| match error {
                DataError::Download(e) if e.kind() == io::ErrorKind::NotFound => damaged_dataset(e),
                error => from_data_error(error),
            })
        } else {
            prepare_from_features(
                dataset,
                separate,
                preparation,
                features,
                &path,
                out,
                progress,
            )
            .map_err(from_data_error)
            .and_then(to_json)
        };

        match downloaded.into_inner() {
            Ok(_) => prepared,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(damaged_dataset(error)),
            Err(error) => Err(from_data_error(DataError::Download(error))),
        }
    }
}
