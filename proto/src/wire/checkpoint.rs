//! Converts checkpoints.

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::{Attempt, WallMs};

use super::{CHUNKS_MAX, WireError, check_max};
use crate::pb;

impl From<Checkpoint> for pb::Checkpoint {
    fn from(checkpoint: Checkpoint) -> pb::Checkpoint {
        pb::Checkpoint {
            step: checkpoint.step,
            epoch: checkpoint.epoch,
            attempt: checkpoint.attempt.0,
            manifest: checkpoint.manifest.map(Into::into),
            chunks: checkpoint.chunks.into_iter().map(Into::into).collect(),
            value: checkpoint.value,
            written_ms: checkpoint.written.0,
        }
    }
}

impl TryFrom<pb::Checkpoint> for Checkpoint {
    type Error = WireError;
    fn try_from(checkpoint: pb::Checkpoint) -> Result<Checkpoint, WireError> {
        check_max("checkpoint.chunks", checkpoint.chunks.len(), CHUNKS_MAX)?;
        Ok(Checkpoint {
            step: checkpoint.step,
            epoch: checkpoint.epoch,
            attempt: Attempt(checkpoint.attempt),
            manifest: checkpoint.manifest.map(BlobRef::try_from).transpose()?,
            chunks: checkpoint
                .chunks
                .into_iter()
                .map(BlobRef::try_from)
                .collect::<Result<_, _>>()?,
            value: checkpoint.value,
            written: WallMs(checkpoint.written_ms),
        })
    }
}
