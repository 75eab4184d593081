//! The storage space that a sweep uses.

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Sweep};
use crate::dataset::BlobRef;

/// Sizes in bytes. A blob that several trials share, such as the checkpoint from which a fork
/// began, counts once. Datasets, metrics and the copies in registered models do not count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SpaceDocument {
    /// Checkpoints and artifacts together.
    pub bytes: u64,
    pub checkpoint_bytes: u64,
    /// Number of trials that have checkpoints.
    pub trials: u32,
}

pub(super) fn of(cluster: &Cluster, sweep: &Sweep) -> SpaceDocument {
    let trials = sweep.trials();
    let checkpoints = trials.iter().flat_map(|trial| &trial.checkpoints);
    let mut blobs: Vec<BlobRef> = checkpoints
        .chain((0..sweep.next).flat_map(|number| sweep.earlier_checkpoints(number)))
        .flat_map(|checkpoint| checkpoint.blobs().copied())
        .collect();
    let checkpoint_bytes = distinct_bytes(&mut blobs);

    let artifacts =
        (0..sweep.next).filter_map(|number| cluster.library().artifacts(sweep.id_of(number)));
    blobs.extend(
        artifacts
            .flat_map(|by_name| by_name.values())
            .map(|artifact| artifact.blob),
    );
    blobs.extend(sweep.all_outputs().flat_map(|set| set.files.blobs()));
    SpaceDocument {
        bytes: distinct_bytes(&mut blobs),
        checkpoint_bytes,
        trials: trials
            .iter()
            .filter(|trial| !trial.checkpoints.is_empty())
            .count() as u32,
    }
}

fn distinct_bytes(blobs: &mut Vec<BlobRef>) -> u64 {
    blobs.sort();
    blobs.dedup();
    blobs
        .iter()
        .map(|blob| blob.bytes)
        .fold(0, u64::saturating_add)
}
