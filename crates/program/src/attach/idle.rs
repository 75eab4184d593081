//! Decides when an interactive job without work and input is warned, and when the job ends.

use std::time::{Duration, Instant};

const NOTICE_MAX: Duration = Duration::from_secs(600);

pub(super) struct IdleTimer {
    pub limit: Duration,
    last_active: Instant,
    warned: Option<Instant>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum IdleAction {
    Warn { left: Duration },
    End,
}

impl IdleTimer {
    pub fn new(limit: Duration, now: Instant) -> IdleTimer {
        IdleTimer {
            limit,
            last_active: now,
            warned: None,
        }
    }

    pub fn step(&mut self, now: Instant, is_active: bool) -> Option<IdleAction> {
        if is_active {
            *self = IdleTimer::new(self.limit, now);
        }
        let notice = NOTICE_MAX.min(self.limit / 2);
        match self.warned {
            // The user gets the whole notice, also if this process has stood still.
            Some(warned) => (now - warned >= notice).then_some(IdleAction::End),
            None if now - self.last_active + notice >= self.limit => {
                self.warned = Some(now);
                Some(IdleAction::Warn { left: notice })
            }
            None => None,
        }
    }
}

#[test]
fn a_job_ends_only_after_a_warning_that_nothing_has_answered() {
    let start = Instant::now();
    let mut timer = IdleTimer::new(Duration::from_secs(3_600), start);
    let warning = || Some(IdleAction::Warn { left: NOTICE_MAX });
    for (minute, is_active, expected) in [
        (49, false, None),
        (50, false, warning()),
        (59, true, None),
        (108, false, None),
        (500, false, warning()),
        (509, false, None),
        (510, false, Some(IdleAction::End)),
    ] {
        assert_eq!(
            timer.step(start + Duration::from_secs(minute * 60), is_active),
            expected,
            "{minute}"
        );
    }
}
