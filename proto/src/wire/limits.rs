//! Converts the limits of a sweep that a user changes. In messages, 0 means no limit.

use bonfire_domain::spec::Limits;

use crate::pb;

impl From<Limits> for pb::Limits {
    fn from(limits: Limits) -> pb::Limits {
        pb::Limits {
            trials: limits.trials.map(Option::unwrap_or_default),
            time_ms: limits.time_ms.map(Option::unwrap_or_default),
            failed_trials: limits.failed_trials.map(Option::unwrap_or_default),
            epochs: limits.epochs,
            scheduler_max: limits.scheduler_max,
        }
    }
}

impl From<pb::Limits> for Limits {
    fn from(m: pb::Limits) -> Limits {
        let count = |limit: u32| (limit > 0).then_some(limit);
        Limits {
            trials: m.trials.map(count),
            time_ms: m.time_ms.map(|limit| (limit > 0).then_some(limit)),
            failed_trials: m.failed_trials.map(count),
            epochs: m.epochs,
            scheduler_max: m.scheduler_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_round_trip() {
        let raised = Limits {
            trials: Some(Some(9)),
            time_ms: Some(None),
            failed_trials: Some(None),
            epochs: Some(27),
            scheduler_max: Some(27),
        };
        for limits in [Limits::default(), raised] {
            assert_eq!(Limits::from(pb::Limits::from(limits)), limits);
        }
    }
}
