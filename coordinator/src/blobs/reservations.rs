//! Reserves space on the coordinator's disk for outputs that workers are uploading. A new leader
//! starts without reservations.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bonfire_domain::AttemptId;

/// Outputs leave a tenth of the disk free for the log, metrics and checkpoints. This constant caps
/// that tenth.
const SPARE_BYTES_MAX: u64 = 2 << 30;
/// A reservation expires after a minute plus the time for its upload at this rate (100 Mbit/s), so
/// that a dead worker does not hold the space.
const BYTES_PER_SECOND_MIN: u64 = 12_500_000;

/// The reserved bytes of each attempt, and when they were reserved. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Reservations(Arc<Mutex<BTreeMap<AttemptId, (u64, Instant)>>>);

impl Reservations {
    /// Replaces the reservation of an attempt with as much of `bytes` as fits. Returns the largest
    /// number of bytes that would fit.
    ///
    /// Bytes that have arrived count twice (as used and as reserved) until the outputs are
    /// delivered. A worker that gets no space for that reason asks again later.
    pub(crate) fn reserve(
        &self,
        id: AttemptId,
        bytes: u64,
        free: u64,
        total: u64,
        now: Instant,
    ) -> u64 {
        let mut all = self.valid(now);
        all.remove(&id);
        let usable = free.saturating_sub(SPARE_BYTES_MAX.min(total / 10));
        let room = all
            .values()
            .map(|(bytes, _)| *bytes)
            .fold(usable, u64::saturating_sub);
        all.extend((bytes > 0).then_some((id, (bytes.min(room), now))));
        room
    }

    pub(crate) fn release(&self, id: AttemptId, now: Instant) {
        self.valid(now).remove(&id);
    }

    /// How long the oldest upload has been running. Nothing refers to its blobs yet, but they must
    /// not be treated as orphans.
    pub(crate) fn longest(&self, now: Instant) -> Duration {
        self.valid(now)
            .values()
            .map(|(_, since)| now - *since)
            .max()
            .unwrap_or_default()
    }

    fn valid(&self, now: Instant) -> MutexGuard<'_, BTreeMap<AttemptId, (u64, Instant)>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (bytes, since)| {
            (now - *since).as_secs() < 60 + *bytes / BYTES_PER_SECOND_MIN
        });
        all
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::{Attempt, SweepId, TrialId};

    use super::*;

    #[test]
    fn uploads_at_the_same_time_share_the_room_until_they_end_or_expire() {
        let id = |number| AttemptId {
            trial: TrialId {
                sweep: SweepId(0),
                number,
            },
            attempt: Attempt(1),
        };
        let all = Reservations::default();
        let start = Instant::now();
        let reserve = |number, seconds| {
            all.reserve(
                id(number),
                300,
                500,
                1_000,
                start + Duration::from_secs(seconds),
            )
        };
        assert_eq!(
            [reserve(0, 0), reserve(0, 0), reserve(1, 0), reserve(2, 0)],
            [400, 400, 100, 0]
        );
        all.release(id(0), start);
        assert_eq!([reserve(2, 0), reserve(3, 60)], [300, 400]);
    }
}
