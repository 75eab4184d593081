//! Describes what the attempts still have to upload, so that a later worker process can finish the
//! uploads.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::{AttemptEnd, LostCause};
use bonfire_domain::model::outputs::Writer;
use bonfire_domain::search::Goal;
use bonfire_domain::session::SessionInput;
use bonfire_domain::session::checkpoint_uploads::CheckpointUploads;
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::protocol::frames::WrittenCheckpoint;
use serde::{Deserialize, Serialize};

use super::SlotSupervisors;
use super::attempt::ActiveAttempt;
use super::health::Diagnosis;
use crate::agent::outputs::{AttemptFolders, LockedTrialFolder, own_trial_folder};

/// An attempt whose end is not reported yet. See [`ActiveAttempt`] for the fields.
#[derive(Serialize, Deserialize)]
pub(in crate::agent) struct UnsentAttempt {
    pub slot: Slot,
    pub id: AttemptId,
    spool: Option<PathBuf>,
    uploads: Vec<WrittenCheckpoint>,
    keep: Option<LegacyKeep>,
    published: Vec<Checkpoint>,
    late_values: BTreeMap<u64, f64>,
    lost_checkpoint: Option<String>,
    log_prefix: String,
    end: AttemptEnd,
}

/// What version 0.3.0 wrote instead of the output record of an attempt's folder. Only the fields
/// with a comment are still read.
#[derive(Serialize, Deserialize)]
struct LegacyKeep {
    /// The attempt's folder.
    spool: PathBuf,
    /// `keep` in the spec.
    patterns: Option<Vec<String>>,
    large: LegacyLarge,
    prefix: String,
    /// `secrets` in the spec.
    secrets: Vec<String>,
    end: (Vec<u64>, bool, bool),
}

#[derive(Serialize, Deserialize)]
enum LegacyLarge {
    Never,
    From(Goal, f64),
    Keep,
}

impl UnsentAttempt {
    fn new(slot: Slot, attempt: &ActiveAttempt) -> UnsentAttempt {
        let spool = if attempt.loader.run_as.is_of_account() {
            // This path only identifies the account. The next worker stores the attempt's files as
            // it does after a crash.
            Some(attempt.loader.spool().join("unsent"))
        } else {
            attempt.spool.clone()
        };

        UnsentAttempt {
            slot,
            id: attempt.id,
            spool,
            uploads: attempt
                .uploads
                .current()
                .into_iter()
                .chain(attempt.uploads.waiting())
                .cloned()
                .collect(),
            keep: None,
            published: attempt.uploads.published().to_vec(),
            late_values: attempt.uploads.late_values().clone(),
            lost_checkpoint: attempt.progress.lost_checkpoint.clone(),
            log_prefix: attempt.log_prefix.clone(),
            end: attempt
                .end
                .clone()
                .unwrap_or(AttemptEnd::Lost(LostCause::WorkerGone)),
        }
    }
}

impl SlotSupervisors {
    /// The number of attempts whose executor may still write something.
    pub(in crate::agent) fn running(&self) -> usize {
        self.attempts()
            .filter(|attempt| attempt.end.is_none())
            .count()
    }

    /// The state in which the attempts would be if the worker ended now.
    pub(in crate::agent) fn unsent(&self) -> Vec<UnsentAttempt> {
        let mut unsent = Vec::new();
        for (slot, supervisor) in (0..).map(Slot).zip(&self.supervisors) {
            for attempt in &supervisor.attempts {
                unsent.push(UnsentAttempt::new(slot, attempt));
            }
        }
        unsent
    }

    /// Starts the uploads of an attempt of an earlier worker process. The attempt's end is reported
    /// after the uploads.
    pub(in crate::agent) fn adopt(&mut self, mut unsent: UnsentAttempt) -> Vec<SessionInput> {
        let loader = self.loaders.for_spool(unsent.spool.as_deref());
        if loader.is_none() {
            unsent.spool = None;
            unsent.uploads = Vec::new();
            unsent.end = AttemptEnd::Lost(LostCause::WorkerGone);
        }

        let loader = loader.unwrap_or(&self.loaders.own).clone();
        let outputs = self.loaders.own.outputs();
        let from_old_format = |keep: LegacyKeep| {
            let writer = Writer {
                id: unsent.id,
                trial: None,
                has_finished: false,
            };
            let record = outputs.record(writer, &keep.spool, keep.patterns, keep.secrets);
            let folder = AttemptFolders::new(&own_trial_folder(&keep.spool)?, record);
            // Write the record for the case of another restart. Without it, the next worker would
            // not know the folder's trial, and could not store the files.
            let _ = folder.write_record();
            Some(folder)
        };

        let folder = outputs
            .folder_of(unsent.id)
            .or_else(|| from_old_format(unsent.keep?));
        let mut attempt = ActiveAttempt {
            spool: if folder.is_none() { unsent.spool } else { None },
            uploads: CheckpointUploads::adopt(unsent.uploads, unsent.published, unsent.late_values),
            folder: folder.map(|folder| LockedTrialFolder { folder, lock: None }),
            has_begun: true,
            end: Some(unsent.end),
            // The machine's current health says nothing about an earlier failure.
            diagnosis: Diagnosis::Done,
            ..ActiveAttempt::new(unsent.id, unsent.log_prefix, loader)
        };
        attempt.progress.lost_checkpoint = unsent.lost_checkpoint;

        if let Some(supervisor) = self.supervisors.get_mut(usize::from(unsent.slot.0)) {
            supervisor.attempts.push(attempt);
        }

        self.advance(unsent.slot, unsent.id)
    }
}
