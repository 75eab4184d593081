//! Maps an error of the trainer to the kind of failure with which the attempt ends.

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_engine::{DeviceError, TrainError};

/// How an attempt ends after an error of the trainer.
pub(in crate::executor) fn from_train_error(error: TrainError) -> AttemptEnd {
    let failure = match &error {
        // An I/O failure is retried. The GPU may be back later, or another worker may have one.
        TrainError::Device(DeviceError::Closed { .. }) => Failure::Io,
        TrainError::Device(DeviceError::OutOfMemory { .. }) => Failure::OutOfGpuMemory,
        TrainError::Unsupported { .. } | TrainError::Device(_) => Failure::Unusable,
        TrainError::NonFinite { step, .. } => Failure::NonFinite { step: *step },
        // Bugs in bonfire end an attempt like a panic.
        TrainError::Batch { .. }
        | TrainError::EmptyStep { .. }
        | TrainError::Reduce(_)
        | TrainError::Saved(_)
        | TrainError::Backend(_) => Failure::Panicked,
    };

    let detail = match &error {
        // The text of `failure` already says that the value is not finite.
        TrainError::NonFinite { what, .. } if what.ends_with("in f16") => format!(
            "the {what}, which holds numbers up to 65,504; set train.precision to bf16 or f32, or lower the learning rate"
        ),
        TrainError::NonFinite { what, .. } => {
            format!("the {what}; a lower learning rate or optimizer.clip_norm may help")
        }
        TrainError::Device(DeviceError::OutOfMemory { sizes }) => format!(
            "{sizes}; lower data.batch or the size of the model, or raise train.virtual_shards to compute each batch in parts"
        ),
        _ => error.to_string(),
    };

    failed(failure, detail)
}
