//! The last step of a program's attempt: the upload of the files that it has written.

use bonfire_domain::fault::AttemptEnd;
use bonfire_domain::metric::LogLine;
use bonfire_domain::order::WorkerEvent;
use bonfire_domain::session::SessionInput;
use bonfire_domain::{AttemptId, Slot};
use tokio_util::task::AbortOnDropHandle;

use super::attempt::event_input;
use super::{SlotSupervisors, TaskResult};
use crate::agent::keep::KeptFiles;
use crate::machine::clock;

impl SlotSupervisors {
    /// Starts the upload if the slot's attempt has ended, and its checkpoints are uploaded.
    pub(super) fn keep_files(&mut self, slot: Slot) {
        let supervisor = self.supervisors.get_mut(usize::from(slot.0));
        let Some(attempt) = supervisor.and_then(|supervisor| supervisor.attempt.as_mut()) else {
            return;
        };
        let is_due =
            attempt.end.is_some() && attempt.uploading.is_none() && attempt.uploads.is_empty();
        let Some(mut files) = attempt.keep.take_if(|_| is_due) else {
            return;
        };
        files.stored_steps = attempt.published.iter().map(|c| c.step).collect();
        files.has_failed |= matches!(attempt.end, Some(AttemptEnd::Failed { .. }));
        let fetcher = attempt.progress.next_upload(&self.loader.fetcher, 0);
        let (id, results) = (attempt.id, self.results.clone());
        let upload = files.clone();
        let task = tokio::spawn(async move {
            let kept = upload.upload(&fetcher).await;
            // Fails only if the agent has ended.
            let _ = results.send(TaskResult::Kept { slot, id, kept }).await;
        });
        attempt.keeping = Some((files, AbortOnDropHandle::new(task)));
    }

    /// Another member of an attempt has failed.
    pub(in crate::agent) fn note_failure(&mut self, id: AttemptId) {
        let attempts = self
            .supervisors
            .iter_mut()
            .filter_map(|s| s.attempt.as_mut());
        for attempt in attempts.filter(|a| a.id == id) {
            attempt.progress.misses_member = true;
            if let Some(files) = &mut attempt.keep {
                files.has_failed = true;
            }
        }
    }

    pub(super) fn report_kept(
        &mut self,
        slot: Slot,
        id: AttemptId,
        kept: KeptFiles,
    ) -> Vec<SessionInput> {
        let Some(attempt) = self.attempt(slot, id) else {
            return vec![];
        };
        attempt.keeping = None;
        let prefix = attempt.log_prefix.clone();
        for message in kept.messages {
            let (time, text) = (clock::wall(), format!("{prefix}{message}"));
            self.reports
                .with(|reports| reports.add_log(id, LogLine { time, text }));
        }
        let is_empty = kept.files.is_empty() && kept.lost.is_empty();
        let event = WorkerEvent::kept(id, kept.files, kept.large, kept.lost);
        let event = (!is_empty).then(|| event_input(slot, event));
        event.into_iter().chain(self.advance(slot)).collect()
    }
}
