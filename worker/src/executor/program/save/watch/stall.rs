//! Notices when this process has not run for so long that it may have missed a save, or read a value too late. No I/O.

use std::time::Duration;

/// Shorter delays are usual on a busy machine.
const STALL_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Stalls {
    longest: Duration,
    evaluations: u32,
}

impl Stalls {
    /// `delay`: how much later than planned the thread has woken up.
    pub fn add_delay(&mut self, delay: Duration) {
        self.longest = self.longest.max(delay);
    }

    pub fn add_evaluation(&mut self) {
        self.evaluations = self.evaluations.saturating_add(1);
    }

    /// The warning, if a stall has lasted as long as the mean time between two evaluations. `age`: how long the program has run.
    pub fn warning(&self, age: Duration) -> Option<String> {
        let is_long = self.evaluations > 1 && self.longest >= STALL_MIN.max(age / self.evaluations);
        is_long.then(|| {
            format!(
                "the worker has stalled for {} s, which is longer than an epoch. Checkpoints may be missing, or have the value of \
                 another epoch. To make it certain, call bonfire.save",
                self.longest.as_secs()
            )
        })
    }
}
