//! What a worker and the coordinator tell each other about outputs: the files that an attempt of a
//! program has written.
//!
//! A worker asks for the [`OutputPolicy`], uploads what the policy allows, and sends a
//! [`Delivery`]. These requests are HTTP calls and not events, for two reasons (decision 0044). A
//! worker must know the answer before it deletes a file. And a worker may make the requests long
//! after the attempt.

mod links;
mod manifest;

use serde::{Deserialize, Serialize};

pub use self::links::{Links, follow_links, link_target};
pub use self::manifest::{FileDetails, FileKind, FileManifest, ManifestFile, Omission, Span};
use crate::dataset::BlobRef;
use crate::id::AttemptId;

/// The maximum number of files that the fleet stores for one attempt.
pub const FILES_MAX: usize = 100_000;
/// The maximum total size of an attempt's files if the spec's `keep` names them.
pub const NAMED_BYTES_MAX: u64 = 2 << 40;

/// The folder among a trial's artifacts with the checkpoints that did not reach the fleet.
pub const UNSTORED: &str = "unstored-checkpoints";
/// The topic of the warning that a program in place has outputs which its worker could not copy.
pub const UNCOPIED_OUTPUTS: &str = "keep";

/// The extensions of files with model weights.
#[rustfmt::skip]
pub const WEIGHTS: &[&str] = &[
    "pt", "pth", "ckpt", "safetensors", "bin", "distcp", "onnx", "gguf", "h5", "keras", "pb", "msgpack", "mpk", "bpk", "pkl", "joblib",
    "ubj", "cbm", "model", "weights",
];

/// Whether `path` is `folder`, or is below that folder.
pub fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The attempt, or the member of an attempt, that has written the outputs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Writer {
    pub id: AttemptId,
    /// The name of the trial, needed because another fleet uses the same ids. `None` for unsent
    /// results that version 0.3.0 has left behind.
    pub trial: Option<String>,
    /// Whether the program has run to its end, or to the end of a rung.
    pub has_finished: bool,
}

/// `POST /v1/outputs/terms`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Inquiry {
    pub writer: Writer,
    /// The bytes that the worker is about to upload. The coordinator reserves disk space for these
    /// bytes until the delivery.
    pub bytes: u64,
}

/// The response to an [`Inquiry`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OutputPolicy {
    pub standing: WriterStatus,
    /// The operator's limit for an attempt whose spec has no `keep`.
    pub bytes_max: u64,
    /// The number of bytes that fit on the coordinator's disk.
    pub room_bytes: u64,
    pub blob_bytes_max: u64,
    /// The time after which a worker deletes outputs that the fleet has not stored. `None`: never.
    pub keep_seconds: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WriterStatus {
    /// The attempt belongs to another fleet, or to the time before a restore.
    Unknown,
    SweepDeleted,
    Known(AttemptFacts),
}

/// What the replicated state says about an attempt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AttemptFacts {
    /// Whether a member may still report a checkpoint.
    pub is_running: bool,
    /// Whether the attempt has failed or was lost. The fleet may then lack some of its checkpoints.
    pub is_broken: bool,
    pub is_cancelled: bool,
    /// Whether another trial can beat this trial at all.
    pub competes: bool,
    /// Whether a better trial has already stored its own large files.
    pub is_beaten: bool,
    /// The steps of the attempt's checkpoints that the fleet has now.
    pub stored_steps: Vec<u64>,
    /// The last step of any checkpoint that the fleet is known to have had.
    pub newest_step: Option<u64>,
    /// The step of the trial's best checkpoint.
    pub best_step: Option<u64>,
    /// Whether this attempt is the trial's whole training: none came before, and none will follow.
    pub is_only_attempt: bool,
    /// What earlier deliveries of this attempt have stored.
    pub stored_files: usize,
    pub stored_bytes: u64,
    /// How many more files of the trial the replicated state may list one by one. Further files
    /// must be packed into a [`FileManifest`].
    pub entries_left: usize,
    /// The files and folders that later steps of the same user name in their `inputs`. All that the
    /// program leaves there is an output.
    #[serde(default)]
    pub named_by_steps: Vec<String>,
}

/// `POST /v1/outputs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    pub writer: Writer,
    /// Files that the trial keeps permanently.
    pub usual: FileSet,
    /// Files beyond the usual size limit. The trial keeps them until a better trial beats it.
    pub large: FileSet,
    /// Notes for users on files that the worker has deleted.
    pub deleted: Vec<String>,
    /// Notes on files that stay on the worker. These notes replace the notes of the attempt's
    /// earlier deliveries.
    pub left: Vec<String>,
    /// For the ranks on this worker: what each passed to its first `bonfire.save` without
    /// `shard=True`.
    pub parts: Vec<RankPart>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FileSet {
    /// Files that are one blob each.
    pub entries: Vec<(String, BlobRef)>,
    pub packed: Option<PackedFiles>,
}

/// The files of a [`FileManifest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PackedFiles {
    pub manifest: BlobRef,
    pub chunks: Vec<BlobRef>,
    pub files: u32,
}

/// Two ranks have saved different parts if both fields differ. Ranks that share one file have the
/// same `place`, and ranks with equal copies have the same `content`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RankPart {
    pub place: String,
    pub content: String,
}

impl FileSet {
    pub fn files(&self) -> usize {
        self.entries.len()
            + self
                .packed
                .as_ref()
                .map_or(0, |packed| packed.files as usize)
    }

    pub fn blobs(&self) -> impl Iterator<Item = BlobRef> {
        let packed = self
            .packed
            .iter()
            .flat_map(|packed| packed.chunks.iter().chain([&packed.manifest]));
        self.entries
            .iter()
            .map(|(_, blob)| blob)
            .chain(packed)
            .copied()
    }
}

impl Delivery {
    /// A delivery without files and notes.
    pub fn new(writer: Writer) -> Delivery {
        Delivery {
            writer,
            usual: FileSet::default(),
            large: FileSet::default(),
            deleted: Vec::new(),
            left: Vec::new(),
            parts: Vec::new(),
        }
    }

    pub fn blobs(&self) -> impl Iterator<Item = BlobRef> {
        self.usual.blobs().chain(self.large.blobs())
    }
}
