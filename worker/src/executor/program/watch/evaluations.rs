//! Finds the evaluation to which a checkpoint belongs: the nearest in time. Some programs save before they report a value, others after it.

use std::collections::VecDeque;
use std::time::Duration;

use crate::executor::trial::Position;

/// Maximum number of evaluations that are remembered.
const EVALUATIONS_MAX: usize = 1_000;
/// How late a printed value may arrive.
const DELAY_MAX: Duration = Duration::from_millis(250);

/// A report of the objective.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in super::super) struct Evaluation {
    /// Counted from 1970.
    pub time: Duration,
    pub position: Position,
    /// `None` if it is not finite.
    pub value: Option<f64>,
    pub is_at_rung: bool,
    pub is_after_rung: bool,
}

/// Where a checkpoint is in the training.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in super::super) enum Place {
    /// Its value is removed if the checkpoint may also belong to another evaluation.
    At(Evaluation),
    /// Somewhere after the evaluation of this step, or before the first one.
    After(Option<u64>),
}

#[derive(Default)]
pub(super) struct Evaluations {
    latest: VecDeque<Evaluation>,
    are_expected: bool,
}

impl Evaluations {
    pub fn new(are_expected: bool) -> Evaluations {
        Evaluations {
            latest: VecDeque::new(),
            are_expected,
        }
    }

    pub fn add(&mut self, evaluation: Evaluation) {
        if self.latest.len() == EVALUATIONS_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(evaluation);
    }

    /// The place of a checkpoint that was written from `start` to `end`, and was the newest one at least up to `until`. `None` if that is
    /// not known yet: a nearer evaluation may still come, or a nearer checkpoint.
    pub fn place(&self, start: Duration, end: Duration, until: Duration) -> Option<Place> {
        if !self.are_expected {
            return Some(Place::After(None));
        }
        let previous = self.latest.iter().rfind(|other| other.time <= end);
        let next = self.latest.iter().find(|other| other.time > end);
        let wait = next.map_or(until, |next| next.time).saturating_sub(end);
        let nearest = match previous.filter(|previous| start.saturating_sub(previous.time) <= wait)
        {
            Some(previous) => previous,
            None => next.filter(|next| until.saturating_sub(next.time) >= wait)?,
        };
        // Values that arrive together have the same time. The last one of a step counts.
        let together = self
            .latest
            .iter()
            .filter(|other| other.time == nearest.time);
        let mut nearest = *together.clone().next_back()?;
        let is_other = |other: &Evaluation| other.position.epoch != nearest.position.epoch;
        let is_within =
            |other: &Evaluation| other.time > start + DELAY_MAX && other.time + DELAY_MAX < end;
        let is_during = |other: &Evaluation| (start..=end).contains(&other.time);
        if together.into_iter().any(is_other)
            || self
                .latest
                .iter()
                .any(|other| is_within(other) || (is_during(other) && is_other(other)))
        {
            nearest.value = None;
        }
        // An evaluation that begins after the checkpoint may report a running mean first.
        let mut later = self.latest.iter().filter(|other| other.time > nearest.time);
        if nearest.time > end + DELAY_MAX
            && later.any(|other| other.position.epoch == nearest.position.epoch)
        {
            nearest.value = None;
        }
        Some(Place::At(nearest))
    }

    /// Like [`Evaluations::place`], if nothing more will be known.
    pub fn final_place(&self, start: Duration, end: Duration, until: Duration) -> Place {
        let previous = self.latest.iter().rfind(|other| other.time <= end);
        let after = Place::After(previous.map(|previous| previous.position.step));
        self.place(start, end, until).unwrap_or(after)
    }

    /// Whether there is an evaluation after the end of a checkpoint, other than its own.
    pub fn has_gone_on(&self, place: &Place, end: Duration) -> bool {
        match place {
            Place::At(own) => self.has_any_after(own.time.max(end)),
            Place::After(_) => false,
        }
    }

    pub fn has_any_after(&self, time: Duration) -> bool {
        self.latest.back().is_some_and(|last| last.time > time)
    }
}
