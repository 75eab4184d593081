//! Finds servers that hang while their worker is alive.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::AttemptId;

/// A server hangs if it has been silent for this long.
const HANG_MS: u64 = 30_000;
/// A server is forgotten after this much silence. By then, the server has been stopped.
const FORGET_MS: u64 = 600_000;
/// At most this much of the time between two checks counts as silence, because the coordinator
/// itself may have been frozen.
const STEP_MS_MAX: u64 = 1_000;

/// How long each server has been silent since its last report.
#[derive(Default)]
pub(super) struct Silences {
    ms: BTreeMap<AttemptId, u64>,
    checked: u64,
}

impl Silences {
    /// Records a report. A server that is shutting down (`leaves`) may stay silent for any time.
    pub(super) fn hear(&mut self, attempt: AttemptId, leaves: bool) {
        if leaves {
            self.ms.remove(&attempt);
        } else {
            self.ms.insert(attempt, 0);
        }
    }

    /// The attempts whose servers hang. Must be called several times a second.
    pub(super) fn hanging(&mut self, now: u64) -> BTreeSet<AttemptId> {
        let step = now.saturating_sub(self.checked).min(STEP_MS_MAX);
        self.checked = now;
        self.ms.retain(|_, ms| {
            *ms += step;
            *ms < FORGET_MS
        });
        let hanging = self.ms.iter().filter(|(_, ms)| **ms >= HANG_MS);
        hanging.map(|(attempt, _)| *attempt).collect()
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::{Attempt, SweepId, TrialId};

    use super::*;

    #[test]
    fn only_silence_while_the_coordinator_listens_counts() {
        let [talks, hangs, leaves] = [0, 1, 2].map(|number| AttemptId {
            trial: TrialId {
                sweep: SweepId(0),
                number,
            },
            attempt: Attempt(1),
        });
        let mut silences = Silences::default();
        for attempt in [talks, hangs, leaves] {
            silences.hear(attempt, false);
        }
        silences.hear(leaves, true);
        // The coordinator is frozen for the first 100 seconds.
        for second in 100..129 {
            assert!(silences.hanging(second * 1_000).is_empty());
            silences.hear(talks, false);
        }
        assert_eq!(silences.hanging(129_000), [hangs].into());
        silences.hear(hangs, false);
        assert!(silences.hanging(130_000).is_empty());
    }
}
