//! What the log records of a checkpoint: when in training it was written, and which blobs hold it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::training_count::TrainingCount;
use crate::dataset::BlobRef;
use crate::id::{Attempt, Digest, WallMs};

/// A published checkpoint of a trial. Its id is (trial, step): written `name/17@1200`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Optimiser steps applied.
    pub step: u64,
    /// Completed epochs, the unit in which schedulers count.
    pub epoch: u64,
    pub attempt: Attempt,
    /// The blob with the [`CheckpointManifest`]; `None` for a trial without state (`noop`).
    pub manifest: Option<BlobRef>,
    /// All blobs that the manifest names. These blobs are kept as long as the checkpoint is kept.
    pub chunks: Vec<BlobRef>,
    /// The objective, if the trial was evaluated at this step.
    pub value: Option<f64>,
    pub written: WallMs,
}

impl Checkpoint {
    /// All blobs of the checkpoint, the manifest last.
    pub fn blobs(&self) -> impl Iterator<Item = &BlobRef> {
        self.chunks.iter().chain(&self.manifest)
    }
}

/// Describes the parts of a checkpoint. The manifest is written last, as JSON in a blob of its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckpointManifest {
    pub format: u16,
    pub step: u64,
    pub epoch: u64,
    /// Best objective of the trial so far.
    pub best: Option<f64>,
    /// Digest of the spec with the trial's own parameters.
    pub spec: Digest,
    /// Digest of the prepared data's manifest.
    pub prepared: Option<Digest>,
    /// Numerics class of the worker. Results are bit-identical only within one class.
    pub numerics: String,
    /// False if an earlier attempt ran in another numerics class.
    pub exact: bool,
    /// The number of threads of the executor that wrote the checkpoint; `None` in old manifests.
    #[serde(default)]
    pub threads: Option<u32>,
    /// The training behind the weights of a program. `None` for a built-in model, and in old
    /// manifests. Never skipped, because executors get the manifest in postcard, by position.
    #[serde(default)]
    pub trained: Option<TrainingCount>,
    /// Metrics of the evaluation at this step.
    pub metrics: Vec<(String, f64)>,
    pub parts: Vec<CheckpointPart>,
}

/// A file that bonfire adds to a checkpoint that matches `checkpoint.files`. The file records the
/// path at which the program wrote the checkpoint.
pub const ORIGIN_FILE: &str = ".bonfire-checkpoint.json";

/// The part with the weights of a built-in model, in safetensors format.
pub const WEIGHTS_PART: &str = "weights";
/// The part with what a program has saved, as a tar archive.
pub const FILES_PART: &str = "files";

/// The format number written into new manifests.
pub const CHECKPOINT_FORMAT: u16 = 1;
/// Maximum size of a manifest in bytes, enough for as many chunks as a checkpoint may have.
pub const MANIFEST_BYTES_MAX: u64 = 16 << 20;

impl CheckpointManifest {
    /// Parses a manifest.
    ///
    /// # Errors
    /// The JSON is invalid, the format is that of another version, or the chunks of a part do not
    /// add up to its size.
    pub fn parse(json: &[u8]) -> Result<CheckpointManifest, String> {
        let manifest: CheckpointManifest =
            serde_json::from_slice(json).map_err(|e| e.to_string())?;
        if manifest.format != CHECKPOINT_FORMAT {
            return Err(format!(
                "it has format {}, this program reads {CHECKPOINT_FORMAT}",
                manifest.format
            ));
        }

        for part in &manifest.parts {
            let add = |sum: u64, chunk: &BlobRef| sum.checked_add(chunk.bytes);
            if part.chunks.iter().try_fold(0, add) != Some(part.bytes) {
                return Err(format!(
                    "part {} has {} bytes, but its chunks do not add up to that",
                    part.name, part.bytes
                ));
            }
        }
        Ok(manifest)
    }

    pub fn part(&self, name: &str) -> Option<&CheckpointPart> {
        self.parts.iter().find(|part| part.name == name)
    }

    /// The metrics, without the sums that are only needed to resume within an epoch.
    pub fn evaluation(&self) -> impl Iterator<Item = &(String, f64)> {
        let metrics = self.metrics.iter();
        metrics.filter(|(key, _)| !key.starts_with("epoch_"))
    }

    /// All chunks, without duplicates.
    pub fn chunks(&self) -> BTreeSet<BlobRef> {
        self.parts
            .iter()
            .flat_map(|part| part.chunks.iter().copied())
            .collect()
    }
}

/// A named part of a checkpoint. The parts `weights` and `optimizer` are safetensors, keyed by
/// parameter path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointPart {
    pub name: String,
    pub bytes: u64,
    /// The part is the concatenation of these chunks.
    pub chunks: Vec<BlobRef>,
}

/// Size of the first chunks of a part, and of all chunks that earlier versions wrote, in bytes.
pub const CHUNK_BYTES: usize = 4 << 20;
/// Size of the largest chunks, in bytes.
pub const CHUNK_BYTES_MAX: u64 = 256 << 20;

/// The size in bytes of the chunk that begins at this offset of a part. The last chunk of a part
/// may be shorter.
///
/// Each chunk takes about 70 bytes of the replicated state, so chunks grow with their part: a
/// chunk's size is up to a quarter of its offset. The size depends on nothing else, so data that
/// stays at the same offset has the same chunks in each checkpoint, and is stored once.
pub fn chunk_bytes(offset: u64) -> u64 {
    let bytes = (offset / 4).clamp(CHUNK_BYTES as u64, CHUNK_BYTES_MAX);
    1 << bytes.ilog2()
}

/// Decides which checkpoints of a trial to delete, and returns their steps in ascending order.
///
/// Keeps the latest `keep_last` checkpoints, the best `keep_best`, and the checkpoints whose steps
/// are in `pinned`. Checkpoints without a value do not count as best. Of two checkpoints with equal
/// values, the earlier is better.
///
/// - `checkpoints`: the step and objective value of each checkpoint, oldest first.
/// - `better`: orders objective values with the best first.
pub(crate) fn decide_retention(
    checkpoints: &[(u64, Option<f64>)],
    keep_last: u32,
    keep_best: u32,
    pinned: &[u64],
    better: impl Fn(f64, f64) -> std::cmp::Ordering,
) -> Vec<u64> {
    let mut keep: Vec<u64> = checkpoints
        .iter()
        .rev()
        .take(keep_last as usize)
        .map(|(step, _)| *step)
        .collect();

    let mut ranked: Vec<(f64, u64)> = checkpoints
        .iter()
        .filter_map(|(step, value)| Some(((*value)?, *step)))
        .collect();
    ranked.sort_by(|(a, step_a), (b, step_b)| better(*a, *b).then(step_a.cmp(step_b)));
    keep.extend(
        ranked
            .iter()
            .take(keep_best as usize)
            .map(|(_, step)| *step),
    );
    keep.extend_from_slice(pinned);

    checkpoints
        .iter()
        .map(|(step, _)| *step)
        .filter(|step| !keep.contains(step))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(values: &[Option<f64>], last: u32, best: u32, pinned: &[u64], deleted: &[u64]) {
        let all: Vec<(u64, Option<f64>)> = (1..).zip(values.iter().copied()).collect();
        let found = decide_retention(&all, last, best, pinned, |a, b| b.total_cmp(&a));
        assert_eq!(found, deleted, "{values:?} last={last} best={best}");
    }

    #[test]
    fn chunks_grow_so_that_large_checkpoints_have_few() {
        let count = |bytes: u64| {
            let offsets = std::iter::successors(Some(0), |at| Some(at + chunk_bytes(*at)));
            offsets.take_while(|offset| *offset < bytes).count()
        };
        assert_eq!(count(32 << 20), 8);
        assert_eq!(count(1 << 30), 28);
        assert_eq!(count(2 << 40), 8_216);
        // 1,024 workers, each with its share of 2 TiB. Released coordinators accept 65,536 chunks.
        assert_eq!(1_024 * count(2 << 30), 32_768);
    }

    #[test]
    fn a_manifest_with_a_wrong_format_or_size_is_an_error() {
        let chunk = BlobRef {
            digest: Digest([1; 32]),
            bytes: 5,
        };
        let manifest = |bytes, format| CheckpointManifest {
            format,
            step: 10,
            epoch: 1,
            best: Some(0.5),
            spec: Digest([1; 32]),
            prepared: None,
            numerics: "x".into(),
            exact: true,
            threads: None,
            trained: None,
            metrics: vec![("valid.loss".into(), 0.5)],
            parts: vec![CheckpointPart {
                name: "weights".into(),
                bytes,
                chunks: vec![chunk, chunk],
            }],
        };

        let parse = |manifest: &CheckpointManifest| {
            CheckpointManifest::parse(&serde_json::to_vec(manifest).unwrap_or_default())
        };
        let valid = manifest(10, CHECKPOINT_FORMAT);
        assert_eq!(valid.chunks(), BTreeSet::from([chunk]));
        assert_eq!(parse(&valid), Ok(valid));
        let check_error = |manifest, word: &str| {
            let error = parse(&manifest).unwrap_err();
            assert!(error.contains(word), "{error}");
        };
        check_error(manifest(9, CHECKPOINT_FORMAT), "add up");
        check_error(manifest(10, 9), "format 9");
        assert!(CheckpointManifest::parse(b"{").is_err());
    }

    #[test]
    fn retention_keeps_the_last_the_best_and_pinned_checkpoints() {
        check(&[Some(0.1), Some(0.9), Some(0.5)], 1, 1, &[], &[1]);
        check(&[Some(0.9), Some(0.9), Some(0.9)], 0, 1, &[], &[2, 3]);
        check(&[None, None, None], 1, 1, &[], &[1, 2]);
        check(&[Some(0.9), None, None], 1, 0, &[1], &[2]);
        check(&[], 1, 1, &[], &[]);
    }
}
