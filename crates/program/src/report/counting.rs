//! Turns the epochs of a program, which may begin with 0, into numbers of completed epochs. No I/O.

use bonfire_domain::messages::order::FirstEpoch;

/// Part of a metric's name that identifies the Trainer of transformers. The Trainer reports how
/// many epochs are done, which is 0 before the first.
pub const TRAINER_METRIC: &str = "samples_per_second";

/// Detects whether a program numbers epochs from 0 or from 1, and converts epochs to count from 1.
#[derive(Debug, Default)]
pub struct EpochNumbering {
    /// `None` before the first epoch.
    from_zero: Option<bool>,
    /// What [`EpochNumbering::take_change`] has last returned.
    last_returned: Option<bool>,
}

impl EpochNumbering {
    pub fn new(first: FirstEpoch) -> EpochNumbering {
        let from_zero = match first {
            FirstEpoch::One => Some(false),
            FirstEpoch::Zero => Some(true),
            FirstEpoch::Unknown => None,
        };
        EpochNumbering {
            from_zero,
            last_returned: None,
        }
    }

    /// The number of the program's `epoch`, counted from 1.
    pub fn count(&mut self, epoch: f64) -> f64 {
        // A fraction says how much of the training is done, so the first epoch ends at 1.
        if epoch.fract() != 0.0 {
            self.count_from_one();
        }
        epoch + f64::from(u8::from(*self.from_zero.get_or_insert(epoch == 0.0)))
    }

    /// For a program that turns out to count from 1.
    pub fn count_from_one(&mut self) {
        self.from_zero = Some(false);
    }

    /// Whether the program counts from 0, if the answer has changed since the last call.
    pub fn take_change(&mut self) -> Option<bool> {
        let last_returned = std::mem::replace(&mut self.last_returned, self.from_zero);
        self.from_zero.filter(|_| last_returned != self.from_zero)
    }
}
