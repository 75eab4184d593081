//! Messages between the leader and workers on the control stream.

mod health_condition;
mod loading;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bonfire_search::Assignment;
use serde::{Deserialize, Serialize};

use crate::dataset::BlobRef;
use crate::id::{AttemptId, Digest, Slot, SlotId, WorkerId};
use crate::model::allocation::JobTime;
use crate::model::capability::Capabilities;
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::AttemptEnd;
use crate::spec::AttemptLimits;

pub use health_condition::{HealthCondition, HealthConditionKind};
pub use loading::{Activity, Loading};

/// Starts an attempt, or one member of it. If the order arrives twice, the attempt runs once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StartOrder {
    pub id: AttemptId,
    /// `digits-k2f/17`, for logs and paths.
    pub label: String,
    /// The first one, if the member has several.
    pub slot: Slot,
    /// For each member on this worker whose slots are not adjacent: all of them. Only for workers
    /// with [`ANY_SLOTS`](crate::model::capability::ANY_SLOTS).
    pub scattered: Vec<Vec<Slot>>,
    /// The canonical spec of the sweep. With `parameters` filled in, it is that of the trial.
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
    /// A program also keeps its files beyond the usual limit if it reports a value that is at least
    /// this good. Infinite: in any case.
    pub large_files_from: Option<f64>,
    pub first_epoch: FirstEpoch,
    /// If `from` is the checkpoint of another trial: the parameters that this one has changed.
    pub changed_parameters: Vec<String>,
    /// The trial is no fork, and no earlier attempt has reported the objective. Earlier
    /// coordinators never say so.
    pub lacks_value: bool,
}

/// What a program calls its first epoch in its output or its event files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FirstEpoch {
    /// Its epochs are taken as they are.
    #[default]
    One,
    Zero,
    /// The worker finds that out, and reports [`WorkerEvent::CountsEpochs`].
    Unknown,
}

/// One of several workers that run an attempt together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Counted from 0.
    pub number: u16,
    pub slot: SlotId,
}

/// From the leader to a worker.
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
    /// Return an attempt that has not started, so that it can run elsewhere.
    TakeBack {
        id: AttemptId,
    },
    /// The current members, ordered by number. Connect to them, then start or continue.
    Meet {
        id: AttemptId,
        peers: Vec<Peer>,
    },
    /// Send the stacks of the attempt's Python processes, with the number of this request.
    Stacks {
        id: AttemptId,
        request: u64,
    },
    /// A group that waits for further members needs this worker, so it must not end for lack of
    /// work.
    Stay,
    /// Give up the checkpoints of a stopped attempt that are not stored yet: a user has cancelled
    /// it, or the fleet would refuse them.
    Discard {
        id: AttemptId,
    },
    /// Like `Stop` without a checkpoint, because another member has failed. This one keeps its
    /// files as if it had failed itself.
    StopAfterFailure {
        id: AttemptId,
    },
    /// The limits of its sweep after an edit. The attempt takes those that are higher than its own.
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

/// A member of an attempt, and how the others connect to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub number: u16,
    /// `HOST:PORT` and the key that identifies the member.
    pub address: String,
    /// Those of its worker. None if the coordinator is too old to send them.
    pub capabilities: Capabilities,
}

/// From a worker to the leader. Events have consecutive numbers, are accepted in this order, and
/// are sent again until they are acknowledged. Repeated events change nothing.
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
    /// Files that a program has written, by their paths. They are uploaded, and become artifacts of
    /// the trial.
    Kept {
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
    },
    /// The digest of the container image in which the program starts, such as `sha256:1f3c…`.
    ImageResolved {
        id: AttemptId,
        digest: String,
    },
    /// Like `Measured`, but first removes the trial's evaluations at `steps`: earlier ones of the
    /// same epoch, or those of a start that was discarded.
    Replaced {
        id: AttemptId,
        step: u64,
        epoch: u64,
        value: f64,
        metrics: BTreeMap<String, f64>,
        steps: RangeInclusive<u64>,
    },
    /// Like `Kept`, with the names of the files that are beyond the usual limit, and notes on those
    /// that were not kept.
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
    /// Whether the program calls its first epoch 0. Without this event, it does not.
    CountsEpochs {
        id: AttemptId,
        from_zero: bool,
    },
    /// The evaluation at `step` no longer counts, because it is from a validation that was cut
    /// short. Coordinators before version 0.3.0 record `value` instead, the last one of that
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
    /// What a program in place starts with.
    SawFiles {
        id: AttemptId,
        seen: crate::model::observation::SeenFiles,
    },
}

impl WorkerEvent {
    /// The attempt that reports this. Prepared data belongs to none.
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

    /// The event for an evaluation. `metrics`: those that requirements or objectives use.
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
    /// Sequence number of the next event that the leader will get.
    pub first_unacknowledged: u64,
    /// An earlier worker with the same data directory, which has ended. It is named so that the
    /// leader need not wait for its timeout.
    pub replaces: Option<WorkerId>,
    /// Attempts that download or prepare something before they begin.
    pub loading: Vec<Loading>,
    /// The data directory cannot be written, because its disk is full or read-only.
    pub disk_full: bool,
    /// Why the data directory cannot be written: its path and the system's error. Empty if it can,
    /// and for older workers.
    pub disk_error: String,
    /// The attempts that cannot go on until the disk can be written.
    pub waiting_for_disk: Vec<AttemptId>,
    /// Members on this worker that cannot connect to another member.
    pub unreachable: Vec<Unreachable>,
    /// Members on this worker that are ready, and to which the other members can connect.
    pub listening: Vec<Listening>,
    /// The GPUs whose load can be read.
    pub gpus: Vec<GpuLoad>,
    /// If it runs as a job with a time limit.
    pub job_time: Option<JobTime>,
    /// Attempts that only wait until what they have written is stored.
    pub uploading: Vec<Uploading>,
    pub health_conditions: Vec<HealthCondition>,
    /// Attempts that end without having begun, and so have touched no files. Older workers name
    /// none.
    pub unstarted: Vec<AttemptId>,
}

/// The last uploads of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uploading {
    pub id: AttemptId,
    /// 0 while the files are being read.
    pub left_bytes: u64,
    /// Whether other attempts may use its slots.
    pub has_released_slot: bool,
}

/// A member of an attempt cannot connect to another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreachable {
    /// The member that tries to connect.
    pub id: AttemptId,
    /// `HOST:PORT` of the other one.
    pub address: String,
    pub error: String,
}

/// How busy a GPU is, with all processes that use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuLoad {
    /// As in [`SlotInfo`].
    pub device: String,
    pub load_percent: u32,
    pub memory_used_bytes: u64,
    pub memory_bytes: u64,
}

impl GpuLoad {
    /// A display or a monitoring tool causes a load of about one percent.
    pub fn is_idle(&self) -> bool {
        self.load_percent <= 1
    }
}

/// A member of an attempt that is ready to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    pub id: AttemptId,
    /// `HOST:PORT` and the key that identifies the member.
    pub address: String,
    /// Numbers of the members in the last `Meet` that it received.
    pub known_members: Vec<u16>,
}
