//! Gives the saves that have ended their places, in their order.

use std::time::Duration;

use super::super::pairing::{Pair, Place, pair};
use super::super::timeline::Moment;
use super::{Progress, REWRITE_PAUSE_MIN};

pub(super) struct Ended {
    pub moment: Moment,
    pub is_copied: bool,
    /// Set if it was overwritten so soon that this may have been the same save. It only counts if a value has come before this time.
    pub overwritten: Option<Duration>,
}

impl Progress {
    /// That of the pending save.
    pub(super) fn moment(&self) -> Option<Moment> {
        let seen = self.save.as_ref().map(|save| Moment {
            start: save.start,
            end: save.end,
            known: None,
        });
        self.told.map(|told| told.moment).or(seen)
    }

    /// Gives up the pending save.
    pub fn skip(&mut self, moment: Option<Moment>) {
        self.ended.extend(moment.map(|moment| Ended {
            moment,
            is_copied: false,
            overwritten: None,
        }));
        self.save = None;
        self.before.clone_from(&self.current);
    }

    /// The oldest save that has ended, once its place is known. It has no pair if it does not count.
    pub fn take_pair(&mut self, now: Duration) -> Option<(Moment, Option<Pair>)> {
        let Ended {
            moment,
            is_copied,
            overwritten,
        } = *self.ended.front()?;
        let next = self
            .ended
            .get(1)
            .map(|next| next.moment)
            .or_else(|| self.moment());
        // A save waits for a validation in the background, but only until the next save is complete, since not each save has one.
        // Before the first value, a saver that is already at the next save may be just ahead of the callback that prints.
        let is_early = |(steps, _)| {
            steps > 0
                && self
                    .timeline
                    .validates_behind(steps)
                    .unwrap_or(next.is_some())
        };
        if self.ended.len() == 1 && now < Duration::MAX && moment.known.is_some_and(is_early) {
            return None;
        }
        let found = pair(&self.timeline, moment, next, now)?;
        if overwritten.is_some_and(|time| self.timeline.horizon(now) < time) {
            return None;
        }
        self.ended.pop_front();
        let has_value_before = |time| {
            self.timeline
                .values
                .iter()
                .any(|value| (moment.end..time).contains(&value.time))
        };
        let counts = is_copied && overwritten.is_none_or(has_value_before);
        // What does not count may be the beginning of the next save, and so must leave it the value before them.
        let is_separate = moment.known.is_none()
            && next.is_some_and(|next| next.start >= moment.end + REWRITE_PAUSE_MIN);
        if counts || is_separate || matches!(found.place, Place::At(own) if own.time > moment.end) {
            self.timeline.add_pair(moment, &found);
            self.learn(moment, found.place);
        }
        Some((moment, counts.then_some(found)))
    }
}
