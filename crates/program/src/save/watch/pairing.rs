//! Decides which value a checkpoint has. No I/O.
//!
//! A value and a save with no optimiser step between them belong to the same weights. Where no
//! steps are seen, the value is assumed, and `candidates.rs` keeps what would be the best
//! checkpoint otherwise. Do not refine that assumption with further rules about times:
//! a script for which the assumption is wrong should call `bonfire.save`.

use std::time::Duration;

use super::timeline::{DELAY_MAX, ReportedEvaluation, SaveTiming, TrainingTimeline};

/// A program that has saved before it reported is taken to keep that order, unless a validation
/// would last this many epochs.
const VALIDATION_FACTOR: u32 = 5;
/// A program that has reported first is taken to keep that order, unless a value follows a save at
/// once: within this time, or within this fraction of the time before the save.
const AT_ONCE: Duration = Duration::from_millis(50);
const AT_ONCE_FACTOR: u32 = 50;
/// A running mean with as many values as the previous mean is taken as final if no further value
/// has come for this long.
const MEAN_PAUSE: Duration = Duration::from_secs(5);
/// Without an objective: how long the first checkpoint waits for a line that may never come.
const LINE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Where a checkpoint is in the training.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PairedPosition {
    At(ReportedEvaluation),
    /// Somewhere after the evaluation of this step, or before the first evaluation.
    After(Option<u64>),
    /// Before the program has trained.
    Start,
}

/// The result of pairing a save with the evaluations: the checkpoint's position, and whether that
/// position is certain.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CheckpointPairing {
    pub position: PairedPosition,
    /// Whether the checkpoint may also belong to another evaluation.
    pub is_assumed: bool,
}

/// The position of the oldest unpaired save. `None` while the position depends on what the program
/// does next.
///
/// - `next`: the following save, if it has begun.
/// - `now`: `Duration::MAX` after the program's end.
pub(super) fn pair(
    timeline: &TrainingTimeline,
    save: SaveTiming,
    next: Option<SaveTiming>,
    now: Duration,
) -> Option<CheckpointPairing> {
    let context = PairingContext {
        timeline,
        save,
        next,
        horizon: Some(timeline.horizon(now)).filter(|horizon| *horizon >= save.start)?,
        before: timeline
            .values
            .iter()
            .rfind(|value| value.time <= save.start),
    };
    // If the same code saves twice without a step, the steps are hidden, as in the replay of a CUDA
    // graph.
    let has_twin = timeline
        .previous
        .iter()
        .chain(&next)
        .any(|other| other.steps_and_site == save.steps_and_site);
    let knows_lines = timeline.values.back().is_none_or(|last| !last.may_be_late);
    match save.steps_and_site {
        _ if !timeline.has_objective && context.is_within_epoch() => {
            Some(context.pair_with(context.before, false))
        }
        Some((steps, site)) if timeline.step_count() > 0 && knows_lines && !has_twin => {
            context.by_steps(steps, site)
        }
        _ => context.assume(),
    }
}

/// One save that needs a position, and the surrounding events that decide the position.
struct PairingContext<'a> {
    timeline: &'a TrainingTimeline,
    save: SaveTiming,
    next: Option<SaveTiming>,
    /// See [`TrainingTimeline::horizon`].
    horizon: Duration,
    /// The last evaluation up to the start of the save.
    before: Option<&'a ReportedEvaluation>,
}

impl<'a> PairingContext<'a> {
    fn pair_with(
        &self,
        paired: Option<&ReportedEvaluation>,
        is_assumed: bool,
    ) -> CheckpointPairing {
        let paired = paired.or(self.before.filter(|_| !self.timeline.has_objective));
        let after = PairedPosition::After(self.before.map(|value| value.position.step));
        CheckpointPairing {
            position: paired.map_or(after, |paired| PairedPosition::At(*paired)),
            is_assumed,
        }
    }

    fn is_taken(&self, value: &ReportedEvaluation) -> bool {
        self.timeline
            .last_pair
            .is_some_and(|(_, paired)| paired.time >= value.time)
    }

    /// Without an objective: whether the program names each epoch during that epoch, by a heading
    /// or by many lines.
    fn is_within_epoch(&self) -> bool {
        let lines = &self.timeline.values;
        let epoch = self.before.map(|line| line.position.epoch);
        let mut epoch_lines = lines
            .iter()
            .filter(|line| Some(line.position.epoch) == epoch);
        epoch_lines
            .next()
            .zip(self.before)
            .is_some_and(|(first, last)| {
                let is_heading = first.value.is_none() && !self.is_taken(first);
                is_heading
                    || last.time.saturating_sub(first.time)
                        > self.save.start.saturating_sub(last.time)
            })
    }

    fn by_steps(&self, steps: u64, site: i64) -> Option<CheckpointPairing> {
        let timeline = self.timeline;
        let start = self.save.start;
        let next_step = timeline.time_of_step(steps + 1);
        if next_step.is_some_and(|time| self.horizon < time)
            || timeline.lacks_value_of_job(steps, self.horizon)
        {
            return None;
        }

        let mut values = timeline.values_after(steps);
        values.retain(|value| timeline.has_objective || value.value.is_some());
        let span = |value: &ReportedEvaluation| (value.time.min(start), value.time.max(start));
        // New code after the last step may save other weights than were evaluated, such as the best
        // ones.
        if next_step.is_none()
            && !timeline.loop_sites.contains(&site)
            && timeline.previous.is_some()
        {
            values.retain(|value| !timeline.loads.has_any(span(value).0, span(value).1));
        }

        // A new optimiser separates a save from a value, unless no value would be left: then the
        // optimiser has trained a probe.
        let is_near =
            |value: &&ReportedEvaluation| !timeline.asides.has_any(span(value).0, span(value).1);
        let is_assumed = !values.is_empty() && !values.iter().any(is_near);
        values.retain(|value| is_assumed || is_near(value));

        // Of two saves without a step between them, the first has the weights as they were trained.
        if values.iter().any(|value| self.is_taken(value)) {
            return Some(self.pair_with(None, false));
        }

        let count_before = |time| {
            Some(values.partition_point(|value| value.time <= time)).filter(|count| *count > 0)
        };
        let mut count = self
            .next
            .and_then(|next| count_before(next.start))
            .unwrap_or(values.len());

        if next_step.is_none() {
            // After the last step, further values are summaries, or tests on other data.
            let usual = timeline.usual_values.or(count_before(start));
            let is_whole = usual.is_some_and(|usual| values.len() >= usual);
            if !is_whole
                && self
                    .next
                    .is_none_or(|next| values.is_empty() || self.horizon < next.start)
                && self.horizon < Duration::MAX
            {
                return None;
            }
            count = count.min(usual.unwrap_or(count));
        }

        Some(match values[..count].last() {
            Some(paired) => self.pair_with(Some(paired), is_assumed),
            None if steps == 0 => CheckpointPairing {
                position: PairedPosition::Start,
                is_assumed: false,
            },
            // Until a pair is known, steps may always separate this program's saves from its
            // values.
            None => self.pair_with(
                None,
                timeline.usual_values.is_none() || timeline.lacks_line(next_step.unwrap_or(start)),
            ),
        })
    }

    fn assume(&self) -> Option<CheckpointPairing> {
        let timeline = self.timeline;
        let SaveTiming { start, end, .. } = self.save;
        let is_split = |after, until| {
            timeline.headings.has_any(after, until) || timeline.asides.has_any(after, until)
        };
        let last_time = self.before.map_or(timeline.started, |value| value.time);
        let gap = start.saturating_sub(last_time);
        let has_trained = gap > DELAY_MAX && is_split(last_time, start);
        let is_before_previous = |value: &ReportedEvaluation| {
            timeline
                .previous
                .is_some_and(|save| save.start > value.time)
        };
        let before = self
            .before
            .filter(|value| !has_trained && !self.is_taken(value) && !is_before_previous(value));

        let limit = self.next.map_or(Duration::MAX, |next| next.start);
        let following = timeline
            .values
            .iter()
            .find(|value| value.time > start && value.time <= limit && !self.is_taken(value));
        let until = following.map_or(self.horizon.min(limit), |value| value.time);
        // A heading right before a value only names the epoch of that value, unless the save has a
        // heading of its own.
        let trains_on = is_split(
            start,
            if has_trained {
                following.map_or(limit, |value| value.time)
            } else {
                until.saturating_sub(DELAY_MAX)
            },
        );
        let after = following.filter(|_| !trains_on);
        let wait = until.saturating_sub(end);
        let expects_line =
            timeline.has_objective || timeline.saves_first() == Some(true) || wait < LINE_WAIT_MAX;
        let may_come = following.is_none() && !trains_on && self.horizon < limit && expects_line;

        // Whether a value belongs to the save that ended `wait` earlier, if another save or value
        // is `other` away.
        let is_later = |other: Duration, saves_first: bool| {
            if saves_first {
                wait <= AT_ONCE.max(other.saturating_mul(VALIDATION_FACTOR))
            } else {
                other > DELAY_MAX && wait <= AT_ONCE.max(other / AT_ONCE_FACTOR)
            }
        };
        let is_initial =
            before.is_some_and(|value| (value.position.step, value.position.epoch) == (0, 0));
        let saves_first = timeline
            .saves_first()
            .unwrap_or(before.is_none() || is_initial);
        let prefers_later =
            (after.is_some() || may_come) && (before.is_none() || is_later(gap, saves_first));
        let mut paired = before;
        if prefers_later {
            let last = self.last_of_mean(after?, limit)?;
            // The next save competes for this value, unless a heading comes first.
            let rest = self.horizon.min(limit);
            let to_next = rest.saturating_sub(last.time);
            let is_near_start =
                self.before.is_none() && timeline.previous.is_none() && gap.max(DELAY_MAX) < wait;
            let is_own = match rest {
                Duration::MAX => saves_first || has_trained || is_later(gap, false),
                _ if is_split(last.time, rest) => true,
                // The checkpoint is untrained, unless the time since the start was enough for an
                // epoch like the next epoch.
                _ if is_near_start && !has_trained => {
                    rest == limit && to_next <= gap * 3 / 2 && is_later(to_next, true)
                }
                _ => is_later(to_next, saves_first) || (last.may_be_late && wait < to_next),
            };
            if is_own {
                paired = Some(last);
            } else if self.horizon < limit {
                return None;
            }
        }
        let distance = if paired == before { gap } else { wait };
        let has_time_to_train =
            start > timeline.previous.map_or(timeline.started, |save| save.end) + DELAY_MAX;
        // A value amid the writes proves nothing: a file such as `best.pt` after the value may
        // begin the next save.
        let is_adjacent = paired.is_some_and(|paired| paired.time <= start || paired.time >= end)
            && distance <= DELAY_MAX
            && has_time_to_train;
        // After an early save, a heading may also stand between each save and its validation.
        let has_headings = is_split(Duration::ZERO, until) && !timeline.has_untrained_save;
        let may_be_late = timeline.values.back().is_none_or(|last| last.may_be_late)
            || timeline.lacks_line(until);
        // Another thread or process has written the save while the training went on, so the weights
        // may be of any age.
        let is_undated = self.save.steps_and_site.is_none() && timeline.step_count() > 0;
        let mut pair = self.pair_with(
            paired,
            may_be_late || is_undated || !(is_adjacent || has_headings),
        );
        if paired.is_none()
            && self.before.is_none()
            && timeline.previous.is_none()
            && !has_trained
            && (trains_on || after.is_some() || gap < wait)
        {
            pair.position = PairedPosition::Start;
        }
        Some(pair)
    }

    /// The last value of a running mean that begins with `first`. `None` while a further value may
    /// come before `limit`.
    fn last_of_mean(
        &self,
        first: &'a ReportedEvaluation,
        limit: Duration,
    ) -> Option<&'a ReportedEvaluation> {
        let values = &self.timeline.values;
        let index = values.iter().position(|value| std::ptr::eq(value, first))?;
        let mut repeats = values
            .range(index + 1..)
            .take_while(|value| value.is_repeat && value.time <= limit)
            .count();
        let usual = values
            .range(..index)
            .rev()
            .position(|value| !value.is_repeat);
        let last = &values[index + repeats];
        // Further values at the program's end are summaries.
        if self.horizon == Duration::MAX && index + repeats + 1 == values.len() {
            repeats = repeats.min(usual.unwrap_or(repeats));
        }
        // A pause alone shows nothing, since a batch may be slow.
        let is_over = (repeats, usual.unwrap_or(0)) == (0, 0)
            || self.horizon >= limit
            || index + repeats + 1 < values.len()
            || self.timeline.headings.has_any(last.time, Duration::MAX)
            || (usual.is_some_and(|usual| repeats >= usual)
                && self.horizon >= last.time + MEAN_PAUSE);
        is_over.then(|| &values[index + repeats])
    }
}

#[cfg(test)]
mod tests;
