//! ASHA with promotions: a trial pauses at each rung and continues only if it is among the best
//! there.
//!
//! Source: Li et al. 2020, A system for massively parallel hyperparameter tuning, Algorithm 2,
//! <https://arxiv.org/abs/1810.05934>. `get_job` is divided into a query (`promotable`) and a
//! decision (`promote`). The random configuration in its last line comes from the sampler.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::rung::{Entry, Rung};
use super::{Promotion, RungPlan, Verdict};
use crate::cohort::Cohorts;
use crate::{Event, Goal};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asha {
    goal: Goal,
    eta: u32,
    /// The length of training at each rung, in epochs or steps, ascending. There is at least one.
    targets: Vec<u64>,
    /// One fewer than `targets`, because trials are not promoted from the last one.
    rungs: Vec<Rung>,
    trials: BTreeMap<u32, Track>,
    #[serde(default)]
    pub(super) cohorts: Cohorts,
    /// By rung and cohort, the trials that have reported late. `rungs` has the others.
    #[serde(default)]
    late: BTreeMap<(usize, u64), Rung>,
}

/// The progress of a trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Track {
    /// Index of its current target.
    rung: usize,
    /// The length of training at its last value.
    last: Option<u64>,
    /// [`Goal::rank`] of its best value so far; smaller is better.
    best: u64,
    /// Its entry on the rung where it waits, if it does.
    waits: Option<Entry>,
    ended: bool,
    /// Its cohort on the rung where it waits.
    #[serde(default)]
    cohort: u64,
}

impl Default for Track {
    fn default() -> Track {
        Track {
            rung: 0,
            last: None,
            best: u64::MAX,
            waits: None,
            ended: false,
            cohort: 0,
        }
    }
}

impl Asha {
    /// Requires `0 < min <= max` and `eta >= 2`.
    pub(super) fn new(goal: Goal, min: u64, max: u64, eta: u32) -> Asha {
        let mut targets: Vec<u64> =
            std::iter::successors(Some(min), |target| target.checked_mul(u64::from(eta)))
                .take_while(|target| *target < max)
                .collect();
        targets.push(max);
        Asha::with_targets(goal, eta, targets)
    }

    /// With rungs at these targets, which must be ascending and not empty.
    pub(super) fn with_targets(goal: Goal, eta: u32, targets: Vec<u64>) -> Asha {
        Asha {
            goal,
            eta,
            rungs: vec![Rung::default(); targets.len().saturating_sub(1)],
            targets,
            trials: BTreeMap::new(),
            cohorts: Cohorts::One,
            late: BTreeMap::new(),
        }
    }

    pub(super) fn targets(&self) -> &[u64] {
        &self.targets
    }

    /// The length of training at a rung, or at the last one if there is no such rung.
    pub(super) fn target(&self, rung: usize) -> u64 {
        self.targets[rung.min(self.targets.len() - 1)]
    }

    pub(super) fn observe(&mut self, event: &Event) -> Verdict {
        if let Some((at, rank)) = event.rank(self.goal) {
            return self.take_value(event.number(), at, rank);
        }
        match event {
            Event::Created { number, .. } => {
                self.trials.entry(*number).or_default();
                Verdict::Continue
            }
            Event::Ended { number, .. } => {
                let track = self.trials.entry(*number).or_default();
                track.ended = true;
                if let Some(entry) = track.waits.take() {
                    rung_of(&mut self.rungs, &mut self.late, track).close(entry);
                }
                Verdict::Continue
            }
            _ => Verdict::Continue,
        }
    }

    /// See [`crate::Scheduler::promotable`]. Here and in the following functions, only the `open`
    /// lowest rungs promote trials.
    pub(super) fn promotable(&self, open: usize) -> Option<Promotion> {
        let (rung, best) = (0..self.rungs.len().min(open)).rev().find_map(|rung| {
            let late = self
                .late
                .range((rung, 0)..(rung + 1, 0))
                .map(|(_, late)| late);
            let cohorts = late.chain([&self.rungs[rung]]);
            Some((rung, cohorts.filter_map(Rung::best_candidate).min()?))
        })?;
        Some(Promotion {
            number: best.number,
            target: self.target(rung + 1),
        })
    }

    /// See [`crate::Scheduler::likely_promotions`].
    pub(super) fn likely_promotions(&self, open: usize, coming: &[u32]) -> Vec<Promotion> {
        let mut arrivals = vec![0; self.rungs.len()];
        for track in coming.iter().filter_map(|number| self.trials.get(number)) {
            if let Some(arrivals) = arrivals.get_mut(track.rung)
                && track.waits.is_none()
                && !track.ended
            {
                *arrivals += 1;
            }
        }
        let mut found = Vec::new();
        let mut promoted_from_below = 0;
        let rungs = self.rungs.iter().zip(arrivals).enumerate().take(open);
        for (rung, (entries, arrivals)) in rungs {
            let joining_top = entries.joining_top(arrivals + promoted_from_below, self.eta);
            let target = self.target(rung + 1);
            let below = entries.below(joining_top).map(|entry| entry.number);
            found.push(below.map(move |number| Promotion { number, target }));
            promoted_from_below = joining_top + entries.candidate_count();
        }
        found.into_iter().rev().flatten().collect()
    }

    pub(super) fn can_be_promoted(&self, open: usize, number: u32) -> bool {
        let Some(track) = self.trials.get(&number) else {
            return false;
        };
        let waits = track.waits.filter(|_| track.rung < open);
        waits.is_some_and(|entry| {
            let late = self.late.get(&(track.rung, track.cohort));
            late.unwrap_or(&self.rungs[track.rung]).is_candidate(entry)
        })
    }

    /// Whether a trial waits at a rung.
    pub(super) fn is_waiting(&self, number: u32) -> bool {
        self.rung_of(number).is_some_and(|(_, waits)| waits)
    }

    /// Trials above the limit for promotion on the last rung that they reached, which were never
    /// promoted from it.
    pub(super) fn unpromoted(&self) -> Vec<u32> {
        let rungs = self.rungs.iter().enumerate();
        let is_last_rung = |rung: usize, number: &u32| {
            let track = self.trials.get(number);
            track.is_some_and(|track| track.rung == rung)
        };
        let unpromoted_trials = rungs.flat_map(|(rung, entries)| {
            let above = entries.above().map(|entry| entry.number);
            above.filter(move |number| is_last_rung(rung, number))
        });
        unpromoted_trials.collect()
    }

    pub(super) fn promote(&mut self, open: usize, number: u32) -> Option<u64> {
        let track = self.trials.get_mut(&number)?;
        let entry = track.waits.filter(|_| track.rung < open)?;
        if !rung_of(&mut self.rungs, &mut self.late, track).promote(entry) {
            return None;
        }
        track.waits = None;
        track.rung += 1;
        self.target_of(number)
    }

    /// Moves a waiting trial to its next rung, even if it is not a candidate.
    pub(super) fn pass(&mut self, number: u32) {
        if let Some(track) = self.trials.get_mut(&number)
            && let Some(entry) = track.waits.take()
        {
            rung_of(&mut self.rungs, &mut self.late, track).close(entry);
            track.rung += 1;
        }
    }

    /// The current target of a trial that has not ended.
    pub(super) fn target_of(&self, number: u32) -> Option<u64> {
        let track = self.trials.get(&number)?;
        (!track.ended).then(|| self.target(track.rung))
    }

    /// The rung of a trial's current target, and whether it waits there.
    pub(super) fn rung_of(&self, number: u32) -> Option<(usize, bool)> {
        let track = self.trials.get(&number)?;
        Some((track.rung, track.waits.is_some()))
    }

    pub(super) fn plan(&self, trials: u32) -> Vec<RungPlan> {
        let share = |trials: &u32| Some(trials / self.eta);
        let expected = std::iter::successors(Some(trials), share);
        let rungs = self.targets.iter().zip(expected);
        rungs
            .map(|(&target, trials)| RungPlan { target, trials })
            .collect()
    }

    /// Forgets the values of a trial that is on its way to a rung. Returns false for other trials.
    pub(super) fn forget_values(&mut self, number: u32) -> bool {
        let track = self.trials.get_mut(&number);
        let Some(track) = track.filter(|track| track.waits.is_none() && !track.ended) else {
            return false;
        };
        *track = Track {
            rung: track.rung,
            ..Track::default()
        };
        true
    }

    /// At the first value at or beyond its target, the trial is recorded on the rung with its best
    /// value so far.
    fn take_value(&mut self, number: u32, at: u64, rank: u64) -> Verdict {
        let last_rung = self.targets.len() - 1;
        let track = self.trials.entry(number).or_default();
        let target = self.targets[track.rung];
        if track.ended || track.rung == last_rung {
            return Verdict::Continue;
        }
        if track.waits.is_some() {
            return if at >= target {
                Verdict::Pause
            } else {
                Verdict::Continue
            };
        }
        if track.last.is_some_and(|last| at <= last) {
            return Verdict::Continue;
        }
        track.last = Some(at);
        track.best = track.best.min(rank);
        if at < target {
            return Verdict::Continue;
        }
        let entry = Entry {
            rank: track.best,
            number,
        };
        track.waits = Some(entry);
        track.cohort = self.cohorts.of(target, at);
        rung_of(&mut self.rungs, &mut self.late, track).record(entry, self.eta);

        // No other cohort can show that the best trial of a cohort is bad.
        let rung = track.rung;
        let late = self
            .late
            .range_mut((rung, 0)..(rung + 1, 0))
            .map(|(_, late)| late);
        let all = late.chain([&mut self.rungs[rung]]);
        let cohorts: Vec<&mut Rung> = all.filter(|cohort| !cohort.is_empty()).collect();
        if cohorts.len() > 1 {
            cohorts.into_iter().for_each(Rung::admit_best);
        }
        Verdict::Pause
    }
}

/// The entries among which a trial waits.
fn rung_of<'a>(
    rungs: &'a mut [Rung],
    late: &'a mut BTreeMap<(usize, u64), Rung>,
    track: &Track,
) -> &'a mut Rung {
    match track.cohort {
        0 => &mut rungs[track.rung],
        cohort => late.entry((track.rung, cohort)).or_default(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Assignment, Ending, Scheduler, SchedulerKind};

    fn scheduler(goal: Goal, min: u64, max: u64, eta: u32) -> Scheduler {
        Scheduler::new(SchedulerKind::Asha { min, max, eta }, goal, max).unwrap()
    }

    fn observed(number: u32, at: u64, value: f64) -> Event {
        Event::Observed { number, at, value }
    }

    fn created(number: u32) -> Event {
        Event::Created {
            number,
            parameters: Assignment::new(),
        }
    }

    /// One worker asks for jobs until `values.len()` trials have started and none can be promoted.
    /// Trial i always reports `values[i]`. Checks the jobs in order, as `trial@units`.
    #[track_caller]
    fn check(goal: Goal, max: u64, eta: u32, values: &[f64], expected: &str) {
        let mut asha = scheduler(goal, 1, max, eta);
        let mut next = 0;
        let mut jobs = Vec::new();
        loop {
            let (number, target) = if let Some(Promotion { number, target }) = asha.promotable() {
                assert_eq!(asha.promote(number), Some(target));
                (number, target)
            } else if let Ok(number) = u32::try_from(next)
                && next < values.len()
            {
                next += 1;
                asha.observe(&created(number));
                (number, asha.first_target(number))
            } else {
                break;
            };
            assert_eq!(asha.target(number), Some(target));
            let verdict = asha.observe(&observed(number, target, values[number as usize]));
            let expected_verdict = if target == max {
                Verdict::Continue
            } else {
                Verdict::Pause
            };
            assert_eq!(verdict, expected_verdict, "{number}@{target}");
            jobs.push(format!("{number}@{target}"));
        }
        assert_eq!(jobs.join(" "), expected);
    }

    /// Computed by hand with Algorithm 2 for r = 1, R = 9 and eta = 3. Trial 1 is promoted as soon
    /// as it is the best of three. Trial 3 is promoted to the last rung as soon as rung 1 has three
    /// trials.
    #[test]
    fn one_worker_follows_algorithm_2() {
        let losses = [5.0, 3.0, 8.0, 1.0, 9.0, 7.0, 2.0, 6.0, 4.0];
        let jobs = "0@1 1@1 2@1 1@3 3@1 3@3 4@1 5@1 6@1 6@3 3@9 7@1 8@1";
        check(Goal::Minimize, 9, 3, &losses, jobs);
        let scores = losses.map(|loss| -loss);
        check(Goal::Maximize, 9, 3, &scores, jobs);
    }

    #[test]
    fn ties_promote_the_lower_number() {
        check(
            Goal::Minimize,
            4,
            2,
            &[1.0; 4],
            "0@1 1@1 0@2 2@1 3@1 1@2 0@4",
        );
    }

    #[test]
    fn nan_is_never_promoted_and_does_not_block_others() {
        let values = [f64::NAN, 2.0, f64::NAN, 1.0];
        check(Goal::Maximize, 2, 2, &values, "0@1 1@1 1@2 2@1 3@1 3@2");
        check(Goal::Maximize, 2, 2, &[f64::NAN; 4], "0@1 1@1 2@1 3@1");
        let values = [f64::INFINITY, f64::NEG_INFINITY];
        check(Goal::Minimize, 2, 2, &values, "0@1 1@1 1@2");
    }

    #[test]
    fn with_a_single_rung_all_trials_train_to_the_end() {
        check(Goal::Minimize, 1, 3, &[3.0, 2.0, 1.0], "0@1 1@1 2@1");
    }

    #[test]
    fn rungs_grow_by_eta_and_end_at_max() {
        for (min, max, eta, expected) in [
            (1, 27, 3, vec![1, 3, 9, 27]),
            (1, 30, 3, vec![1, 3, 9, 27, 30]),
            (2, 3, 4, vec![2, 3]),
            (5, 5, 2, vec![5]),
            (u64::MAX - 1, u64::MAX, 2, vec![u64::MAX - 1, u64::MAX]),
        ] {
            assert_eq!(scheduler(Goal::Minimize, min, max, eta).rungs(), expected);
        }
    }

    #[test]
    fn the_plan_divides_by_eta() {
        let plan = scheduler(Goal::Minimize, 1, 27, 3).plan(64);
        let plan: Vec<(u64, u32)> = plan.iter().map(|rung| (rung.target, rung.trials)).collect();
        assert_eq!(plan, [(1, 64), (3, 21), (9, 7), (27, 2)]);
    }

    #[test]
    fn a_rung_compares_the_best_value_up_to_it() {
        let mut asha = scheduler(Goal::Maximize, 2, 4, 2);
        for (number, at, value) in [(0, 1, 9.0), (0, 2, 1.0), (1, 1, 0.0), (1, 2, 5.0)] {
            asha.observe(&observed(number, at, value));
        }
        assert_eq!(
            asha.promotable(),
            Some(Promotion {
                number: 0,
                target: 4
            })
        );
    }

    #[test]
    fn a_repeated_value_changes_nothing() {
        let mut asha = scheduler(Goal::Minimize, 2, 8, 2);
        asha.observe(&observed(0, 1, 5.0));
        asha.observe(&observed(0, 2, 4.0));
        let before = asha.clone();
        assert_eq!(asha.observe(&observed(0, 1, -1.0)), Verdict::Continue);
        assert_eq!(asha.observe(&observed(0, 2, -1.0)), Verdict::Pause);
        assert_eq!(asha, before);
        asha.observe(&observed(1, 2, 6.0));
        assert_eq!(asha.promote(0), Some(4));
        let before = asha.clone();
        assert_eq!(asha.observe(&observed(0, 2, 4.0)), Verdict::Continue);
        assert_eq!(asha, before);
        assert_eq!(asha.observe(&observed(0, 4, 4.0)), Verdict::Pause);
    }

    #[test]
    fn an_ended_trial_is_not_promoted_but_its_value_counts() {
        let mut asha = scheduler(Goal::Minimize, 1, 2, 2);
        asha.observe(&observed(0, 1, 1.0));
        asha.observe(&Event::Ended {
            number: 0,
            ending: Ending::Cancelled,
        });
        asha.observe(&observed(1, 1, 2.0));
        assert_eq!(asha.promotable(), None);
        assert_eq!(asha.promote(0), None);
        assert_eq!(asha.target(0), None);
        for number in [2, 3] {
            asha.observe(&observed(number, 1, 3.0));
        }
        assert_eq!(
            asha.promotable(),
            Some(Promotion {
                number: 1,
                target: 2
            })
        );
    }

    #[test]
    fn only_candidates_are_promoted_and_only_once() {
        let mut asha = scheduler(Goal::Minimize, 1, 2, 2);
        asha.observe(&observed(0, 1, 1.0));
        asha.observe(&observed(1, 1, 2.0));
        assert_eq!(asha.promote(1), None);
        assert_eq!(asha.promote(7), None);
        assert_eq!(asha.promote(0), Some(2));
        assert_eq!(asha.promote(0), None);
    }
}
