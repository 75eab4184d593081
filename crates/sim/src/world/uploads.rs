//! Moves the blobs of checkpoints, one at a time. The real `CheckpointUploads` and `Session` decide
//! what is moved.

use std::collections::{BTreeSet, VecDeque};

use bonfire_domain::leader::Input;
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::session::{ExecutorEvent, SessionInput};
use bonfire_domain::{AttemptId, Digest, Slot, WorkerId};

use super::{Event, World};
use crate::scenario::PlantedBug;

/// Time before a refused blob is sent again.
const RETRY_MS: u64 = 50;

#[derive(Debug)]
pub(crate) struct Transfer {
    worker_index: usize,
    worker: WorkerId,
    id: AttemptId,
    left: VecDeque<Digest>,
    purpose: Purpose,
}

#[derive(Debug)]
enum Purpose {
    Publish {
        checkpoint: Checkpoint,
        is_shared: bool,
    },
    SendAgain,
}

impl World<'_> {
    /// Starts the next upload of a slot's attempt. If there is none and the attempt has ended,
    /// reports the end.
    pub(super) fn advance(&mut self, worker_index: usize, slot: Slot) -> Result<(), String> {
        if let Some(attempt) = self.workers[worker_index].attempt(slot)
            && let Some(end) = attempt.end.clone()
        {
            let id = attempt.training.id;
            self.handle_executor(worker_index, slot, ExecutorEvent::Finished { id, end })?;
        }

        let worker = &mut self.workers[worker_index];
        let executor = &mut worker.slots[usize::from(slot.0)];
        let Some(attempt) = &mut executor.attempt else {
            return Ok(());
        };

        let id = attempt.training.id;
        if let Some(checkpoint) = attempt.uploads.start_next() {
            let chunks = checkpoint.blobs().map(|blob| blob.digest).collect();
            let is_shared = attempt.shares_checkpoints;
            self.start_transfer(
                worker_index,
                id,
                chunks,
                Purpose::Publish {
                    checkpoint,
                    is_shared,
                },
            );
            return Ok(());
        }

        let Some(end) = attempt.end.clone().filter(|_| attempt.uploads.is_done()) else {
            return Ok(());
        };

        // A program stores its outputs only when the coordinator has all its events.
        if attempt.training.script.is_some() && worker.session.unacknowledged_of(id, None).is_some()
        {
            return Ok(());
        }

        executor.attempt = None;
        self.handle_executor(
            worker_index,
            slot,
            ExecutorEvent::Report(WorkerEvent::Ended { id, end }),
        )
    }

    /// Drops what the cache need not keep, and ends the programs that have waited for this
    /// acknowledgement.
    pub(super) fn note_acknowledged(&mut self, worker_index: usize) -> Result<(), String> {
        let worker = &mut self.workers[worker_index];
        let checkpoints = worker.session.unacknowledged_checkpoints();
        let pinned: BTreeSet<Digest> = checkpoints
            .flat_map(|(_, one)| one.blobs())
            .map(|blob| blob.digest)
            .collect();
        worker.cache.retain(|digest| pinned.contains(digest));
        (0..self.scenario.slots).try_for_each(|slot| self.advance(worker_index, Slot(slot)))
    }

    pub(super) fn discard(&mut self, worker_index: usize, id: AttemptId) -> Result<(), String> {
        let Some((slot, attempt)) = self.workers[worker_index].find(id) else {
            return Ok(());
        };
        if attempt.is_overdue {
            attempt.uploads.discard(&mut attempt.end);
        }
        self.advance(worker_index, slot)
    }

    pub(super) fn upload_again(
        &mut self,
        worker_index: usize,
        id: AttemptId,
        step: u64,
        chunks: Vec<Digest>,
    ) -> Result<(), String> {
        self.report.uploads_again += 1;
        if chunks
            .iter()
            .all(|chunk| self.workers[worker_index].cache.contains(chunk))
        {
            self.start_transfer(worker_index, id, chunks.into(), Purpose::SendAgain);
            return Ok(());
        }
        self.check_lost_checkpoint(id, step)?;
        self.step_session(
            worker_index,
            SessionInput::UploadedAgain {
                id,
                lost_step: Some(step),
            },
        )
    }

    fn start_transfer(
        &mut self,
        worker_index: usize,
        id: AttemptId,
        left: VecDeque<Digest>,
        purpose: Purpose,
    ) {
        let worker = self.workers[worker_index].id;
        let transfer = Transfer {
            worker_index,
            worker,
            id,
            left,
            purpose,
        };
        self.queue.after(0, Event::Transfer(Box::new(transfer)));
    }

    /// Sends the next blob of a transfer, or ends the transfer.
    pub(super) fn transfer(&mut self, mut transfer: Box<Transfer>) -> Result<(), String> {
        if self.workers[transfer.worker_index].id != transfer.worker {
            return Ok(());
        }
        let Some(&digest) = transfer.left.front() else {
            return self.finish_transfer(*transfer);
        };
        let after = if self.send_blob(&transfer, digest)? {
            transfer.left.pop_front();
            self.draw(self.scenario.faults.upload_ms_max)
        } else {
            self.silence_left_ms(transfer.worker_index) + RETRY_MS
        };
        self.queue.after(after, Event::Transfer(transfer));
        Ok(())
    }

    /// Returns whether the coordinator has taken the blob.
    fn send_blob(&mut self, transfer: &Transfer, digest: Digest) -> Result<bool, String> {
        let Some(node_index) = self.reachable_node(transfer.worker_index) else {
            return Ok(false);
        };
        if matches!(
            transfer.purpose,
            Purpose::Publish {
                is_shared: true,
                ..
            }
        ) && !self.has_bug(PlantedBug::ClaimsNoBlobs)
        {
            self.step_leader(
                node_index,
                Input::BlobClaimed {
                    id: transfer.id,
                    digest,
                },
            )?;
            let node = self.machines[node_index].node.as_ref();
            if node.and_then(|node| Some(node.leader()?.is_deleting(node.cluster(), &digest)))
                != Some(false)
            {
                return Ok(false);
            }
        }
        Ok(self.upload_blob(node_index, digest))
    }

    fn finish_transfer(&mut self, transfer: Transfer) -> Result<(), String> {
        let Transfer {
            worker_index,
            id,
            purpose,
            ..
        } = transfer;

        if let Purpose::SendAgain = purpose {
            self.step_session(
                worker_index,
                SessionInput::UploadedAgain {
                    id,
                    lost_step: None,
                },
            )?;
        }

        let reports_all = self.has_bug(PlantedBug::ReportsOldCheckpoints);
        let worker = &mut self.workers[worker_index];
        if let Purpose::Publish {
            checkpoint,
            is_shared: false,
        } = &purpose
        {
            worker
                .cache
                .extend(checkpoint.blobs().map(|blob| blob.digest));
        }

        let Some((slot, attempt)) = worker.find(id) else {
            return Ok(());
        };

        let reported = match purpose {
            Purpose::Publish { checkpoint, .. } => {
                attempt.uploads.finish(checkpoint).into_iter().collect()
            }
            Purpose::SendAgain if reports_all => attempt.uploads.published().to_vec(),
            Purpose::SendAgain => Vec::new(),
        };

        for checkpoint in reported.into_iter().map(Box::new) {
            let event = WorkerEvent::Checkpointed { id, checkpoint };
            self.handle_executor(worker_index, slot, ExecutorEvent::Report(event))?;
        }

        self.advance(worker_index, slot)
    }
}
