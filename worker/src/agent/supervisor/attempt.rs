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
use super::output_upload::Keeping;
use super::uploads::Progress;
use crate::agent::blobs::cache::Pin;
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::server::BlobServer;
use crate::agent::load::{DataFiles, LoadProgress, Loader};
use crate::agent::outputs::LockedTrialFolder;
use crate::agent::slot::Limits;

/// An executor that waits for space repeats that more often.
const NO_SPACE_VALID: Duration = Duration::from_secs(3);

/// An attempt on its slot.
pub(super) struct ActiveAttempt {
    pub(super) id: AttemptId,
    pub(super) loader: Loader,
    pub(super) limits: Limits,
    pub(super) program: Option<ProgramAtRisk>,
    /// The folder for its temporary files. `None` if it writes none, or if `folder` looks after
    /// them.
    pub(super) spool: Option<PathBuf>,
    /// The task that downloads its files. Set until the executor gets the order to begin.
    pub(super) loading: Option<AbortOnDropHandle<()>>,
    pub(super) load_progress: LoadProgress,
    /// Keep its files in the cache.
    pub(super) pins: Vec<Pin>,
    /// Downloads its rows, if they are read in pieces.
    pub(super) blob_server: Option<BlobServer>,
    /// Has the working directory of its program. Set until the outputs are stored.
    pub(super) folder: Option<LockedTrialFolder>,
    /// Lets its program read `data.files`.
    pub(super) data_files: Vec<DataFiles>,
    /// Whether its executor has got the order to begin.
    pub(super) has_begun: bool,
    pub(super) uploads: CheckpointUploads<WrittenCheckpoint>,
    /// The task of the current upload.
    pub(super) upload_task: Option<AbortOnDropHandle<()>>,
    pub(super) progress: Progress,
    /// Set while the outputs of its program are stored.
    pub(super) keeping: Option<Keeping>,
    /// The cores that come with its slots.
    pub(super) cores: usize,
    /// The cores that its executor was last lent. `None` if the attempt cannot borrow any.
    pub(super) lent_cores: Option<usize>,
    /// Its GPUs, such as `cuda:0`.
    pub(super) devices: Vec<String>,
    /// Whether a warning has said that it uses a GPU besides those.
    pub(super) has_used_other_gpu: bool,
    /// The epoch of its last metric.
    pub(super) epoch: f64,
    /// With several workers: the address of this member, and the ids in the last member list that
    /// its executor got.
    pub(super) listening: Option<(String, Vec<u16>)>,
    /// With several workers: the member to which this one cannot connect.
    pub(super) unreachable: Option<Unreachable>,
    /// When its executor last said that it waits for space.
    pub(super) no_space_at: Option<Instant>,
    /// With several workers: the member's id, as a prefix of log lines.
    pub(super) log_prefix: String,
    /// Set when the executor has finished. Reported after the last upload.
    pub(super) end: Option<AttemptEnd>,
    /// Whether the next attempt may use its slot. The slot must get no further orders for it.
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
            keeping: None,
            cores: 0,
            lent_cores: None,
            devices: Vec::new(),
            has_used_other_gpu: false,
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

    /// Whether it cannot go on while the disk cannot be written.
    pub(super) fn needs_disk(&self) -> bool {
        let is_recent = |at: Instant| at.elapsed() < NO_SPACE_VALID;
        self.loading.is_some() || self.no_space_at.is_some_and(is_recent)
    }

    pub(super) fn listening(&self) -> Option<Listening> {
        let (address, known_members) = self.listening.clone()?;
        Some(Listening {
            id: self.id,
            address,
            known_members,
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
                tracing::error!(trial = ?self.id.trial, %error, "cannot upload a checkpoint");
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
