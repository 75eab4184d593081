//! Finds the evaluation to which a checkpoint belongs: the nearest in time, unless the program has printed another epoch or step between
//! them. Some programs save before they report a value, others after it. A later value needs evidence of that (`order.rs`).

mod late;
mod marks;
mod order;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use self::late::Late;
use self::marks::Marks;
use self::order::{Order, VALIDATION_FACTOR, may_be_epoch};
use crate::executor::trial::Position;

/// Maximum number of evaluations that are remembered.
const EVALUATIONS_MAX: usize = 1_000;
const MOVES_MAX: usize = 100_000;
/// How late a printed value may arrive.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(250);
/// A running mean with as many values as the one before is taken as final if no further one has come for this long.
const MEAN_PAUSE: Duration = Duration::from_secs(5);

/// A report of the objective.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Evaluation {
    /// Counted from 1970.
    pub time: Duration,
    pub position: Position,
    /// `None` if it is not finite.
    pub value: Option<f64>,
    /// Whether it replaces the one before it, as the next value of a running mean does.
    pub is_repeat: bool,
    pub is_at_rung: bool,
    pub is_after_rung: bool,
    /// Only set in a [`Place`].
    pub doubt: Option<Doubt>,
}

/// Why a checkpoint may belong to another evaluation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Doubt {
    /// It has the value before it, although there are signs that the program saves first, or that its line is late.
    MayBeLater,
    /// It has the value after it, only because the program has saved before its first value. That may have been before any training.
    MayBeEarlier,
    /// It has no value, since two evaluations fit equally well.
    Undecided,
}

/// Where a checkpoint is in the training.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Place {
    /// Its value is removed if the checkpoint may also belong to another evaluation.
    At(Evaluation),
    /// Somewhere after the evaluation of this step, or before the first one.
    After(Option<u64>),
    /// Before the program has trained.
    Start,
}

impl Place {
    fn undecided(likely: &Evaluation) -> Place {
        Place::At(Evaluation {
            value: None,
            doubt: Some(Doubt::Undecided),
            ..*likely
        })
    }
}

#[derive(Default)]
pub(super) struct Evaluations {
    latest: VecDeque<Evaluation>,
    /// The times of moves: printed lines that have a new epoch or step, and no metric.
    moves: VecDeque<Duration>,
    are_expected: bool,
    /// Takes the place of the others if no evaluations are expected.
    marks: Marks,
    order: Order,
    late: Late,
    /// When the first file of the newest save was finished.
    first_file: Duration,
}

impl Evaluations {
    pub fn new(are_expected: bool) -> Evaluations {
        Evaluations {
            are_expected,
            ..Evaluations::default()
        }
    }

    pub fn set_start(&mut self, time: Duration) {
        self.order.started = time;
    }

    pub fn started(&self) -> Duration {
        self.order.started
    }

    pub fn add(&mut self, evaluation: Evaluation) {
        if !self.are_expected {
            // A line of epoch 0 comes before the training.
            if evaluation.position.epoch > 0 {
                self.order.add_value(evaluation.time);
            }
            return self.marks.add(evaluation);
        }
        if self.latest.len() == EVALUATIONS_MAX {
            self.latest.pop_front();
        }
        if let Some(previous) = self.latest.back() {
            let values = previous.time..evaluation.time;
            self.late.add_epoch(values, self.order.last_saves());
        }
        self.order.add_value(evaluation.time);
        self.latest.push_back(evaluation);
    }

    pub fn add_stall(&mut self, stall: Range<Duration>) {
        self.late.add_stall(stall);
    }

    /// Must be called when a save begins or goes on, before its place is asked for.
    pub fn add_save(&mut self, save: Range<Duration>) {
        self.order.add_save(save);
    }

    pub fn set_first_file(&mut self, time: Duration) {
        self.first_file = time;
    }

    pub fn add_move(&mut self, time: Duration) {
        if self.moves.len() == MOVES_MAX {
            self.moves.pop_front();
        }
        // Lines that arrive together have the same time, but their order matters.
        let earliest = self
            .latest
            .back()
            .map(|last| last.time + Duration::from_nanos(1));
        self.moves.push_back(time.max(earliest.unwrap_or_default()));
    }

    /// Whether there is a move after `after`, and not later than `until`.
    fn has_move(&self, after: Duration, until: Duration) -> bool {
        let first = self.moves.partition_point(|time| *time <= after);
        self.moves.get(first).is_some_and(|time| *time <= until)
    }

    /// Whether a save before the first value was also before the training.
    ///
    /// - `next`: the time of that value or of the next save, if any.
    /// - `gap`: see [`Order::is_near_start`].
    fn is_untrained(
        &self,
        save: &Range<Duration>,
        next: Option<Duration>,
        gap: Option<Duration>,
    ) -> bool {
        let until = next.map_or(Duration::MAX, |next| next.saturating_sub(DELAY_MAX));
        !self.has_move(Duration::ZERO, save.start)
            && (self.has_move(save.start, until)
                || next.is_some_and(|next| self.order.is_near_start(save, next, gap)))
    }

    /// Whether the program has trained and saved before its first value, as far as the times show.
    fn has_saved_first(&self) -> bool {
        let (value, gap) = (self.order.first_value, self.order.first_gap());
        let save = self.order.early_save();
        save.is_some_and(|save| !self.is_untrained(save, value, gap))
    }

    /// Whether the value of a save that began at this time is still to come.
    pub fn awaits_value(&self, start: Duration) -> bool {
        let saves_first = self.latest.is_empty() || self.has_saved_first();
        self.are_expected && saves_first && !self.has_any_after(start)
    }

    /// Whether the first value of the training may still follow a save that ended at this time. A printed epoch shows that it will not.
    pub fn may_report_first(&self, end: Duration) -> bool {
        let is_initial = |value: &Evaluation| value.position.epoch == 0 && value.time < end;
        self.are_expected
            && self.latest.iter().all(is_initial)
            && !self.has_move(end + DELAY_MAX, Duration::MAX)
    }

    /// Whether the program has not saved again after its last value, as one would that reports first.
    pub fn ends_with_value(&self) -> bool {
        let last = self.latest.back();
        last.is_some_and(|last| !self.order.has_save_after(last.time))
    }

    /// The place of a checkpoint that was written from `start` to `end`, and was the newest one at least up to `until`. `None` if that is
    /// not known yet: a nearer evaluation may still come, or a nearer checkpoint.
    pub fn place(&self, start: Duration, end: Duration, until: Duration) -> Option<Place> {
        self.find((start, end), until, false)
    }

    /// `is_final`: the checkpoint cannot wait for further lines.
    fn find(
        &self,
        (start, end): (Duration, Duration),
        until: Duration,
        is_final: bool,
    ) -> Option<Place> {
        if !self.are_expected {
            let order = (&self.order, self.has_saved_first());
            return self.marks.place((start, end), until, is_final, order);
        }
        let previous = self.latest.iter().rfind(|other| other.time <= end);
        let next = self.latest.iter().find(|other| other.time > end);
        let wait = next.map_or(until, |next| next.time).saturating_sub(end);
        if previous.is_none() {
            // Only the time of the next save tells a save before the training from one before a long validation.
            let replaced = (is_final && until < Duration::MAX).then_some(until);
            let value = next.map(|next| next.time);
            let gap = replaced
                .zip(value)
                .map(|(at, value)| at.saturating_sub(value));
            if self.is_untrained(&(start..end), value.or(replaced), gap) {
                if !is_final {
                    return None;
                }
                // The only save of a program is more likely to have its value.
                if replaced.is_some() || !self.moves.is_empty() {
                    return Some(Place::Start);
                }
            }
        }
        let previous_time = previous.map_or(self.order.started, |previous| previous.time);
        let is_apart = start > previous_time + DELAY_MAX;
        let has_trained = is_apart && self.has_move(previous_time, start);
        let trains_on = self.has_move(
            end + DELAY_MAX,
            next.map_or(Duration::MAX, |next| next.time),
        );
        if has_trained && trains_on {
            return Some(Place::After(
                previous.map(|previous| previous.position.step),
            ));
        }
        // The next checkpoint may be nearer to the next evaluation, and still belong to a later one.
        let gap = start.saturating_sub(previous_time);
        let may_validate = self.moves.is_empty()
            && may_be_epoch(gap, wait)
            && previous
                .is_none_or(|value| self.order.is_first_after(value) && self.has_saved_first());
        let needed = wait / if may_validate { VALIDATION_FACTOR } else { 1 };
        let is_only_one = |next: &&Evaluation| {
            until.saturating_sub(next.time) >= needed
                || (has_trained && self.has_move(next.time, until))
        };
        let is_initial = |value: &Evaluation| (value.position.step, value.position.epoch) == (0, 0);
        let is_before_next = has_trained
            || self.order.is_at_once(previous_time, wait)
            || previous.is_some_and(is_initial);
        let has_early_save = self.order.early_save().is_some();
        // Its own line may be held back, unless the program has ended without a further value.
        let is_overdue =
            self.late.is_overdue(previous_time, start) && (next.is_some() || until < Duration::MAX);
        let (nearest, doubt) = match (previous.filter(|_| !has_trained), next) {
            (Some(previous), _)
                if gap <= wait && (!may_validate || (is_final && next.is_none())) =>
            {
                if is_overdue && !self.order.is_first_after(previous) {
                    return Some(Place::undecided(previous));
                }
                let is_unsure = is_overdue || (is_apart && has_early_save && self.moves.is_empty());
                (previous, is_unsure.then_some(Doubt::MayBeLater))
            }
            (Some(previous), Some(next)) if !is_before_next && !self.has_saved_first() => {
                if !self.order.is_first_after(previous) {
                    let may_be_late = is_overdue || self.late.has_waited(start, next.time);
                    // If the usual save follows the next value, this one was an extra one within the epoch.
                    return match until > next.time + DELAY_MAX {
                        true if may_be_late => Some(Place::undecided(previous)),
                        false if may_be_late && !is_final => None,
                        _ => Some(Place::After(Some(previous.position.step))),
                    };
                }
                // A move well before the next value shows that the training has gone on after the save.
                let is_shown = self.has_move(start, next.time.saturating_sub(DELAY_MAX));
                let is_unsure = is_overdue || (is_apart && (has_early_save || !is_shown));
                (previous, is_unsure.then_some(Doubt::MayBeLater))
            }
            _ => (
                next.filter(is_only_one)?,
                (!is_before_next && wait > DELAY_MAX).then_some(Doubt::MayBeEarlier),
            ),
        };
        let is_first = self.order.is_first_after(nearest);
        let may_be_own = |other: &&Evaluation| {
            let is_next = is_first && next.is_some_and(|next| next.time == other.time);
            !other.is_repeat
                && (self.late.has_waited(start, other.time)
                    || (is_next && self.late.is_too_soon(nearest.time, start, other.time)))
        };
        let is_later = |other: &&Evaluation| other.time > nearest.time.max(end);
        let mut later = self.latest.iter().rev().take_while(is_later);
        if let Some(late) = later.find(may_be_own) {
            // If the usual save does not follow that value, this was it. Otherwise the step must stay free for that save.
            let has_no_other = until > late.time + DELAY_MAX;
            if !has_no_other && !is_final {
                return None;
            }
            let is_own = has_no_other && (self.late.saves_promptly() || until == Duration::MAX);
            return Some(Place::undecided(if is_own { late } else { nearest }));
        }
        let mut own = self.last_value(nearest, (start, end), (!is_final).then_some(until))?;
        // A move during the save may have been printed before it.
        if is_apart && trains_on && self.has_move(start, end + DELAY_MAX) {
            own.value = None;
        }
        own.doubt = match own.value {
            None if nearest.value.is_some() => Some(Doubt::Undecided),
            _ => doubt,
        };
        Some(Place::At(own))
    }

    /// The last value of the evaluation that is nearest to a checkpoint. It has no number if another one fits, too. `None` if it may still
    /// come after `until`.
    fn last_value(
        &self,
        nearest: &Evaluation,
        (start, end): (Duration, Duration),
        until: Option<Duration>,
    ) -> Option<Evaluation> {
        // Values that arrive together have the same time. The last one of a step counts.
        let together = self
            .latest
            .iter()
            .filter(|other| other.time == nearest.time);
        let mut nearest = *together.clone().next_back()?;
        // An evaluation that begins after the checkpoint may report a running mean first. Its last value counts.
        if nearest.time >= start && !together.clone().next()?.is_repeat {
            let began = nearest.time;
            let later = self.latest.iter().filter(|other| other.time > began);
            nearest = *later
                .take_while(|other| other.is_repeat)
                .last()
                .unwrap_or(&nearest);
            if until.is_some_and(|until| self.may_be_replaced(&nearest, until)) {
                return None;
            }
            // A mean that ran for most of the last epoch is one of the training. The checkpoint may then be from the end of that epoch.
            let mut earlier = self.latest.iter().rev().filter(|other| other.time < began);
            let (last, first) = (
                earlier.clone().next(),
                earlier.find(|other| !other.is_repeat),
            );
            if last.zip(first).is_some_and(|(last, first)| {
                last.time.saturating_sub(first.time) > start.saturating_sub(last.time)
            }) {
                nearest.value = None;
            }
        }
        let is_other = |other: &Evaluation| other.position.epoch != nearest.position.epoch;
        // The first process reports when it has saved, while others still write. But a save in the background may last until the next value.
        let earlier = self.latest.iter().rfind(|other| other.time < start);
        let began_for_it = earlier.is_none_or(|earlier| {
            let is_nearer = nearest.time.saturating_sub(start) < start.saturating_sub(earlier.time);
            (is_nearer && self.has_saved_first())
                || (start > earlier.time + DELAY_MAX && self.has_move(earlier.time, start))
        });
        // If all files are newer than the value, two saves may have been taken for one.
        let is_own = began_for_it && self.first_file <= nearest.time + DELAY_MAX;
        let is_within = |other: &Evaluation| {
            !is_own && other.time > start + DELAY_MAX && other.time + DELAY_MAX < end
        };
        let is_during = |other: &Evaluation| (start..=end).contains(&other.time);
        if together.into_iter().any(is_other)
            || self
                .latest
                .iter()
                .any(|other| is_within(other) || (is_during(other) && is_other(other)))
        {
            nearest.value = None;
        }
        // A running mean may also have a new step with each value.
        let mut later = self.latest.iter().filter(|other| other.time > nearest.time);
        if nearest.time > end + DELAY_MAX
            && later.any(|other| other.position.epoch == nearest.position.epoch)
        {
            nearest.value = None;
        }
        Some(nearest)
    }

    /// Whether a value may be the running mean of a validation that is not over at `until`. A pause alone shows nothing: a batch may be slow.
    fn may_be_replaced(&self, value: &Evaluation, until: Duration) -> bool {
        let has_means = self.latest.iter().any(|other| other.is_repeat);
        if !has_means || self.has_any_after(value.time) || self.has_move(value.time, Duration::MAX)
        {
            return false;
        }
        let mut values = self.latest.iter().rev();
        let mut repeats = || values.position(|other| !other.is_repeat);
        let (own, usual) = (repeats(), repeats());
        usual.is_none() || own < usual || until.saturating_sub(value.time) < MEAN_PAUSE
    }

    /// Like [`Evaluations::place`], if nothing more will be known.
    pub fn final_place(&self, start: Duration, end: Duration, until: Duration) -> Place {
        let previous = self.latest.iter().rfind(|other| other.time <= end);
        let after = Place::After(previous.map(|previous| previous.position.step));
        self.find((start, end), until, true).unwrap_or(after)
    }

    /// Whether there is an evaluation after the end of a checkpoint, other than its own. If it has none, a move counts.
    pub fn has_gone_on(&self, place: &Place, end: Duration) -> bool {
        match place {
            Place::At(own) if !self.are_expected => self.marks.has_gone_on(own, end),
            Place::At(own) => self.has_any_after(own.time.max(end)),
            Place::After(_) | Place::Start => {
                self.are_expected && self.has_move(end + DELAY_MAX, Duration::MAX)
            }
        }
    }

    pub fn has_any_after(&self, time: Duration) -> bool {
        self.latest.back().is_some_and(|last| last.time > time)
    }
}
