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
pub(super) struct Keeping {
    _task: AbortOnDropHandle<()>,
    /// Tells the task that the coordinator has all events of the attempt.
    acknowledged: Option<oneshot::Sender<()>>,
    /// The number of an event that the coordinator had not acknowledged at the last check.
    awaited: Option<u64>,
}

impl SlotSupervisors {
    /// Starts the upload of the outputs if the attempt has ended and its checkpoints are uploaded.
    pub(super) fn keep_files(&mut self, slot: Slot, id: AttemptId) {
        let supervisor = self.supervisors.get_mut(usize::from(slot.0));
        let Some(attempt) = supervisor.and_then(|supervisor| {
            supervisor
                .attempts
                .iter_mut()
                .find(|attempt| attempt.id == id)
        }) else {
            return;
        };

        let is_due = attempt.end.is_some() && attempt.uploads.is_done();
        let Some(mut own) = attempt.folder.take_if(|_| is_due) else {
            return;
        };

        let record = &mut own.folder.record;
        let end = &attempt.end;
        record.has_failed =
            attempt.progress.misses_member || matches!(end, Some(AttemptEnd::Failed { .. }));
        let error = match end {
            Some(AttemptEnd::Failed {
                failure: Failure::Command,
                detail,
            }) => Some(detail.clone()),
            _ => None,
        };

        // After an error of the program itself, the executor has still handed over all checkpoints.
        let is_broken =
            error.is_none() && matches!(end, Some(AttemptEnd::Failed { .. } | AttemptEnd::Lost(_)));
        record.is_cut_short = is_broken || attempt.progress.is_cut_short();
        if let Some(writer) = &mut record.writer {
            writer.has_finished = *end == Some(AttemptEnd::Reached);
        }

        let mut outputs = attempt.loader.outputs();
        outputs.fetcher = attempt.progress.next_upload(&outputs.fetcher, 0);

        let id = attempt.id;
        let results = self.results.clone();
        let (acknowledged, is_acknowledged) = oneshot::channel();
        let task = attempt.loader.rights.spawn(async move {
            let kept = outputs.end(own, error, is_acknowledged).await;
            // Fails only if the agent has ended.
            let _ = results.send(TaskResult::Kept { slot, id, kept }).await;
        });

        attempt.keeping = Some(Keeping {
            _task: AbortOnDropHandle::new(task),
            acknowledged: Some(acknowledged),
            awaited: None,
        });
    }

    /// Lets the upload of outputs begin for each attempt whose events are all acknowledged.
    pub(in crate::agent) fn note_acknowledged(&mut self, session: &Session) {
        for attempt in self
            .supervisors
            .iter_mut()
            .flat_map(|one| &mut one.attempts)
        {
            if let Some(keeping) = attempt
                .keeping
                .as_mut()
                .filter(|keeping| keeping.acknowledged.is_some())
            {
                keeping.awaited = session.unacknowledged_of(attempt.id, keeping.awaited);
                if let Some(acknowledged) =
                    keeping.acknowledged.take_if(|_| keeping.awaited.is_none())
                {
                    let _ = acknowledged.send(()); // a task without outputs does not wait for it
                }
            }
        }
    }

    /// Records that another member of the attempt has failed.
    pub(in crate::agent) fn note_failure(&mut self, id: AttemptId) {
        let attempts = self.supervisors.iter_mut().flat_map(|s| &mut s.attempts);
        for attempt in attempts.filter(|a| a.id == id) {
            attempt.progress.misses_member = true;
        }
    }

    pub(super) fn report_kept(
        &mut self,
        slot: Slot,
        id: AttemptId,
        kept: OutputReport,
    ) -> Vec<SessionInput> {
        let Some(attempt) = self.attempt(slot, id) else {
            return vec![];
        };
        attempt.keeping = None;

        if let Some(AttemptEnd::Failed { failure, detail }) = &mut attempt.end {
            match kept.full_disk_cause {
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
        for message in kept.messages {
            let time = clock::wall();
            let text = format!("{prefix}{message}");
            self.reports
                .with(|reports| reports.add_log(id, LogLine { time, text }));
        }

        let is_empty = kept.undelivered.is_empty();
        let event = WorkerEvent::kept(id, Vec::new(), Vec::new(), kept.undelivered);
        let event = (!is_empty).then(|| event_input(slot, event));
        event.into_iter().chain(self.advance(slot, id)).collect()
    }
}
