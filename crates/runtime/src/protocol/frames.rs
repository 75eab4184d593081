//! The messages between the agent and an executor: postcard, each after its length.
//!
//! A frame is a `u32` length (little-endian) followed by the message. Orders are sent to the
//! executor's standard input, events come from its standard output, and its standard error is the
//! log.

mod codec;

use std::ops::Range;
use std::path::PathBuf;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::order::{Peer, StartOrder};
use bonfire_domain::model::arguments::InputPlaceholders;
use bonfire_domain::model::checkpoint::CheckpointManifest;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::Point;
use bonfire_domain::model::pace::Pace;
use bonfire_domain::model::time_use::TimeUse;
use bonfire_domain::session::checkpoint_uploads::SavedCheckpoint;
use bonfire_domain::spec::{DeviceSpec, Separate};
use bonfire_domain::{AttemptId, Digest};
use bonfire_launch::container::runtime::Engine;
use bonfire_launch::ports::PortRange;
use serde::{Deserialize, Serialize};

pub use self::codec::{Decoder, FrameError, encode};

/// Maximum size of a frame. A larger length means that the other side is broken.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a part of an upload.
pub const PART_BYTES_MAX: usize = 1 << 20;

/// A blob that is stored on this machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalBlob {
    pub blob: BlobRef,
    pub path: PathBuf,
}

/// From the agent to its executor. Orders do not name their attempt, because an executor runs only
/// one at a time: the next one begins after the agent has read the end of the last one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExecutorOrder {
    /// The first order to a process.
    Setup {
        /// Added to its niceness, so that training does not slow down a coordinator on the same
        /// machine.
        nice: i32,
        /// The limit that the worker had before it raised its own.
        open_files: Option<u64>,
    },
    Begin(Box<Begin>),
    Prepare(Box<PrepareOrder>),
    /// Stop the attempt. `save`: write a checkpoint first.
    End {
        save: bool,
    },
    /// The addresses of the attempt's members. Comes when all are ready, and again when one is lost
    /// or joins.
    Meet(Vec<Peer>),
    /// A client waits at this socket. Send its secret first; see `attach.rs` for the rest.
    Attach(BlobSocket),
    /// Whether the attempt is known to compute neither on its GPUs nor on the CPU. Comes with each
    /// measurement of what an attempt with GPUs uses.
    Idle(bool),
    /// The number of cores that the attempt may use besides its own, until the next such order.
    Lend(usize),
}

/// Start an attempt. All files that it needs are on this machine, except for rows that are read in
/// pieces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Begin {
    pub order: StartOrder,
    /// One entry for each fold, or a single one. Empty for a trial without data.
    pub data: Vec<LocalData>,
    /// The checkpoint in `order.from`, if it has a manifest.
    pub resume: Option<LocalCheckpoint>,
    /// Folder for the checkpoints of this attempt. Created when needed.
    pub spool: PathBuf,
    /// Set if the trial is a user's program.
    pub program: Option<LocalProgram>,
    /// Set if several workers run the attempt.
    pub member: Option<MemberInfo>,
    /// Set if a built-in model trains on a GPU.
    pub gpu: Option<LocalGpu>,
    pub threads: Threads,
}

/// The threads with which a model computes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Threads {
    /// The threads with which its executor was started.
    #[default]
    OfProcess,
    /// For a model whose bits may depend on the number. The attempt gets a process of its own.
    Fixed(usize),
    /// The model may borrow cores besides the cores of its own slots.
    Elastic { own: usize, worker_cores: usize },
}

/// How a built-in model uses a GPU. Such an attempt gets a process of its own, whose end frees the
/// GPU's memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalGpu {
    /// The GPU as a process with `variables` sees it.
    pub device: DeviceSpec,
    /// The model of the GPU and the compiler of its kernels.
    pub numerics: String,
    /// Environment variables that select the GPU, the compiler and the folder for compiled kernels.
    pub variables: Vec<(String, String)>,
}

/// Files and settings of a program.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LocalProgram {
    pub archive: Option<LocalBlob>,
    /// Files of the dataset, in order.
    pub data: Vec<LocalBlob>,
    /// The folder with `data.files`, or with `data.stream` the address at which they are read.
    pub data_folder: Option<PathBuf>,
    /// The folder in the cache that has all `inputs`.
    pub inputs_folder: Option<PathBuf>,
    /// The values for placeholders such as `inputs.winner.lr`.
    pub input_values: bonfire_domain::search::Assignment,
    /// For a step in place: the files and folders that later steps name in their `inputs`.
    pub named_by_steps: Vec<String>,
    pub data_address: Option<String>,
    /// Data folder of the worker, where the results of `setup` are kept.
    pub worker_dir: PathBuf,
    /// The folder for its working directory. It has the same path at each start of the trial.
    pub trial_dir: PathBuf,
    /// Number of cores for the program.
    pub threads: usize,
    /// The NUMA node of each of its GPUs, as far as the nodes are known.
    pub gpu_nodes: Vec<usize>,
    /// Environment variables that select the program's GPUs.
    pub gpu_variables: Vec<(String, String)>,
    /// For a program with `build`: the variables with which built-in models use its first GPU.
    pub kernel_variables: Vec<(String, String)>,
    /// Environment variables for MLflow's client.
    pub mlflow_variables: Vec<(String, String)>,
    /// Its GPUs, such as `cuda:0`.
    pub gpus: Vec<String>,
    /// The texts that the agent hides in the program's stacks.
    #[serde(skip)]
    pub secrets: Vec<String>,
    /// What runs its container, if it has an image.
    pub engine: Option<Engine>,
    /// The image, if it was uploaded.
    pub image: Option<LocalBlob>,
    /// Set if it runs on several workers, each of which uploads its part of a checkpoint.
    pub blobs: Option<BlobSocket>,
    pub account: Option<String>,
}

impl LocalProgram {
    pub fn input_placeholders(&self, spec: &bonfire_domain::spec::Spec) -> InputPlaceholders {
        InputPlaceholders::new(
            spec,
            self.inputs_folder.as_deref(),
            self.input_values.clone(),
        )
    }

    /// Whether Docker or Podman starts its processes, so that they are not descendants of the
    /// executor.
    pub fn is_detached(&self) -> bool {
        let engine = self.engine.as_ref();
        engine.is_some_and(|engine| engine.runtime.is_detached())
    }
}

/// Which of the attempt's members this one is. Ranks count from 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Its id. When the attempt starts, this is also its rank.
    pub id: u16,
    /// Number of members when the attempt starts.
    pub members: u16,
    /// Its rank among the members on this machine, and their number.
    pub local_rank: u16,
    pub local_members: u16,
    /// The rank of this machine, and the number of machines.
    pub machine: u16,
    pub machines: u16,
    /// Address of this machine for other machines.
    pub host: String,
    /// The ports on which it may listen; `None`: any.
    pub ports: Option<PortRange>,
    /// Whether the fleet encrypts its connections.
    pub encrypts: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LocalData {
    /// The prepared manifest as JSON, because postcard cannot decode some of its types.
    pub manifest: String,
    pub files: Vec<LocalBlob>,
    /// Set if some of its files are not in `files`.
    pub remote: Option<RemoteData>,
    /// The published weights, if the body of a pretrained model is trained.
    pub pretrained: Option<PathBuf>,
}

/// How to read rows that are not on this machine. See `bonfire_data::PieceLimits`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RemoteData {
    pub socket: BlobSocket,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub folder: PathBuf,
    /// The files whose chunks are kept in the cache. See `bonfire_data::CHUNKS_EXTENSION`.
    pub cached: Vec<LocalBlob>,
}

/// An abstract Unix socket through which the agent downloads and uploads blobs for an executor.
///
/// Each connection carries one frame with the secret and a [`BlobRequest`], and one with a
/// [`BlobResponse`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobSocket {
    pub name: String,
    /// Any process on this machine can connect, so each request must have this.
    pub secret: u128,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobRequest {
    /// The whole blob is verified, a range is not. The bytes follow the response.
    Read {
        blob: BlobRef,
        range: Option<Range<u64>>,
    },
    /// Parts of the blob follow the request, each after its length as a `u32` (little-endian). An
    /// empty part ends the blob.
    Write,
    /// Uploads a worker's share of a checkpoint. An [`UploadedFolder`] follows the response.
    /// `is_last`: the archive ends with this share.
    WriteFolder { path: PathBuf, is_last: bool },
}

#[derive(Default, Serialize, Deserialize)]
pub struct UploadedFolder {
    pub chunks: Vec<BlobRef>,
    /// What tells files with different content apart, by their paths in the folder.
    pub files: std::collections::BTreeMap<PathBuf, BlobRef>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobResponse {
    /// With the number of bytes that follow.
    Done(u64),
    /// The fleet has no intact copy.
    Gone(String),
    Failed(String),
    /// Before the response to `WriteFolder`: so many bytes are uploaded.
    Sent(u64),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LocalCheckpoint {
    pub manifest: CheckpointManifest,
    pub files: Vec<LocalBlob>,
}

/// Encode the rows of a dataset version as a spec needs them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrepareOrder {
    /// Differs for each preparation, also if an earlier one has prepared the same data.
    pub key: Digest,
    /// The [`bonfire_domain::dataset::Preparation`] as JSON.
    pub preparation: String,
    /// The dataset's manifest as JSON.
    pub dataset: String,
    /// The manifests of the versions with separate rows.
    pub separate: Separate<String>,
    /// The manifests of the features that the rows need, as JSON. If features are computed, those
    /// of the pieces that are stored.
    pub features: Vec<String>,
    /// Set if workers prepare the data together: the results of the earlier steps, and the number
    /// of the part to do.
    pub part: Option<(Vec<Vec<String>>, usize)>,
    /// Computes the features. The preparation then gets a process of its own.
    pub gpu: Option<LocalGpu>,
    /// Files of the features, of the network, and of both versions unless these do not fit on this
    /// machine.
    pub files: Vec<LocalBlob>,
    /// The cores of this worker. Its other slots usually wait for the same data, so decoding and a
    /// network use all of them.
    pub threads: usize,
    /// Takes the prepared files, and has the files that are not in `files`.
    pub socket: BlobSocket,
}

/// From an executor to its agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ExecutorMessage {
    /// The executor is ready for orders.
    Ready {
        pid: u32,
    },
    /// The model is built, and training continues from `step`.
    Started {
        step: u64,
    },
    /// The attempt makes progress.
    Progress,
    /// This member of the attempt is ready. The others can connect to `address`: `HOST:PORT` and a
    /// key.
    Listening {
        address: String,
    },
    /// This member has had no connection to another one for some time.
    Unconnected {
        /// `HOST:PORT` of the other one.
        address: String,
        /// Why it cannot be reached. `None` if it is busy, or has to connect to this one.
        error: Option<String>,
        /// The cause and the remedy, for the log.
        text: String,
    },
    /// After `Unconnected`: this member does not wait for the other one any more.
    WaitEnded,
    /// The attempt waits for space on this machine's disk and tries again by itself.
    NoSpace,
    Points(Vec<Point>),
    /// How this member of a group has spent its last steps.
    Pace(Pace),
    /// How a built-in model has spent the time since the last such message.
    TimeUse(TimeUse),
    /// The objective at an evaluation.
    Observed {
        step: u64,
        epoch: u64,
        value: f64,
        /// Metrics of the same evaluation.
        metrics: Vec<(String, f64)>,
        /// The steps of earlier evaluations that no longer count.
        replaces: Option<std::ops::RangeInclusive<u64>>,
    },
    /// A checkpoint is complete in `dir`. Chunks and manifest are files named by their digests.
    Checkpoint(Box<WrittenCheckpoint>),
    /// The value of an earlier checkpoint, which a program has reported only after it saved the
    /// checkpoint.
    CheckpointValue {
        step: u64,
        value: f64,
    },
    /// See [`Warning`](bonfire_domain::cluster::Warning).
    Warning {
        topic: String,
        text: String,
    },
    /// Whether the program calls its first epoch 0.
    CountsEpochs {
        from_zero: bool,
    },
    /// All Python packages that the program has imported so far.
    Imported(Vec<String>),
    SawFiles(bonfire_domain::model::observation::SeenFiles),
    ListedFiles(Box<bonfire_domain::model::step_files::FileReport>),
    Counted(Box<bonfire_domain::model::training_count::AttemptCount>),
    /// The evaluation at `step` is from a validation that was cut short. `value`: the last one of
    /// that validation.
    Withdrawn {
        step: u64,
        epoch: u64,
        value: f64,
    },
    /// The executor begins (`true`) or has finished to store what the attempt has written. Such
    /// times may overlap.
    Storing(bool),
    /// The bytes of a shared checkpoint that this worker still has to upload.
    Uploading {
        left_bytes: u64,
    },
    /// A note that the newest checkpoint was not kept.
    CheckpointLost(String),
    /// The same for a shared checkpoint that another worker would have reported. It only counts if
    /// one has failed or is lost: otherwise the first one may have ended on purpose, as it does at
    /// a rung.
    PartLost(String),
    /// The program starts in the image with this digest.
    ImageResolved {
        digest: String,
    },
    /// The attempt has ended, and the executor can run another one.
    Ended(AttemptEnd),
    /// Progress of preparing data. Rows that are read several times are counted each time.
    Preparing {
        rows: u64,
        total: u64,
    },
    /// The prepared files are uploaded. A part has its result in place of a manifest. `Err`: how
    /// the attempt that needs them ends.
    Prepared {
        key: Digest,
        manifest: Result<String, AttemptEnd>,
    },
    /// The files of a piece of features are uploaded. The preparation goes on.
    PreparedPiece {
        key: Digest,
        manifest: String,
    },
}

/// A checkpoint that an executor has written.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WrittenCheckpoint {
    pub id: AttemptId,
    pub step: u64,
    pub epoch: u64,
    /// The objective, if the trial was evaluated at this step.
    pub value: Option<f64>,
    pub dir: PathBuf,
    /// `None` for a trial without state.
    pub manifest: Option<BlobRef>,
    pub chunks: Vec<BlobRef>,
    pub content: Content,
}

impl SavedCheckpoint for WrittenCheckpoint {
    fn step(&self) -> u64 {
        self.step
    }

    fn value(&self) -> Option<f64> {
        self.value
    }
}

/// What the folder of a written checkpoint has. Files of unsent results have the first two as
/// `false` and `true`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Content {
    Chunks,
    /// The workers of a program have uploaded their own files.
    Manifest,
    /// See `draft.rs`. The checkpoint gets its manifest and its chunks with the upload.
    Files {
        bytes: u64,
    },
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(piece: usize) {
        let sent = vec![
            ExecutorOrder::End { save: true },
            ExecutorOrder::Setup {
                nice: 10,
                open_files: Some(1_024),
            },
            ExecutorOrder::End { save: false },
            ExecutorOrder::Meet(Vec::new()),
        ];
        let mut bytes = Vec::new();
        for order in &sent {
            encode(order, &mut bytes).unwrap();
        }
        let mut decoder = Decoder::default();
        let mut found: Vec<ExecutorOrder> = Vec::new();
        for part in bytes.chunks(piece) {
            decoder.push(part);
            while let Some(order) = decoder.next_message().unwrap() {
                found.push(order);
            }
        }
        assert_eq!(found, sent, "in pieces of {piece}");
    }

    #[test]
    fn messages_are_decoded_from_pieces_of_any_size() {
        (1..40).for_each(check);
    }

    #[test]
    fn too_long_and_invalid_messages_are_errors() {
        let mut decoder = Decoder::default();
        decoder.push(&u32::MAX.to_le_bytes());
        let found = decoder.next_message::<ExecutorOrder>();
        assert_eq!(
            found,
            Err(FrameError::TooLong {
                found: u32::MAX as usize
            })
        );
        let mut decoder = Decoder::default();
        decoder.push(&[1, 0, 0, 0, 250]);
        assert!(matches!(
            decoder.next_message::<ExecutorOrder>(),
            Err(FrameError::Postcard(_))
        ));
    }
}
