//! Keeps the ids of a restored fleet distinct from the ids that workers and clients got before the
//! restore (decision 0039).
//!
//! A fleet that is restored from a backup continues numbering sweeps, trials and attempts from that
//! backup. So it reuses numbers that the fleet had already given out before the restore.
//!
//! Therefore each number that leaves the coordinator is combined with a random number, the
//! [`RestoreMark`]. The mark is removed when the number comes back. A message about an attempt from
//! before the restore then matches no attempt of the restored fleet. The state, the log and the
//! documents have the plain numbers.

use serde::{Deserialize, Serialize};

use crate::id::{Attempt, AttemptId, SweepId, TrialId};
use crate::messages::order::{Order, WorkerEvent, WorkerStatus};

/// A random number that each restore replaces. In a fleet that was never restored, the mark is 0
/// and changes no id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RestoreMark(pub u32);

impl RestoreMark {
    /// Converts between the id in the state and the id that workers know. The same function does
    /// both directions.
    pub fn trial(self, trial: TrialId) -> TrialId {
        let sweep = SweepId(trial.sweep.0 ^ self.0);
        TrialId { sweep, ..trial }
    }

    /// Like [`RestoreMark::trial`].
    pub fn attempt(self, id: AttemptId) -> AttemptId {
        let trial = self.trial(id.trial);
        AttemptId { trial, ..id }
    }

    /// Converts an order for its worker.
    pub fn order(self, order: &mut Order) {
        let id = match order {
            Order::Start(start) => &mut start.id,
            Order::Stop { id, .. }
            | Order::UploadAgain { id, .. }
            | Order::TakeBack { id }
            | Order::Discard { id }
            | Order::StopAfterFailure { id }
            | Order::RaiseLimits { id, .. }
            | Order::Meet { id, .. }
            | Order::Stacks { id, .. }
            | Order::Attach { id, .. } => id,
            Order::Acknowledge { .. } | Order::Leave | Order::Stay => return,
        };
        *id = self.attempt(*id);
    }

    /// Converts an event of a worker.
    pub fn event(self, event: &mut WorkerEvent) {
        let id = match event {
            WorkerEvent::Observed { id, .. }
            | WorkerEvent::Checkpointed { id, .. }
            | WorkerEvent::Ended { id, .. }
            | WorkerEvent::Measured { id, .. }
            | WorkerEvent::Replaced { id, .. }
            | WorkerEvent::Kept { id, .. }
            | WorkerEvent::KeptLarge { id, .. }
            | WorkerEvent::Warned { id, .. }
            | WorkerEvent::Withdrawn { id, .. }
            | WorkerEvent::CountsEpochs { id, .. }
            | WorkerEvent::Imported { id, .. }
            | WorkerEvent::SawFiles { id, .. }
            | WorkerEvent::ListedFiles { id, .. }
            | WorkerEvent::Counted { id, .. }
            | WorkerEvent::ImageResolved { id, .. } => id,
            // The key of prepared data is a digest, which means the same in every fleet.
            WorkerEvent::Prepared { .. } => return,
        };
        *id = self.attempt(*id);
    }

    /// Converts the status of a worker.
    pub fn status(self, status: &mut WorkerStatus) {
        // The pattern has no `..`, so that a new field does not compile until someone decides here
        // whether the field contains ids.
        let WorkerStatus {
            attempts,
            loading,
            waiting_for_disk,
            unreachable,
            listening,
            uploading,
            unstarted,
            runs,
            leaving: _,
            first_unacknowledged: _,
            replaces: _,
            disk_full: _,
            disk_error: _,
            unstored_outputs: _,
            gpus: _,
            job_time: _,
            health_conditions: _,
        } = status;

        let ids = attempts
            .iter_mut()
            .chain(waiting_for_disk)
            .chain(unstarted)
            .chain(runs.iter_mut().map(|entry| &mut entry.id))
            .chain(loading.iter_mut().map(|entry| &mut entry.id))
            .chain(unreachable.iter_mut().map(|entry| &mut entry.id))
            .chain(uploading.iter_mut().map(|entry| &mut entry.id))
            .chain(listening.iter_mut().map(|entry| &mut entry.id));
        for id in ids {
            *id = self.attempt(*id);
        }
    }

    /// The attempt number that the client of an external trial gets. The client refers to the trial
    /// by name, so only this number can carry the mark.
    pub fn for_client(self, attempt: Attempt) -> u32 {
        attempt.0 + self.client_offset()
    }

    /// The attempt for which a client has this number. `None` if this fleet cannot have given out
    /// the number.
    pub fn of_client(self, number: u32) -> Option<Attempt> {
        let attempt = number.checked_sub(self.client_offset())?;
        (attempt > 0).then_some(Attempt(attempt))
    }

    /// A multiple of 1,000, so that adding it preserves the last three digits of an attempt number.
    /// The sum fits into 31 bits.
    fn client_offset(self) -> u32 {
        match self.0 {
            0 => 0,
            mark => (mark % 2_000_000 + 1) * 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKS: [RestoreMark; 4] = [
        RestoreMark(0),
        RestoreMark(0x5eed_f00d),
        RestoreMark(1_999_999),
        RestoreMark(u32::MAX),
    ];

    #[test]
    fn a_number_only_comes_back_to_the_fleet_that_gave_it_out() {
        let sweep = SweepId(3);
        let number = 17;
        let attempt = Attempt(2);
        let trial = TrialId { sweep, number };
        let id = AttemptId { trial, attempt };
        for from in MARKS {
            assert!(i32::try_from(from.for_client(Attempt(u32::MAX).without_member())).is_ok());
            for to in MARKS {
                assert_eq!(to.attempt(from.attempt(id)) == id, from == to);
                let told = to.of_client(from.for_client(attempt));
                assert_eq!(told == Some(attempt), from == to);
            }
        }
        assert_eq!(MARKS[0].attempt(id), id);
        assert_eq!(MARKS[0].for_client(attempt), 2);
    }
}
