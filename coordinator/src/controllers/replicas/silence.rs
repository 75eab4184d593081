//! Finds model servers that hang while their worker is alive. A healthy server reports every
//! second.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::AttemptId;

/// A server hangs if it has been silent for this long.
const HANG_MS: u64 = 30_000;
/// A server is forgotten after this much silence. By then, the server has been stopped.
const FORGET_MS: u64 = 600_000;
/// At most this much of the time between two checks counts as silence, because the coordinator
/// itself may have been frozen.
const CHECK_GAP_MS_MAX: u64 = 1_000;

/// How long each server has been silent since its last report.
#[derive(Default)]
pub(super) struct HangDetector {
    silent_ms: BTreeMap<AttemptId, u64>,
    last_check: u64,
}

impl HangDetector {
    /// Records a report. A server that is shutting down may stay silent for any time.
    pub(super) fn record_report(&mut self, attempt: AttemptId, is_shutting_down: bool) {
        if is_shutting_down {
            self.silent_ms.remove(&attempt);
        } else {
            self.silent_ms.insert(attempt, 0);
        }
    }

    /// The attempts whose servers hang. Must be called several times a second.
    pub(super) fn hanging(&mut self, now: u64) -> BTreeSet<AttemptId> {
        let step = now.saturating_sub(self.last_check).min(CHECK_GAP_MS_MAX);
        self.last_check = now;
        self.silent_ms.retain(|_, ms| {
            *ms += step;
            *ms < FORGET_MS
        });

        self.silent_ms
            .iter()
            .filter(|(_, ms)| **ms >= HANG_MS)
            .map(|(attempt, _)| *attempt)
            .collect()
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
        let mut detector = HangDetector::default();
        for attempt in [talks, hangs, leaves] {
            detector.record_report(attempt, false);
        }
        detector.record_report(leaves, true);
        // The coordinator is frozen for the first 100 seconds.
        for second in 100..129 {
            assert!(detector.hanging(second * 1_000).is_empty());
            detector.record_report(talks, false);
        }
        assert_eq!(detector.hanging(129_000), [hangs].into());
        detector.record_report(hangs, false);
        assert!(detector.hanging(130_000).is_empty());
    }
}
