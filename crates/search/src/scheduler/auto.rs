//! The scheduler `auto`: successive halving that compares forecasts of final results instead of the
//! values so far.
//!
//! The best trials of a rung continue, and so does every trial that the forecast cannot tell from
//! them. So if early results turn out to mislead, more and more trials get a full training.
//! docs/contributing/decisions/0029 has the reasons.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::asha::Asha;
use super::rung::Entry;
use super::{Promotion, RungPlan, StopReason, Verdict};
use crate::curves::Curves;
use crate::forecast::Forecast;
use crate::{Event, Goal};

/// The earliest rung. It takes two values to see how fast a trial improves.
const FIRST_RUNG: u64 = 2;
/// Each rung is this many times as long as the one before, and the best `1 / ETA` of its trials
/// continue.
const ETA: f64 = 2.5;
/// A full training is at least this many times as long as the last rung before it.
const LAST_STEP_MIN: f64 = 1.5;
/// A trial also continues if its forecast misses those of the best by less than this share of the
/// forecasts' error.
const MARGIN: f64 = 0.25;

/// `auto` for trials that pause at rungs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Auto {
    /// Knows the target of each trial, and whether it waits there. Its own promotions are not used.
    pub(super) asha: Asha,
    pub(super) curves: Curves,
    /// The trials that neither wait nor have ended.
    training: BTreeSet<u32>,
    /// False if the sweep has created its last trial.
    expects_trials: bool,
    /// The trials that were chosen when a trial last reached a rung, each with its rung: the
    /// highest rung first, then the best. Some may have been promoted or have ended since.
    chosen: Vec<(usize, u32)>,
    /// See [`crate::Scheduler::set_finishing`].
    #[serde(default)]
    is_finishing: bool,
}

/// `auto` for trials that cannot pause. A trial that is not chosen when it reaches a rung is
/// stopped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct AutoStopping {
    pub(super) curves: Curves,
    /// The trials that have not ended, with the reason if they were told to stop.
    live: BTreeMap<u32, Option<StopReason>>,
    ended: BTreeSet<u32>,
}

/// The recent trials of a cohort on a rung, sorted by their forecasts. Trials that do not meet a
/// requirement come after all others.
struct Ranking<'a> {
    curves: &'a Curves,
    forecast: &'a Forecast,
    rung: usize,
    entries: Vec<Entry>,
}

impl Auto {
    /// Requires `0 < min <= max`.
    pub(super) fn new(goal: Goal, min: u64, max: u64) -> Auto {
        Auto {
            asha: Asha::with_targets(goal, u32::MAX, targets(min, max)),
            curves: Curves::new(goal, targets(min, max)),
            training: BTreeSet::new(),
            expects_trials: true,
            chosen: Vec::new(),
            is_finishing: false,
        }
    }

    pub(super) fn observe(&mut self, event: &Event) -> Verdict {
        let number = event.number();
        // The limit of a sweep may be raised.
        self.expects_trials |= matches!(event, Event::Created { .. });
        let was_waiting = self.asha.is_waiting(number);
        let verdict = self.asha.observe(event);
        let is_live = self.asha.target_of(number).is_some();
        let waits = self.asha.is_waiting(number);
        if is_live && !waits {
            self.training.insert(number);
        } else {
            self.training.remove(&number);
        }
        if is_live && !was_waiting && (self.curves.observe(event).is_some() || waits) {
            self.choose(Some(number));
        }
        verdict
    }

    /// See [`crate::Scheduler::replace_curve`].
    pub(super) fn replace_curve(&mut self, number: u32, events: &[Event]) {
        self.curves.forget(number);
        // Unlike `observe`, this does not choose again at each rung that the trial has passed.
        for event in events {
            self.asha.observe(event);
            self.curves.observe(event);
        }
    }

    /// See [`crate::Scheduler::expect_no_more_trials`].
    pub(super) fn expect_no_more_trials(&mut self) {
        self.expects_trials = false;
        self.choose(None);
    }

    pub(super) fn set_finishing(&mut self, is_finishing: bool) {
        if std::mem::replace(&mut self.is_finishing, is_finishing) != is_finishing {
            self.choose(None);
        }
    }

    /// The trials that may be promoted, in the order in which they should be.
    pub(super) fn candidates(&self) -> impl Iterator<Item = Promotion> {
        let chosen = self.chosen.iter().copied();
        let waiting = chosen.filter(|(rung, n)| self.asha.rung_of(*n) == Some((*rung, true)));
        waiting.map(|(rung, number)| Promotion {
            number,
            target: self.asha.target(rung + 1),
        })
    }

    pub(super) fn promote(&mut self, number: u32) -> Option<u64> {
        let promotion = self.candidates().find(|next| next.number == number)?;
        self.asha.pass(number);
        self.training.insert(number);
        Some(promotion.target)
    }

    /// Chooses among the recent trials of each rung, those that were chosen before, and the one
    /// that has `arrived` at a rung.
    fn choose(&mut self, arrived: Option<u32>) {
        // Waiting for more trials on a rung saves epochs. But with several slots it delays the
        // first full training, and at the end of a sweep there would be none.
        let best_continues = !self.training.is_empty() || !self.expects_trials;
        let others: Vec<u32> = self
            .candidates()
            .map(|next| next.number)
            .chain(arrived)
            .collect();
        let forecast = Forecast::fit(&self.curves);
        let mut all = Vec::new();
        for rung in (0..self.curves.targets().len() - 1).rev() {
            let numbers = || self.curves.recent(rung).chain(others.iter().copied());
            let cohort_of = |number| self.curves.cohort(number, rung);
            let cohorts: BTreeSet<u64> = numbers().map(cohort_of).collect();
            let mut chosen = BTreeSet::new();
            for cohort in &cohorts {
                let ranking = Ranking::new(&self.curves, &forecast, rung, *cohort);
                let entries = numbers()
                    .filter(|number| cohort_of(*number) == *cohort)
                    .filter(|number| self.asha.rung_of(*number) == Some((rung, true)))
                    .filter_map(|number| ranking.entry(number));
                // No other cohort can show that the best trial of this one is bad.
                let best_continues = best_continues || cohorts.len() > 1;
                let continues = |entry: &Entry| {
                    (self.is_finishing && entry.rank != u64::MAX)
                        || ranking.continues(*entry, best_continues)
                };
                chosen.extend(entries.filter(continues));
            }
            all.extend(chosen.into_iter().map(|entry| (rung, entry)));
        }

        if self.is_finishing {
            all.sort_by_key(|(_, entry)| entry.rank);
        }
        let numbers = all.into_iter().map(|(rung, entry)| (rung, entry.number));
        self.chosen = numbers.collect();
    }
}

impl AutoStopping {
    /// Requires `0 < min <= max`.
    pub(super) fn new(goal: Goal, min: u64, max: u64) -> AutoStopping {
        AutoStopping {
            curves: Curves::new(goal, targets(min, max)),
            live: BTreeMap::new(),
            ended: BTreeSet::new(),
        }
    }

    pub(super) fn targets(&self) -> &[u64] {
        self.curves.targets()
    }

    /// See [`plan`]. Trials that pass all rungs end after `budget` units.
    pub(super) fn plan(&self, trials: u32, budget: u64) -> Vec<RungPlan> {
        let mut targets = self.targets().to_vec();
        targets.pop();
        targets.push(budget);
        plan(&targets, trials)
    }

    pub(super) fn is_live(&self, number: u32) -> bool {
        self.live.contains_key(&number)
    }

    pub(super) fn observe(&mut self, event: &Event) -> Verdict {
        let number = event.number();
        if matches!(event, Event::Ended { .. }) {
            self.live.remove(&number);
            self.ended.insert(number);
        }
        if self.ended.contains(&number) {
            return Verdict::Continue;
        }
        let stopped = self.live.entry(number).or_default();
        if stopped.is_none()
            && let Some(rung) = self.curves.observe(event)
        {
            *stopped = decide_stop(&self.curves, number, rung);
        }
        match stopped.clone() {
            Some(reason) if !matches!(event, Event::Created { .. }) => Verdict::Stop { reason },
            _ => Verdict::Continue,
        }
    }
}

/// Why a trial that has just reached a rung stops there. `None` if it continues.
fn decide_stop(curves: &Curves, number: u32, rung: usize) -> Option<StopReason> {
    if rung + 1 == curves.targets().len() {
        return None;
    }
    let forecast = Forecast::fit(curves);
    let ranking = Ranking::new(curves, &forecast, rung, curves.cohort(number, rung));
    let entry = ranking.entry(number)?;
    // A stop is final, so the first trials continue until there are enough to compare them with.
    let continues = ranking.kept() == 0 || ranking.continues(entry, true);
    (!continues).then(|| StopReason::Unpromising {
        at: curves.targets()[rung],
        kept: ranking.kept() as u32,
        trials: ranking.entries.len() as u32,
    })
}

impl<'a> Ranking<'a> {
    fn new(curves: &'a Curves, forecast: &'a Forecast, rung: usize, cohort: u64) -> Ranking<'a> {
        let mut ranking = Ranking {
            curves,
            forecast,
            rung,
            entries: Vec::new(),
        };
        let members = curves
            .recent(rung)
            .filter(|n| curves.cohort(*n, rung) == cohort);
        ranking.entries = members.filter_map(|n| ranking.entry(n)).collect();
        ranking.entries.sort_unstable();
        ranking
    }

    /// `None` if the trial has not reached the rung.
    fn entry(&self, number: u32) -> Option<Entry> {
        let rank = match self.curves.progress(number, self.rung) {
            Some(progress) => Goal::Minimize.rank(self.forecast.loss(self.rung, progress)),
            None => self.curves.rank(number, self.rung)?,
        };
        Some(Entry { rank, number })
    }

    /// The number of trials that count as the best.
    fn kept(&self) -> usize {
        (self.entries.len() as f64 / ETA) as usize
    }

    /// - `best_continues`: whether the best trial continues even if the rung has too few trials to
    ///   keep one.
    fn continues(&self, entry: Entry, best_continues: bool) -> bool {
        if entry.rank == u64::MAX {
            return false;
        }
        let Some(last_kept) = self.entries[..self.kept()].last() else {
            return best_continues && self.entries.first() == Some(&entry);
        };
        // The rank of a violation gives NaN, so the margin does not apply to it.
        let loss = |entry: &Entry| Goal::Minimize.value(entry.rank);
        let margin = MARGIN * self.forecast.measured_error(self.rung);
        entry <= *last_kept || loss(&entry) < loss(last_kept) + margin
    }
}

/// The units of training at each rung. They grow from `min`, so that a larger `max` only adds
/// rungs.
fn targets(min: u64, max: u64) -> Vec<u64> {
    let next = |target: &u64| Some((*target as f64 * ETA) as u64);
    let targets = std::iter::successors(Some(min.max(FIRST_RUNG)), next)
        .take_while(|target| *target as f64 * LAST_STEP_MIN <= max as f64);
    targets.chain([max]).collect()
}

/// The expected number of trials on each rung. About half of them go on, not only `1 / ETA`,
/// because later trials tend to be better than those before them.
pub(super) fn plan(targets: &[u64], trials: u32) -> Vec<RungPlan> {
    let expected = std::iter::successors(Some(trials), |trials| Some(trials.div_ceil(2)));
    let rungs = targets.iter().zip(expected);
    rungs
        .map(|(&target, trials)| RungPlan { target, trials })
        .collect()
}

#[cfg(test)]
mod tests;
