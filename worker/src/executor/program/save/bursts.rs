//! Notices that a pipe has held back a program's output. When it catches up, at the latest at the program's end, the values of two epochs
//! arrive together. No I/O.

use std::time::Duration;

/// With shorter epochs, a busy machine causes the same.
const EPOCH_MIN: Duration = Duration::from_millis(500);
/// No epoch is this many times faster than the two before it.
const SPEEDUP_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct Bursts {
    /// The time and the epoch of the last value.
    last: Option<(Duration, u64)>,
    /// The time per epoch between the last three values.
    paces: [Duration; 2],
}

impl Bursts {
    /// Returns whether a value has come too soon after that of an earlier epoch.
    pub fn add(&mut self, time: Duration, epoch: u64) -> bool {
        let Some((before, earlier)) = self.last else {
            self.last = Some((time, epoch));
            return false;
        };
        // A running mean has the same epoch, and a summary may name an earlier one.
        if epoch <= earlier {
            return false;
        }
        let epochs = u32::try_from(epoch - earlier).unwrap_or(u32::MAX);
        let pace = time.saturating_sub(before) / epochs;
        let usual = self.paces[0].min(self.paces[1]);
        (self.last, self.paces) = (Some((time, epoch)), [self.paces[1], pace]);
        usual >= EPOCH_MIN && pace < usual / SPEEDUP_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_of_two_epochs_that_arrive_together_are_a_burst() {
        let cases: [(&[(u64, u64)], bool); 7] = [
            (&[(2_000, 1), (4_000, 2), (6_000, 3), (6_001, 4)], true),
            (&[(2_000, 1), (4_000, 2), (7_900, 3), (8_000, 4)], true),
            // The last line only comes when the program has exited.
            (
                &[(60_000, 1), (90_000, 2), (120_000, 3), (122_000, 4)],
                true,
            ),
            (&[(2_000, 1), (4_000, 2), (6_000, 3), (6_001, 2)], false),
            (&[(0, 0), (9_000, 1), (9_100, 2), (9_200, 3)], false),
            (&[(1_000, 10), (2_000, 20), (3_000, 30), (3_100, 31)], false),
            (&[(100, 1), (200, 2), (300, 3), (301, 4)], false),
        ];
        for (values, expected) in cases {
            let mut bursts = Bursts::default();
            let add = |&(ms, epoch): &(u64, u64)| bursts.add(Duration::from_millis(ms), epoch);
            assert_eq!(values.iter().any(add), expected, "{values:?}");
        }
    }
}
