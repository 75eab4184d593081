//! The uploads and the end of an attempt. Every end, whatever its cause, goes through
//! [`SlotSupervisors::advance`]. The end is only reported once the checkpoints and the kept files
//! are stored, together with notes on what could not be stored. No time limit ends an upload; only
//! the leader can.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::messages::order::{Uploading, WorkerEvent};
use bonfire_domain::model::fault::{AttemptEnd, SAVED_NOTHING};
use bonfire_domain::model::metric::LogLine;
use bonfire_domain::session::checkpoint_uploads::{NOT_KEPT, lost_checkpoint};
use bonfire_domain::session::{ExecutorEvent, SessionInput};
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::machine::clock;
use bonfire_runtime::protocol::frames::{Content, ExecutorMessage, WrittenCheckpoint};
use tokio_util::task::AbortOnDropHandle;

use super::attempt::{ActiveAttempt, checkpoint_input, event_input};
use super::health::Diagnosis;
use super::{SlotSupervisors, TaskResult, send_order};
use crate::agent::blobs::fetcher::BlobFetcher;
use crate::agent::blobs::{publish, remove};
use crate::agent::slot::SlotOrder;

/// Heartbeats do not mention uploads that take less time than this.
const SHOWN_AFTER: Duration = Duration::from_secs(1);
const DISCARD_REASON: &str =
    "the trial was cancelled without --save, or this worker counted as lost";

/// How far an attempt has got with storing what it has written.
#[derive(Default)]
pub(super) struct Progress {
    pub is_ordered_to_end: bool,
    /// Whether a health condition has kept the attempt from starting.
    pub is_handed_back: bool,
    /// Whether the grace period after the order to end is over.
    is_overdue: bool,
    /// The number of storing operations that the executor has begun and not finished.
    storing: u32,
    /// When the executor last began to store something, or else when the attempt ended.
    storing_since: Option<Instant>,
    /// The bytes that are left of the agent's current upload.
    left_bytes: Arc<AtomicU64>,
    /// The bytes that are left of the executor's own upload.
    executor_left_bytes: u64,
    /// The size of the attempt's largest upload.
    pub largest_bytes: u64,
    /// A note for the user, if the attempt's newest checkpoint was not kept.
    pub lost_checkpoint: Option<String>,
    /// Like `lost_checkpoint`, for this member's part of a checkpoint that several members write.
    /// See [`ExecutorMessage::PartLost`].
    lost_part: Option<String>,
    /// Whether another member has failed or is lost.
    pub has_lost_member: bool,
}

impl Progress {
    pub fn add(&mut self, message: ExecutorMessage) {
        match message {
            ExecutorMessage::Storing(true) => {
                self.storing += 1;
                self.storing_since = Some(Instant::now());
            }
            ExecutorMessage::Storing(false) => self.storing = self.storing.saturating_sub(1),
            ExecutorMessage::Uploading { left_bytes } => self.executor_left_bytes = left_bytes,
            ExecutorMessage::CheckpointLost(note) => self.lost_checkpoint = Some(note),
            ExecutorMessage::PartLost(note) => self.lost_part = Some(note),
            _ => {}
        }
    }

    /// Whether checkpoints may not have reached the fleet.
    pub fn is_cut_short(&self) -> bool {
        self.is_overdue
            || self.has_lost_member
            || self.lost_checkpoint.is_some()
            || self.lost_part.is_some()
    }

    /// A fetcher for the next upload, which counts the bytes that are left of that upload.
    pub fn next_upload(&mut self, fetcher: &BlobFetcher, bytes: u64) -> BlobFetcher {
        self.largest_bytes = self.largest_bytes.max(bytes);
        self.left_bytes = Arc::new(AtomicU64::new(bytes));
        let mut fetcher = fetcher.clone();
        fetcher.left_bytes = Arc::clone(&self.left_bytes);
        fetcher
    }
}

impl ActiveAttempt {
    /// The upload status for heartbeats, if the attempt's work ended some time ago and the attempt
    /// only stores what is left.
    pub(super) fn last_uploads(&self) -> Option<Uploading> {
        // A built-in model also stores while it trains, so storing alone does not mean that its
        // work has ended. Only a program has a `folder`.
        let is_final_store = self.folder.is_some() || self.progress.is_ordered_to_end;
        let has_ended = self.end.is_some() || (self.progress.storing > 0 && is_final_store);
        let is_long = self.progress.storing_since?.elapsed() >= SHOWN_AFTER;
        let only_awaits_diagnosis =
            matches!(self.diagnosis, Diagnosis::Running { .. }) && self.left_bytes() == 0;
        (has_ended && is_long && !only_awaits_diagnosis).then(|| Uploading {
            id: self.id,
            left_bytes: self.left_bytes(),
            has_released_slot: self.has_released_slot,
        })
    }

    fn left_bytes(&self) -> u64 {
        let is_uploading = self.upload_task.is_some() || self.output_upload.is_some();
        let current = if is_uploading {
            self.progress.left_bytes.load(Ordering::Relaxed)
        } else {
            0
        };
        let waiting: u64 = self.uploads.waiting().map(bytes_to_upload).sum();
        current + waiting + self.progress.executor_left_bytes
    }

    /// Whether the attempt is saving, and waits neither for an upload nor for disk space.
    fn is_saving(&self) -> bool {
        let has_work = self.end.is_none() && (self.folder.is_some() || self.progress.storing > 0);
        has_work && self.upload_task.is_none() && self.left_bytes() == 0 && !self.needs_disk()
    }
}

fn bytes_to_upload(written: &WrittenCheckpoint) -> u64 {
    let chunks = match written.content {
        Content::Chunks => written.chunks.iter().map(|blob| blob.bytes).sum(),
        Content::Manifest => 0,
        Content::Files { bytes } => bytes,
    };
    chunks + written.manifest.map_or(0, |blob| blob.bytes)
}

impl SlotSupervisors {
    /// Ends by force an attempt that has not obeyed the order to end in time. The attempt's uploads
    /// go on.
    pub(in crate::agent) fn kill(&mut self, slot: Slot, id: AttemptId) -> Vec<SessionInput> {
        if let Some((orders, attempt)) = self.orders_and_attempt(slot, id) {
            attempt.progress.is_overdue = true;
            if attempt.end.is_none() {
                send_order(orders, slot, SlotOrder::Kill);
            }
        }
        self.advance(slot, id)
    }

    /// Discards the checkpoints of an attempt that are not stored yet. Does nothing during the
    /// attempt's grace period; the leader repeats this order.
    pub(in crate::agent) fn discard(&mut self, id: AttemptId) -> Vec<SessionInput> {
        let mut slots = (0..).map(Slot).zip(&mut self.supervisors);
        let overdue = slots.find_map(|(slot, supervisor)| {
            let attempt = supervisor
                .attempts
                .iter_mut()
                .find(|attempt| attempt.id == id)?;
            let is_overdue = attempt.progress.is_overdue;
            is_overdue.then_some((slot, &supervisor.orders, attempt))
        });
        let Some((slot, orders, attempt)) = overdue else {
            return vec![];
        };

        attempt.upload_task = None;
        if let Some(newest) = attempt.uploads.discard(&mut attempt.end) {
            attempt.progress.lost_checkpoint = Some(lost_checkpoint(newest.epoch, DISCARD_REASON));
        }

        if attempt.end.is_none() {
            let note = format!("not kept ({DISCARD_REASON}): checkpoints that were not stored yet");
            attempt.progress.lost_checkpoint = Some(note);
            send_order(orders, slot, SlotOrder::Discard);
        }

        // After a cancel, the files of the discarded checkpoints are not stored as outputs either.
        if let Some(locked) = &mut attempt.folder {
            locked.folder.record.is_discarded = true;
        }

        self.advance(slot, id)
    }

    /// Whether an attempt is saving, or bytes were uploaded since the last call. If
    /// `accepts_reports` is false, executors are blocked, so saving does not count.
    pub(in crate::agent) fn has_made_progress(&mut self, accepts_reports: bool) -> bool {
        let sent_bytes = self.loaders.own.fetcher.sent_bytes.load(Ordering::Relaxed);
        let has_sent = std::mem::replace(&mut self.sent_bytes, sent_bytes) != sent_bytes;
        has_sent || (accepts_reports && self.attempts().any(ActiveAttempt::is_saving))
    }

    /// Starts the attempt's next upload. If nothing is left to upload and the attempt has ended,
    /// reports the end.
    pub(super) fn advance(&mut self, slot: Slot, id: AttemptId) -> Vec<SessionInput> {
        let mut inputs = self.upload_next(slot, id);
        self.upload_outputs(slot, id);
        self.note_gpu_use();
        self.diagnose(slot, id);

        let Some(supervisor) = self.supervisors.get_mut(usize::from(slot.0)) else {
            return inputs;
        };

        if let Some(end) = supervisor.attempt_mut(id).and_then(|a| a.end.clone()) {
            let event = ExecutorEvent::Finished { id, end };
            inputs.push(SessionInput::Executor { slot, event });
        }

        let is_finished = |attempt: &mut ActiveAttempt| {
            let is_busy = !attempt.uploads.is_done()
                || attempt.output_upload.is_some()
                || matches!(attempt.diagnosis, Diagnosis::Running { .. });
            attempt.id == id && attempt.end.is_some() && attempt.loading.is_none() && !is_busy
        };

        let mut end = None;
        let finished = supervisor.attempts.extract_if(.., is_finished).next();
        if let Some(attempt) = finished {
            end.clone_from(&attempt.end);
            supervisor.consecutive_hand_backs = if attempt.progress.is_handed_back {
                supervisor.consecutive_hand_backs.saturating_add(1)
            } else {
                0
            };
            if !attempt.has_begun {
                let event = ExecutorEvent::Unstarted { id };
                inputs.push(SessionInput::Executor { slot, event });
            }
            inputs.extend(
                self.report_end(attempt)
                    .map(|event| event_input(slot, event)),
            );
        }

        let is_running = self.attempts().any(|attempt| attempt.loading.is_none());
        self.health.note_attempts(is_running, end.as_ref());
        inputs
    }

    fn upload_next(&mut self, slot: Slot, id: AttemptId) -> Vec<SessionInput> {
        let mut inputs = Vec::new();
        let supervisor = self.supervisors.get_mut(usize::from(slot.0));
        let Some(attempt) = supervisor.and_then(|supervisor| supervisor.attempt_mut(id)) else {
            return inputs;
        };

        if attempt.end.is_some() {
            attempt
                .progress
                .storing_since
                .get_or_insert_with(Instant::now);
            attempt.progress.executor_left_bytes = 0;
        }

        while let Some(written) = attempt.uploads.start_next() {
            if written.manifest.is_none() && written.content == Content::Chunks {
                let checkpoint = attempt.uploads.finish(publish::checkpoint(&written));
                inputs.extend(checkpoint.map(|checkpoint| checkpoint_input(slot, id, checkpoint)));
                continue;
            }

            let bytes = bytes_to_upload(&written);
            let fetcher = attempt.progress.next_upload(&attempt.loader.fetcher, bytes);
            let id = attempt.id;
            let results = self.results.clone();
            let task = attempt.loader.run_as.spawn(async move {
                let result = publish::upload(&fetcher, written).await;
                // Fails only if the agent has ended.
                let _ = results
                    .send(TaskResult::Uploaded { slot, id, result })
                    .await;
            });
            attempt.upload_task = Some(AbortOnDropHandle::new(task));
        }

        inputs
    }

    /// Logs what became of the last checkpoint, and returns the last events of an attempt.
    fn report_end(&self, attempt: ActiveAttempt) -> impl Iterator<Item = WorkerEvent> + use<> {
        let id = attempt.id;
        let progress = attempt.progress;
        let lost_part = if progress.has_lost_member {
            progress.lost_part
        } else {
            None
        };
        let note = progress.lost_checkpoint.or(lost_part);

        let has_yielded = attempt.end == Some(AttemptEnd::Yielded)
            && id.attempt.member() == 0
            && !progress.is_handed_back;
        let result = if attempt.uploads.published().is_empty() {
            SAVED_NOTHING.to_owned()
        } else {
            AttemptEnd::Yielded.to_string()
        };
        if let Some(text) = note.clone().or(has_yielded.then_some(result)) {
            let time = clock::wall();
            let text = format!("{}{text}", attempt.log_prefix);
            self.reports
                .with(|reports| reports.add_log(id, LogLine { time, text }));
        }

        if let Some(spool) = attempt.spool {
            attempt
                .loader
                .run_as
                .spawn(async move { remove(&spool).await });
        }

        // Also send the note as a warning. A trial shows only the notes of its latest attempt, so
        // after a restart the loss would otherwise be visible only in the log.
        let text = note.clone().filter(|note| !note.contains(DISCARD_REASON));
        let warning = text.map(|text| WorkerEvent::Warned {
            id,
            topic: NOT_KEPT.to_owned(),
            text,
        });

        let note = note.map(|note| WorkerEvent::kept(id, Vec::new(), Vec::new(), vec![note]));
        let end = attempt.end.map(|end| WorkerEvent::Ended { id, end });
        warning.into_iter().chain(note).chain(end)
    }
}
