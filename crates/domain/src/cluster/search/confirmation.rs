//! `search.confirm`: repeats the best trials with other seeds, in rounds.
//! [`crate::model::seed_comparison`] compares the results.
//!
//! The best trials are the *candidates*, and each run of a candidate with another seed is a
//! *repeat*. Repeats are trials of the sweep. The sampler and the scheduler do not learn from
//! repeats, and repeats do not count towards `limit.trials`.

use std::collections::BTreeMap;

use bonfire_search::{Ending, Event};

use crate::cluster::{Cluster, Outcome, Sweep, SweepState, Trial, TrialMetrics, TrialState};
use crate::id::SweepId;
use crate::messages::command::{Command, Repeat};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;
use crate::model::seed_comparison::{CandidateComparison, Runs, compare};

impl Sweep {
    /// If trial `number` is a repeat: which trial it repeats, and with which seed.
    pub fn repeat(&self, number: u32) -> Option<Repeat> {
        self.edit_history.repeats.get(&number).copied()
    }

    /// Whether the search is over, and the repeats of its best trials have begun or finished.
    pub fn is_confirming(&self) -> bool {
        !self.edit_history.candidates.is_empty()
    }

    /// The results of the repeats so far.
    pub fn comparison(&self) -> Option<CandidateComparison> {
        if !self.is_confirming() {
            return None;
        }
        self.compare(&self.edit_history.candidates)
    }

    /// The winner's mean, and the trial that has the winner's model.
    pub(in crate::cluster) fn confirmed_best(&self) -> Option<(f64, u32)> {
        let (mean, winner) = self.comparison()?.winner()?;
        Some((mean, self.model_of(winner)))
    }

    /// The trial that has a candidate's model. Normally that is the candidate itself. If the
    /// candidate was stopped early, or has lost its checkpoints or large files, its first repeat
    /// stands in.
    pub(in crate::cluster) fn model_of(&self, candidate: u32) -> u32 {
        let repeats = self
            .edit_history
            .repeats
            .iter()
            .filter(|(_, repeat)| repeat.of == candidate);
        let is_complete = |number: &u32| {
            self.trial(*number).is_some_and(|trial| {
                trial.state == TrialState::Completed
                    && trial.target_epoch >= self.last_target()
                    && self.feasible_value(&trial).is_some()
            })
        };

        let numbers = [candidate]
            .into_iter()
            .chain(repeats.map(|(number, _)| *number));
        let complete = numbers.filter(is_complete);
        let model = complete.min_by_key(|number| {
            let lacks_files = !self.not_kept(*number).is_empty();
            (self.has_dropped_checkpoints(*number), lacks_files)
        });
        model.unwrap_or(candidate)
    }

    /// The command that starts the next round of repeats, for a sweep that would otherwise be
    /// complete now.
    pub fn next_repeats(&self) -> Option<Command> {
        let is_reopened = self.exhausted == Some(Reason::Reopened);
        let confirm = self.spec.confirm()?;
        if is_reopened && !self.is_confirming() {
            return None;
        }

        // A trial that was retried or resumed since the last round may be a candidate now.
        let trials = self.trials();
        let candidates =
            self.best_candidates(trials.iter().map(|trial| &**trial), confirm.trials as usize);
        let missing = self.compare(&candidates)?.missing.into_iter();
        let repeats: Vec<Repeat> = missing
            .map(|(of, round)| Repeat {
                of,
                seed: self.seed_of(round),
            })
            .collect();

        // All candidates may have their repeats already, if the sweep was extended and found no
        // better trial.
        let is_needed = !repeats.is_empty() || candidates != self.edit_history.candidates;
        is_needed.then_some(Command::Confirm {
            sweep: self.id,
            first: self.next,
            candidates,
            repeats,
        })
    }

    /// The best trials that can be reproduced from their parameters alone, which excludes forks.
    pub(in crate::cluster) fn best_candidates<'a>(
        &self,
        trials: impl Iterator<Item = &'a Trial>,
        count: usize,
    ) -> Vec<u32> {
        let usable = trials.filter(|trial| {
            let is_stopped = matches!(trial.state, TrialState::Failed | TrialState::Cancelled);
            !is_stopped && trial.parent.is_none() && self.is_known_to_sampler(trial)
        });
        let mut values: Vec<(f64, u32)> = usable
            .filter_map(|trial| Some((self.feasible_value(trial)?, trial.number)))
            .collect();
        values.sort_by(|(a, _), (b, _)| self.spec.objective.goal.order(*a, *b));
        values
            .iter()
            .take(count)
            .map(|(_, number)| *number)
            .collect()
    }

    fn feasible_value(&self, trial: &Trial) -> Option<f64> {
        let is_feasible = self
            .metrics_of(trial.number)
            .and_then(TrialMetrics::is_feasible);
        self.value_of(trial)
            .filter(|value| value.is_finite() && is_feasible != Some(false))
    }

    /// The seed of a round of repeats. All candidates get the same seeds, which are the numbers
    /// that follow `train.seed`.
    pub(in crate::cluster) fn seed_of(&self, round: usize) -> u64 {
        self.spec.train.seed.wrapping_add(1 + round as u64) & i64::MAX.unsigned_abs()
    }

    fn compare(&self, candidates: &[u32]) -> Option<CandidateComparison> {
        let seeds = self.spec.confirm()?.seeds as usize;
        let mut results = BTreeMap::new();
        for (number, repeat) in &self.edit_history.repeats {
            // A repeat does not count if the sweep's epochs were raised after the repeat ran.
            if let Some(trial) = self.trial(*number)
                && trial.state.is_terminal()
                && trial.target_epoch >= self.last_target()
            {
                let value = match trial.state {
                    TrialState::Completed => self.feasible_value(&trial),
                    _ => None,
                };
                results.insert((repeat.of, repeat.seed), value);
            }
        }

        let runs = |number: &u32| Runs {
            number: *number,
            values: (0..seeds)
                .map_while(|round| results.get(&(*number, self.seed_of(round))).copied())
                .collect(),
        };
        let runs: Vec<Runs> = candidates.iter().map(runs).collect();
        Some(compare(self.spec.objective.goal, &runs, seeds))
    }
}

impl Cluster {
    pub(in crate::cluster) fn confirm(
        &mut self,
        id: SweepId,
        first: u32,
        candidates: Vec<u32>,
        repeats: Vec<Repeat>,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.sweep_mut(id)?;
        if first != sweep.next {
            return Err(Refusal::NotNext { next: sweep.next });
        }

        let (may_continue, stop_reason) = match &sweep.state {
            SweepState::Stopping {
                cancelled,
                failed,
                reason,
            } => (!cancelled && !failed, Some(reason.clone())),
            state => (*state == SweepState::Running, None),
        };

        let is_idle = sweep.running.is_empty() && sweep.waiting.is_empty();
        if !may_continue || !is_idle || sweep.trials_left() > 0 || sweep.spec.confirm().is_none() {
            return Err(Refusal::wrong_state(
                sweep.state.name(),
                "repeat its best trials",
            ));
        }

        let parameters: Vec<_> = repeats
            .iter()
            .map(|repeat| Some(sweep.trial(repeat.of)?.parameters.clone()))
            .collect::<Option<_>>()
            .ok_or(Refusal::NoSuchTrial)?;

        if stop_reason.is_some() {
            sweep.state = SweepState::Running;
            sweep.exhausted = stop_reason.map(Reason::from);
        }

        sweep.reason = Some("trains its best trials again with other seeds".to_owned());
        sweep.edit_history.candidates = candidates;
        let mut effects = Vec::new();
        for ((number, repeat), parameters) in (first..).zip(repeats).zip(parameters) {
            sweep.add_trial(Trial::new(number, parameters, sweep.last_target(), index));
            sweep.edit_history.repeats.insert(number, repeat);
            // The scheduler does not compare ended trials at rungs, so it is told that the repeat
            // has ended.
            let ending = Ending::Cancelled;
            sweep.scheduler.observe(&Event::Ended { number, ending });
            let trial = sweep.id_of(number);
            effects.push(Effect::TrialCreated { trial });
        }

        Ok(effects)
    }
}
