//! Finds the position in the training of each ended save, oldest first.

use std::time::Duration;

use super::super::pairing::{CheckpointPairing, PairedPosition, pair};
use super::super::timeline::SaveTiming;
use super::{REWRITE_PAUSE_MIN, SaveTracker};

/// A save that is complete or was given up, and waits to be paired with an evaluation.
pub(super) struct EndedSave {
    pub timing: SaveTiming,
    pub is_copied: bool,
    /// Set if the files were overwritten so soon that both writes may be one save. The save then
    /// only counts if a value came before this time.
    pub overwritten: Option<Duration>,
}

impl SaveTracker {
    /// The timing of the pending save.
    pub fn timing(&self) -> Option<SaveTiming> {
        let seen = self.save.as_ref().map(|save| SaveTiming {
            start: save.start,
            end: save.end,
            steps_and_site: None,
        });
        self.announced_save.map(|status| status.timing).or(seen)
    }

    /// Gives up the pending save.
    pub fn skip(&mut self, timing: Option<SaveTiming>) {
        self.ended.extend(timing.map(|timing| EndedSave {
            timing,
            is_copied: false,
            overwritten: None,
        }));
        self.save = None;
        self.before.clone_from(&self.current);
    }

    /// The oldest save that has ended, once its position is known. A save that does not count has
    /// no pair.
    pub fn take_pair(&mut self, now: Duration) -> Option<(SaveTiming, Option<CheckpointPairing>)> {
        let EndedSave {
            timing,
            is_copied,
            overwritten,
        } = *self.ended.front()?;
        let next = self
            .ended
            .get(1)
            .map(|next| next.timing)
            .or_else(|| self.timing());
        // A save waits for a validation in the background, but only until the next save is
        // complete, since not every save is validated. Before the first value, a saver that is
        // already at the next save may be just ahead of the callback that prints.
        let is_early = |(steps, _)| {
            steps > 0
                && self
                    .timeline
                    .validates_behind(steps)
                    .unwrap_or(next.is_some())
        };

        if self.ended.len() == 1
            && now < Duration::MAX
            && timing.steps_and_site.is_some_and(is_early)
        {
            return None;
        }

        let pairing = pair(&self.timeline, timing, next, now)?;
        if overwritten.is_some_and(|time| self.timeline.horizon(now) < time) {
            return None;
        }

        self.ended.pop_front();
        let has_value_before = |time| {
            self.timeline
                .values
                .iter()
                .any(|value| (timing.end..time).contains(&value.time))
        };
        let counts = is_copied && overwritten.is_none_or(has_value_before);

        // A save that does not count may be the beginning of the next save, and so must leave the
        // preceding value to that save.
        let is_separate = timing.steps_and_site.is_none()
            && next.is_some_and(|next| next.start >= timing.end + REWRITE_PAUSE_MIN);
        if counts
            || is_separate
            || matches!(pairing.position, PairedPosition::At(evaluation) if evaluation.time > timing.end)
        {
            self.timeline.add_pair(timing, &pairing);
            self.learn(timing, pairing.position);
        }

        Some((timing, counts.then_some(pairing)))
    }
}
