//! The last step of a program's attempt: the upload of the files that the program has written.

use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::{AttemptEnd, Failure};
use bonfire_domain::model::metric::LogLine;
use bonfire_domain::model::reason::FILLED_DISK;
use bonfire_domain::session::{Session, SessionInput};
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::machine::clock;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::attempt::event_input;
use super::{SlotSupervisors, TaskResult};
use crate::agent::outputs::{FullDiskCause, OutputReport};

/// The task that stores the outputs of an attempt.
pub(super) struct OutputUpload {
    _task: AbortOnDropHandle<()>,
    /// Tells the task that the coordinator has all events of the attempt.
    acknowledged: Option<oneshot::Sender<()>>,
    /// The sequence number of an event that the coordinator had not acknowledged at the last check.
    awaited_sequence: Option<u64>,
}

impl SlotSupervisors {
    /// Starts the upload of the outputs if the attempt has ended and its checkpoints are uploaded.
    pub(super) fn upload_outputs(&mut self, slot: Slot, id: AttemptId) {
        let supervisor = self.supervisors.get_mut(usize::from(slot.0));
        let Some(attempt) = supervisor.and_then(|supervisor| supervisor.attempt_mut(id)) else {
            return;
        };
        if attempt.end.is_none() || !attempt.uploads.is_done() {
            return;
        }
        let Some(mut locked) = attempt.folder.take() else {
            return;
        };

        let record = &mut locked.folder.record;
        let end = &attempt.end;
        record.has_failed =
            attempt.progress.has_lost_member || matches!(end, Some(AttemptEnd::Failed { .. }));
        let program_error = match end {
            Some(AttemptEnd::Failed {
                failure: Failure::Command,
                detail,
            }) => Some(detail.clone()),
            _ => None,
        };

        // If only the program itself has failed, the executor has still passed all checkpoints to
        // the agent. After any other failure, checkpoints may be missing.
        let may_lack_checkpoints = program_error.is_none()
            && matches!(end, Some(AttemptEnd::Failed { .. } | AttemptEnd::Lost(_)));
        record.is_cut_short = may_lack_checkpoints || attempt.progress.is_cut_short();
        if let Some(writer) = &mut record.writer {
            writer.has_finished = *end == Some(AttemptEnd::Reached);
        }

        let mut outputs = attempt.loader.outputs();
        outputs.fetcher = attempt.progress.next_upload(&outputs.fetcher, 0);

        let id = attempt.id;
        let results = self.results.clone();
        let (acknowledged, is_acknowledged) = oneshot::channel();
        let task = attempt.loader.run_as.spawn(async move {
            let report = outputs.end(locked, program_error, is_acknowledged).await;
            // Fails only if the agent has ended.
            let _ = results
                .send(TaskResult::OutputsStored { slot, id, report })
                .await;
        });

        attempt.output_upload = Some(OutputUpload {
            _task: AbortOnDropHandle::new(task),
            acknowledged: Some(acknowledged),
            awaited_sequence: None,
        });
    }

    /// Lets the upload of outputs begin for each attempt whose events are all acknowledged.
    pub(in crate::agent) fn note_acknowledged(&mut self, session: &Session) {
        for attempt in self
            .supervisors
            .iter_mut()
            .flat_map(|supervisor| &mut supervisor.attempts)
        {
            if let Some(upload) = &mut attempt.output_upload
                && upload.acknowledged.is_some()
            {
                upload.awaited_sequence =
                    session.unacknowledged_of(attempt.id, upload.awaited_sequence);
                if upload.awaited_sequence.is_none()
                    && let Some(acknowledged) = upload.acknowledged.take()
                {
                    let _ = acknowledged.send(()); // may fail: a task without outputs does not wait
                }
            }
        }
    }

    /// Records that another member of the attempt has failed.
    pub(in crate::agent) fn note_member_failure(&mut self, id: AttemptId) {
        let attempts = self
            .supervisors
            .iter_mut()
            .flat_map(|supervisor| &mut supervisor.attempts);
        for attempt in attempts.filter(|attempt| attempt.id == id) {
            attempt.progress.has_lost_member = true;
        }
    }

    pub(super) fn report_outputs(
        &mut self,
        slot: Slot,
        id: AttemptId,
        report: OutputReport,
    ) -> Vec<SessionInput> {
        let Some(attempt) = self.attempt(slot, id) else {
            return vec![];
        };
        attempt.output_upload = None;

        if let Some(AttemptEnd::Failed { failure, detail }) = &mut attempt.end {
            match report.full_disk_cause {
                Some(FullDiskCause::OwnFiles) => {
                    let after_code = detail.find(':').unwrap_or(detail.len());
                    detail.insert_str(after_code, &format!(": {FILLED_DISK}"));
                }
                Some(FullDiskCause::OtherFiles) => {
                    *failure = Failure::Io;
                    *detail = format!("other files have filled the worker's disk: {detail}");
                }
                None => {}
            }
        }

        let prefix = attempt.log_prefix.clone();
        for message in report.messages {
            let time = clock::wall();
            let text = format!("{prefix}{message}");
            self.reports
                .with(|reports| reports.add_log(id, LogLine { time, text }));
        }

        let mut inputs = Vec::new();
        if !report.undelivered.is_empty() {
            let event = WorkerEvent::kept(id, Vec::new(), Vec::new(), report.undelivered);
            inputs.push(event_input(slot, event));
        }
        inputs.extend(self.advance(slot, id));
        inputs
    }
}
