//! The state of an attempt on its slot, from the first download to the last upload.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bonfire_domain::messages::order::{Listening, Loading, Unreachable, WorkerEvent};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::session::checkpoint_queue::QueueRetention;
use bonfire_domain::session::checkpoint_uploads::{CheckpointUploads, lost_checkpoint};
use bonfire_domain::session::{ExecutorEvent, SessionInput};
use bonfire_domain::spec::{Millis, Spec};
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::protocol::frames::WrittenCheckpoint;
use tokio_util::task::AbortOnDropHandle;

use super::health::Diagnosis;
use super::losses::ProgramAtRisk;
use super::output_upload::OutputUpload;
use super::uploads::Progress;
use crate::agent::blobs::cache::Pin;
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::server::BlobServer;
use crate::agent::load::{DataFiles, LoadProgress, Loader};
use crate::agent::outputs::LockedTrialFolder;
use crate::agent::slot::Limits;

/// How long an executor's report of a full disk stays valid. An executor that waits for disk space
/// repeats the report at shorter intervals.
const NO_SPACE_VALID: Duration = Duration::from_secs(3);

/// Where a member of a multi-worker attempt listens, and which members it knows.
pub(super) struct MemberEndpoint {
    pub address: String,
    /// The ids in the last member list that the executor received.
    pub known_members: Vec<u16>,
}

/// An attempt on its slot.
pub(super) struct ActiveAttempt {
    pub(super) id: AttemptId,
    pub(super) loader: Loader,
    pub(super) limits: Limits,
    /// Set for a program that may lose work when the worker stops.
    pub(super) program: Option<ProgramAtRisk>,
    /// The folder for the attempt's temporary files. `None` if the attempt writes no such files, or
    /// if `folder` manages them.
    pub(super) spool: Option<PathBuf>,
    /// The task that downloads the attempt's files. Set until the executor gets the order to begin.
    pub(super) loading: Option<AbortOnDropHandle<()>>,
    pub(super) load_progress: LoadProgress,
    /// The pins that keep the attempt's files in the cache.
    pub(super) pins: Vec<Pin>,
    /// Downloads the attempt's rows, if the rows are read in chunks.
    pub(super) blob_server: Option<BlobServer>,
    /// The folder with the program's working directory. Set until the outputs are stored.
    pub(super) folder: Option<LockedTrialFolder>,
    /// Lets the attempt's program read `data.files`.
    pub(super) data_files: Vec<DataFiles>,
    /// Whether the executor has received the order to begin.
    pub(super) has_begun: bool,
    pub(super) uploads: CheckpointUploads<WrittenCheckpoint>,
    /// The task of the current upload.
    pub(super) upload_task: Option<AbortOnDropHandle<()>>,
    pub(super) progress: Progress,
    /// Set while the program's outputs are being stored.
    pub(super) output_upload: Option<OutputUpload>,
    /// The number of cores that come with the attempt's slots.
    pub(super) cores: usize,
    /// The number of idle cores last lent to the executor. `None` if the attempt cannot borrow
    /// cores.
    pub(super) lent_cores: Option<usize>,
    /// The attempt's GPUs, such as `cuda:0`.
    pub(super) devices: Vec<String>,
    /// The epoch of the attempt's last metric.
    pub(super) epoch: f64,
    /// In a multi-worker attempt: set once this member listens for the other members.
    pub(super) listening: Option<MemberEndpoint>,
    /// In a multi-worker attempt: the member to which this member cannot connect.
    pub(super) unreachable: Option<Unreachable>,
    /// When the executor last reported that it waits for disk space.
    pub(super) no_space_at: Option<Instant>,
    /// In a multi-worker attempt: the member's id, as a prefix of log lines.
    pub(super) log_prefix: String,
    /// How the attempt ended. Set when the executor has finished, and reported after the last
    /// upload.
    pub(super) end: Option<AttemptEnd>,
    /// Whether the next attempt may use the slot. If so, the slot must get no further orders for
    /// this attempt.
    pub(super) has_released_slot: bool,
    pub(super) diagnosis: Diagnosis,
}

impl ActiveAttempt {
    pub(super) fn new(id: AttemptId, log_prefix: String, loader: Loader) -> ActiveAttempt {
        ActiveAttempt {
            loader,
            id,
            limits: Limits::default(),
            program: None,
            spool: None,
            loading: None,
            load_progress: LoadProgress::default(),
            pins: Vec::new(),
            blob_server: None,
            folder: None,
            data_files: Vec::new(),
            has_begun: false,
            uploads: CheckpointUploads::new(QueueRetention::default()),
            upload_task: None,
            progress: Progress::default(),
            output_upload: None,
            cores: 0,
            lent_cores: None,
            devices: Vec::new(),
            epoch: 0.0,
            listening: None,
            unreachable: None,
            no_space_at: None,
            log_prefix,
            end: None,
            has_released_slot: false,
            diagnosis: Diagnosis::default(),
        }
    }

    pub(super) fn loading(&self) -> Option<Loading> {
        self.loading.as_ref()?;
        self.load_progress.report(self.id)
    }

    /// Whether the attempt is blocked while the disk cannot be written.
    pub(super) fn needs_disk(&self) -> bool {
        let is_recent = |reported_at: Instant| reported_at.elapsed() < NO_SPACE_VALID;
        self.loading.is_some() || self.no_space_at.is_some_and(is_recent)
    }

    pub(super) fn listening(&self) -> Option<Listening> {
        let endpoint = self.listening.as_ref()?;
        Some(Listening {
            id: self.id,
            address: endpoint.address.clone(),
            known_members: endpoint.known_members.clone(),
        })
    }

    /// Handles the result of the current upload. Returns the checkpoint to report.
    pub(super) fn end_upload(
        &mut self,
        result: Result<Checkpoint, FetchError>,
    ) -> Option<Checkpoint> {
        self.upload_task = None;
        match result {
            Ok(checkpoint) => self.uploads.finish(checkpoint),
            Err(error) => {
                tracing::error!(%error, "cannot upload a checkpoint");
                if let Some(newest) = self.uploads.fail(&error.to_string(), &mut self.end) {
                    let reason = format!("the upload failed: {error}");
                    self.progress.lost_checkpoint = Some(lost_checkpoint(newest.epoch, reason));
                }
                None
            }
        }
    }
}

/// The input that reports an uploaded checkpoint.
pub(super) fn checkpoint_input(slot: Slot, id: AttemptId, checkpoint: Checkpoint) -> SessionInput {
    let checkpoint = Box::new(checkpoint);
    event_input(slot, WorkerEvent::Checkpointed { id, checkpoint })
}

/// The input for the worker's state machine that reports an event.
pub(super) fn event_input(slot: Slot, event: WorkerEvent) -> SessionInput {
    let event = ExecutorEvent::Report(event);
    SessionInput::Executor { slot, event }
}

pub(super) fn limits(spec: &Spec) -> Limits {
    let duration = |millis: Millis| Duration::from_millis(millis.0);
    Limits {
        time: spec.limits.time.map(duration),
        no_progress: spec.limits.no_progress.map(duration),
        memory: spec.resources.memory,
    }
}
