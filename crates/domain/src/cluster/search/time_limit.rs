//! How a search spends `search.limit.time`: its sampler learns what trials cost, and its scheduler
//! finishes the best trials before the end. All times are those of the log.

use bonfire_search::{Event, SamplerKind};

use crate::cluster::{Sweep, Trial};
use crate::id::{Attempt, WallMs};
use crate::model::fault::AttemptEnd;

/// A search begins to finish its trials when it has time left for this many full trainings.
const LAST_TRAININGS: f64 = 1.2;

impl Sweep {
    /// Tells the sampler what a trial costs. `None` with a limit of trials, since such a search
    /// must not depend on the speed of its machines.
    pub(crate) fn timed_event(&self, trial: &Trial) -> Option<Event> {
        let search = self.spec.search.as_ref()?;
        let spends_time = search.limit.time.is_some() && search.limit.trials.is_none();
        if !spends_time
            || search.sampler != SamplerKind::Auto
            || self.spec.is_external()
            || !self.is_known_to_sampler(trial)
        {
            return None;
        }
        Some(Event::Timed {
            number: trial.number,
            seconds: seconds_per_unit(trial)?,
        })
    }

    /// Tells the scheduler whether a new trial would come too late, if it costs as much as the best
    /// one. The first half of the time is always for new trials.
    pub(in crate::cluster) fn tell_scheduler_if_time_is_short(&mut self, at: WallMs) {
        let limit = self.spec.search.as_ref().and_then(|s| s.limit.time);
        let is_short = limit.is_some_and(|limit| {
            let best = self.best.and_then(|(_, number)| self.trial(number));
            let seconds = best.and_then(|best| seconds_per_unit(&best)).unwrap_or(0.0);
            let needed_ms = LAST_TRAININGS * 1e3 * seconds * self.last_target() as f64;
            let left_ms = limit.0.saturating_sub(self.running_ms(at));
            left_ms < (needed_ms as u64).min(limit.0 / 2)
        });
        let is_finishing = is_short && self.trials_left() > 0;
        self.scheduler.set_finishing(is_finishing);
    }

    /// Takes the time without attempts off the clock of a sweep that gets its first limit. Without
    /// a limit, the leader has not stopped that clock while the sweep waited.
    pub(in crate::cluster) fn discount_waiting(&mut self, at: WallMs) {
        let mut attempts = Vec::new();
        for trial in self.trials().iter() {
            for attempt in &trial.history {
                let ended = attempt.ended.as_ref().map_or(at, |(ended, _)| *ended);
                attempts.push((attempt.started.0, ended.0));
            }
        }
        attempts.sort_unstable();

        let mut busy_ms = 0;
        let mut counted_until = 0;
        for (started, ended) in attempts {
            busy_ms += ended.saturating_sub(started.max(counted_until));
            counted_until = counted_until.max(ended);
        }

        self.discount(self.running_ms(at).saturating_sub(busy_ms), at);
    }

    /// Takes `ms` off the time that the sweep has run until `at`.
    pub(in crate::cluster) fn discount(&mut self, ms: u64, at: WallMs) {
        self.ran_ms = self.running_ms(at).saturating_sub(ms);
        self.running_since = self.running_since.and(Some(at));
    }
}

/// The time of a trial's first attempt, for each of its epochs or steps. `None` if that attempt
/// still runs or was interrupted. Later attempts do not change the result.
fn seconds_per_unit(trial: &Trial) -> Option<f64> {
    let first = trial.history.first()?;
    let Some((ended, AttemptEnd::Reached | AttemptEnd::Stopped)) = first.ended else {
        return None;
    };
    if first.attempt.without_member() != Attempt::NONE.next() || trial.parent.is_some() {
        return None;
    }

    let last_step = trial.history.get(1).map_or(u64::MAX, |next| next.from_step);
    let last = trial
        .observations
        .iter()
        .rfind(|one| one.step <= last_step)?;
    let milliseconds = (ended.0 - first.started.0).max(1);
    Some(milliseconds as f64 / 1e3 / last.epoch.max(1) as f64)
}
