//! Exponential backoff between retries.

use std::time::Duration;

/// A sequence of pauses. Each pause is twice as long as the previous pause, up to a maximum.
#[derive(Clone, Copy, Debug)]
pub struct BackoffSchedule {
    first: Duration,
    max: Duration,
}

impl BackoffSchedule {
    pub const fn new(first: Duration, max: Duration) -> BackoffSchedule {
        BackoffSchedule { first, max }
    }

    /// The pause with this number, counted from 0.
    pub fn nth(self, number: u32) -> Duration {
        let factor = 2_u32.saturating_pow(number);
        self.first.saturating_mul(factor).min(self.max)
    }
}

/// Steps through [`BackoffSchedule`] with jitter, so that many clients do not retry at the same
/// time.
#[derive(Clone, Debug)]
pub struct Backoff {
    schedule: BackoffSchedule,
    /// The number of the next pause in the schedule.
    next: u32,
    random_state: u64,
}

impl Backoff {
    /// `seed` seeds the jitter.
    pub fn new(schedule: BackoffSchedule, seed: u64) -> Backoff {
        Backoff {
            schedule,
            next: 0,
            random_state: seed,
        }
    }

    /// For connections and transfers: 50 ms to 2 s.
    pub fn for_network(seed: u64) -> Backoff {
        let schedule = BackoffSchedule::new(Duration::from_millis(50), Duration::from_secs(2));
        Backoff::new(schedule, seed)
    }

    /// The next pause, shortened by a random part of up to half.
    pub fn pause(&mut self) -> Duration {
        let half = self.schedule.nth(self.next) / 2;
        self.next = self.next.saturating_add(1);
        half + half.mul_f64(self.random())
    }

    /// Starts again with the first pause after a success.
    pub fn reset(&mut self) {
        self.next = 0;
    }

    /// A random number in [0, 1). SplitMix64, Steele, Lea and Flood 2014,
    /// <https://doi.org/10.1145/2660193.2660195>.
    fn random(&mut self) -> f64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random_state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((z ^ (z >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_failures_has_a_pause() {
        let pauses = BackoffSchedule::new(Duration::from_millis(50), Duration::from_secs(5));
        let found = [0, 1, 6, 7, 32, u32::MAX].map(|number| pauses.nth(number).as_millis());
        assert_eq!(found, [50, 100, 3_200, 5_000, 5_000, 5_000]);
    }

    #[test]
    fn pauses_double_up_to_the_maximum_and_depend_only_on_the_seed() {
        let first = Duration::from_millis(100);
        let max = Duration::from_secs(1);
        let pauses = |seed| {
            let mut backoff = Backoff::new(BackoffSchedule::new(first, max), seed);
            (0..8).map(|_| backoff.pause()).collect::<Vec<_>>()
        };
        let bases = [100, 200, 400, 800, 1_000, 1_000, 1_000, 1_000].map(Duration::from_millis);
        for (pause, base) in pauses(7).iter().zip(bases) {
            assert!((base / 2..=base).contains(pause), "{pause:?} for {base:?}");
        }
        assert_eq!(pauses(7), pauses(7));
        assert_ne!(pauses(7), pauses(8));
        let mut backoff = Backoff::new(BackoffSchedule::new(first, max), 1);
        assert!((0..5).any(|_| backoff.pause() > first));
        backoff.reset();
        assert!(backoff.pause() <= first);
    }
}
