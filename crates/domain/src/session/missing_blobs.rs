//! What a worker does if the coordinator lacks blobs of a reported checkpoint.
//!
//! An upload skips a blob that is already stored. But the fleet may delete that blob before the new
//! checkpoint is applied, if nothing else refers to it. The worker then uploads the blob again. It
//! needs no new event, because the outbox resends the checkpoint's event until it is acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::{Session, SessionAction, ended};
use crate::id::{AttemptId, Digest};
use crate::messages::order::WorkerEvent;
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::{AttemptEnd, Failure, failed};
use crate::session::checkpoint_uploads::{NOT_KEPT, lost_checkpoint};

#[derive(Clone, Debug, Default)]
pub(super) struct MissingBlobs {
    /// The attempts whose blobs are being sent again. The coordinator repeats its order meanwhile.
    uploading: BTreeSet<AttemptId>,
    /// The newest checkpoint of each attempt whose end is not yet acknowledged.
    newest: BTreeMap<AttemptId, NewestCheckpoint>,
}

#[derive(Clone, Copy, Debug, Default)]
struct NewestCheckpoint {
    step: u64,
    is_lost: bool,
}

impl MissingBlobs {
    /// Must be called for each new event. Turns the end of an attempt into a failure if the
    /// attempt's newest checkpoint is lost.
    pub(super) fn note_event(&mut self, event: &mut WorkerEvent) {
        match event {
            WorkerEvent::Checkpointed { id, checkpoint } => {
                let newest = self.newest.entry(*id).or_default();
                // An older checkpoint is reported again when its value comes late.
                if checkpoint.step >= newest.step {
                    *newest = NewestCheckpoint {
                        step: checkpoint.step,
                        is_lost: false,
                    };
                }
            }
            WorkerEvent::Ended { id, end }
                if end.needs_checkpoint()
                    && self.newest.get(id).is_some_and(|newest| newest.is_lost) =>
            {
                *end = end_without_checkpoint();
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, id: AttemptId) {
        self.newest.remove(&id);
    }
}

impl Session {
    /// Uploaded checkpoints that are not acknowledged yet.
    pub fn unacknowledged_checkpoints(&self) -> impl Iterator<Item = (AttemptId, &Checkpoint)> {
        self.outbox
            .non_evaluations()
            .filter_map(|event| match event {
                WorkerEvent::Checkpointed { id, checkpoint } => Some((*id, checkpoint.as_ref())),
                _ => None,
            })
    }

    /// Uploads blobs again from the oldest unacknowledged checkpoint that contains all of `chunks`.
    /// If there is no such checkpoint, the order is outdated.
    pub(super) fn upload_again(
        &mut self,
        id: AttemptId,
        chunks: Vec<Digest>,
    ) -> Option<SessionAction> {
        if self.missing_blobs.uploading.contains(&id) {
            return None;
        }

        let has_all = |checkpoint: &Checkpoint| {
            let digests: BTreeSet<Digest> = checkpoint.blobs().map(|blob| blob.digest).collect();
            chunks.iter().all(|chunk| digests.contains(chunk))
        };
        let (_, checkpoint) = self
            .unacknowledged_checkpoints()
            .find(|(attempt, checkpoint)| *attempt == id && has_all(checkpoint))?;

        let action = SessionAction::UploadAgain {
            id,
            step: checkpoint.step,
            manifest: checkpoint.manifest.map(|blob| blob.digest),
            chunks,
        };
        self.missing_blobs.uploading.insert(id);
        Some(action)
    }

    /// Handles the end of a repeated upload. If the checkpoint is lost, its event can never be
    /// accepted, and later events would wait behind it forever. So that event is replaced with a
    /// warning. The attempt fails only if it ends without a newer checkpoint.
    pub(super) fn uploaded_again(&mut self, id: AttemptId, lost_step: Option<u64>) {
        self.missing_blobs.uploading.remove(&id);
        let has_reported_success = self.outbox.non_evaluations().any(|event| {
            matches!(event, WorkerEvent::Ended { id: attempt, end } if *attempt == id && end.needs_checkpoint())
        });
        let Some(newest) = self.missing_blobs.newest.get_mut(&id) else {
            return;
        };

        self.outbox.change_non_evaluations(|event| {
            let WorkerEvent::Checkpointed {
                id: attempt,
                checkpoint,
            } = event
            else {
                return;
            };
            if *attempt != id || Some(checkpoint.step) != lost_step {
                return;
            }
            newest.is_lost |= checkpoint.step == newest.step;
            // The successful end may already be in flight, and cannot be changed. So the failure
            // takes the place of this earlier event, and is applied first.
            *event = if newest.is_lost && has_reported_success {
                ended(id, end_without_checkpoint())
            } else {
                WorkerEvent::Warned {
                    id,
                    topic: NOT_KEPT.to_owned(),
                    text: lost_checkpoint(
                        checkpoint.epoch,
                        "neither the fleet nor the worker has all its files",
                    ),
                }
            };
        });
    }
}

fn end_without_checkpoint() -> AttemptEnd {
    failed(Failure::Io, "its checkpoint is lost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataset::BlobRef;
    use crate::id::{Attempt, Now, SweepId, TrialId, WallMs, WorkerId};
    use crate::session::SessionConfig;

    const ID: AttemptId = AttemptId {
        trial: TrialId {
            sweep: SweepId(0),
            number: 0,
        },
        attempt: Attempt(1),
    };

    /// A session that has reported checkpoints at these steps, all with the same blob.
    fn with_checkpoints(steps: &[u64]) -> Session {
        let mut session = Session::new(SessionConfig::new(WorkerId(1), 1));
        for &step in steps {
            let checkpoint = Box::new(Checkpoint {
                step,
                epoch: step,
                attempt: ID.attempt,
                manifest: None,
                chunks: vec![BlobRef {
                    digest: Digest::of(b"weights"),
                    bytes: 7,
                }],
                value: None,
                written: WallMs(0),
            });
            session.report(Now(0), WorkerEvent::Checkpointed { id: ID, checkpoint });
        }
        session
    }

    /// Checks the end that the coordinator gets first, whether the attempt ends before the loss or
    /// after it.
    #[track_caller]
    fn check(steps: &[u64], lost_step: u64, expected: &AttemptEnd) {
        for ends_before in [true, false] {
            let mut session = with_checkpoints(steps);
            if ends_before {
                session.report(Now(0), ended(ID, AttemptEnd::Reached));
            }
            session.uploaded_again(ID, Some(lost_step));
            if !ends_before {
                assert_eq!(
                    session.status().attempts,
                    [],
                    "a running attempt has no end"
                );
                session.report(Now(0), ended(ID, AttemptEnd::Reached));
            }
            let first_end = session
                .outbox
                .non_evaluations()
                .find(|event| matches!(event, WorkerEvent::Ended { .. }));
            assert_eq!(first_end, Some(&ended(ID, expected.clone())));
            assert!(
                session
                    .unacknowledged_checkpoints()
                    .all(|(_, one)| one.step != lost_step)
            );
        }
    }

    #[test]
    fn an_attempt_fails_only_if_its_newest_checkpoint_is_lost() {
        check(&[1], 1, &end_without_checkpoint());
        check(&[1, 2, 1], 2, &end_without_checkpoint());
        check(&[1, 2], 1, &AttemptEnd::Reached);
        check(&[1, 2, 1], 1, &AttemptEnd::Reached);
    }

    #[test]
    fn repeated_and_outdated_orders_start_no_upload() {
        let mut session = with_checkpoints(&[1, 2]);
        let weights = || vec![Digest::of(b"weights")];
        assert_eq!(session.upload_again(ID, vec![Digest::of(b"other")]), None);
        assert!(session.upload_again(ID, weights()).is_some());
        assert_eq!(session.upload_again(ID, weights()), None);
        session.uploaded_again(ID, None);
        assert_eq!(session.next_sequence(), 3, "nothing is reported anew");
        assert!(session.upload_again(ID, weights()).is_some());
    }
}
