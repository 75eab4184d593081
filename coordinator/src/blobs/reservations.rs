//! Reserves space on the coordinator's disk for outputs that workers are uploading. A new leader
//! starts without reservations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::AttemptId;
use parking_lot::{Mutex, MutexGuard};

/// Outputs leave a tenth of the disk free for the log, metrics and checkpoints, but no more than
/// this many bytes.
const SPARE_BYTES_MAX: u64 = 2 << 30;
/// A reservation expires after a minute plus the time for its upload at this rate (100 Mbit/s), so
/// that a dead worker does not hold the space.
const BYTES_PER_SECOND_MIN: u64 = 12_500_000;

/// The reservation of each attempt. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Reservations(Arc<Mutex<BTreeMap<AttemptId, Reservation>>>);

struct Reservation {
    bytes: u64,
    reserved_at: Instant,
}

impl Reservations {
    /// Replaces the reservation of an attempt with as much of `bytes` as fits. Returns the largest
    /// number of bytes that would fit.
    ///
    /// Until all outputs are delivered, the bytes that have arrived count twice: as used and as
    /// reserved. If a worker gets no space because of this, it asks again later.
    pub(crate) fn reserve(
        &self,
        id: AttemptId,
        bytes: u64,
        free: u64,
        total: u64,
        now: Instant,
    ) -> u64 {
        let mut reservations = self.unexpired(now);
        reservations.remove(&id);

        let usable = free.saturating_sub(SPARE_BYTES_MAX.min(total / 10));
        let available = reservations
            .values()
            .map(|reservation| reservation.bytes)
            .fold(usable, u64::saturating_sub);
        if bytes > 0 {
            let reservation = Reservation {
                bytes: bytes.min(available),
                reserved_at: now,
            };
            reservations.insert(id, reservation);
        }
        available
    }

    pub(crate) fn release(&self, id: AttemptId, now: Instant) {
        self.unexpired(now).remove(&id);
    }

    /// How long the oldest upload has been running. Nothing refers to its blobs yet, so garbage
    /// collection must spare unreferenced blobs for this much longer.
    pub(crate) fn oldest_upload_age(&self, now: Instant) -> Duration {
        self.unexpired(now)
            .values()
            .map(|reservation| now - reservation.reserved_at)
            .max()
            .unwrap_or_default()
    }

    fn unexpired(&self, now: Instant) -> MutexGuard<'_, BTreeMap<AttemptId, Reservation>> {
        let mut reservations = self.0.lock();
        reservations.retain(|_, reservation| {
            let age = now - reservation.reserved_at;
            age.as_secs() < 60 + reservation.bytes / BYTES_PER_SECOND_MIN
        });
        reservations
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
