//! PASHA: ASHA with two open rungs at first. Another one opens only if the two highest open rungs
//! rank trials differently.
//!
//! Source: Bohdal et al. 2023, PASHA: efficient HPO and NAS with progressive resource allocation,
//! Algorithm 1, with soft ranking and epsilon as in section 4.2,
//! <https://arxiv.org/abs/2207.06940>.

use std::collections::{BTreeMap, VecDeque};

use itertools::{EitherOrBoth, merge_join_by};
use serde::{Deserialize, Serialize};

use super::Verdict;
use super::asha::Asha;
use super::rankings::{Rankings, Scores};
use crate::{Event, Goal};

/// Maximum number of distances from which epsilon is computed: the newest ones.
const DISTANCES_MAX: usize = 1_024;
/// Maximum number of earlier trials on the highest rung with which a new one is compared: the
/// newest ones.
const COMPARED_MAX: usize = 64;
/// Epsilon is this percentile of the distances.
const PERCENTILE: f64 = 0.9;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Pasha {
    goal: Goal,
    pub(super) asha: Asha,
    /// Index of the highest open rung.
    pub(super) top: usize,
    /// Losses that differ by at most this count as equal.
    epsilon: f64,
    /// The distances between trials on the highest rung whose learning curves cross repeatedly, see
    /// [`noise_distance`].
    distances: VecDeque<f64>,
    trials: BTreeMap<u32, Track>,
    /// The trials on the highest rung, in the order in which they reached it.
    on_top: Vec<u32>,
    /// The rankings of `on_top`. They are not saved, so they are empty after a restart, until
    /// another trial reaches the rung.
    #[serde(skip)]
    rankings: Rankings,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Track {
    /// The learning curve as (units, loss), with ascending units. Losses that are not finite are
    /// left out.
    curve: Vec<(u64, f64)>,
    /// The units of its last value.
    last: Option<u64>,
    /// The best loss up to each rung. Infinite if there is none.
    scores: Vec<f64>,
}

impl Pasha {
    /// Requires `0 < min <= max` and `eta >= 2`.
    pub(super) fn new(goal: Goal, min: u64, max: u64, eta: u32) -> Pasha {
        let asha = Asha::new(goal, min, max, eta);
        let top = 1.min(asha.targets().len() - 1);
        Pasha {
            goal,
            asha,
            top,
            epsilon: 0.0,
            distances: VecDeque::new(),
            trials: BTreeMap::new(),
            on_top: Vec::new(),
            rankings: Rankings::default(),
        }
    }

    pub(super) fn observe(&mut self, event: &Event) -> Verdict {
        let number = event.number();
        let waited = self.asha.is_waiting(number);
        let verdict = self.asha.observe(event);
        let (at, value) = match event {
            Event::Observed { at, value, .. } => (*at, *value),
            Event::Violated { at, .. } => (*at, f64::NAN),
            Event::Ended { .. } => {
                // Its scores still count, as in ASHA.
                if let Some(track) = self.trials.get_mut(&number) {
                    track.curve = Vec::new();
                }
                return verdict;
            }
            Event::Created { .. } | Event::ObservedAll { .. } | Event::Timed { .. } => {
                return verdict;
            }
        };
        if !self.all_open() {
            self.record_value(number, at, value);
            if let Some((rung, true)) = self.asha.rung_of(number)
                && !waited
            {
                self.reach_rung(number, rung);
            }
        }
        verdict
    }

    /// Forgets the learning curve of a trial, but not its scores at the rungs that it has reached.
    pub(super) fn forget_curve(&mut self, number: u32) {
        if let Some(track) = self.trials.get_mut(&number) {
            track.curve.clear();
            track.last = None;
        }
    }

    /// Whether all rungs are open, so that rankings are no longer needed.
    fn all_open(&self) -> bool {
        self.top + 1 >= self.asha.targets().len()
    }

    fn record_value(&mut self, number: u32, at: u64, value: f64) {
        let loss = self.goal.loss(value);
        if self.asha.target_of(number).is_none() {
            return;
        }
        let track = self.trials.entry(number).or_default();
        if track.last.is_some_and(|last| at <= last) {
            return;
        }
        track.last = Some(at);
        if loss.is_finite() {
            track.curve.push((at, loss));
        }
    }

    /// Processes a trial that has reached a rung and waits there. Opens the next rung if the
    /// rankings differ.
    fn reach_rung(&mut self, number: u32, rung: usize) {
        if !self.store_score(number, rung) || rung != self.top {
            return;
        }
        self.update_epsilon(number);
        self.add_to_rankings(number);
        if !self.rankings.agree_within(self.epsilon) {
            self.open_rung();
        }
    }

    /// Stores the score of a trial on a rung. Returns whether the trial is tracked.
    fn store_score(&mut self, number: u32, rung: usize) -> bool {
        let Some(track) = self.trials.get_mut(&number) else {
            return false;
        };
        let losses = track.curve.iter().map(|(_, loss)| *loss);
        let score = losses.fold(f64::INFINITY, f64::min);
        track.scores.resize(rung, score);
        track.scores.push(score);
        true
    }

    /// Adds a trial that has reached the highest rung to the rankings of this rung and the one
    /// below.
    fn add_to_rankings(&mut self, number: u32) {
        if self.rankings.len() != self.on_top.len() {
            self.rankings = Rankings::default();
            for number in &self.on_top {
                self.rankings.insert(self.scores(*number));
            }
        }
        self.on_top.push(number);
        self.rankings.insert(self.scores(number));
    }

    /// The scores of a trial on the two highest open rungs.
    fn scores(&self, number: u32) -> Scores {
        let scores = self.trials.get(&number).map(|track| &track.scores[..]);
        let score = |rung: usize| scores.map_or(f64::INFINITY, |scores| scores[rung]);
        Scores {
            number,
            higher: score(self.top),
            lower: score(self.top - 1),
        }
    }

    /// Opens the next rung.
    fn open_rung(&mut self) {
        self.top += 1;
        self.distances.clear(); // epsilon is kept until there are new ones
        self.on_top.clear();
        self.rankings = Rankings::default();
        if self.all_open() {
            self.trials.clear();
        }
    }

    /// Updates epsilon with the distances between a new trial on the highest rung and earlier ones.
    fn update_epsilon(&mut self, number: u32) {
        let Some(new) = self.trials.get(&number) else {
            return;
        };
        let others = self.on_top.iter().rev().take(COMPARED_MAX);
        let found: Vec<f64> = others
            .filter_map(|other| noise_distance(&new.curve, &self.trials.get(other)?.curve))
            .collect();
        if found.is_empty() {
            return;
        }
        self.distances.extend(found);
        let excess = self.distances.len().saturating_sub(DISTANCES_MAX);
        self.distances.drain(..excess);
        self.epsilon = percentile(self.distances.iter().copied().collect());
    }
}

/// The distance between two learning curves at their last common units, if they cross at least
/// twice. Then their order is taken for noise.
fn noise_distance(a: &[(u64, f64)], b: &[(u64, f64)]) -> Option<f64> {
    let mut crossings = 0;
    let mut was_first_lower = None;
    let mut distance = None;
    for pair in merge_join_by(a, b, |a, b| a.0.cmp(&b.0)) {
        let EitherOrBoth::Both((_, x), (_, y)) = pair else {
            continue;
        };
        if x != y {
            let is_first_lower = x < y;
            crossings += u32::from(was_first_lower == Some(!is_first_lower));
            was_first_lower = Some(is_first_lower);
        }
        distance = Some((x - y).abs());
    }
    distance.filter(|distance| crossings >= 2 && distance.is_finite())
}

/// The percentile of the values, with linear interpolation between the two nearest ones.
fn percentile(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let index = PERCENTILE * (values.len().saturating_sub(1)) as f64;
    let below = libm::floor(index);
    let at = |i: f64| values.get(i as usize).copied().unwrap_or(0.0);
    let low = at(below);
    let high = at(libm::ceil(index));
    low + (high - low) * (index - below)
}

#[cfg(test)]
mod tests;
