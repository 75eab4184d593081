//! Finds the position of a checkpoint of a program without an objective, from all lines that it has reported.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::time::Duration;

use super::order::{Order, may_be_epoch};
use super::{DELAY_MAX, Doubt, Evaluation, MOVES_MAX, Place};

/// How long a checkpoint waits for a line that may never come.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Each line is an [`Evaluation`], whose value is `None` if it has only an epoch or step.
#[derive(Default)]
pub(super) struct Marks {
    lines: VecDeque<Evaluation>,
    /// Whether the program has reported anything well before its first checkpoint. If not, it prints each epoch at its end.
    has_headings: OnceCell<bool>,
}

impl Marks {
    pub fn add(&mut self, line: Evaluation) {
        if self.lines.len() == MOVES_MAX {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// Whether a value of a later epoch has come well after the end of a checkpoint.
    pub fn has_gone_on(&self, own: &Evaluation, end: Duration) -> bool {
        let newest = self.lines.iter().rev();
        newest
            .take_while(|line| line.time > end + DELAY_MAX)
            .any(|line| line.value.is_some() && line.position.epoch > own.position.epoch)
    }

    /// See [`Evaluations::place`](super::Evaluations::place). With `is_final`, nothing more will be known. `saves_first`:
    /// whether the program has trained and saved before its first line.
    pub fn place(
        &self,
        (start, end): (Duration, Duration),
        until: Duration,
        is_final: bool,
        (order, saves_first): (&Order, bool),
    ) -> Option<Place> {
        let is_early = |first: &Evaluation| first.time + DELAY_MAX < start;
        let has_headings = || self.lines.front().is_some_and(is_early);
        let has_headings = *self.has_headings.get_or_init(has_headings);
        // A line may arrive a little after the start of the save that follows it.
        let middle = start + end.saturating_sub(start) / 2;
        let count = self.lines.partition_point(|line| line.time < middle);
        let at = |line: &Evaluation| {
            Place::At(Evaluation {
                value: None,
                ..*line
            })
        };
        let next = self.lines.get(count);
        let Some(previous) = self.lines.range(..count).next_back() else {
            return Some(next.map_or(Place::After(None), at));
        };
        let epoch = previous.position.epoch;
        let gap = start.saturating_sub(previous.time);
        let earlier = self.lines.range(..count).rev();
        let first = earlier.take_while(|one| one.position.epoch == epoch).last();
        let span = previous.time.saturating_sub(first.unwrap_or(previous).time);
        // After a heading, or after lines throughout an epoch, that epoch lasts until the next line, however near that is.
        let is_heading = |line: &Evaluation| line.value.is_none();
        let is_headed = self.lines.front().is_some_and(is_heading) && first.is_some_and(is_heading);
        let is_within = has_headings && (is_headed || is_heading(previous) || span > gap);
        let wait = next.map_or(until, |next| next.time).saturating_sub(end);
        // A checkpoint that waits can be lost. So it only waits long if the time between the last two epochs shows that a line is due.
        let mut earlier = self.lines.range(..count).rev();
        let before = earlier.find(|one| one.position.epoch != epoch);
        let is_due = before.is_some_and(|before| previous.time.saturating_sub(before.time) >= gap);
        let may_wait = !is_final && (is_due || wait < WAIT_MAX);
        // With one save for each line, the program keeps the order of its first epoch, whichever line is nearer.
        let is_later = match !is_within && epoch > 0 && order.is_first_after(previous) {
            true if saves_first => may_be_epoch(gap, wait) || wait < gap,
            true if next.is_some_and(|next| next.position.epoch == epoch) => wait < gap,
            true => wait < gap && order.is_at_once(previous.time, wait),
            false => wait < gap,
        };
        match next {
            Some(next) if is_later && (!is_within || next.position.epoch == epoch) => {
                Some(at(next))
            }
            None if is_later && !is_within && may_wait => None,
            // It has saved before its first line, and not right after this one. So the next line may end a long validation.
            _ if !is_within && gap > DELAY_MAX && order.early_save().is_some() => {
                Some(Place::At(Evaluation {
                    value: None,
                    doubt: Some(Doubt::MayBeLater),
                    ..*previous
                }))
            }
            _ => Some(at(previous)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Evaluations;
    use super::*;
    use crate::executor::trial::Position;

    fn line(time: Duration, epoch: u64, has_value: bool) -> Evaluation {
        Evaluation {
            time,
            position: Position {
                step: epoch,
                epoch,
                epoch_ends: true,
                last: false,
            },
            value: has_value.then_some(0.5),
            is_repeat: false,
            is_at_rung: false,
            is_after_rung: false,
            doubt: None,
        }
    }

    /// The epochs of the checkpoints of three epochs that go like `story`: `head` and `loss` are lines, and a number is milliseconds.
    fn epochs(story: &str) -> Vec<u64> {
        let (mut lines, mut now) = (Evaluations::new(false), Duration::ZERO);
        let (mut last, mut places) = (None, Vec::new());
        for (epoch, word) in (1..=3).flat_map(|n| story.split(' ').map(move |word| (n, word))) {
            match (word, word.parse()) {
                ("save", _) => {
                    places.extend(last.replace(now).map(|at| lines.final_place(at, at, now)));
                    lines.add_save(now..now);
                }
                (_, Ok(ms)) => now += Duration::from_millis(ms),
                _ => lines.add(line(now, epoch, word == "loss")),
            }
            now += Duration::from_millis(1);
        }
        places.extend(last.map(|at| lines.final_place(at, at, Duration::MAX)));
        let epoch = |place| match place {
            Place::At(at) => at.position.epoch,
            _ => 0,
        };
        places.into_iter().map(epoch).collect()
    }

    #[test]
    fn only_a_value_of_a_later_epoch_shows_that_the_program_has_gone_on() {
        let end = Duration::from_secs(1);
        for (ms, epoch, has_value, expected) in [
            (900, 2, true, true),
            (900, 1, true, false),
            (900, 2, false, false),
            (100, 2, true, false),
        ] {
            let (mut marks, own) = (Marks::default(), line(end, 1, true));
            marks.add(own);
            marks.add(line(end + Duration::from_millis(ms), epoch, has_value));
            assert_eq!(marks.has_gone_on(&own, end), expected, "{ms} {epoch}");
        }
    }

    #[test]
    fn an_epoch_is_in_doubt_if_the_validation_may_be_much_longer_than_the_training() {
        let mut lines = Evaluations::new(false);
        let [first, value, second, last] = [1, 8, 9, 16].map(Duration::from_secs);
        lines.add_save(first..first);
        lines.add(line(value, 1, true));
        lines.add_save(second..second);
        lines.add(line(last, 2, true));
        let place = lines.final_place(second, second, Duration::MAX);
        assert!(
            matches!(place, Place::At(at) if at.doubt.is_some()),
            "{place:?}"
        );
    }

    #[test]
    fn a_checkpoint_has_the_epoch_in_which_it_was_saved() {
        for story in [
            "1500 loss save",
            "1500 loss 100 save",
            "1500 save 400 loss",
            "700 loss 1500 save",
            "700 save 1500 loss",
            "1500 head save",
            "1500 save 5 head",
            "head 1500 save",
            "head 1500 loss save",
            "head 900 loss 1900 save",
            "head 1500 save 3000 loss",
            "5 loss 700 loss 700 loss 500 save",
        ] {
            assert_eq!(epochs(story), [1, 2, 3], "{story}");
        }
    }
}
