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
    keep: Option<ReleasedKeep>,
    published: Vec<Checkpoint>,
    late_values: BTreeMap<u64, f64>,
    lost_checkpoint: Option<String>,
    log_prefix: String,
    end: AttemptEnd,
}

/// What version 0.3.0 wrote in place of a folder's record. Only the fields with a comment are still
/// read.
#[derive(Serialize, Deserialize)]
struct ReleasedKeep {
    /// The attempt's folder.
    spool: PathBuf,
    /// `keep` in the spec.
    patterns: Option<Vec<String>>,
    large: ReleasedLarge,
    prefix: String,
    /// `secrets` in the spec.
    secrets: Vec<String>,
    end: (Vec<u64>, bool, bool),
}

#[derive(Serialize, Deserialize)]
enum ReleasedLarge {
    Never,
    From(Goal, f64),
    Keep,
}

impl SlotSupervisors {
    /// The number of attempts whose executor may still write something.
    pub(in crate::agent) fn running(&self) -> usize {
        self.attempts().filter(|one| one.end.is_none()).count()
    }

    /// The state in which the attempts would be if the worker ended now.
    pub(in crate::agent) fn unsent(&self) -> Vec<UnsentAttempt> {
        let slots = (0..).map(Slot).zip(&self.supervisors);
        let attempts =
            slots.flat_map(|(slot, one)| one.attempts.iter().map(move |attempt| (slot, attempt)));
        let describe = |(slot, attempt): (Slot, &ActiveAttempt)| {
            let uploading = attempt.uploads.current().into_iter();
            let lost = AttemptEnd::Lost(LostCause::WorkerGone);
            UnsentAttempt {
                slot,
                id: attempt.id,
                spool: if attempt.loader.rights.is_of_account() {
                    // This path only identifies the account. The files of an attempt under an
                    // account are stored as after a crash.
                    Some(attempt.loader.spool().join("unsent"))
                } else {
                    attempt.spool.clone()
                },
                uploads: uploading
                    .chain(attempt.uploads.waiting())
                    .cloned()
                    .collect(),
                keep: None,
                published: attempt.uploads.published().to_vec(),
                late_values: attempt.uploads.late_values().clone(),
                lost_checkpoint: attempt.progress.lost_checkpoint.clone(),
                log_prefix: attempt.log_prefix.clone(),
                end: attempt.end.clone().unwrap_or(lost),
            }
        };

        attempts.map(describe).collect()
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
        let of_release = |keep: ReleasedKeep| {
            let writer = Writer {
                id: unsent.id,
                trial: None,
                has_finished: false,
            };
            let record = outputs.record(writer, &keep.spool, keep.patterns, keep.secrets);
            let folder = AttemptFolders::new(&own_trial_folder(&keep.spool)?, record);
            // Without the record, another restart would not know the folder's trial, and would only
            // set the folder aside.
            let _ = folder.write_record();
            Some(folder)
        };

        let folder = outputs
            .folder_of(unsent.id)
            .or_else(|| of_release(unsent.keep?));
        let mut attempt = ActiveAttempt {
            spool: unsent.spool.filter(|_| folder.is_none()),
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
