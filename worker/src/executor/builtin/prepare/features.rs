//! Computes features with a pretrained network, on the CPU or on the GPU of the trial.

use bonfire_data::{DataError, FeatureJob, Progress, prepare_feature_piece, prepare_features};
use bonfire_domain::dataset::PreparedManifest;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::DeviceSpec;
use bonfire_engine::pretrained::Frozen;
use bonfire_engine::{BatchInput, TrainError};
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::protocol::frames::{ExecutorMessage, LocalGpu, PrepareOrder};

use crate::executor::builtin::fleet_blobs::FleetBlobs;
use crate::executor::builtin::hold::wait_while_held;
use crate::executor::builtin::model_data::from_data_error;
use crate::executor::builtin::train::from_train_error;
use crate::gpus::check::relative_difference;

/// The maximum relative difference between features computed on a GPU and on the CPU. The limit is
/// far above the rounding error of TF32, the reduced precision in which GPUs multiply matrices.
const DIFFERENCE_MAX: f64 = 0.1;

/// Computes the features, and reports each chunk as soon as it is uploaded. Returns the manifest of
/// all rows, or of the part that the order names.
///
/// # Errors
/// How the attempt that needs the features ends.
pub(super) fn compute(
    order: &PrepareOrder,
    features: FeatureJob<'_>,
    outbox: &Outbox,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, AttemptEnd> {
    let mut network = Network::open(features, order.gpu.as_ref())?;
    let stored: u64 = features.stored.iter().map(|piece| piece.train.rows).sum();
    let device_name = order.gpu.as_ref().map_or("the CPU", |gpu| &gpu.numerics);
    let rows = features.dataset.rows;
    let part = order.part.as_ref().map(|(_, number)| *number);
    match part {
        Some(number) => eprintln!("computes piece {number} of the features on {device_name}"),
        None => eprintln!(
            "computes features on {device_name}; {stored} of {rows} rows are stored already"
        ),
    }

    let mut attempt_end = None;
    let mut compute = |input, rows| {
        network.features(&input, rows).map_err(|error| {
            attempt_end = Some(error);
            DataError::Cancelled
        })
    };

    let mut piece_count = features.stored.len() as u64;
    let mut report_piece = |piece: &PreparedManifest| {
        if let Ok(manifest) = serde_json::to_string(piece) {
            let key = piece.key;
            outbox.send(&ExecutorMessage::PreparedPiece { key, manifest });
        }
        piece_count += 1;
        wait_while_held(piece_count, || false);
    };

    let out = FleetBlobs(order.socket.clone()).output();
    let result = match part {
        Some(number) => prepare_feature_piece(
            features,
            number,
            out,
            &mut compute,
            &mut report_piece,
            progress,
        ),
        None => prepare_features(features, out, &mut compute, &mut report_piece, progress),
    };
    result.map_err(|error| attempt_end.unwrap_or_else(|| from_data_error(error)))
}

struct Network {
    body: Frozen,
    /// A copy of the network on the CPU, kept until the GPU's first results have been checked
    /// against the copy.
    reference: Option<Frozen>,
}

impl Network {
    fn open(job: FeatureJob<'_>, gpu: Option<&LocalGpu>) -> Result<Network, AttemptEnd> {
        let encoding = job.preparation.fixed_encoding();
        let input = encoding.and_then(|encoding| encoding.input());
        let (network, input) = job
            .preparation
            .network
            .as_ref()
            .zip(input)
            .ok_or_else(|| failed(Failure::Unusable, "the network does not fit the data"))?;
        let path = (job.blob)(&network.weights.digest);
        let weights = std::fs::read(&path)
            .map_err(|source| from_data_error(DataError::Read { path, source }))?;

        let open = |device: &DeviceSpec| {
            let body = Frozen::open(
                &network.architecture,
                &input,
                &weights,
                device,
                network.precision(),
            );
            body.map_err(|error| match error {
                TrainError::Saved(error) => failed(Failure::Unusable, error),
                error => from_train_error(error),
            })
        };
        Ok(Network {
            body: open(gpu.map_or(&DeviceSpec::Cpu, |gpu| &gpu.device))?,
            reference: gpu.map(|_| open(&DeviceSpec::Cpu)).transpose()?,
        })
    }

    /// Computes the features of a batch, and checks a GPU's first batch against the CPU. All later
    /// sweeps reuse the stored features, so the results of a faulty GPU must never be stored.
    fn features(&mut self, input: &BatchInput, rows: usize) -> Result<Vec<f32>, AttemptEnd> {
        let features = self.body.features(input, rows).map_err(from_train_error)?;
        let Some(reference) = self.reference.take() else {
            return Ok(features);
        };

        let sample = match input {
            BatchInput::Values(values) => BatchInput::Values(first_and_last(values, rows)),
            BatchInput::Tokens(tokens) => BatchInput::Tokens(first_and_last(tokens, rows)),
        };
        let expected = reference.features(&sample, 2).map_err(from_train_error)?;
        let difference = relative_difference(&first_and_last(&features, rows), &expected, 0.0);
        if difference <= DIFFERENCE_MAX {
            return Ok(features);
        }

        let text = format!(
            "the features that the GPU computes differ from those of the CPU by {:.1} %; run bonfire worker check on this machine, \
             and train without a GPU meanwhile",
            100.0 * difference
        );
        Err(failed(Failure::Unusable, text))
    }
}

/// The first and the last row of `values`, which holds `rows` rows.
fn first_and_last<T: Clone>(values: &[T], rows: usize) -> Vec<T> {
    let width = values.len() / rows.max(1);
    [&values[..width], &values[values.len() - width..]].concat()
}
