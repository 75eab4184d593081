//! Gives the slot of an attempt that only uploads to the next attempt, so that GPUs do not wait for
//! the network.

use bonfire_domain::Slot;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::session::{ExecutorEvent, SessionInput};
use bonfire_store::free_bytes;

use super::SlotSupervisors;

/// Maximum number of attempts of a slot that upload at once. At this number the network is the
/// bottleneck, and further attempts would only put more results at risk.
const UPLOADING_MAX: usize = 3;
/// The free space to leave for the next trial, as a multiple of this trial's largest upload. A
/// similar trial needs space for its own files, its newest checkpoint and its best checkpoint.
const RESERVED_COPIES: u64 = 3;
const FREE_BYTES_MIN: u64 = 1 << 30;

impl SlotSupervisors {
    /// Releases the slots of attempts that only upload, if the disk has enough free space. Must be
    /// called regularly.
    pub(in crate::agent) fn release_slots(&mut self) -> Vec<SessionInput> {
        // Reserve disk space for the successors of attempts that have already released their slots.
        // A successor may not have written anything yet, so the free space does not show its needs.
        let mut reserved_bytes: u64 = self
            .attempts()
            .filter(|attempt| attempt.has_released_slot)
            .map(|attempt| RESERVED_COPIES * attempt.progress.largest_bytes)
            .sum();
        let mut inputs = Vec::new();

        for (slot, supervisor) in (0..).map(Slot).zip(&mut self.supervisors) {
            if supervisor.attempts.len() >= UPLOADING_MAX {
                continue;
            }
            let Some(attempt) = supervisor
                .attempts
                .last_mut()
                .filter(|attempt| !attempt.has_released_slot)
            else {
                continue;
            };

            // A failed attempt keeps its slot: the machine's health is checked first, and the
            // coordinator may take the slot out of use.
            let has_ended_normally = matches!(
                attempt.end,
                Some(AttemptEnd::Reached | AttemptEnd::Yielded | AttemptEnd::Stopped)
            );
            let Some(upload) = attempt
                .last_uploads()
                .filter(|upload| has_ended_normally && upload.left_bytes > 0)
            else {
                continue;
            };

            attempt.progress.largest_bytes = attempt.progress.largest_bytes.max(upload.left_bytes);
            let needed_bytes = RESERVED_COPIES * attempt.progress.largest_bytes;
            if free_bytes(self.loaders.own.spool())
                >= FREE_BYTES_MIN + reserved_bytes + needed_bytes
            {
                reserved_bytes += needed_bytes;
                attempt.has_released_slot = true;
                attempt.listening = None;
                attempt.data_files.clear();
                attempt.pins.clear();
                inputs.extend([
                    SessionInput::Executor {
                        slot,
                        event: ExecutorEvent::Released,
                    },
                    SessionInput::Changed,
                ]);
            }
        }

        inputs
    }
}
