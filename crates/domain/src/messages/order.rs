//! Messages between the leader and workers on the control stream.

mod health_condition;
mod loading;
mod run;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bonfire_search::Assignment;
use serde::{Deserialize, Serialize};

use crate::dataset::BlobRef;
use crate::id::{AttemptId, Digest, Slot, SlotId, WorkerId};
use crate::model::allocation::JobTime;
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::AttemptEnd;
use crate::spec::AttemptLimits;

pub use health_condition::{HealthCondition, HealthConditionKind};
pub use loading::{Activity, Loading};
pub use run::{AttemptRun, RunState};

/// Starts an attempt, or one member of an attempt. If the order arrives twice, the attempt runs
/// once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StartOrder {
    pub id: AttemptId,
    /// `digits-k2f/17`, for logs and paths.
    pub label: String,
    /// The member's slot, or its first slot if it has several.
    pub slot: Slot,
    /// The full list of slots of each member on this worker whose slots are not adjacent.
    pub scattered: Vec<Vec<Slot>>,
    /// The canonical spec of the sweep. Filling in `parameters` gives the spec of the trial.
    pub spec: String,
    pub parameters: Assignment,
    /// Train up to this epoch.
    pub target_epoch: u64,
    /// The checkpoint to continue from.
    pub from: Option<Checkpoint>,
    /// The dataset version, if the spec has data.
    pub dataset: Option<Digest>,
    /// All members in ascending order, if the attempt runs on several workers.
    pub members: Vec<Member>,
    /// A threshold for the objective. If a program reports a value at least this good, the fleet
    /// also keeps its files beyond the usual size limit. If infinite, these files are always kept.
    pub large_files_from: Option<f64>,
    pub first_epoch: FirstEpoch,
    /// If `from` is the checkpoint of another trial: the parameters in which this trial differs
    /// from that trial.
    pub changed_parameters: Vec<String>,
    /// The trial has no value of the objective yet: it is not a fork, and no earlier attempt has
    /// reported one.
    pub lacks_value: bool,
    /// The step after which the trial's next stage begins. A built-in model ends the attempt there.
    pub until_step: Option<u64>,
    /// The owner of the sweep, only for logs.
    pub user: Option<String>,
}

/// The number that a program gives its first epoch in its output or its TensorBoard event files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirstEpoch {
    /// The program's epoch numbers are used unchanged.
    #[default]
    One,
    Zero,
    /// The worker detects the numbering, and reports [`WorkerEvent::CountsEpochs`].
    Unknown,
}

/// One of several workers that run an attempt together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Counted from 0.
    pub number: u16,
    pub slot: SlotId,
}

/// A message from the leader to a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Order {
    Start(Box<StartOrder>),
    /// Stop the attempt. `save`: write a checkpoint first.
    Stop {
        id: AttemptId,
        save: bool,
    },
    /// The event with this sequence number is in the log and need not be sent again.
    Acknowledge {
        sequence: u64,
    },
    /// A checkpoint was refused because these blobs are being deleted. Upload them again.
    UploadAgain {
        id: AttemptId,
        chunks: Vec<Digest>,
    },
    /// The worker may exit: it has no attempts left.
    Leave,
    /// Give up an attempt that is still queued, so that the leader can start it elsewhere.
    TakeBack {
        id: AttemptId,
    },
    /// Lists the attempt's current members, ordered by number. Connect to these members, then start
    /// or continue.
    Meet {
        id: AttemptId,
        peers: Vec<Peer>,
    },
    /// Send the stack traces of the attempt's Python processes, with the number of this request.
    Stacks {
        id: AttemptId,
        request: u64,
    },
    /// Do not exit for being idle: an attempt with several members needs this worker, and still
    /// waits for slots for its other members.
    Stay,
    /// Discard the checkpoints of a stopped attempt that are not stored yet: a user has cancelled
    /// the attempt, or the fleet would refuse the checkpoints.
    Discard {
        id: AttemptId,
    },
    /// Like `Stop` without a checkpoint, because another member has failed. The stopped member
    /// keeps its files as if it had failed itself.
    StopAfterFailure {
        id: AttemptId,
    },
    /// The limits of the attempt's sweep after an edit. The attempt adopts each limit that is
    /// higher than its current limit.
    RaiseLimits {
        id: AttemptId,
        limits: AttemptLimits,
    },
    /// Open a stream with the number of this request, and connect it to the program of the attempt.
    Attach {
        id: AttemptId,
        request: u64,
    },
}

/// A member of an attempt, and how the other members connect to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub number: u16,
    /// `HOST:PORT` and the key that identifies the member.
    pub address: String,
}

/// A message from a worker to the leader. Events have consecutive numbers, are accepted in this
/// order, and are sent again until they are acknowledged. Repeated events change nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkerEvent {
    /// The objective at an evaluation after `epoch` epochs.
    Observed {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
    },
    Checkpointed {
        id: AttemptId,
        checkpoint: Box<Checkpoint>,
    },
    Ended {
        id: AttemptId,
        end: AttemptEnd,
    },
    /// Data was prepared and uploaded. The manifest is JSON.
    Prepared {
        key: Digest,
        manifest: String,
    },
    /// Like `Observed`, with the metrics that requirements or objectives use.
    Measured {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
        metrics: BTreeMap<String, f64>,
    },
    /// Output files of a program, each with its path. The files have been uploaded, and become
    /// artifacts of the trial.
    Kept {
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
    },
    /// The digest of the container image in which the program starts, such as `sha256:1f3c…`.
    ImageResolved {
        id: AttemptId,
        digest: String,
    },
    /// Like `Measured`, but first removes the trial's evaluations at `steps`. These are earlier
    /// evaluations of the same epoch, or evaluations from a start that was discarded.
    Replaced {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
        metrics: BTreeMap<String, f64>,
        steps: RangeInclusive<u64>,
    },
    /// Like `Kept`, with the names of the files that exceed the usual size limit, and notes on the
    /// files that were not kept.
    KeptLarge {
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
        large: Vec<String>,
        not_kept: Vec<String>,
    },
    /// See [`Warning`](crate::cluster::Warning).
    Warned {
        id: AttemptId,
        topic: String,
        text: String,
    },
    /// Whether the program numbers its epochs from 0. Without this event, the program is assumed
    /// not to.
    CountsEpochs {
        id: AttemptId,
        from_zero: bool,
    },
    /// The evaluation at `step` no longer counts, because it is from a validation that was cut
    /// short. Coordinators before version 0.3.0 instead record `value`, the last value of that
    /// validation.
    Withdrawn {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
    },
    /// All Python packages that the program has imported so far, each as `name==version`.
    Imported {
        id: AttemptId,
        packages: Vec<String>,
    },
    /// The files that a program which runs in place, in its user's folder, finds at its start.
    SawFiles {
        id: AttemptId,
        seen: crate::model::observation::SeenFiles,
    },
    /// The files that a step of a pipeline names, at the start or at the end of the attempt.
    ListedFiles {
        id: AttemptId,
        report: Box<crate::model::step_files::FileReport>,
    },
    /// The training behind a program's newest checkpoint, or behind its weights at its own end.
    Counted {
        id: AttemptId,
        count: Box<crate::model::training_count::AttemptCount>,
    },
}

impl WorkerEvent {
    /// The attempt that reports this event. Prepared data belongs to no attempt.
    pub fn attempt(&self) -> Option<AttemptId> {
        match self {
            WorkerEvent::Observed { id, .. }
            | WorkerEvent::Checkpointed { id, .. }
            | WorkerEvent::Ended { id, .. }
            | WorkerEvent::Measured { id, .. }
            | WorkerEvent::Replaced { id, .. }
            | WorkerEvent::Withdrawn { id, .. }
            | WorkerEvent::Kept { id, .. }
            | WorkerEvent::KeptLarge { id, .. }
            | WorkerEvent::Warned { id, .. }
            | WorkerEvent::CountsEpochs { id, .. }
            | WorkerEvent::Imported { id, .. }
            | WorkerEvent::SawFiles { id, .. }
            | WorkerEvent::ListedFiles { id, .. }
            | WorkerEvent::Counted { id, .. }
            | WorkerEvent::ImageResolved { id, .. } => Some(*id),
            WorkerEvent::Prepared { .. } => None,
        }
    }

    /// The event for the files of an attempt.
    pub fn kept(
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
        large: Vec<String>,
        not_kept: Vec<String>,
    ) -> WorkerEvent {
        if large.is_empty() && not_kept.is_empty() {
            return WorkerEvent::Kept { id, files };
        }
        WorkerEvent::KeptLarge {
            id,
            files,
            large,
            not_kept,
        }
    }

    /// The event for an evaluation. `metrics` has the metrics that requirements or objectives use.
    pub fn evaluation(
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
        metrics: BTreeMap<String, f64>,
        replaces: Option<RangeInclusive<u64>>,
    ) -> WorkerEvent {
        if let Some(steps) = replaces {
            return WorkerEvent::Replaced {
                id,
                step,
                epoch,
                value,
                metrics,
                steps,
            };
        }

        if metrics.is_empty() {
            WorkerEvent::Observed {
                id,
                step,
                epoch,
                value,
            }
        } else {
            WorkerEvent::Measured {
                id,
                step,
                epoch,
                value,
                metrics,
            }
        }
    }
}

/// What a worker is doing. Sent with each heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct WorkerStatus {
    /// Attempts on the worker: running or queued, or ended without an acknowledgement.
    pub attempts: Vec<AttemptId>,
    /// The worker was told to exit, and starts nothing new.
    pub leaving: bool,
    /// Sequence number of the oldest event that the leader has not acknowledged, or else of the
    /// worker's next event.
    pub first_unacknowledged: u64,
    /// An earlier worker that used the same data directory and has ended. The new worker names it
    /// so that the leader need not wait for the earlier worker's timeout.
    pub replaces: Option<WorkerId>,
    /// Attempts that download or prepare something before they begin.
    pub loading: Vec<Loading>,
    /// The data directory cannot be written, because its disk is full or read-only.
    pub disk_full: bool,
    /// Why the data directory cannot be written: its path and the system's error. Empty if the
    /// directory is writable.
    pub disk_error: String,
    /// Names the outputs that exist only on this worker, if its disk is running out of space.
    /// Otherwise empty.
    pub unstored_outputs: String,
    /// The attempts that cannot go on until the disk can be written.
    pub waiting_for_disk: Vec<AttemptId>,
    /// Members on this worker that cannot connect to another member.
    pub unreachable: Vec<Unreachable>,
    /// Members on this worker that are ready, and to which the other members can connect.
    pub listening: Vec<Listening>,
    /// The GPUs about which the driver reports anything.
    pub gpus: Vec<GpuLoad>,
    /// The remaining time, if the worker runs as a cluster job with a time limit.
    pub job_time: Option<JobTime>,
    /// Attempts that only wait for their uploads to be stored.
    pub uploading: Vec<Uploading>,
    pub health_conditions: Vec<HealthCondition>,
    /// Attempts that end without having begun, and so have touched no files.
    pub unstarted: Vec<AttemptId>,
    /// One entry for each of `attempts`.
    pub runs: Vec<AttemptRun>,
}

/// An attempt that only waits for its last uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uploading {
    pub id: AttemptId,
    /// The bytes that are still to be uploaded; 0 while the files are being read.
    pub left_bytes: u64,
    /// Whether other attempts may use this attempt's slots.
    pub has_released_slot: bool,
}

/// A member of an attempt cannot connect to another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreachable {
    /// The member that tries to connect.
    pub id: AttemptId,
    /// `HOST:PORT` of the member that cannot be reached.
    pub address: String,
    pub error: String,
}

/// How busy a GPU is, summed over all processes that use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuLoad {
    /// As in [`SlotInfo`].
    pub device: String,
    /// `None` if the driver reports no load, as for a MIG slice.
    pub load_percent: Option<u32>,
    pub memory_used_bytes: u64,
    /// 0 if unknown.
    pub memory_bytes: u64,
    /// Whether a process that the worker has not started computes on the GPU.
    #[serde(default)]
    pub has_foreign_process: bool,
}

impl GpuLoad {
    /// `None` if the load is unknown. A display or a monitoring tool causes a load of about one
    /// percent.
    pub fn is_idle(&self) -> Option<bool> {
        self.load_percent.map(|load| load <= 1)
    }
}

/// A member of an attempt that is ready to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    pub id: AttemptId,
    /// `HOST:PORT` and the key that identifies the member.
    pub address: String,
    /// The member numbers in the last `Meet` that this member received.
    pub known_members: Vec<u16>,
}
